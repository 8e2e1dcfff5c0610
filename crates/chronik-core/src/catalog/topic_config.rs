//! The settable topic configs, by Kafka's names: one row per key, and the typed values that the log uses.
//!
//! The keys are those of Apache Kafka 4.3, and three for zones. A key is either honored, or accepted without effect, in which case its row
//! says why: rejecting the value would stop MirrorMaker or an operator's manifest from creating the topic at all.

use super::{Topic, zones};
use crate::security::Role;

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Boolean,
    Int,
    Long,
    Text,
    List,
    /// A fraction between 0 and 1.
    Double,
}

/// One topic config key.
#[derive(Clone, Copy, Debug)]
pub struct ConfigKey {
    pub name: &'static str,
    /// The role that the admin API requires to change the key of an existing topic. An operator deletes no data, so this
    /// is `Admin` for every key that has a say in when stored records, or a copy of them, are deleted.
    pub role: Role,
    pub kind: Kind,
    pub default: &'static str,
    pub allowed: Allowed,
    /// What the key does in Chronik; for keys accepted without effect, why none is needed.
    pub description: &'static str,
}

#[derive(Clone, Copy, Debug)]
pub enum Allowed {
    Range {
        min: i64,
        max: i64,
    },
    /// Only these values.
    OneOf(&'static [&'static str]),
    Any,
}

/// The effective settings of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LogConfig {
    /// Whether old records are deleted; if not, `retention_ms` and `retention_bytes` have no effect.
    pub deletes: bool,
    /// Set if the log is compacted: the newest record of each key is kept.
    pub compaction: Option<CompactionConfig>,
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
    pub max_message_bytes: u32,
    /// Set if the topic or the cluster's topic defaults have a value; see [`LogConfig::required_replicas`].
    pub min_insync_replicas: Option<u32>,
    pub log_append_time: bool,
    /// How far a record's timestamp may lie before and after the leader's clock.
    pub timestamp_before_max_ms: i64,
    pub timestamp_after_max_ms: i64,
}

/// A topic's settings for when its partitions are compacted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompactionConfig {
    /// The fraction of a log that may be dirty.
    pub dirty_ratio: f64,
    /// Minimum time that a record stays uncompacted.
    pub min_lag_ms: u64,
    /// Maximum time before dirty records are compacted, however few they are.
    pub max_lag_ms: u64,
    pub delete_retention_ms: i64,
    /// The most time that the timestamps in the uncleanable head may span.
    pub segment_ms: u64,
    /// The largest size of the uncleanable head.
    pub segment_bytes: u64,
}

/// The largest batch that is accepted, whatever `max.message.bytes` says.
const MAX_BATCH_BYTES: i64 = 64 << 20;

/// The longest value of most keys. Values are parsed often, some for every produce request.
const MAX_VALUE_BYTES: usize = 1024;
/// Kafka's limit. It applies to the lists of throttled replicas, which Kafka's tools fill and Chronik never parses.
const MAX_UNUSED_LIST_BYTES: usize = i16::MAX as usize;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConfig {
    #[error("unknown topic config {0:?}")]
    Unknown(String),
    #[error("the value of {key} has {bytes} bytes, and at most {max} are allowed")]
    TooLong {
        key: &'static str,
        bytes: usize,
        max: usize,
    },
    #[error("{key}={value:?} is not {expected}")]
    Malformed {
        key: &'static str,
        value: String,
        expected: &'static str,
    },
    #[error("{key}={value} is outside {min}..={max}")]
    OutOfRange {
        key: &'static str,
        value: i64,
        min: i64,
        max: i64,
    },
    #[error("{key}={value:?} is not supported; supported: {}", allowed.join(", "))]
    Unsupported {
        key: &'static str,
        value: String,
        allowed: &'static [&'static str],
    },
}

