//! The librdkafka configuration: every default that would silently change the experiment is set here.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use chronik_security::credentials::{Connector, Credentials, Sasl};
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::{ClientConfig, ClientContext};

use crate::cli::LoadArguments;
use crate::context::ResolvedContext;
use crate::error::BenchError;
use crate::plan::Drive;
use crate::secrets::{is_secret, redact_malformed, redact_value};
use crate::text_file;
use crate::token::{KafkaClient, TokenSource};

pub(crate) const CLIENT_ID: &str = "chronik-bench";

/// Properties read back from librdkafka for the result, set by us or not.
const SHOWN_PRODUCER: [&str; 18] = [
    "acks",
    "batch.num.messages",
    "batch.size",
    "compression.level",
    "compression.type",
    "enable.idempotence",
    "linger.ms",
    "max.in.flight.requests.per.connection",
    "message.max.bytes",
    "message.timeout.ms",
    "partitioner",
    "queue.buffering.max.kbytes",
    "queue.buffering.max.messages",
    "request.timeout.ms",
    "retries",
    "security.protocol",
    "socket.nagle.disable",
    "sticky.partitioning.linger.ms",
];
const SHOWN_CONSUMER: [&str; 10] = [
    "check.crcs",
    "fetch.max.bytes",
    "fetch.message.max.bytes",
    "fetch.min.bytes",
    "fetch.queue.backoff.ms",
    "fetch.wait.max.ms",
    "isolation.level",
    "queued.max.messages.kbytes",
    "queued.min.messages",
    "security.protocol",
];
/// Properties that an application's file may have. They would make us commit its offsets, fence its producers, or load
/// another cluster than the one on the command line.
const IGNORED: [&str; 5] = [
    "bootstrap.servers",
    "group.id",
    "group.instance.id",
    "metadata.broker.list",
    "transactional.id",
];
const QUEUE_MESSAGES_MIN: u64 = 100_000;
const QUEUE_MESSAGES_MAX: u64 = 10_000_000;
const STATISTICS_INTERVAL_MS: u128 = 5_000;
/// In milliseconds; with linger L librdkafka defaults to 2 L, but does not report that value.
const STICKY_PER_LINGER: f64 = 2.0;

/// Configuration of the producers, the consumers and the admin client.
#[derive(Clone, Default)]
pub(crate) struct ClientSettings {
    common: BTreeMap<String, String>,
    producer: BTreeMap<String, String>,
    consumer: BTreeMap<String, String>,
    user: Vec<(String, String)>,
    token: Option<Arc<TokenSource>>,
    pinned_cluster_id: Option<String>,
}

impl ClientSettings {
    pub(crate) fn new(
        arguments: &LoadArguments,
        drive: &Drive,
        producers: u32,
        idempotent: bool,
        user: Vec<(String, String)>,
    ) -> Self {
        let default_linger = match drive {
            // A full closed loop has no further messages to wait for: lingering would only add to every latency.
            Drive::Closed { .. } => 0.0,
            Drive::Open { .. } => 5.0,
        };
        let linger_ms = arguments.linger_ms.unwrap_or(default_linger);
        let sticky_ms = (linger_ms * STICKY_PER_LINGER).round();
        let queue = drive
            .limit_of(0, producers)
            .saturating_add(1)
            .clamp(QUEUE_MESSAGES_MIN, QUEUE_MESSAGES_MAX);
        let statistics_ms = STATISTICS_INTERVAL_MS
            .min(arguments.duration.as_millis() / 4)
            .max(500);

        // librdkafka rejects a message timeout longer than the transaction timeout.
        let message_timeout = match arguments.transactional {
            Some(_) => "60000",
            None => "300000",
        };
        let mut settings = Self {
            user,
            ..Self::for_tools(&arguments.bootstrap_servers)
        };
        settings
            .common
            .insert("statistics.interval.ms".into(), statistics_ms.to_string());

        let producer = [
            ("acks", arguments.acks.clone()),
            ("batch.size", arguments.batch_size.to_string()),
            ("batch.num.messages", "100000".into()),
            ("compression.type", arguments.compression.clone()),
            ("enable.idempotence", idempotent.to_string()),
            ("linger.ms", linger_ms.to_string()),
            ("message.timeout.ms", message_timeout.to_owned()),
            // As Java clients do it.
            ("partitioner", "murmur2_random".into()),
            ("queue.buffering.max.messages", queue.to_string()),
            ("queue.buffering.max.kbytes", "1048576".into()),
            ("sticky.partitioning.linger.ms", sticky_ms.to_string()),
        ];
        settings.producer = owned(producer);
        settings.with_context(&arguments.context.resolved)
    }

