//! Feature levels: which commands, requests and formats the nodes of a cluster may write.
//!
//! The catalog holds the cluster's level, and a program supports a range of levels. A node writes only what the
//! cluster's level allows, so every program that supports that level can read it.
//!
//! Level 1 is everything that version 0.1.0 writes, and its formats are frozen. The table of [`Feature`] says what
//! level 2 adds. Level 3 exists only in the server's `chaos` build, where it lets tests upgrade this version.
//!
//! To add something that an older program cannot read, raise [`FeatureLevel::newest`], keep [`FeatureLevel::TEST`] above
//! it, add a row to the table of [`Feature`], and then:
//!
//! - for a catalog command, name the row in `Command::feature`; proposing it too early is then refused;
//! - for catalog state, encode it after the existing state, and only from its level on;
//! - for a peer request, a log entry or a file, call `Catalog::require` before writing it.

use std::fmt;

use chronik_fault::FeatureFaults;
use serde::{Deserialize, Serialize};

use crate::wire::{Reader, WireError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    pub const V1: FeatureLevel = FeatureLevel(1);
    pub const V2: FeatureLevel = FeatureLevel(2);
    /// The level that only a `chaos` build supports, and only if a test asks for it.
    pub const TEST: FeatureLevel = FeatureLevel(3);

    /// The highest level that this program supports. A new cluster begins there, unless an older program helps to
    /// bootstrap it.
    pub fn newest() -> FeatureLevel {
        match FeatureFaults::installed().max_level {
            Some(level) => FeatureLevel(level),
            None => FeatureLevel::V2,
        }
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
            feature == Feature::TestCommand && FeatureFaults::installed().skips_version_gate;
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

            /// What raising the level from `current` to `target` enables.
            pub fn added_between(current: FeatureLevel, target: FeatureLevel) -> Vec<Feature> {
                let mut added = Feature::ALL.to_vec();
                added.retain(|feature| current < feature.level() && feature.level() <= target);
                added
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
    BackupCuts V2 "backups that hold whole transactions",
    DirectoryChecks V2 "the checks that recognize an older copy of a data directory",
    ProducerEviction V2 "the eviction of idle producers, which are charged to their own user",
    DiskLatency V2 "the comparison of slow disks",
    TrimErasure V2 "the erasure of trimmed records from the disks",
    IncompleteReplicas V2 "the preference for leaders that have all their records",
    PartialBackups V2 "a backup that leaves out topics or unavailable partitions",
    TestCommand TEST "a metadata command that exists only to test upgrades",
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
