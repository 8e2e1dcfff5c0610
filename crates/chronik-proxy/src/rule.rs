//! A fault with the requests that it applies to, and the syntax of `--fault`.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use serde::{Deserialize, Serialize};

use crate::message::{RequestBody, decoded_versions};
use crate::request::{APIS_WITH_GROUP, APIS_WITH_TOPICS, Request};
use crate::{Api, ErrorCode, error_codes, legal_errors};

const MAX_TIME: Duration = Duration::from_secs(3600);
const FAULT_NAMES: &str =
    "error, lose_response, delay, throttle, disconnect, blackhole, duplicate, rebalance or kill";

/// Written as the fault's name and `key=value` pairs: `lose_response api=produce topic=orders percent=5`.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    pub fault: Fault,
    pub matches: Match,
    /// The share of the matching requests that get the fault. By default, all.
    pub percent: Option<f64>,
    /// The rule ends after this many faults.
    pub count: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Returns this code, which also decides whether the broker gets the request.
    Error { code: ErrorCode },
    /// Forwards the request, and closes the connection instead of answering. A write that the broker refuses is answered.
    LoseResponse,
    /// Holds the response back.
    Delay { time: Duration },
    /// Sets `throttle_time_ms` in the response, and reads no request for that time.
    Throttle { time: Duration },
    /// Closes the connection instead of forwarding the request.
    Disconnect,
    /// Forwards and answers nothing more on the connection.
    Blackhole,
    /// Sends the batches to the broker twice.
    Duplicate,
    /// Leaves the group in the member's name just before its heartbeat or, with `redeliver`, just before its commit. The
    /// coordinator then refuses that commit, so the records are consumed again.
    Rebalance { redeliver: bool },
    /// Forwards the request and never answers it. The proxy's caller kills the application when it observes this fault.
    Kill,
}

/// The conditions that a request must all meet. In a name, `*` stands for any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Match {
    pub api: Option<Api>,
    pub topic: Option<String>,
    pub client: Option<String>,
    pub group: Option<String>,
    pub broker: Option<i32>,
}

/// Says what is wrong with a rule, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RuleError(pub(crate) String);

impl Fault {
    pub fn name(self) -> &'static str {
        match self {
            Self::Error { .. } => "error",
            Self::LoseResponse => "lose_response",
            Self::Delay { .. } => "delay",
            Self::Throttle { .. } => "throttle",
            Self::Disconnect => "disconnect",
            Self::Blackhole => "blackhole",
            Self::Duplicate => "duplicate",
            Self::Rebalance { .. } => "rebalance",
            Self::Kill => "kill",
        }
    }

    /// Whether the point of the fault is that the broker stores something that the client does not know of.
    pub(crate) fn hides_write(self) -> bool {
        match self {
            Self::Error { code } => error_codes::follows_append(code),
            Self::LoseResponse | Self::Duplicate | Self::Kill => true,
            _ => false,
        }
    }

    fn supports(self, api: Api) -> bool {
        match self {
            Self::Error { code } => error_codes::is_legal(api, code),
            Self::Throttle { .. } => decoded_versions(api).is_some(),
            Self::Duplicate => api.is_any(&[ApiKey::Produce]),
            Self::Rebalance { redeliver: false } => {
                api.is_any(&[ApiKey::Heartbeat, ApiKey::ConsumerGroupHeartbeat])
            }
            Self::Rebalance { redeliver: true } => {
                api.is_any(&[ApiKey::OffsetCommit, ApiKey::TxnOffsetCommit])
            }
            Self::LoseResponse
            | Self::Delay { .. }
            | Self::Disconnect
            | Self::Blackhole
            | Self::Kill => !api.is_sasl(),
        }
    }

    /// Whether a real cluster could do this to a request of a supported API.
    fn is_possible(self, request: &Request) -> bool {
        match (self, &request.body) {
            (Self::Error { .. } | Self::Throttle { .. } | Self::Duplicate, RequestBody::Opaque) => {
                false
            }
            (Self::Error { code }, RequestBody::Produce(produce)) => {
                produce.acks == -1 || !error_codes::needs_acks_all(code)
            }
            (Self::Error { code }, RequestBody::Fetch(_)) => {
                let needs_epoch = code.is_any(&[
                    ResponseError::FencedLeaderEpoch,
                    ResponseError::UnknownLeaderEpoch,
                ]);
                !request.partitions.is_empty() && (request.version >= 9 || !needs_epoch)
            }
            (Self::Error { .. }, RequestBody::Metadata(metadata)) => metadata
                .topics
                .as_ref()
                .is_none_or(|topics| !topics.is_empty()),
            // A producer without transactions has no coordinator, but its broker may be waiting for producer ids.
            (Self::Error { code }, RequestBody::InitProducerId(init)) => {
                init.transactional_id.is_some()
                    || code.is_any(&[ResponseError::CoordinatorLoadInProgress])
            }
            // Only brokers send the later versions.
            (Self::Error { .. }, RequestBody::AddPartitionsToTxn(_)) => request.version <= 3,
            (Self::LoseResponse | Self::Delay { .. } | Self::Duplicate | Self::Kill, _) => {
                request.expects_response()
            }
            (Self::Rebalance { .. }, _) => request.member().is_some(),
            _ => true,
        }
    }
}

