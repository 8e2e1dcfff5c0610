//! OMB's workload file: topics, clients, payloads, rate and duration.

use std::num::NonZeroU32;
use std::thread;

use chronik_check::header::HEADER_LEN;
use serde::Deserialize;

use super::translation::Translation;

/// OMB's files use this rate to mean "as fast as possible". As a schedule, it would only measure a growing queue.
const FLAT_OUT_RATE: u64 = 10_000_000;
/// What a Java producer keeps outstanding when it runs flat out: the default of `buffer.memory`.
const JAVA_BUFFER_BYTES: u64 = 32 << 20;
const CONCURRENCY_MAX: u64 = 100_000;
/// Each librdkafka client has a thread for every broker and several more.
const CLIENTS_PER_CORE: u64 = 64;
const CLIENTS_MAX: u64 = 512;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Workload {
    name: Option<String>,
    topics: NonZeroU32,
    partitions_per_topic: NonZeroU32,
    key_distributor: Option<KeyDistributor>,
    message_size: NonZeroU32,
    payload_file: Option<String>,
    #[serde(default)]
    use_randomized_payloads: bool,
    #[serde(default)]
    random_bytes_ratio: f64,
    randomized_payload_pool_size: Option<u32>,
    #[serde(default)]
    subscriptions_per_topic: u32,
    #[serde(default)]
    consumer_per_subscription: u32,
    producers_per_topic: NonZeroU32,
    #[serde(default)]
    producer_rate: u64,
    #[serde(default, rename = "consumerBacklogSizeGB")]
    consumer_backlog_size_gb: u32,
    backlog_drain_ratio: Option<f64>,
    test_duration_minutes: NonZeroU32,
    warmup_duration_minutes: Option<u32>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum KeyDistributor {
    NoKey,
    KeyRoundRobin,
    RandomNano,
}

impl Workload {
    /// A rate of 0 asks for the highest sustainable rate.
    pub(super) fn needs_search(&self, options: &Translation) -> bool {
        self.producer_rate == 0 && !is_rate_given(options)
    }

    pub(super) fn translate(
        &self,
        options: &mut Translation,
        is_search: bool,
    ) -> Result<(), String> {
        if self.has_backlog() && (is_search || self.groups() == 0) {
            return Err(
                "consumerBacklogSizeGB needs consumers and a fixed producerRate".to_owned(),
            );
        }

        if let Some(name) = &self.name {
            options.set("name", format!("{:.100}", crate::store::plain(name)));
        }
        options.set("topics", self.topics);
        options.set("partitions", self.partitions_per_topic);
        self.translate_clients(options)?;
        if !options.is_any_given(&["mode"]) {
            self.translate_mode(options);
        }
        if !options.is_any_given(&["payloads"]) {
            self.translate_records(options);
        }

        if is_search {
            options.set("start", "10k");
            options.set("slo", "p99<1s,errors=0");
            options.add_difference("The highest rate is searched in separate runs, so the file's durations do not apply.");
        } else {
            self.translate_rate(options);
            self.translate_durations(options);
        }
        Ok(())
    }

    fn translate_clients(&self, options: &mut Translation) -> Result<(), String> {
        // Consumers beyond the number of partitions would be idle.
        let consumers_per_topic = self
            .consumer_per_subscription
            .min(self.partitions_per_topic.get());
        let consumers = u64::from(self.topics.get()) * u64::from(consumers_per_topic);

        let mut clients = 0;
        if !options.is_any_given(&["producers"]) {
            clients = self.producers();
            options.set("producers", clients);
        }
        if self.groups() > 0 && !options.is_any_given(&["consumers"]) {
            clients = clients.saturating_add(consumers.saturating_mul(self.groups().into()));
            options.set("consumers", consumers);
        }

        let cores = thread::available_parallelism().map_or(1, usize::from) as u64;
        let limit = CLIENTS_MAX.min(cores * CLIENTS_PER_CORE);
        if clients > limit {
            return Err(format!(
                "the workload needs {clients} clients, and this machine can carry the threads of {limit}; add \
                 --producers 4 --consumers 4 to share fewer clients among all topics"
            ));
        }

        if self.topics.get() > 1 && !options.is_any_given(&["producers", "topics"]) {
            options.set_flag("topic-per-producer");
        }
        Ok(())
    }

    fn translate_mode(&self, options: &mut Translation) {
        if self.has_backlog() {
            // OMB counts a record once for every subscription that has not read it.
            let bytes = (u64::from(self.consumer_backlog_size_gb) << 30) / u64::from(self.groups());
            options.set("mode", "backlog");
            options.set("backlog", bytes);
            options.add_difference(
                "The backlog is written at full speed. One group then drains it twice, without and with producers, and the run ends.",
            );
            if self.backlog_drain_ratio.is_some_and(|ratio| ratio < 1.0) {
                options.add_difference(
                    "The whole backlog is drained, regardless of backlogDrainRatio.",
                );
            }
            return;
        }

        match self.groups() {
            0 => options.set("mode", "produce"),
            1 => options.set("mode", "e2e"),
            groups => {
                options.set("mode", "fanout");
                options.set("groups", groups);
            }
        }
    }

    fn translate_records(&self, options: &mut Translation) {
        if self.groups() > 0 && (self.message_size.get() as usize) < HEADER_LEN {
            options.set("message-size", HEADER_LEN);
            options.add_difference(
                "Messages have 48 bytes, the smallest size that can carry a send time.",
            );
        } else {
            options.set("message-size", self.message_size);
        }

        if self.use_randomized_payloads {
            options.set("entropy", self.random_bytes_ratio);
            if let Some(size) = self.randomized_payload_pool_size {
                options.add_difference(&format!(
                    "Payloads come from a pool of 64 MB instead of {size} messages."
                ));
            }
        } else {
            options.set("entropy", 0);
            if let Some(file) = &self.payload_file {
                options.add_difference(&format!(
                    "Every message repeats a fixed text instead of the content of {file}."
                ));
            }
        }

        match self.key_distributor {
            None | Some(KeyDistributor::NoKey) => {}
            Some(KeyDistributor::RandomNano) => options.set("key", "random:10000"),
            Some(KeyDistributor::KeyRoundRobin) => {
                options.set("key", "random:10000");
                options.add_difference("The 10,000 keys are used in random order.");
            }
        }
    }

    fn translate_rate(&self, options: &mut Translation) {
        if is_rate_given(options) {
            return;
        }

        if self.producer_rate < FLAT_OUT_RATE {
            options.set("rate", self.producer_rate);
        } else {
            let buffered = self.producers().saturating_mul(JAVA_BUFFER_BYTES)
                / u64::from(self.message_size.get());
            options.set("concurrency", buffered.clamp(1, CONCURRENCY_MAX));
        }
    }

    fn translate_durations(&self, options: &mut Translation) {
        if self.has_backlog() && !options.is_any_given(&["mode"]) {
            // As in OMB, the drain takes as long as it needs.
            options.set("duration", "24h");
        } else {
            options.set(
                "warmup",
                format!("{}m", self.warmup_duration_minutes.unwrap_or(1)),
            );
            options.set("duration", format!("{}m", self.test_duration_minutes));
        }
    }

    fn producers(&self) -> u64 {
        u64::from(self.topics.get()) * u64::from(self.producers_per_topic.get())
    }

    fn groups(&self) -> u32 {
        if self.consumer_per_subscription == 0 {
            0
        } else {
            self.subscriptions_per_topic
        }
    }

    fn has_backlog(&self) -> bool {
        self.consumer_backlog_size_gb > 0
    }
}

fn is_rate_given(options: &Translation) -> bool {
    options.is_any_given(&["rate", "rate-profile", "concurrency"])
}
