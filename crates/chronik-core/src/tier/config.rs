//! The topic keys of tiered storage, the rules between them, and a node's settings for uploads.

use std::sync::Arc;

use imbl::OrdMap;

use crate::catalog::topic_config::{LogConfig, definition};
use crate::catalog::{Topic, inherit};
use crate::feature::{Feature, FeatureLevel};

pub(crate) type Configs = OrdMap<Arc<str>, Arc<str>>;

/// What a topic's keys say about the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierConfig {
    /// Records are uploaded without a request for a backup.
    pub uploads: bool,
    /// Also set for internal topics. Such a topic stays whole on the local disks.
    pub is_compacted: bool,
    /// Tiering was switched off, and the records that only the bucket holds are given up.
    pub drops_remote: bool,
    pub retention: Limits,
    pub local_retention: Limits,
}

/// None means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub ms: Option<u64>,
    pub bytes: Option<u64>,
}

/// A node's settings for the partitions that it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// An upload begins when this much waits...
    pub object_bytes: u64,
    /// ...or when a record has waited this long. It is also the pause between two rewrites of a compacted log's backup.
    pub upload_after_ms: i64,
    pub delete_after_ms: i64,
    pub sweep_every_ms: i64,
    pub merge_below_bytes: u64,
}

/// A combination of topic configs, or a change of them, that is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTiering {
    #[error("local.retention.{0} must not be -1 or greater than retention.{0}")]
    LocalRetentionTooLong(&'static str),
    #[error(
        "with remote.log.copy.disable=true nothing leaves the local disks early, so local.retention.{0} must be -2 or equal to retention.{0}"
    )]
    LocalRetentionWithoutCopy(&'static str),
    #[error(
        "some records may be only in the bucket: set remote.log.copy.disable=true to keep them readable and stop uploading, or switch remote.storage.enable off together with remote.log.delete.on.disable=true to delete them"
    )]
    SwitchedOff,
    #[error(
        "a tiered topic cannot become compacted, because some of its records may be only in the bucket; switch remote.storage.enable off first"
    )]
    BecomesCompacted,
}

pub(crate) const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
const COPY_DISABLE: &str = "remote.log.copy.disable";
/// The value of a local limit that stands for the topic's limit.
const SAME_AS_RETENTION: i64 = -2;
const HOUR_MS: i64 = 3_600_000;

impl TierConfig {
    pub fn of(topic: &Topic, level: FeatureLevel) -> TierConfig {
        if level.require(Feature::ObjectStore).is_err() {
            return TierConfig::default();
        }

        let configs = &inherit(&topic.configs, &topic.defaults);
        let log = LogConfig::of(topic, 1);
        let retention = if log.deletes && !topic.internal {
            Limits {
                ms: log.retention_ms,
                bytes: log.retention_bytes,
            }
        } else {
            Limits::default()
        };

        let local = |key: &str, whole: Option<u64>| match number(configs, key) {
            SAME_AS_RETENTION => whole,
            limit => u64::try_from(limit).ok(),
        };
        TierConfig {
            uploads: is_enabled(configs) && !is_true(configs, COPY_DISABLE),
            is_compacted: log.compaction.is_some() || topic.internal,
            drops_remote: !is_enabled(configs) && is_true(configs, DELETE_ON_DISABLE),
            retention,
            local_retention: Limits {
                ms: local("local.retention.ms", retention.ms),
                bytes: local("local.retention.bytes", retention.bytes),
            },
        }
    }

    /// Whether replicas may lack records that the bucket holds.
    pub fn trims_locally(&self) -> bool {
        self.uploads && !self.is_compacted
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            object_bytes: 64 << 20,
            upload_after_ms: HOUR_MS,
            delete_after_ms: HOUR_MS,
            sweep_every_ms: 24 * HOUR_MS,
            merge_below_bytes: 8 << 20,
        }
    }
}

/// Kafka's rules, except that a compacted topic may be uploaded. A new topic has no configs `before`.
pub(crate) fn check_configs(before: &Configs, after: &Configs) -> Result<(), InvalidTiering> {
    if !is_enabled(after) {
        return if is_enabled(before) && !is_true(after, DELETE_ON_DISABLE) {
            Err(InvalidTiering::SwitchedOff)
        } else {
            Ok(())
        };
    }

    if is_enabled(before) && !is_compacted(before) && is_compacted(after) {
        return Err(InvalidTiering::BecomesCompacted);
    }

    for unit in ["ms", "bytes"] {
        let whole = number(after, &format!("retention.{unit}"));
        let local = number(after, &format!("local.retention.{unit}"));
        if local == SAME_AS_RETENTION || local == whole {
            continue;
        }
        if whole >= 0 && !(0..=whole).contains(&local) {
            return Err(InvalidTiering::LocalRetentionTooLong(unit));
        }
        if is_true(after, COPY_DISABLE) {
            return Err(InvalidTiering::LocalRetentionWithoutCopy(unit));
        }
    }

    Ok(())
}

pub(crate) fn is_enabled(configs: &Configs) -> bool {
    is_true(configs, "remote.storage.enable")
}

fn is_compacted(configs: &Configs) -> bool {
    let mut policies = value(configs, "cleanup.policy").split(',');
    policies.any(|policy| policy.trim() == "compact")
}

fn is_true(configs: &Configs, key: &str) -> bool {
    value(configs, key).eq_ignore_ascii_case("true")
}

fn number(configs: &Configs, key: &str) -> i64 {
    value(configs, key).parse().unwrap_or(-1)
}

fn value<'a>(configs: &'a Configs, key: &str) -> &'a str {
    match configs.get(key) {
        Some(value) => value.trim(),
        None => definition(key).expect("a key of the table").default,
    }
}
