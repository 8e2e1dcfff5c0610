//! The validated arguments of a load; later code does not check them again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::cli::{LoadArguments, Mode, SafetyArguments, Verify};
use crate::client::{ClientSettings, read_properties};
use crate::clock::wall_now;
use crate::error::BenchError;
use crate::load::StartBarrier;
use crate::pacer::{Arrival, Pacing, Profile};
use crate::safety::{Demand, Owner};
use crate::units::share;
use crate::workload::{KeySpec, Payloads, SizeSpec};

const PRODUCERS_MAX: u32 = 512;
/// Minimum number of cores at which one can be spared for spinning.
const SPIN_CORES_MIN: usize = 5;
const POOL_BYTES: usize = 64 << 20;
const WARMUP: Duration = Duration::from_secs(5);
/// Maximum time missing from the result if the tool is killed; the per-second rows are never lost.
pub(crate) const CHECKPOINT: Duration = Duration::from_secs(60);

/// All parameters of a load.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) bootstrap: String,
    /// The value of `--topic`, from which the names in `topics` are derived; `None` for temporary topics.
    pub(crate) topic_argument: Option<String>,
    pub(crate) topics: Vec<String>,
    pub(crate) partitions: u32,
    pub(crate) replication_factor: Option<u32>,
    pub(crate) topic_configs: Vec<TopicConfig>,
    pub(crate) creates_topics: bool,
    /// The user has agreed to writes into topics that may be an application's.
    pub(crate) writes_to_existing: bool,
    pub(crate) owner: Owner,
    pub(crate) safety: SafetyArguments,
    /// All loads of a command that runs several, so that the user is asked before the first one.
    pub(crate) command_demands: Vec<Demand>,
    /// Consumers join a group or commit offsets, so there are groups to delete afterwards.
    pub(crate) creates_groups: bool,
    /// The rate comes from a search for the cluster's maximum.
    pub(crate) is_search: bool,
    /// The topics, the safety checks and the cleanup are not this load's task: it runs on an agent, or against a mock.
    pub(crate) is_prepared: bool,
    /// A suite has started the cluster and will remove all its data, so there is nothing to clean up.
    pub(crate) has_disposable_cluster: bool,
    pub(crate) mode: Mode,
    pub(crate) drive: Drive,
    pub(crate) producers: u32,
    pub(crate) consumers: u32,
    pub(crate) groups: u32,
    pub(crate) consume_rate: Option<f64>,
    pub(crate) backlog_bytes: u64,
    pub(crate) size: SizeSpec,
    pub(crate) entropy: f64,
    pub(crate) pool_bytes: usize,
    pub(crate) key: KeySpec,
    /// The user's records, which replace the generated ones; `size` is then their mean.
    pub(crate) payloads: Option<Arc<Payloads>>,
    pub(crate) topic_per_producer: bool,
    /// How the load differs from the OpenMessaging workload that it stands for, if there is one.
    pub(crate) omb_differences: Vec<String>,
    pub(crate) client: ClientSettings,
    pub(crate) idempotent: bool,
    pub(crate) transaction_messages: Option<u64>,
    pub(crate) warmup: Warmup,
    pub(crate) duration: Duration,
    pub(crate) messages: Option<u64>,
    /// End the window once the mean rate is known precisely enough.
    pub(crate) until_steady: bool,
    /// End the window once consumers have read all records that existed before it.
    pub(crate) until_drained: bool,
    pub(crate) drain: Duration,
    pub(crate) verify: Verify,
    pub(crate) metrics_urls: Vec<String>,
    pub(crate) host_sample: Vec<String>,
    pub(crate) pacing: Pacing,
    pub(crate) seed: u64,
    /// Identifies the records of this load.
    pub(crate) run: u64,
    /// Start barrier shared with the loads on other hosts.
    pub(crate) start_barrier: Option<Arc<StartBarrier>>,
}

