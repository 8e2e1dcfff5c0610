//! Decides which of a topic's stored records a change of its configs deletes.
//!
//! The decision compares the configs in effect before and after the change, so it does not matter whether a config is
//! set, reset or inherited. A value that could not be read is never taken to keep records.

use std::collections::BTreeMap;

/// Values by the name of their config.
pub type Configs = BTreeMap<String, String>;

/// A config that has a say in which records a topic keeps.
#[derive(Clone, Copy)]
struct Key {
    of_topic: &'static str,
    /// The broker config that holds the default.
    of_broker: &'static str,
}

const CLEANUP_POLICY: Key = Key {
    of_topic: "cleanup.policy",
    of_broker: "log.cleanup.policy",
};
const RETENTION_MS: Key = Key {
    of_topic: "retention.ms",
    of_broker: "log.retention.ms",
};
const RETENTION_BYTES: Key = Key {
    of_topic: "retention.bytes",
    of_broker: "log.retention.bytes",
};
const COMPACTION_LAG: Key = Key {
    of_topic: "min.compaction.lag.ms",
    of_broker: "log.cleaner.min.compaction.lag.ms",
};
const TOMBSTONE_RETENTION: Key = Key {
    of_topic: "delete.retention.ms",
    of_broker: "log.cleaner.delete.retention.ms",
};
/// Brokers have no default for this config.
const TIERING: &str = "remote.storage.enable";

const UNLIMITED: u64 = u64::MAX;

/// The rules by which a topic loses records. `None` is a value that is not set, or could not be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    cleanup: Option<Cleanup>,
    retention_ms: Option<u64>,
    retention_bytes: Option<u64>,
    compaction_lag_ms: Option<u64>,
    tombstone_retention_ms: Option<u64>,
    is_tiered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cleanup {
    deletes: bool,
    compacts: bool,
}

const DEFAULT_CLEANUP: Cleanup = Cleanup {
    deletes: true,
    compacts: false,
};

/// One way in which a new policy deletes records that the old policy has kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Effect {
    pub cause: Cause,
    pub extent: Extent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Retention,
    /// Deletes only the records whose key has a newer record.
    Compaction,
    /// Deletes only tombstones.
    TombstoneRetention,
    TieringOff,
}

/// The oldest part of each partition, which an effect reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    OlderThanMs(u64),
    BeyondBytes(u64),
    OnlyInBucket,
    /// The new limit could not be read.
    Unknown,
}

/// What the leader of a partition has reported.
#[derive(Clone, Copy, Debug)]
pub struct Log {
    pub start: i64,
    pub end: i64,
    /// For [`Extent::OlderThanMs`], the first offset that is young enough, or -1 if there is none. For the other
    /// extents, the first offset on the leader's disk.
    pub boundary: Option<i64>,
    /// The bytes on the leader's disk.
    pub size_bytes: Option<u64>,
}

/// Whether a config of a topic or of a broker is part of a [`Policy`].
pub fn governs_deletion(name: &str) -> bool {
    let keys = [
        CLEANUP_POLICY,
        RETENTION_MS,
        RETENTION_BYTES,
        COMPACTION_LAG,
        TOMBSTONE_RETENTION,
    ];
    name == TIERING
        || keys
            .iter()
            .any(|key| key.of_topic == name || key.of_broker == name)
}

impl Policy {
    pub fn of_topic(configs: &Configs) -> Policy {
        let tiering = configs.get(TIERING);
        Policy {
            is_tiered: tiering.is_some_and(|value| value.trim().eq_ignore_ascii_case("true")),
            ..Policy::read(|key| configs.get(key.of_topic))
        }
    }

    /// Returns the defaults of topics. Kafka takes the retention from the most precise of three configs that is set.
    pub fn of_broker(configs: &Configs) -> Policy {
        let read_ms = |name: &str, unit_ms: u64| {
            let limit = parse_limit(configs.get(name))?;
            Some(limit.saturating_mul(unit_ms))
        };

        let mut policy = Policy::read(|key| configs.get(key.of_broker));
        policy.retention_ms = policy
            .retention_ms
            .or(read_ms("log.retention.minutes", 60_000))
            .or(read_ms("log.retention.hours", 3_600_000));
        policy
    }

