//! The names of the topics and consumer groups that a command creates for itself.
//!
//! Kafka has no labels for topics, and a killed run may not have written a record yet. So the name itself is the proof
//! of ownership: it is `chronik-bench-`, eight random hexadecimal digits, and eight more that are their checksum. A
//! name that a person chose does not pass that check. The checksum also says whether the run had `--keep`.

use chronik_client::Ownership;
use serde::{Deserialize, Serialize};

const PREFIX: &str = "chronik-bench-";
const HEARTBEAT_SUFFIX: &str = "-heartbeat";

/// Identifies the topics and groups of one command, or of one round of a suite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Owner {
    id: u32,
    keeps_topics: bool,
}

impl Owner {
    pub(crate) fn random() -> Self {
        Self {
            id: fastrand::u32(..),
            keeps_topics: false,
        }
    }

    /// Returns the run that has created the topic or group with this name, or `None` if the tool did not choose it.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let digits = name.strip_prefix(PREFIX)?.get(..8)?;
        let id = u32::from_str_radix(digits, 16).ok()?;
        let candidates = [false, true].map(|keeps_topics| Self { id, keeps_topics });
        candidates.into_iter().find(|owner| owner.owns(name))
    }

    pub(crate) fn with_keep(self, keeps_topics: bool) -> Self {
        Self {
            keeps_topics,
            ..self
        }
    }

    pub(crate) fn keeps_topics(self) -> bool {
        self.keeps_topics
    }

    /// The name of the run's topic. Further topics and groups append numbers to it, each after a hyphen.
    pub(crate) fn name(self) -> String {
        format!("{PREFIX}{:08x}{:08x}", self.id, self.checksum())
    }

    pub(crate) fn heartbeat_topic(self) -> String {
        self.name() + HEARTBEAT_SUFFIX
    }

    pub(crate) fn owns(self, name: &str) -> bool {
        let Some(suffix) = name.strip_prefix(&self.name()) else {
            return false;
        };
        if suffix.is_empty() || suffix == HEARTBEAT_SUFFIX {
            return true;
        }

        let Some(numbers) = suffix.strip_prefix('-') else {
            return false;
        };
        numbers
            .split('-')
            .all(|number| number.parse::<u64>().is_ok())
    }

    /// A multiplicative hash. It must never change, or `clean` would not recognise what older versions have left.
    fn checksum(self) -> u32 {
        let salt: u64 = if self.keeps_topics { 2 } else { 1 };
        let input = (salt << 32) | u64::from(self.id);
        (input.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
    }
}

impl Ownership for Owner {
    const MARK_KEY: Option<&'static str> = None;

    fn is_topic_name(name: &str) -> bool {
        Self::from_name(name).is_some()
    }

    fn from_topic(name: &str, _mark: Option<u32>) -> Option<Self> {
        Self::from_name(name)
    }

    fn is_group_name(name: &str) -> bool {
        Self::from_name(name).is_some()
    }

    /// A load reads whichever topic `--topic` names.
    fn may_commit_in(_topic: &str) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_checksum_is_stable_and_required() {
        assert!(Owner::from_name("chronik-bench-000000007f4a7c15").is_some());
        for name in [
            "chronik-bench",
            "chronik-bench-canary",
            "chronik-bench-0000000000000000",
        ] {
            assert_eq!(Owner::from_name(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn only_generated_names_have_an_owner(id: u32, keeps_topics: bool, text in ".*") {
            let owner = Owner { id, keeps_topics };
            for suffix in ["", "-7", "-7-12", HEARTBEAT_SUFFIX] {
                prop_assert_eq!(Owner::from_name(&(owner.name() + suffix)), Some(owner));
            }
            for suffix in ["0", "-", "-copy", "-7.dlq"] {
                prop_assert_eq!(Owner::from_name(&(owner.name() + suffix)), None);
            }
            prop_assert_eq!(Owner::from_name(&(PREFIX.to_owned() + &text)), None);
        }
    }
}