pub const KEYS: &[ConfigKey] = &[
    ConfigKey {
        name: "cleanup.policy",
        role: Role::Admin,
        kind: Kind::List,
        default: "delete",
        allowed: Allowed::OneOf(&["delete", "compact"]),
        description: "Old records are deleted, or the newest record of each key is kept, or both; an empty list keeps everything.",
    },
    ConfigKey {
        name: "compression.gzip.level",
        role: Role::Operator,
        kind: Kind::Int,
        default: "-1",
        allowed: Allowed::Range { min: -1, max: 9 },
        description: "No effect: batches are stored as the producer compressed them.",
    },
    ConfigKey {
        name: "compression.lz4.level",
        role: Role::Operator,
        kind: Kind::Int,
        default: "9",
        allowed: Allowed::Range { min: 1, max: 17 },
        description: "No effect: batches are stored as the producer compressed them.",
    },
    ConfigKey {
        name: "compression.type",
        role: Role::Operator,
        kind: Kind::Text,
        default: "producer",
        allowed: Allowed::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        description: "No effect: every value acts as producer, so a batch keeps the producer's codec and is never recompressed. Set compression.type in the producer.",
    },
    ConfigKey {
        name: "compression.zstd.level",
        role: Role::Operator,
        kind: Kind::Int,
        default: "3",
        allowed: Allowed::Range {
            min: -131_072,
            max: 22,
        },
        description: "No effect: batches are stored as the producer compressed them.",
    },
    ConfigKey {
        name: "delete.retention.ms",
        role: Role::Admin,
        kind: Kind::Long,
        default: "86400000",
        allowed: Allowed::Range {
            min: 0,
            max: i64::MAX,
        },
        description: "How long a compacted topic keeps a tombstone after the first compaction pass over it.",
    },
    ConfigKey {
        name: "file.delete.delay.ms",
        role: Role::Operator,
        kind: Kind::Long,
        default: "60000",
        allowed: Allowed::Range {
            min: 0,
            max: i64::MAX,
        },
        description: "No effect: segments are recycled, not deleted.",
    },
    ConfigKey {
        name: "flush.messages",
        role: Role::Operator,
        kind: Kind::Long,
        default: "9223372036854775807",
        allowed: Allowed::Range {
            min: 1,
            max: i64::MAX,
        },
        description: "No effect: every acknowledged record is already on disk.",
    },
    ConfigKey {
        name: "flush.ms",
        role: Role::Operator,
        kind: Kind::Long,
        default: "9223372036854775807",
        allowed: Allowed::Range {
            min: 0,
            max: i64::MAX,
        },
        description: "No effect: every acknowledged record is already on disk.",
    },
    ConfigKey {
        name: "follower.replication.throttled.replicas",
        role: Role::Operator,
        kind: Kind::List,
        default: "",
        allowed: Allowed::Any,
        description: "No effect: the reassignment throttle applies to every replica that is being added.",
    },
    ConfigKey {
        name: "index.interval.bytes",
        role: Role::Operator,
        kind: Kind::Int,
        default: "4096",
        allowed: Allowed::Range {
            min: 0,
            max: i32::MAX as i64,
        },
        description: "No effect: every batch is indexed.",
    },
    ConfigKey {
        name: "leader.replication.throttled.replicas",
        role: Role::Operator,
        kind: Kind::List,
        default: "",
        allowed: Allowed::Any,
        description: "No effect: the reassignment throttle applies to every replica that is being added.",
    },
    ConfigKey {
        name: zones::LEADER_ZONES,
        role: Role::Operator,
        kind: Kind::List,
        default: "",
        allowed: Allowed::Any,
        description: "Not in Kafka. The zones (node.rack) whose voters should lead, the most preferred first; any voter leads if those cannot.",
    },
    ConfigKey {
        name: "local.retention.bytes",
        role: Role::Admin,
        kind: Kind::Long,
        default: "-2",
        allowed: Allowed::Range {
            min: -2,
            max: i64::MAX,
        },
        description: "How many bytes of a tiered partition stay on the local disks once they are in the bucket; -2 means retention.bytes, and -1 keeps all.",
    },
    ConfigKey {
        name: "local.retention.ms",
        role: Role::Admin,
        kind: Kind::Long,
        default: "-2",
        allowed: Allowed::Range {
            min: -2,
            max: i64::MAX,
        },
        description: "How long records of a tiered topic stay on the local disks once they are in the bucket; -2 means retention.ms, and -1 keeps them.",
    },
    ConfigKey {
        name: "max.compaction.lag.ms",
        role: Role::Admin,
        kind: Kind::Long,
        default: "9223372036854775807",
        allowed: Allowed::Range {
            min: 1,
            max: i64::MAX,
        },
        description: "Maximum time that a record of a compacted topic stays uncompacted, whatever the dirty ratio and segment.ms, also in an idle partition. The pass begins at the next compaction.check_interval, and takes the records that are older than half this time.",
    },
    ConfigKey {
        name: "max.message.bytes",
        role: Role::Operator,
        kind: Kind::Int,
        default: "1048588",
        allowed: Allowed::Range {
            min: 0,
            max: i32::MAX as i64,
        },
        description: "The largest record batch that is accepted, after compression. Values above 64 MiB act as 64 MiB.",
    },
    ConfigKey {
        name: "message.timestamp.after.max.ms",
        role: Role::Operator,
        kind: Kind::Long,
        default: "3600000",
        allowed: Allowed::Range {
            min: 0,
            max: i64::MAX,
        },
        description: "With CreateTime, a record whose timestamp is further ahead of the leader's clock is rejected.",
    },
    ConfigKey {
        name: "message.timestamp.before.max.ms",
        role: Role::Operator,
        kind: Kind::Long,
        default: "9223372036854775807",
        allowed: Allowed::Range {
            min: 0,
            max: i64::MAX,
        },
        description: "With CreateTime, a record whose timestamp is further behind the leader's clock is rejected.",
    },
    ConfigKey {
        name: "message.timestamp.type",
        role: Role::Operator,
        kind: Kind::Text,
        default: "CreateTime",
        allowed: Allowed::OneOf(&["CreateTime", "LogAppendTime"]),
        description: "Whether a record's timestamp is set by the producer or by the leader when it appends.",
    },
    ConfigKey {
        name: "min.cleanable.dirty.ratio",
        role: Role::Admin,
        kind: Kind::Double,
        default: "0.5",
        allowed: Allowed::Any,
        description: "A partition is compacted once this fraction of its bytes has not been compacted yet.",
    },
    ConfigKey {
        name: "min.compaction.lag.ms",
        role: Role::Admin,
        kind: Kind::Long,
        default: "0",
        allowed: Allowed::Range {
            min: 0,
            max: i64::MAX,
        },
        description: "Minimum time that a record of a compacted topic stays uncompacted.",
    },
    ConfigKey {
        name: "min.insync.replicas",
        role: Role::Operator,
        kind: Kind::Int,
        default: "1",
        allowed: Allowed::Range {
            min: 1,
            max: i32::MAX as i64,
        },
        description: "How many replicas must hold a record before a produce request with acks=all is acknowledged.",
    },
    ConfigKey {
        name: zones::OBSERVER_MAX_LAG,
        role: Role::Operator,
        kind: Kind::Long,
        default: "30000",
        allowed: Allowed::Range {
            min: 1000,
            max: i64::MAX,
        },
        description: "Not in Kafka. Consumers read from the leader instead of an observer that is further behind than this.",
    },
    ConfigKey {
        name: zones::OBSERVER_ZONES,
        role: Role::Operator,
        kind: Kind::List,
        default: "",
        allowed: Allowed::Any,
        description: "Not in Kafka. The non-voting replicas of each partition, as ZONE:COUNT. The zones in the cluster's value take no voters, and a topic may name only those.",
    },
    ConfigKey {
        name: "preallocate",
        role: Role::Operator,
        kind: Kind::Boolean,
        default: "true",
        allowed: Allowed::Any,
        description: "No effect: segments are always preallocated.",
    },
    ConfigKey {
        name: "remote.log.copy.disable",
        role: Role::Admin,
        kind: Kind::Boolean,
        default: "false",
        allowed: Allowed::Any,
        description: "Stops the uploads and the local retention of a tiered topic; the records in the bucket stay readable.",
    },
    ConfigKey {
        name: "remote.log.delete.on.disable",
        role: Role::Admin,
        kind: Kind::Boolean,
        default: "false",
        allowed: Allowed::Any,
        description: "Must be true to switch remote.storage.enable off, which deletes the records that no replica has on its disk.",
    },
    ConfigKey {
        name: "remote.storage.enable",
        role: Role::Admin,
        kind: Kind::Boolean,
        default: "false",
        allowed: Allowed::Any,
        description: "Uploads committed records to the object store. A compacted topic also stays whole on the local disks.",
    },
    ConfigKey {
        name: "retention.bytes",
        role: Role::Admin,
        kind: Kind::Long,
        default: "-1",
        allowed: Allowed::Range {
            min: i64::MIN,
            max: i64::MAX,
        },
        description: "How many bytes of a partition are kept; a negative value keeps all.",
    },
    ConfigKey {
        name: "retention.ms",
        role: Role::Admin,
        kind: Kind::Long,
        default: "604800000",
        allowed: Allowed::Range {
            min: -1,
            max: i64::MAX,
        },
        description: "How long records are kept; -1 keeps them forever.",
    },
    ConfigKey {
        name: "segment.bytes",
        role: Role::Admin,
        kind: Kind::Int,
        default: "1073741824",
        allowed: Allowed::Range {
            min: 14,
            max: i32::MAX as i64,
        },
        description: "Compaction spares at most this many of a partition's newest bytes, as Kafka spares its active segment. It affects neither retention nor the size of files.",
    },
    ConfigKey {
        name: "segment.index.bytes",
        role: Role::Operator,
        kind: Kind::Int,
        default: "10485760",
        allowed: Allowed::Range {
            min: 4,
            max: i32::MAX as i64,
        },
        description: "No effect: index files are as large as they need to be.",
    },
    ConfigKey {
        name: "segment.jitter.ms",
        role: Role::Operator,
        kind: Kind::Long,
        default: "0",
        allowed: Allowed::Range {
            min: 0,
            max: i64::MAX,
        },
        description: "No effect: partitions do not roll segments.",
    },
    ConfigKey {
        name: "segment.ms",
        role: Role::Admin,
        kind: Kind::Long,
        default: "604800000",
        allowed: Allowed::Range {
            min: 1,
            max: i64::MAX,
        },
        description: "Compaction spares a record until the partition has one that is this much newer, unless segment.bytes or max.compaction.lag.ms is reached first. It does not affect retention.",
    },
    ConfigKey {
        name: "unclean.leader.election.enable",
        role: Role::Operator,
        kind: Kind::Boolean,
        default: "false",
        allowed: Allowed::Any,
        description: "No effect: a leader always holds every acknowledged record.",
    },
];

