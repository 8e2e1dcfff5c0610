//! Feature levels: which commands, requests and formats the nodes of a cluster may write.
//!
//! The catalog holds the cluster's level, and a program supports a range of levels. A node writes only what the
//! cluster's level allows, so every program that supports that level can read it.
//!
//! To add something that an older program cannot read, add a row to the table of [`Feature`], and then:
//!
//! - for a catalog command, name the row in `Command::feature`; proposing it too early is then refused;
//! - for catalog state, encode it in the section of its level in `Catalog::encode`;
//! - for a peer request, a log entry or a file, call `Catalog::require` before writing it.

use std::fmt;

use chronik_fault::FeatureFaults;
use serde::{Deserialize, Serialize};

use crate::wire::{Reader, WireError, Writer};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The formats from before there were feature levels.
    pub const V1: FeatureLevel = FeatureLevel(1);
    pub const V2: FeatureLevel = FeatureLevel(2);
    pub const V3: FeatureLevel = FeatureLevel(3);
    pub const V4: FeatureLevel = FeatureLevel(4);
    pub const V5: FeatureLevel = FeatureLevel(5);
    pub const V6: FeatureLevel = FeatureLevel(6);
    pub const V7: FeatureLevel = FeatureLevel(7);

    /// The highest level that this program supports, at which new clusters begin.
    pub fn newest() -> FeatureLevel {
        let cap = FeatureFaults::installed().max_level;
        cap.map_or(FeatureLevel::V7, FeatureLevel)
    }

    /// Reads a level, and rejects one that this program does not support.
    pub fn read(input: &mut Reader<'_>) -> Result<FeatureLevel, WireError> {
        let level = FeatureLevel(input.u16()?);
        if !LevelRange::supported().contains(level) {
            return Err(input.unknown("feature level", level.0.into()));
        }
        Ok(level)
    }

    /// Checks that a cluster at this level may use a feature.
    pub fn require(self, feature: Feature) -> Result<(), FeatureDisabled> {
        let is_skipped =
            feature == Feature::NodeVersions && FeatureFaults::installed().skips_version_gate;
        if self >= feature.level() || is_skipped {
            Ok(())
        } else {
            Err(FeatureDisabled {
                feature,
                current: self,
            })
        }
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The feature levels that a program supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelRange {
    pub min: FeatureLevel,
    pub max: FeatureLevel,
}

impl LevelRange {
    /// The range of a program that reports none.
    pub const V1_ONLY: LevelRange = LevelRange {
        min: FeatureLevel::V1,
        max: FeatureLevel::V1,
    };

    /// The range of this program.
    pub fn supported() -> LevelRange {
        LevelRange {
            min: FeatureLevel::V1,
            max: FeatureLevel::newest(),
        }
    }

    pub fn contains(self, level: FeatureLevel) -> bool {
        (self.min..=self.max).contains(&level)
    }

    pub fn write(self, out: &mut Writer) -> &mut Writer {
        out.u16(self.min.0).u16(self.max.0)
    }

    /// Accepts any levels: a newer program has some that this one does not know.
    pub fn read(input: &mut Reader<'_>) -> Result<LevelRange, WireError> {
        Ok(LevelRange {
            min: FeatureLevel(input.u16()?),
            max: FeatureLevel(input.u16()?),
        })
    }
}

/// Reads "level 1" or "levels 1 to 2".
impl fmt::Display for LevelRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "level {}", self.min)
        } else {
            write!(f, "levels {} to {}", self.min, self.max)
        }
    }
}

/// This program cannot be a member of a cluster at this level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {0}, and this program supports only {supported}; start a version that supports level {0}: a finalized upgrade cannot be rolled back",
    supported = LevelRange::supported()
)]
pub struct UnsupportedLevel(pub FeatureLevel);

macro_rules! features {
    ($($variant:ident $level:ident $description:literal,)+) => {
        /// Something that a feature level adds.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $(#[doc = $description] $variant),+
        }

        impl Feature {
            pub const ALL: &'static [Feature] = &[$(Feature::$variant),+];

            /// The lowest level at which it may be used.
            pub fn level(self) -> FeatureLevel {
                match self {
                    $(Feature::$variant => FeatureLevel::$level),+
                }
            }

            /// A noun phrase for operators.
            pub fn description(self) -> &'static str {
                match self {
                    $(Feature::$variant => $description),+
                }
            }
        }
    };
}

