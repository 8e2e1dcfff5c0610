//! OMB's Kafka driver file: topic configs, and properties of the Java client.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::translation::Translation;
use crate::client::is_of_security;

/// The longest `request.timeout.ms` that librdkafka accepts.
const REQUEST_TIMEOUT_MAX_MS: u64 = 900_000;
const JAVA_BATCH_BYTES: u32 = 16_384;
/// Properties that mean the same in librdkafka. The list is closed, because others can load libraries or run commands.
const SAME_PROPERTIES: [&str; 11] = [
    "check.crcs",
    "client.rack",
    "connections.max.idle.ms",
    "fetch.max.bytes",
    "fetch.min.bytes",
    "isolation.level",
    "max.in.flight.requests.per.connection",
    "max.partition.fetch.bytes",
    "metadata.max.age.ms",
    "retries",
    "retry.backoff.ms",
];
/// Properties that concern the Java client's internals or group membership.
const IGNORED_PROPERTIES: [&str; 16] = [
    "auto.commit.interval.ms",
    "auto.offset.reset",
    "buffer.memory",
    "client.dns.lookup",
    "client.id",
    "default.api.timeout.ms",
    "enable.auto.commit",
    "group.protocol",
    "heartbeat.interval.ms",
    "max.block.ms",
    "max.poll.interval.ms",
    "max.poll.records",
    "partition.assignment.strategy",
    "receive.buffer.bytes",
    "send.buffer.bytes",
    "session.timeout.ms",
];

type Properties = BTreeMap<String, String>;

/// It has no `Debug`, because the properties may include passwords.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Driver {
    #[serde(rename = "name")]
    _name: Option<String>,
    driver_class: String,
    replication_factor: Option<u32>,
    #[serde(default)]
    reset: bool,
    topic_config: Option<String>,
    common_config: Option<String>,
    producer_config: Option<String>,
    consumer_config: Option<String>,
}

impl Driver {
    pub(super) fn translate(&self, options: &mut Translation) -> Result<(), String> {
        let classes = [".KafkaBenchmarkDriver", ".RedpandaBenchmarkDriver"];
        if !classes
            .iter()
            .any(|class| self.driver_class.ends_with(class))
        {
            return Err(format!(
                "{} is not the Kafka driver; use a file from OMB's driver-kafka",
                self.driver_class
            ));
        }

        if let Some(factor) = self.replication_factor {
            options.set("replication-factor", factor);
        }
        if self.reset {
            options.add_difference("Existing topics are not deleted, regardless of reset.");
        }
        for (key, value) in parse_properties("topicConfig", self.topic_config.as_deref())? {
            if is_of_security(&key) {
                return Err(format!(
                    "{key} is not a topic config; remove it from topicConfig"
                ));
            }
            options.add_pair("--topic-config", &key, value);
        }

        let mut properties =
            Properties::from([("batch.size".to_owned(), JAVA_BATCH_BYTES.to_string())]);
        properties.extend(parse_properties(
            "commonConfig",
            self.common_config.as_deref(),
        )?);
        properties.extend(parse_properties(
            "consumerConfig",
            self.consumer_config.as_deref(),
        )?);
        properties.extend(parse_properties(
            "producerConfig",
            self.producer_config.as_deref(),
        )?);
        translate_properties(&properties, options)
    }
}

fn translate_properties(properties: &Properties, options: &mut Translation) -> Result<(), String> {
    let mut ignored = Vec::new();
    for (key, value) in properties {
        match key.as_str() {
            "bootstrap.servers" if options.is_any_given(&["context"]) => {}
            "bootstrap.servers" => options.set("bootstrap-servers", value),
            "acks" => options.set("acks", value),
            "batch.size" => options.set("batch-size", value),
            "compression.type" => options.set("compression", value),
            "linger.ms" => options.set("linger-ms", value),
            "enable.idempotence" => {}
            "delivery.timeout.ms" => options.add_pair("-X", "message.timeout.ms", value),
            "fetch.max.wait.ms" => options.add_pair("-X", "fetch.wait.max.ms", value),
            "max.request.size" => options.add_pair("-X", "message.max.bytes", value),
            "request.timeout.ms" => {
                let timeout_ms: u64 = value
                    .parse()
                    .map_err(|_| format!("{key} must be a number"))?;
                options.add_pair("-X", key, timeout_ms.min(REQUEST_TIMEOUT_MAX_MS));
            }
            key if SAME_PROPERTIES.contains(&key) => options.add_pair("-X", key, value),
            key if IGNORED_PROPERTIES.contains(&key) || is_of_security(key) => ignored.push(key),
            _ => {
                return Err(format!(
                    "the client property {key} is unknown; remove it, and pass librdkafka's equivalent with -X"
                ));
            }
        }
    }

    let is_secured = properties
        .get("security.protocol")
        .is_some_and(|protocol| !protocol.eq_ignore_ascii_case("plaintext"));
    if is_secured && !options.is_any_given(&["context", "client-config"]) {
        return Err("librdkafka cannot use Java's TLS and SASL settings; add -c CONTEXT or --client-config FILE".to_owned());
    }

    if is_idempotent(properties) && !options.is_any_given(&["acks"]) {
        options.set_flag("idempotent");
    }
    if !ignored.is_empty() {
        options.add_difference(&format!(
            "These client properties are not used: {}.",
            ignored.join(", ")
        ));
    }
    Ok(())
}

/// The Java producer is idempotent by default, unless another property rules that out.
fn is_idempotent(properties: &Properties) -> bool {
    if let Some(enabled) = properties.get("enable.idempotence") {
        return enabled.eq_ignore_ascii_case("true");
    }

    let number = |key: &str| properties.get(key)?.parse::<u32>().ok();
    !matches!(number("acks"), Some(0 | 1))
        && number("retries") != Some(0)
        && number("max.in.flight.requests.per.connection").is_none_or(|requests| requests <= 5)
}

/// Parses Java properties. An error never quotes the line, which may hold a password.
fn parse_properties(section: &str, text: Option<&str>) -> Result<Properties, String> {
    let joined = text.unwrap_or_default().replace("\\\n", "");
    let mut properties = Properties::new();
    for line in joined.lines().map(str::trim) {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let Some((key, value)) = line.split_once(['=', ':']) else {
            return Err(format!("{section} has a line that is not KEY=VALUE"));
        };
        properties.insert(key.trim().to_owned(), value.trim().to_owned());
    }
    Ok(properties)
}