/// The keys that have a cluster-wide default, each with the broker config that sets it.
#[rustfmt::skip]
const BROKER_NAMES: &[(&str, &str)] = &[
    ("cleanup.policy", "log.cleanup.policy"),
    ("compression.gzip.level", "compression.gzip.level"),
    ("compression.lz4.level", "compression.lz4.level"),
    ("compression.type", "compression.type"),
    ("compression.zstd.level", "compression.zstd.level"),
    ("delete.retention.ms", "log.cleaner.delete.retention.ms"),
    ("file.delete.delay.ms", "log.segment.delete.delay.ms"),
    ("flush.messages", "log.flush.interval.messages"),
    ("flush.ms", "log.flush.interval.ms"),
    ("index.interval.bytes", "log.index.interval.bytes"),
    (zones::LEADER_ZONES, zones::LEADER_ZONES),
    ("local.retention.bytes", "log.local.retention.bytes"),
    ("local.retention.ms", "log.local.retention.ms"),
    ("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"),
    ("max.message.bytes", "message.max.bytes"),
    ("message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms"),
    ("message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms"),
    ("message.timestamp.type", "log.message.timestamp.type"),
    ("min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio"),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"),
    ("min.insync.replicas", "min.insync.replicas"),
    (zones::OBSERVER_MAX_LAG, zones::OBSERVER_MAX_LAG),
    (zones::OBSERVER_ZONES, zones::OBSERVER_ZONES),
    ("preallocate", "log.preallocate"),
    ("retention.bytes", "log.retention.bytes"),
    ("retention.ms", "log.retention.ms"),
    ("segment.bytes", "log.segment.bytes"),
    ("segment.index.bytes", "log.index.size.max.bytes"),
    ("segment.jitter.ms", "log.roll.jitter.ms"),
    ("segment.ms", "log.roll.ms"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

impl ConfigKey {
    /// The name of the broker config that holds this key's default.
    pub fn broker_name(&self) -> Option<&'static str> {
        let row = BROKER_NAMES.iter().find(|(key, _)| *key == self.name);
        row.map(|(_, name)| *name)
    }

    /// Whether the key changes anything in Chronik.
    pub fn has_effect(&self) -> bool {
        !self.description.starts_with("No effect")
    }
}

/// The definition of a key, or why it may not be set.
pub fn definition(name: &str) -> Result<&'static ConfigKey, InvalidConfig> {
    KEYS.iter()
        .find(|key| key.name == name)
        .ok_or_else(|| InvalidConfig::Unknown(name.to_owned()))
}