    fn read<'a>(find: impl Fn(Key) -> Option<&'a String>) -> Policy {
        Policy {
            cleanup: find(CLEANUP_POLICY).map(|list| Cleanup {
                deletes: list.contains("delete"),
                compacts: list.contains("compact"),
            }),
            retention_ms: parse_limit(find(RETENTION_MS)),
            retention_bytes: parse_limit(find(RETENTION_BYTES)),
            compaction_lag_ms: parse_limit(find(COMPACTION_LAG)),
            tombstone_retention_ms: parse_limit(find(TOMBSTONE_RETENTION)),
            is_tiered: false,
        }
    }

    /// Takes the values that this policy lacks from the defaults.
    pub fn inherit(self, defaults: Policy) -> Policy {
        Policy {
            cleanup: self.cleanup.or(defaults.cleanup),
            retention_ms: self.retention_ms.or(defaults.retention_ms),
            retention_bytes: self.retention_bytes.or(defaults.retention_bytes),
            compaction_lag_ms: self.compaction_lag_ms.or(defaults.compaction_lag_ms),
            tombstone_retention_ms: self
                .tombstone_retention_ms
                .or(defaults.tombstone_retention_ms),
            is_tiered: self.is_tiered,
        }
    }

    /// Returns the ways in which `after` deletes records that this policy keeps.
    pub fn find_effects(self, after: Policy) -> Vec<Effect> {
        let old = self.cleanup.unwrap_or(DEFAULT_CLEANUP);
        let new = after.cleanup.unwrap_or(DEFAULT_CLEANUP);

        // A limit keeps all records while the cleanup policy does not apply it.
        let mut before = self;
        if !old.deletes {
            before.retention_ms = Some(UNLIMITED);
            before.retention_bytes = Some(UNLIMITED);
        }
        if !old.compacts {
            before.compaction_lag_ms = Some(UNLIMITED);
        }

        let mut effects = Vec::new();
        let mut compare =
            |cause, old_limit: Option<u64>, new_limit: Option<u64>, extent: fn(u64) -> Extent| {
                if new_limit.unwrap_or(0) < old_limit.unwrap_or(UNLIMITED) && new_limit != old_limit
                {
                    let extent = new_limit.map_or(Extent::Unknown, extent);
                    effects.push(Effect { cause, extent });
                }
            };
        if new.deletes {
            compare(
                Cause::Retention,
                before.retention_ms,
                after.retention_ms,
                Extent::OlderThanMs,
            );
            compare(
                Cause::Retention,
                before.retention_bytes,
                after.retention_bytes,
                Extent::BeyondBytes,
            );
        }
        if new.compacts {
            compare(
                Cause::Compaction,
                before.compaction_lag_ms,
                after.compaction_lag_ms,
                Extent::OlderThanMs,
            );
        }
        if new.compacts && old.compacts {
            compare(
                Cause::TombstoneRetention,
                before.tombstone_retention_ms,
                after.tombstone_retention_ms,
                Extent::OlderThanMs,
            );
        }

        if before.is_tiered && !after.is_tiered {
            effects.push(Effect {
                cause: Cause::TieringOff,
                extent: Extent::OnlyInBucket,
            });
        }
        effects.dedup();
        effects
    }

    /// Whether a change of the defaults has an effect on any topic, whichever configs that topic sets itself.
    pub fn may_affect_topics(self, after: Policy) -> bool {
        let with_both = Policy {
            cleanup: Some(Cleanup {
                deletes: true,
                compacts: true,
            }),
            ..Policy::default()
        };
        let effects = with_both
            .inherit(self)
            .find_effects(with_both.inherit(after));
        self.cleanup != after.cleanup || !effects.is_empty()
    }
}

/// A negative limit keeps all records.
fn parse_limit(value: Option<&String>) -> Option<u64> {
    let limit: i64 = value?.trim().parse().ok()?;
    Some(u64::try_from(limit).unwrap_or(UNLIMITED))
}

impl Extent {
    /// Returns the first offset beyond this extent, or `None` if that is unknown. A size limit is converted to offsets on
    /// the assumption that all records have the same size.
    pub fn find_end(self, log: Log) -> Option<i64> {
        if log.end <= log.start {
            return Some(log.start);
        }

        let offset = match self {
            Extent::Unknown => return None,
            // This includes the records whose producer's clock is ahead.
            Extent::OlderThanMs(0) => log.end,
            Extent::OlderThanMs(_) if log.boundary? < 0 => log.end,
            Extent::OlderThanMs(_) | Extent::OnlyInBucket => log.boundary?,
            Extent::BeyondBytes(limit) => {
                // The limit also counts the records in the bucket, but the size does not.
                let local_records = log.end - log.boundary.unwrap_or(log.start);
                if local_records <= 0 {
                    return None;
                }
                let kept = (i128::from(local_records) * i128::from(limit))
                    .checked_div(i128::from(log.size_bytes?))?;
                log.end - i64::try_from(kept).unwrap_or(i64::MAX)
            }
        };
        Some(offset.clamp(log.start, log.end))
    }
}

#[cfg(test)]
mod tests {
    use super::Cause::{Compaction, Retention, TieringOff, TombstoneRetention};
    use super::Extent::{BeyondBytes, OlderThanMs, OnlyInBucket, Unknown};
    use super::*;