impl Rule {
    /// Refuses a rule that no real cluster could follow, or that could never match.
    pub fn validate(&self) -> Result<(), RuleError> {
        if self
            .percent
            .is_some_and(|percent| !(percent > 0.0 && percent <= 100.0))
        {
            return Err(RuleError(
                "percent must be above 0 and at most 100".to_owned(),
            ));
        }
        if self.count == Some(0) {
            return Err(RuleError("count must be at least 1".to_owned()));
        }
        if self.matches.broker.is_some_and(|id| id < 0) {
            return Err(RuleError("a broker id cannot be negative".to_owned()));
        }
        if let Fault::Delay { time } | Fault::Throttle { time } = self.fault
            && !(Duration::from_millis(1)..=MAX_TIME).contains(&time)
        {
            return Err(RuleError("time must be between 1ms and 1h".to_owned()));
        }
        for name in [
            &self.matches.topic,
            &self.matches.client,
            &self.matches.group,
        ]
        .into_iter()
        .flatten()
        {
            if name.is_empty() || name.contains(char::is_whitespace) {
                return Err(RuleError(format!(
                    "the name {name:?} is empty or has a space; write * for any text"
                )));
            }
        }

        let mut apis: Vec<Api> = ApiKey::iter()
            .map(Api::from)
            .chain(self.matches.api)
            .collect();
        apis.retain(|api| self.covers_api(*api));
        if apis.is_empty() {
            return Err(RuleError(self.explain_unsupported_api()));
        }

        for (key, pattern, named_by) in [
            ("topic", &self.matches.topic, APIS_WITH_TOPICS),
            ("group", &self.matches.group, APIS_WITH_GROUP),
        ] {
            if pattern.is_some() {
                apis.retain(|api| api.is_any(named_by));
            }
            if apis.is_empty() {
                return Err(RuleError(format!(
                    "`{self}` can never match, because these requests name no {key}; select them with client= instead"
                )));
            }
        }
        Ok(())
    }

    /// Whether the fault changes real data or real groups. OFFSET_OUT_OF_RANGE does, because the consumer resets its
    /// position and commits it.
    pub fn needs_consent(&self) -> bool {
        match self.fault {
            Fault::Rebalance { .. } => true,
            Fault::Error { code } if code.is_any(&[ResponseError::OffsetOutOfRange]) => true,
            fault => fault.hides_write(),
        }
    }

    /// Whether the rule takes a whole broker down, or all of them, instead of selecting requests.
    pub(crate) fn is_outage(&self) -> bool {
        let only_broker = Match {
            broker: self.matches.broker,
            ..Match::default()
        };
        matches!(self.fault, Fault::Disconnect | Fault::Blackhole)
            && self.matches == only_broker
            && self.percent.is_none()
            && self.count.is_none()
    }

    pub(crate) fn covers_broker(&self, broker: Option<i32>) -> bool {
        self.matches.broker.is_none() || self.matches.broker == broker
    }

    pub(crate) fn covers_topic(&self, topic: &str) -> bool {
        matches_any(self.matches.topic.as_deref(), [topic])
    }

    pub(crate) fn covers_request(&self, request: &Request) -> bool {
        self.covers_api(request.api)
            && self.covers_broker(request.origin.broker)
            && self.fault.is_possible(request)
            && matches_any(
                self.matches.client.as_deref(),
                [request.origin.client.as_str()],
            )
            && matches_any(self.matches.group.as_deref(), request.groups())
            && matches_any(
                self.matches.topic.as_deref(),
                request
                    .partitions
                    .iter()
                    .map(|partition| &*partition.topic.name),
            )
    }

    fn covers_api(&self, api: Api) -> bool {
        let is_selected = match self.matches.api {
            Some(selected) => selected == api,
            None if self.fault == Fault::LoseResponse => api.is_write(),
            None if self.fault == Fault::Kill => {
                api.is_any(&[ApiKey::OffsetCommit, ApiKey::EndTxn])
            }
            // Otherwise every rule with a count would be spent on the first request of a connection.
            None => !api.is_any(&[ApiKey::ApiVersions]),
        };
        is_selected && self.fault.supports(api)
    }

    fn explain_unsupported_api(&self) -> String {
        let Fault::Error { code } = self.fault else {
            return format!(
                "{} does not apply to this API; leave out api=",
                self.fault.name()
            );
        };
        if error_codes::claims_rebalance(code) {
            return format!(
                "a faked {code} does not rebalance a group; use the fault `rebalance`, with redeliver=true to make a commit fail"
            );
        }

        let legal = legal_errors();
        if let Some((api, codes)) = legal.iter().find(|(api, _)| Some(*api) == self.matches.api) {
            let codes: Vec<String> = codes.iter().map(ErrorCode::to_string).collect();
            return format!(
                "the proxy cannot return {code} for {api}; use one of {}",
                codes.join(", ")
            );
        }
        let apis: Vec<String> = legal.iter().map(|(api, _)| api.to_string()).collect();
        format!(
            "the proxy cannot return {code} here; to see the codes of an API, set api= to one of {}",
            apis.join(", ")
        )
    }
}