/// The key whose default a broker config holds.
pub fn key_of_broker_name(name: &str) -> Option<&'static ConfigKey> {
    let (key, _) = BROKER_NAMES.iter().find(|(_, known)| *known == name)?;
    definition(key).ok()
}

/// Checks one assignment.
pub fn check(name: &str, value: &str) -> Result<(), InvalidConfig> {
    let key = definition(name)?;
    check_length(key, value)?;
    check_kind(key, value)?;

    match key.allowed {
        Allowed::Any => Ok(()),
        Allowed::OneOf(allowed) => check_one_of(key, value, allowed),
        Allowed::Range { min, max } => {
            let number = value
                .trim()
                .parse()
                .map_err(|_| malformed(key, value, "a whole number"))?;
            if (min..=max).contains(&number) {
                Ok(())
            } else {
                Err(InvalidConfig::OutOfRange {
                    key: key.name,
                    value: number,
                    min,
                    max,
                })
            }
        }
    }
}

/// Returns a warning for an accepted value whose lack of effect matters in an outage.
pub fn warning(name: &str, value: &str) -> Option<&'static str> {
    if name == "unclean.leader.election.enable" && value.trim().eq_ignore_ascii_case("true") {
        return Some(
            "unclean.leader.election.enable=true has no effect: a partition without a majority of its replicas stays offline",
        );
    }
    None
}

