//! The configs that one consumer group may override. They do not depend on the group's existence.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::owner::{Owned, OwnedMap, Owner};
use crate::pool::Ledger;

/// The overrides of a group take far more memory than their encoding, so each group is charged this much more.
const GROUP_OVERHEAD_BYTES: usize = 256;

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
    by_group: OwnedMap<Arc<str>, Overrides, GROUP_OVERHEAD_BYTES>,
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
        self.by_group.entries().get(group)?.value.get(&key).copied()
    }

    /// The groups that override something.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.by_group.entries().keys().map(|group| &**group)
    }

    pub(super) fn bytes(&self) -> &Ledger {
        self.by_group.bytes()
    }

    /// Adds the groups of a backup that override nothing here.
    pub(super) fn add_missing(&mut self, backup: &GroupConfigs) {
        for (group, entry) in backup.by_group.entries() {
            if !self.by_group.entries().contains_key(group) {
                self.by_group.insert(group.clone(), entry.clone());
            }
        }
    }

    /// A group is charged to the user who set its first override.
    pub(super) fn apply(&mut self, owner: &Owner, group: &str, changes: GroupChanges) {
        let mut entry = self.by_group.remove(group).unwrap_or_else(|| Owned {
            owner: owner.clone(),
            value: Overrides::new(),
        });
        for (key, value) in changes {
            match value {
                Some(value) => entry.value.insert(key, value),
                None => entry.value.remove(&key),
            };
        }

        if !entry.value.is_empty() {
            self.by_group.insert(group.into(), entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, Command};

    #[test]
    fn overrides_survive_encoding_and_a_reset_leaves_nothing() {
        let set = |value| Command::SetGroupConfigs {
            owner: Default::default(),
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
