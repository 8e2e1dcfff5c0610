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

use crate::wire::{Reader, WireError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The formats from before there were feature levels.
    pub const V1: FeatureLevel = FeatureLevel(1);
    pub const V2: FeatureLevel = FeatureLevel(2);

    /// The highest level that this program supports, at which new clusters begin.
    pub fn newest() -> FeatureLevel {
        FeatureLevel::V2
    }

    /// Reads a level, and rejects one that this program does not support.
    pub fn read(input: &mut Reader<'_>) -> Result<FeatureLevel, WireError> {
        let level = FeatureLevel(input.u16()?);
        match (FeatureLevel::V1..=FeatureLevel::newest()).contains(&level) {
            true => Ok(level),
            false => Err(input.unknown("feature level", level.0.into())),
        }
    }

    /// Checks that a cluster at this level may use a feature.
    pub fn require(self, feature: Feature) -> Result<(), FeatureDisabled> {
        match self >= feature.level() {
            true => Ok(()),
            false => Err(FeatureDisabled {
                feature,
                current: self,
            }),
        }
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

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