impl LogConfig {
    /// The number of replicas that must hold a record of a partition with `replicas` replicas before a produce request
    /// with acks=all is acknowledged. `node_default` is the node's `cluster.min_insync_replicas`.
    ///
    /// Without any setting it is a majority of the partition's own replicas, which Raft needs anyway.
    pub fn required_replicas(&self, node_default: Option<u32>, replicas: usize) -> usize {
        match self.min_insync_replicas.or(node_default) {
            Some(minimum) => replicas.min(minimum as usize),
            None => replicas / 2 + 1,
        }
    }

    /// The typed values of a topic.
    pub fn of(topic: &Topic) -> LogConfig {
        let value = |key: &str| {
            let set = topic.config(key).map(str::trim);
            set.unwrap_or_else(|| definition(key).expect("a key of this table").default)
        };
        const CHECKED: &str = "values are checked before they enter the catalog";

        let long = |key: &str| -> i64 { value(key).parse().expect(CHECKED) };
        let has_policy = |wanted: &str| {
            let policies = value("cleanup.policy").split(',');
            policies.map(str::trim).any(|policy| policy == wanted)
        };
        let compaction = if has_policy("compact") {
            Some(CompactionConfig {
                dirty_ratio: value("min.cleanable.dirty.ratio").parse().expect(CHECKED),
                min_lag_ms: long("min.compaction.lag.ms").unsigned_abs(),
                max_lag_ms: long("max.compaction.lag.ms").unsigned_abs(),
                delete_retention_ms: long("delete.retention.ms"),
                segment_ms: long("segment.ms").unsigned_abs(),
                segment_bytes: long("segment.bytes").unsigned_abs(),
            })
        } else {
            None
        };

        let is_retention_paused = topic.restore_phase() != super::RestorePhase::Done;
        let retention = |key: &str| {
            if is_retention_paused {
                None
            } else {
                u64::try_from(long(key)).ok()
            }
        };

        LogConfig {
            deletes: has_policy("delete"),
            compaction,
            retention_ms: retention("retention.ms"),
            retention_bytes: retention("retention.bytes"),
            max_message_bytes: long("max.message.bytes").min(MAX_BATCH_BYTES) as u32,
            min_insync_replicas: if topic.config("min.insync.replicas").is_some() {
                Some(long("min.insync.replicas") as u32)
            } else {
                None
            },
            log_append_time: value("message.timestamp.type") == "LogAppendTime",
            timestamp_before_max_ms: long("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: long("message.timestamp.after.max.ms"),
        }
    }
}

fn check_length(key: &ConfigKey, value: &str) -> Result<(), InvalidConfig> {
    let max = if key.kind == Kind::List && !key.has_effect() {
        MAX_UNUSED_LIST_BYTES
    } else {
        MAX_VALUE_BYTES
    };

    if value.len() > max {
        return Err(InvalidConfig::TooLong {
            key: key.name,
            bytes: value.len(),
            max,
        });
    }
    Ok(())
}

fn check_kind(key: &'static ConfigKey, value: &str) -> Result<(), InvalidConfig> {
    let value = value.trim();
    let (fits, expected) = match key.kind {
        Kind::Boolean => (
            matches!(&*value.to_ascii_lowercase(), "true" | "false"),
            "true or false",
        ),
        Kind::Int => (value.parse::<i32>().is_ok(), "a 32-bit number"),
        Kind::Long => (value.parse::<i64>().is_ok(), "a 64-bit number"),
        Kind::Double => (
            value
                .parse::<f64>()
                .is_ok_and(|fraction| (0.0..=1.0).contains(&fraction)),
            "a number from 0 to 1",
        ),
        Kind::List if key.name == zones::OBSERVER_ZONES => (
            zones::parse_observers(value).is_some(),
            "a list of ZONE:COUNT with each zone once",
        ),
        Kind::Text | Kind::List => (true, "text"),
    };

    if fits {
        Ok(())
    } else {
        Err(malformed(key, value, expected))
    }
}

fn check_one_of(
    key: &'static ConfigKey,
    value: &str,
    allowed: &'static [&'static str],
) -> Result<(), InvalidConfig> {
    let unsupported = || InvalidConfig::Unsupported {
        key: key.name,
        value: value.to_owned(),
        allowed,
    };
    let known = |word: &str| allowed.contains(&word.trim());
    let fits = match key.kind {
        Kind::List => value.trim().is_empty() || value.split(',').all(known),
        Kind::Boolean => known(&value.to_ascii_lowercase()),
        _ => known(value),
    };
    if fits { Ok(()) } else { Err(unsupported()) }
}

fn malformed(key: &'static ConfigKey, value: &str, expected: &'static str) -> InvalidConfig {
    InvalidConfig::Malformed {
        key: key.name,
        value: value.to_owned(),
        expected,
    }
}
