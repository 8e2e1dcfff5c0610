//! What Kafka's admin APIs show of this node's configuration.

use std::path::PathBuf;

use chronik_core::catalog::topic_config::Kind::{self, Boolean, Int, List, Long};
use chronik_core::consumer_group;

use crate::config::Config;
use crate::telemetry::logging::LogControl;

/// A read-only broker config: its name in Kafka, its type and its value.
pub(super) type StaticConfig = (&'static str, Kind, String);

pub struct NodeSettings {
    pub(super) log_dir: PathBuf,
    pub(super) log: LogControl,
    /// Those that depend neither on the catalog nor on the listener.
    pub(super) configs: Vec<StaticConfig>,
}

impl NodeSettings {
    pub fn new(config: &Config, log: LogControl) -> NodeSettings {
        NodeSettings {
            log_dir: config.node.data_dir.clone(),
            log,
            configs: static_configs(config),
        }
    }
}

#[rustfmt::skip]
fn static_configs(config: &Config) -> Vec<StaticConfig> {
    let groups = consumer_group::Config::default();
    let row = |name, kind, value: &dyn ToString| (name, kind, value.to_string());
    vec![
        row("auto.create.topics.enable", Boolean, &config.topic.auto_create),
        row("broker.id", Int, &config.node.id),
        row("delete.topic.enable", Boolean, &true),
        row("group.consumer.assignors", List, &"uniform,range"),
        row("group.consumer.heartbeat.interval.ms", Int, &config.group.consumer_heartbeat_interval.as_millis()),
        row("group.consumer.max.size", Int, &config.group.max_size),
        row("group.consumer.session.timeout.ms", Int, &config.group.consumer_session_timeout.as_millis()),
        row("group.initial.rebalance.delay.ms", Int, &config.group.initial_rebalance_delay.as_millis()),
        row("group.max.session.timeout.ms", Int, &groups.session_timeout_max_ms),
        row("group.max.size", Int, &config.group.max_size),
        row("group.min.session.timeout.ms", Int, &groups.session_timeout_min_ms),
        row("log.dirs", List, &config.node.data_dir.display()),
        // As in Kafka, `log.retention.ms` takes precedence.
        row("log.retention.hours", Int, &168),
        row("node.id", Int, &config.node.id),
        row("num.partitions", Int, &config.topic.default_partitions),
        row("offset.metadata.max.bytes", Int, &groups.offset_metadata_bytes_max),
        row("offsets.retention.minutes", Int, &(groups.offsets_retention_ms / 60_000)),
        row("offsets.topic.num.partitions", Int, &config.group.offsets_partitions),
        row("transaction.max.timeout.ms", Int, &config.transaction.max_timeout.as_millis()),
        row("transaction.state.log.num.partitions", Int, &config.transaction.state_partitions),
        row("transactional.id.expiration.ms", Long, &config.transaction.id_expiration.as_millis()),
    ]
}