    /// Settings for admin requests and for reading records back, without a load.
    pub(crate) fn for_tools(bootstrap: &str) -> Self {
        Self {
            common: owned([
                ("bootstrap.servers", bootstrap.to_owned()),
                ("client.id", CLIENT_ID.into()),
                // Otherwise a producer could bring back a topic that the cleanup has just deleted.
                ("allow.auto.create.topics", "false".into()),
                // As Java clients do it.
                ("socket.nagle.disable", "true".into()),
            ]),
            producer: BTreeMap::new(),
            consumer: owned([
                ("auto.offset.reset", "earliest".into()),
                ("enable.auto.commit", "false".into()),
                ("enable.partition.eof", "true".into()),
                // The default of one second makes consumers alternate between bursts and pauses.
                ("fetch.queue.backoff.ms", "10".into()),
            ]),
            ..Self::default()
        }
    }

    pub(crate) fn with_user(mut self, user: Vec<(String, String)>) -> Self {
        self.user.extend(user);
        self
    }

    /// Adds the credentials of a context. The user's own properties override them.
    pub(crate) fn with_context(mut self, context: &ResolvedContext) -> Self {
        let credentials = context
            .properties
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.expose().to_owned()));
        self.user = credentials.chain(self.user).collect();
        self.token.clone_from(&context.token);
        self.pinned_cluster_id.clone_from(&context.cluster_id);
        self
    }

    pub(crate) fn bootstrap(&self) -> &str {
        self.common
            .get("bootstrap.servers")
            .map_or("", String::as_str)
    }

    pub(crate) fn pinned_cluster_id(&self) -> Option<&str> {
        self.pinned_cluster_id.as_deref()
    }

    /// Whether the user's properties make consumers commit offsets, which creates their groups.
    pub(crate) fn commits_offsets(&self) -> bool {
        self.consumer("").get("enable.auto.commit") != Some("false")
    }

    pub(crate) fn without_commits(self) -> Self {
        self.with_user(vec![("enable.auto.commit".to_owned(), "false".to_owned())])
    }

    /// Creates a librdkafka client. All clients must come from here, or they would get no OAUTHBEARER tokens.
    pub(crate) fn create<T, C>(
        &self,
        config: &ClientConfig,
        context: C,
    ) -> Result<Arc<T>, BenchError>
    where
        T: KafkaClient + FromClientConfigAndContext<C>,
        C: ClientContext,
    {
        let client: Arc<T> = Arc::new(
            config
                .create_with_context(context)
                .map_err(BenchError::client)?,
        );
        if let Some(token) = &self.token {
            token.add_client(&client)?;
        }
        Ok(client)
    }

    /// The same TLS and SASL settings with the current token, for connections that librdkafka does not make.
    pub(crate) fn connector(&self) -> Result<Connector, BenchError> {
        let token = self.token.as_ref().map(|source| source.current());
        let value = token.as_ref().map(|token| token.value.clone());
        let extensions = token.map(|token| token.extensions).unwrap_or_default();

        let properties = self
            .user
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()));
        let credentials = Credentials::from_kafka_properties(properties, value)
            .map_err(|wrong| BenchError::Usage(wrong.to_string()))?;
        Ok(Connector::new(credentials)?.with_sasl_extensions(extensions))
    }

    /// Replaces a connector whose token is no longer the current one.
    pub(crate) fn refresh_connector(&self, connector: &mut Connector) {
        if let Some(source) = &self.token
            && connector.credentials().sasl != Some(Sasl::Token(source.current().value))
            && let Ok(renewed) = self.connector()
        {
            *connector = renewed;
        }
    }

    /// The user's properties without those that say how to connect securely.
    pub(crate) fn tuning(&self) -> impl Iterator<Item = &(String, String)> {
        self.user.iter().filter(|(key, _)| !is_of_security(key))
    }

    pub(crate) fn producer(&self, index: u32, transactional_id: Option<String>) -> ClientConfig {
        let mut config = self.config(&self.producer, "producer");
        config.set("client.id", format!("chronik-bench-producer-{index}"));
        if let Some(id) = transactional_id {
            config.set("transactional.id", id);
        }
        config
    }

    pub(crate) fn consumer(&self, group: &str) -> ClientConfig {
        let mut config = self.config(&self.consumer, "consumer");
        config.set("group.id", group);
        config
    }

    pub(crate) fn admin(&self) -> ClientConfig {
        let mut config = self.config(&BTreeMap::new(), "admin");
        config.remove("statistics.interval.ms");
        config
    }

    /// Returns the effective configuration as reported by librdkafka, for the result.
    pub(crate) fn effective(&self) -> BTreeMap<String, String> {
        let mut shown = read_back(&self.producer(0, None), &SHOWN_PRODUCER, "producer.");
        shown.extend(read_back(
            &self.consumer("shown"),
            &SHOWN_CONSUMER,
            "consumer.",
        ));

        // The paths of certificates differ between clusters without changing the workload.
        let user = self.user.iter();
        let user = user.filter(|(key, _)| !key.ends_with(".location"));
        shown.extend(user.map(|(key, value)| (format!("user.{key}"), redact_value(key, value))));
        shown
    }

    fn config(&self, own: &BTreeMap<String, String>, role: &str) -> ClientConfig {
        let mut config = ClientConfig::new();
        for (key, value) in self.common.iter().chain(own) {
            config.set(key, value);
        }

        for (key, value) in &self.user {
            if !is_of_other_role(key, role) && !IGNORED.contains(&key.as_str()) {
                config.set(key, value);
            }
        }
        config
    }
}