    fn parse(text: &str) -> Configs {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    fn topic(text: &str) -> Policy {
        let defaults = "cleanup.policy=delete retention.ms=700 retention.bytes=-1 \
                        min.compaction.lag.ms=0 delete.retention.ms=100";
        Policy::of_topic(&parse(&format!("{defaults} {text}")))
    }

    #[test]
    fn a_change_has_an_effect_only_if_it_keeps_fewer_records() {
        type Expected = &'static [(Cause, Extent)];
        #[rustfmt::skip]
        let cases: [(&str, &str, Expected); 17] = [
            ("", "", &[]),
            ("", "retention.ms=6", &[(Retention, OlderThanMs(6))]),
            ("", "retention.ms=900", &[]),
            ("", "retention.ms=-1", &[]),
            ("retention.ms=-1", "", &[(Retention, OlderThanMs(700))]),
            ("", "retention.ms=900 retention.bytes=5", &[(Retention, BeyondBytes(5))]),
            ("retention.ms=900", "retention.ms=", &[(Retention, Unknown)]),
            ("retention.ms=", "retention.ms=", &[]),
            ("cleanup.policy=compact", "", &[(Retention, OlderThanMs(700))]),
            ("cleanup.policy=compact", "retention.ms=-1", &[]),
            ("cleanup.policy=compact", "cleanup.policy=compact retention.ms=1", &[]),
            ("cleanup.policy=compact,delete", "cleanup.policy=", &[]),
            ("", "cleanup.policy=compact", &[(Compaction, OlderThanMs(0))]),
            ("cleanup.policy=compact min.compaction.lag.ms=9", "cleanup.policy=compact", &[(Compaction, OlderThanMs(0))]),
            ("cleanup.policy=compact", "cleanup.policy=compact delete.retention.ms=1", &[(TombstoneRetention, OlderThanMs(1))]),
            ("min.compaction.lag.ms=9", "delete.retention.ms=1", &[]),
            ("remote.storage.enable=TRUE", "", &[(TieringOff, OnlyInBucket)]),
        ];
        for (before, after, expected) in cases {
            let effects = topic(before).find_effects(topic(after));
            let found: Vec<(Cause, Extent)> = effects
                .iter()
                .map(|effect| (effect.cause, effect.extent))
                .collect();
            assert_eq!(found, expected, "{before} -> {after}");
        }
    }

    #[test]
    fn a_default_reaches_the_topics_that_inherit_it() {
        let broker = |text: &str| {
            let fixed = "log.cleanup.policy=compact log.retention.hours=1";
            Policy::of_broker(&parse(&format!("{fixed} {text}")))
        };
        let before = broker("");
        let after = broker("log.retention.minutes=1");
        assert!(before.may_affect_topics(after));
        assert!(before.may_affect_topics(broker("log.cleanup.policy=delete")));
        assert!(!before.may_affect_topics(broker("log.retention.ms=3600001")));
        assert!(!before.may_affect_topics(broker("log.retention.hours=-1")));

        for (own, is_affected) in [
            ("", false),
            ("cleanup.policy=delete", true),
            ("cleanup.policy=delete retention.ms=-1", false),
        ] {
            let policy = Policy::of_topic(&parse(own));
            let effects = policy.inherit(before).find_effects(policy.inherit(after));
            assert_eq!(!effects.is_empty(), is_affected, "{own}");
        }
    }

    #[test]
    fn an_extent_is_unknown_unless_the_leader_has_reported_what_decides_it() {
        for (extent, boundary, size_bytes, expected) in [
            (OlderThanMs(5), Some(100), None, Some(100)),
            (OlderThanMs(5), Some(120), None, Some(120)),
            (OlderThanMs(5), Some(230), None, Some(200)),
            (OlderThanMs(5), Some(-1), None, Some(200)),
            (OlderThanMs(5), None, None, None),
            (OlderThanMs(0), Some(100), None, Some(200)),
            (BeyondBytes(250), None, Some(1000), Some(175)),
            (BeyondBytes(1000), Some(100), Some(1000), Some(100)),
            (BeyondBytes(u64::MAX - 1), Some(100), Some(1), Some(100)),
            (BeyondBytes(250), Some(190), Some(100), Some(175)),
            (BeyondBytes(250), Some(200), Some(0), None),
            (BeyondBytes(250), Some(100), None, None),
            (OnlyInBucket, Some(190), None, Some(190)),
            (OnlyInBucket, None, None, None),
            (Unknown, Some(100), Some(1), None),
        ] {
            let log = Log {
                start: 100,
                end: 200,
                boundary,
                size_bytes,
            };
            assert_eq!(extent.find_end(log), expected, "{extent:?} {log:?}");

            let empty = Log { end: 100, ..log };
            assert_eq!(extent.find_end(empty), Some(100), "{extent:?}");
        }
    }
}