/// Determines when the next message is sent.
#[derive(Clone, Debug)]
pub(crate) enum Drive {
    Closed {
        concurrency: u32,
    },
    Open {
        profile: Profile,
        arrival: Arrival,
        max_outstanding: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Warmup {
    Fixed(Duration),
    /// Until the rate is steady.
    Auto,
}

impl Warmup {
    pub(crate) const fn longest(self) -> Duration {
        match self {
            Self::Fixed(duration) => duration,
            Self::Auto => Duration::from_secs(120),
        }
    }
}

impl Plan {
    pub(crate) fn of(arguments: &LoadArguments) -> Result<Self, BenchError> {
        if arguments.bootstrap_servers.is_empty() {
            return Err(usage(
                "--bootstrap-servers is required, or a context with -c",
            ));
        }
        let has_rate = arguments.rate.is_some() || arguments.rate_profile.is_some();
        if has_rate && !takes_rate(arguments.mode) {
            return Err(usage(
                "--rate and --rate-profile are for --mode produce, e2e, mixed, fanout, backlog and connect; the others run as \
                 fast as the cluster responds",
            ));
        }

        let payloads = arguments
            .payloads
            .as_deref()
            .map(Payloads::read)
            .transpose()?;
        let size = match &payloads {
            Some(payloads) => SizeSpec::Fixed(payloads.mean_value_bytes()),
            None => arguments.message_size.clone(),
        };
        let drive = drive(arguments, size.mean_bytes())?;
        let producers = producer_count(&arguments.producers, &drive)?;
        let properties =
            read_properties(arguments.client_config.as_deref(), &arguments.properties)?;
        let transaction_messages = arguments.transactional;
        if transaction_messages == Some(0) {
            return Err(usage("--transactional needs at least one message"));
        }

        let idempotent = arguments.idempotent || transaction_messages.is_some();
        if idempotent && !["all", "-1"].contains(&arguments.acks.as_str()) {
            return Err(usage("--idempotent needs --acks all"));
        }

        // Consumed records need a header with their intended send time and their origin.
        let is_recognised = arguments.verify == Verify::Full
            || matches!(arguments.mode, Mode::E2e | Mode::Fanout | Mode::RoundTrip);
        if is_recognised
            && payloads.is_none()
            && size.min_bytes() < chronik_check::header::HEADER_LEN
        {
            return Err(usage(
                "--verify full and the modes e2e, fanout and round-trip need messages of at least 48 bytes",
            ));
        }

        let groups = match (arguments.groups, arguments.mode) {
            (Some(groups), Mode::Fanout | Mode::Connect) => groups,
            (Some(_), _) => return Err(usage("--groups is for --mode fanout and connect")),
            (None, Mode::Fanout) => 3,
            (None, _) => 1,
        };

        if groups == 0
            || arguments.consumers == 0
            || arguments.topics == 0
            || arguments.partitions == 0
        {
            return Err(usage(
                "--groups, --consumers, --topics and --partitions must be at least 1",
            ));
        }

        if arguments.topic_per_producer && !producers.is_multiple_of(arguments.topics) {
            return Err(usage(
                "--topic-per-producer needs --producers to be a multiple of --topics, and at most --concurrency",
            ));
        }

        if !(0.0..=1.0).contains(&arguments.entropy) {
            return Err(usage("--entropy must be between 0 and 1"));
        }

        check_topic(arguments)?;
        let owner = arguments.owner.with_keep(arguments.safety.keep);
        let client = ClientSettings::new(arguments, &drive, producers, idempotent, properties);
        Ok(Self {
            bootstrap: arguments.bootstrap_servers.clone(),
            topic_argument: arguments.topic.clone(),
            topics: topic_names(arguments, owner),
            partitions: arguments.partitions,
            replication_factor: arguments.replication_factor,
            topic_configs: topic_configs(&arguments.topic_config, arguments.topics)?,
            creates_topics: !arguments.no_create && arguments.mode != Mode::Consume,
            writes_to_existing: arguments.write_to_existing.is_some(),
            owner,
            safety: arguments.safety.clone(),
            creates_groups: arguments.mode == Mode::Connect || client.commits_offsets(),
            command_demands: Vec::new(),
            is_search: false,
            is_prepared: false,
            has_disposable_cluster: false,
            mode: arguments.mode,
            drive,
            producers,
            consumers: arguments.consumers,
            groups,
            consume_rate: arguments
                .consume_rate
                .map(|rate| rate.messages_per_second(size.mean_bytes())),
            backlog_bytes: arguments.backlog,
            size,
            entropy: arguments.entropy,
            pool_bytes: POOL_BYTES / producers as usize,
            key: arguments.key.clone(),
            payloads: payloads.map(Arc::new),
            topic_per_producer: arguments.topic_per_producer,
            omb_differences: arguments.omb_differences.clone(),
            client,
            idempotent,
            transaction_messages,
            warmup: warmup(arguments)?,
            duration: arguments.duration,
            messages: arguments.messages,
            until_steady: arguments.until_steady,
            until_drained: false,
            drain: arguments.drain,
            verify: arguments.verify,
            metrics_urls: arguments.brokers_metrics.clone(),
            host_sample: arguments.host_sample.clone(),
            pacing: pacing(arguments.no_spin),
            seed: arguments.seed,
            run: run_id(),
            start_barrier: None,
        })
    }

    /// Returns a step of a search: another run of this open loop, at a constant rate.
    pub(crate) fn at_rate(&self, rate: f64) -> Self {
        let mut plan = self.clone();
        plan.run = run_id();
        plan.is_search = true;
        if let Drive::Open { profile, .. } = &mut plan.drive {
            *profile = Profile::constant(rate);
        }
        plan
    }

    /// Makes an open loop send the same records `factor` times as fast. A closed loop has no schedule to speed up.
    pub(crate) fn speed_up(&mut self, factor: f64) {
        let Drive::Open { profile, .. } = &mut self.drive else {
            return;
        };

        profile.speed_up(factor);
        self.consume_rate = self.consume_rate.map(|rate| rate * factor);
        self.duration = self.duration.div_f64(factor);
        if let Warmup::Fixed(warmup) = &mut self.warmup {
            *warmup = warmup.div_f64(factor);
        }
    }

    /// Whether acknowledged records must be in the log.
    pub(crate) fn guarantees_durability(&self) -> bool {
        let client = self.client.effective();
        client.get("producer.acks").is_none_or(|acks| acks != "0")
    }

    pub(crate) fn has_producers(&self) -> bool {
        matches!(
            self.mode,
            Mode::Produce | Mode::E2e | Mode::Mixed | Mode::Fanout
        )
    }

    pub(crate) fn writes_records(&self) -> bool {
        self.has_producers() || self.mode == Mode::RoundTrip
    }

    pub(crate) fn has_consumers(&self) -> bool {
        matches!(
            self.mode,
            Mode::Consume | Mode::E2e | Mode::Mixed | Mode::Fanout
        )
    }

    /// Whether the load measures how fast existing records are read.
    pub(crate) fn measures_reading(&self) -> bool {
        self.mode == Mode::Consume || self.until_drained
    }

    /// Returns a name that the cleanup recognises, for a consumer group or a further topic of this load.
    pub(crate) fn temporary_name(&self, number: u32) -> String {
        format!("{}-{}-{number}", self.owner.name(), self.run)
    }

    pub(crate) fn is_open_loop(&self) -> bool {
        matches!(self.drive, Drive::Open { .. })
    }
}

impl Drive {
    /// How many messages one of several senders may have outstanding.
    pub(crate) fn limit_of(&self, index: u32, senders: u32) -> u64 {
        let total = match self {
            Self::Closed { concurrency } => u64::from(*concurrency),
            Self::Open {
                max_outstanding, ..
            } => *max_outstanding,
        };
        share(total, index, senders)
    }
}

/// The other modes wait for each response, or read existing records.
fn takes_rate(mode: Mode) -> bool {
    !matches!(mode, Mode::Consume | Mode::RoundTrip | Mode::Metadata)
}

fn drive(arguments: &LoadArguments, mean_bytes: f64) -> Result<Drive, BenchError> {
    let profile = match (arguments.rate, &arguments.rate_profile) {
        (Some(rate), _) => Some(Profile::constant(rate.messages_per_second(mean_bytes))),
        (None, Some(text)) => Some(text.profile(mean_bytes)),
        (None, None) => None,
    };
    let Some(profile) = profile else {
        let concurrency = arguments.concurrency;
        return match concurrency {
            0 => Err(usage("--concurrency must be at least 1")),
            _ => Ok(Drive::Closed { concurrency }),
        };
    };

    Ok(Drive::Open {
        profile,
        arrival: arguments.arrival,
        max_outstanding: arguments.max_outstanding.max(1),
    })
}

fn producer_count(text: &str, drive: &Drive) -> Result<u32, BenchError> {
    let producers = match text {
        "auto" => {
            let cores = thread::available_parallelism().map_or(1, usize::from);
            u32::try_from(cores / 2).unwrap_or(4).clamp(1, 4)
        }
        text => text
            .parse()
            .ok()
            .filter(|count| (1..=PRODUCERS_MAX).contains(count))
            .ok_or_else(|| usage("--producers must be auto or 1 to 512"))?,
    };
    match drive {
        Drive::Closed { concurrency } => Ok(producers.min(*concurrency)),
        Drive::Open { .. } => Ok(producers),
    }
}

fn check_topic(arguments: &LoadArguments) -> Result<(), BenchError> {
    if let Some(named) = &arguments.write_to_existing
        && arguments.topic.as_ref() != Some(named)
    {
        return Err(BenchError::Usage(format!(
            "--write-to-existing {named} needs --topic {named}"
        )));
    }

    if let Some(topic) = &arguments.topic
        && arguments.mode != Mode::Consume
        && Owner::from_name(topic).is_some_and(|owner| !owner.keeps_topics())
    {
        return Err(BenchError::Usage(format!(
            "{topic} is the name of another run's temporary topic, which would be deleted; choose another --topic"
        )));
    }
    Ok(())
}

fn topic_names(arguments: &LoadArguments, owner: Owner) -> Vec<String> {
    // The workers of this mode create their own.
    if arguments.mode == Mode::Metadata {
        return Vec::new();
    }

    let topic = match (&arguments.topic, arguments.topic_number) {
        (Some(topic), _) => topic.clone(),
        (None, Some(number)) => format!("{}-{number}", owner.name()),
        (None, None) => owner.name(),
    };
    match arguments.topics {
        1 => vec![topic],
        count => (0..count)
            .map(|number| format!("{topic}-{number}"))
            .collect(),
    }
}

/// One `--topic-config`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicConfig {
    /// The number of the only topic that gets it.
    topic: Option<usize>,
    key: String,
    value: String,
}

fn topic_configs(texts: &[String], topics: u32) -> Result<Vec<TopicConfig>, BenchError> {
    let mut configs = Vec::new();
    for text in texts {
        let Some((mut key, value)) = text.split_once('=') else {
            return Err(usage("--topic-config takes KEY=VALUE"));
        };

        let mut topic = None;
        if let Some((number, rest)) = key.split_once(':') {
            topic = number.parse().ok();
            if topic.is_none_or(|number| number >= topics as usize) {
                return Err(usage(
                    "in --topic-config N:KEY=VALUE, N must be a number below --topics",
                ));
            }
            key = rest;
        }

        configs.push(TopicConfig {
            topic,
            key: key.to_owned(),
            value: value.to_owned(),
        });
    }
    Ok(configs)
}

/// Returns the configs of the topic with this number. Of two values for one key, the later applies.
pub(crate) fn configs_of_topic(configs: &[TopicConfig], number: usize) -> Vec<(String, String)> {
    let mut values = BTreeMap::new();
    for config in configs {
        if config.topic.is_none_or(|topic| topic == number) {
            values.insert(config.key.clone(), config.value.clone());
        }
    }
    values.into_iter().collect()
}

fn warmup(arguments: &LoadArguments) -> Result<Warmup, BenchError> {
    match (arguments.warmup.as_deref(), arguments.mode) {
        (Some("auto"), _) => Ok(Warmup::Auto),
        (Some(text), _) => Ok(Warmup::Fixed(crate::units::duration(text)?)),
        // A topic is read once: records consumed in a warm-up would be missing from the measurement.
        (None, Mode::Consume) => Ok(Warmup::Fixed(Duration::ZERO)),
        (None, _) => Ok(Warmup::Fixed(WARMUP)),
    }
}

fn pacing(no_spin: bool) -> Pacing {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    if no_spin || cores < SPIN_CORES_MIN {
        Pacing::Sleep
    } else {
        Pacing::Spin
    }
}

/// Unlikely to repeat, also between hosts that start at the same time.
fn run_id() -> u64 {
    let nanoseconds = wall_now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| since.as_nanos() as u64);
    nanoseconds ^ fastrand::u64(..) << 48
}