/// The user's properties include passwords.
impl std::fmt::Debug for ClientSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientSettings").finish_non_exhaustive()
    }
}

/// Reads the properties of `--client-config`, followed by those of `-X`.
pub(crate) fn read_properties(
    file: Option<&Path>,
    flags: &[String],
) -> Result<Vec<(String, String)>, BenchError> {
    let text = file
        .map(|path| text_file::read(path).map_err(BenchError::file("read", path)))
        .transpose()?
        .unwrap_or_default();
    let lines = text.lines().map(str::trim);

    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .chain(flags.iter().map(String::as_str))
        .map(|line| match line.split_once('=') {
            Some((key, value)) => Ok((key.trim().to_owned(), value.trim().to_owned())),
            None => Err(BenchError::Usage(format!(
                "property {:?} is not KEY=VALUE",
                redact_malformed(line)
            ))),
        })
        .collect()
}

/// Whether a property configures TLS or SASL.
pub(crate) fn is_of_security(key: &str) -> bool {
    is_secret(key)
        || ["ssl", "sasl", "security"]
            .iter()
            .any(|part| key.contains(part))
}

/// librdkafka warns when a consumer gets a producer property; these prefixes are known to belong to one role.
fn is_of_other_role(key: &str, role: &str) -> bool {
    const PRODUCER: [&str; 10] = [
        "acks",
        "batch.",
        "compression.",
        "enable.idempotence",
        "linger.ms",
        "message.timeout.ms",
        "partitioner",
        "queue.buffering.",
        "sticky.",
        "transaction",
    ];
    const CONSUMER: [&str; 6] = [
        "auto.offset.reset",
        "check.crcs",
        "fetch.",
        "group.",
        "isolation.level",
        "queued.",
    ];

    let starts = |names: &[&str]| names.iter().any(|name| key.starts_with(name));
    (role != "producer" && starts(&PRODUCER)) || (role != "consumer" && starts(&CONSUMER))
}

fn read_back(config: &ClientConfig, names: &[&str], prefix: &str) -> BTreeMap<String, String> {
    let native = config.create_native_config();
    let value = |name: &str| match &native {
        Ok(native) => native.get(name).ok(),
        Err(_) => config.get(name).map(str::to_owned),
    };
    names
        .iter()
        .filter_map(|name| Some((format!("{prefix}{name}"), value(name)?)))
        .collect()
}

fn owned<const N: usize>(pairs: [(&str, String); N]) -> BTreeMap<String, String> {
    pairs
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}