/// Whether there is no pattern, or one of the names matches it.
fn matches_any<'a>(pattern: Option<&str>, names: impl IntoIterator<Item = &'a str>) -> bool {
    pattern.is_none_or(|pattern| names.into_iter().any(|name| matches_pattern(pattern, name)))
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(mut name) = name.strip_prefix(prefix) else {
        return false;
    };

    for part in middle.split('*') {
        match name.split_once(part) {
            Some((_, after)) => name = after,
            None => return false,
        }
    }
    name.ends_with(suffix)
}

/// The `key=value` pairs of a rule that were not used yet.
struct Settings<'a>(BTreeMap<&'a str, &'a str>);

impl Settings<'_> {
    fn take<T: FromStr<Err: Display>>(&mut self, key: &str) -> Result<Option<T>, RuleError> {
        let Some(value) = self.0.remove(key) else {
            return Ok(None);
        };
        value
            .parse()
            .map(Some)
            .map_err(|error| RuleError(format!("invalid {key}={value}: {error}")))
    }

    fn require<T: FromStr<Err: Display>>(
        &mut self,
        key: &str,
        example: &str,
    ) -> Result<T, RuleError> {
        self.take(key)?
            .ok_or_else(|| RuleError(format!("this fault needs a {key}, such as {key}={example}")))
    }

    fn require_time(&mut self) -> Result<Duration, RuleError> {
        self.require::<humantime::Duration>("time", "500ms")
            .map(Into::into)
    }
}

impl FromStr for Rule {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let mut words = text.split_whitespace();
        let name = words.next().unwrap_or_default();
        let mut settings = Settings(BTreeMap::new());
        for word in words {
            let (key, value) = match word.split_once('=') {
                Some(pair) => pair,
                None if word == "redeliver" => (word, "true"),
                None => {
                    return Err(RuleError(format!(
                        "`{word}` is not of the form key=value, such as topic=orders"
                    )));
                }
            };
            if settings.0.insert(key, value).is_some() {
                return Err(RuleError(format!(
                    "{key} is given twice; write one fault for each value"
                )));
            }
        }

        let fault = match name {
            "error" => Fault::Error {
                code: settings.require("code", "NOT_ENOUGH_REPLICAS")?,
            },
            "lose_response" => Fault::LoseResponse,
            "delay" => Fault::Delay {
                time: settings.require_time()?,
            },
            "throttle" => Fault::Throttle {
                time: settings.require_time()?,
            },
            "disconnect" => Fault::Disconnect,
            "blackhole" => Fault::Blackhole,
            "duplicate" => Fault::Duplicate,
            "kill" => Fault::Kill,
            "rebalance" => Fault::Rebalance {
                redeliver: settings.take("redeliver")?.unwrap_or(false),
            },
            _ => {
                return Err(RuleError(format!(
                    "`{name}` is not a fault of the proxy; use {FAULT_NAMES}"
                )));
            }
        };
        let mut rule = Self {
            fault,
            matches: Match {
                api: settings.take("api")?,
                topic: settings.take("topic")?,
                client: settings.take("client")?,
                group: settings.take("group")?,
                broker: settings.take("broker")?,
            },
            percent: settings.take("percent")?,
            count: settings.take("count")?,
        };
        if fault == Fault::Kill {
            // An application that is killed at every request would make no progress.
            rule.count = rule.count.or(Some(1));
        }

        if let Some(key) = settings.0.keys().next() {
            return Err(RuleError(format!(
                "{name} has no setting `{key}`; select requests with api, topic, client, group, broker, percent and count"
            )));
        }
        rule.validate()?;
        Ok(rule)
    }
}

impl Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.fault.name())?;
        match self.fault {
            Fault::Error { code } => write!(f, " code={code}")?,
            Fault::Delay { time } | Fault::Throttle { time } => {
                let time = humantime::format_duration(time).to_string();
                write!(f, " time={}", time.replace(' ', ""))?;
            }
            Fault::Rebalance { redeliver: true } => f.write_str(" redeliver=true")?,
            _ => {}
        }

        write_setting(f, "api", self.matches.api)?;
        write_setting(f, "topic", self.matches.topic.as_ref())?;
        write_setting(f, "client", self.matches.client.as_ref())?;
        write_setting(f, "group", self.matches.group.as_ref())?;
        write_setting(f, "broker", self.matches.broker)?;
        write_setting(f, "percent", self.percent)?;
        write_setting(f, "count", self.count)
    }
}

fn write_setting(
    f: &mut fmt::Formatter<'_>,
    key: &str,
    value: Option<impl Display>,
) -> fmt::Result {
    match value {
        Some(value) => write!(f, " {key}={value}"),
        None => Ok(()),
    }
}