// What each level adds. The rows of a released level never change.
features! {
    NodeVersions V2 "registering each node's version and supported feature levels",
    ReplicaSizes V2 "reporting the size of each replica, to rebalance by bytes",
    Recovery V2 "recovering from the loss of a majority",
    Security V3 "managing users, API tokens, ACLs, roles and quotas",
    NamedListeners V3 "advertising named Kafka listeners",
    Rejoin V4 "rejoining without an operator after damage to the newest part of the log",
    ColdFiles V4 "moving old records from the WAL to cold files, and compacting them",
    Repair V4 "repairing damaged data from other replicas",
    ObjectStore V5 "tiered storage and backups in an object store",
    Transactions V6 "using transactions",
    TopicDefaults V6 "setting cluster-wide defaults for topic configs",
    ConsumerProtocol V6 "using the consumer group protocol of KIP-848",
    Hibernation V7 "ticking idle partitions more slowly, and exchanging digests of their leaders",
    Zones V7 "using observers and leader preference by zone",
}

/// A feature was used before the cluster reached its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} needs feature level {}, and the cluster is at level {current}; upgrade every node, then run `chronikctl upgrade finalize`",
    feature.description(),
    feature.level()
)]
pub struct FeatureDisabled {
    pub feature: Feature,
    pub current: FeatureLevel,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, Command};
    use crate::ids::NodeId;

    fn bootstrap(feature_level: FeatureLevel) -> Command {
        Command::Bootstrap {
            cluster_id: "c".to_owned(),
            voters: vec![NodeId(1)],
            seen: Vec::new(),
            feature_level,
            security: Default::default(),
        }
    }

    fn catalog_at(level: FeatureLevel) -> Catalog {
        let mut catalog = Catalog::default();
        catalog.apply(bootstrap(level));
        catalog
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn a_feature_is_refused_below_its_level_with_the_command_that_enables_it() {
        for feature in Feature::ALL {
            assert_eq!(catalog_at(feature.level()).require(*feature), Ok(()));
            let refused = catalog_at(FeatureLevel::V1).require(*feature).unwrap_err();
            assert!(refused.to_string().contains("chronikctl upgrade finalize"));
        }
    }

    #[test]
    fn the_bootstrap_command_has_its_golden_bytes_at_each_level() {
        let fields = "01000000 63 01000000 0100000000000000 00000000";
        for (level, header, security) in [
            (FeatureLevel::V1, "02 11", ""),
            (FeatureLevel::V2, "02 40 0200", ""),
            (FeatureLevel::V3, "02 40 0300", "00 00 00000000"),
            (FeatureLevel::V4, "02 40 0400", "00 00 00000000"),
            (FeatureLevel::V5, "02 40 0500", "00 00 00000000"),
            (FeatureLevel::V6, "02 40 0600", "00 00 00000000"),
            (FeatureLevel::V7, "02 40 0700", "00 00 00000000"),
        ] {
            let bytes = bootstrap(level).encode();
            assert_eq!(
                hex(&bytes),
                [header, fields, security].concat().replace(' ', "")
            );
            assert_eq!(Command::decode(&bytes), Ok(bootstrap(level)));
        }
    }

    #[test]
    fn a_catalog_has_its_golden_bytes_below_level_3() {
        let golden = [
            // Catalog version and cluster id.
            "0100000000000000 01000000 63",
            // The next Raft group and producer ids.
            "0004000000000000 0100000000000000",
            // Metadata voters.
            "01000000 0100000000000000",
            // Incarnations.
            "01000000 0100000000000000 0100000000000000 00000000000000000000000000000000 00",
            // Nodes, topics, drained nodes, the throttle and paused operations.
            "00000000 00000000 00000000 00 00000000",
        ];
        // Level 2 adds the versions, and the events, survivors and leaders of recoveries.
        for (level, header, added) in [
            (FeatureLevel::V1, "05", ""),
            (
                FeatureLevel::V2,
                "06 0200",
                "00000000 00000000 00000000 00000000",
            ),
        ] {
            let expected = [header, &golden.concat(), added].concat();
            assert_eq!(hex(&catalog_at(level).encode()), expected.replace(' ', ""));
        }
    }

    #[test]
    fn a_catalog_keeps_its_level_and_an_unsupported_level_is_rejected() {
        for level in (1..=FeatureLevel::newest().0).map(FeatureLevel) {
            let catalog = catalog_at(level);
            assert_eq!(catalog.feature_level, level);
            assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
        }
        for level in [0, FeatureLevel::newest().0 + 1].map(FeatureLevel) {
            assert!(Command::decode(&bootstrap(level).encode()).is_err());
            assert!(Catalog::decode(&catalog_at(level).encode()).is_err());
        }
    }
}