fn usage(text: &str) -> BenchError {
    BenchError::Usage(text.to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Cli;

    fn plan(arguments: &str) -> Result<Plan, BenchError> {
        let line = format!("chronik-bench -b nowhere:1 {arguments}");
        Plan::of(&Cli::parse_from(line.split_whitespace()).run.load)
    }

    #[test]
    fn a_rate_is_rejected_where_it_would_be_ignored() {
        for mode in ["consume", "round-trip", "metadata"] {
            for rate in ["--rate 5k", "--rate-profile ramp:1k..2k@9s"] {
                let rejected = plan(&format!("--mode {mode} {rate}")).unwrap_err();
                assert!(matches!(rejected, BenchError::Usage(_)), "{rejected}");
            }
            assert!(!plan(&format!("--mode {mode}")).unwrap().is_open_loop());
        }
        assert!(plan("--mode connect --rate 50").unwrap().is_open_loop());
    }

    #[test]
    fn a_count_has_no_time_limit_unless_one_is_given() {
        let counted = plan("--mode consume --messages 5k").unwrap();
        assert!(counted.duration > Duration::from_secs(3_600));
        let limited = plan("--mode consume --messages 5k --duration 9s").unwrap();
        assert_eq!(limited.duration, Duration::from_secs(9));
    }
}
