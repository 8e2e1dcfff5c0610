//! The configs that one consumer group may override. They do not depend on the group's existence.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize};

use super::CatalogError;
use crate::wire::{as_sequence, at_most};

/// Maximum number of groups with overrides; every node holds them all.
const GROUPS_MAX: usize = 10_000;

/// A config of a group that uses the consumer protocol (KIP-848). Values are milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GroupKey {
    HeartbeatInterval,
    SessionTimeout,
}

/// New values; `None` resets a key to the node's setting.
pub type GroupChanges = Vec<(GroupKey, Option<u32>)>;

type Overrides = BTreeMap<GroupKey, u32>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupConfigs {
    #[serde(
        serialize_with = "as_sequence::serialize",
        deserialize_with = "deserialize_groups"
    )]
    by_group: OrdMap<Arc<str>, Overrides>,
}

impl GroupKey {
    pub const ALL: [GroupKey; 2] = [GroupKey::HeartbeatInterval, GroupKey::SessionTimeout];

    pub fn from_name(name: &str) -> Option<GroupKey> {
        GroupKey::ALL.into_iter().find(|key| key.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            GroupKey::HeartbeatInterval => "consumer.heartbeat.interval.ms",
            GroupKey::SessionTimeout => "consumer.session.timeout.ms",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            GroupKey::HeartbeatInterval => {
                "Time between a member's heartbeats; at most a third of the session timeout is used."
            }
            GroupKey::SessionTimeout => "Time without a heartbeat after which a member is removed.",
        }
    }

    pub fn allowed(self) -> RangeInclusive<u32> {
        match self {
            GroupKey::HeartbeatInterval => 50..=600_000,
            GroupKey::SessionTimeout => 1_000..=1_800_000,
        }
    }
}

impl GroupConfigs {
    pub fn get(&self, group: &str, key: GroupKey) -> Option<u32> {
        self.by_group.get(group)?.get(&key).copied()
    }

    /// The groups that override something.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.by_group.keys().map(|group| &**group)
    }

    pub(super) fn apply(&mut self, group: &str, changes: GroupChanges) -> Result<(), CatalogError> {
        let mut values = self.by_group.remove(group).unwrap_or_default();
        for (key, value) in changes {
            match value {
                Some(value) => values.insert(key, value),
                None => values.remove(&key),
            };
        }

        if values.is_empty() {
            return Ok(());
        }
        if self.by_group.len() >= GROUPS_MAX {
            return Err(CatalogError::TooManyGroupConfigs(GROUPS_MAX));
        }
        self.by_group.insert(group.into(), values);
        Ok(())
    }
}

fn deserialize_groups<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<OrdMap<Arc<str>, Overrides>, D::Error> {
    let mut groups: Vec<(Arc<str>, Overrides)> = at_most::<GROUPS_MAX, _, _>(deserializer)?;
    groups.retain(|(_, overrides)| !overrides.is_empty());
    Ok(groups.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, Command};

    #[test]
    fn overrides_survive_encoding_and_a_reset_leaves_nothing() {
        let set = |value| Command::SetGroupConfigs {
            group: "g".to_owned(),
            changes: vec![(GroupKey::SessionTimeout, value)],
        };
        assert_eq!(Command::decode(&set(Some(7)).encode()), Ok(set(Some(7))));

        let mut catalog = Catalog::default();
        catalog.apply(set(Some(7)));

        let mut catalog = Catalog::decode(&catalog.encode()).unwrap();
        let configs = &catalog.group_configs;
        assert_eq!(configs.get("g", GroupKey::SessionTimeout), Some(7));
        catalog.apply(set(None));
        assert_eq!(catalog.group_configs, GroupConfigs::default());
    }
}
