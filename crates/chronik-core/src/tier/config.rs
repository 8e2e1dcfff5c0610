//! A topic's typed settings for tiered storage, and a node's settings for uploads.

use crate::catalog::tiering::{
    COPY_DISABLE, DELETE_ON_DISABLE, SAME_AS_RETENTION, is_enabled, is_true, number,
};
use crate::catalog::topic_config::LogConfig;
use crate::catalog::{Topic, inherit};

/// What a topic's keys say about the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierConfig {
    /// Records are uploaded without a request for a backup.
    pub uploads: bool,
    /// Also set for internal topics. Such a topic stays whole on the local disks.
    pub is_compacted: bool,
    /// Tiering was switched off, and the records that no replica has on its disk are given up.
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

const HOUR_MS: i64 = 3_600_000;

impl TierConfig {
    pub fn of(topic: &Topic) -> TierConfig {
        let configs = &inherit(&topic.configs, &topic.defaults);
        let log = LogConfig::of(topic);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::topic_config::{self, KEYS};
    use crate::catalog::{Configs, TopicOwners};
    use crate::ids::TopicId;
    use crate::security::Role;

    #[test]
    fn no_key_of_an_operator_changes_what_is_deleted() {
        let plain = Topic {
            id: TopicId::ZERO,
            name: "orders".into(),
            internal: false,
            partitions: Vec::new(),
            configs: Configs::unit("cleanup.policy".into(), "compact,delete".into()),
            owners: TopicOwners::default(),
            restore: None,
            was_ever_compacted: true,
            defaults: Configs::new(),
        };
        let mut tiered = plain.clone();
        tiered
            .configs
            .insert("remote.storage.enable".into(), "true".into());

        for key in KEYS.iter().filter(|key| key.role < Role::Admin) {
            for value in ["1", "5000", "true", "false", "delete", "LogAppendTime"] {
                if topic_config::check(key.name, value).is_err() {
                    continue;
                }

                for before in [&plain, &tiered] {
                    let mut after = before.clone();
                    after.configs.insert(key.name.into(), value.into());
                    assert_eq!(TierConfig::of(&after), TierConfig::of(before), "{key:?}");
                    assert_eq!(
                        LogConfig::of(&after).compaction,
                        LogConfig::of(before).compaction,
                        "{key:?}"
                    );
                }
            }
        }
    }
}
