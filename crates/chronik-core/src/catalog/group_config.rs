//! The configs that one consumer group may override. They do not depend on the group's existence.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::OrdMap;

use super::{CatalogError, Outcome};
use crate::wire::{Reader, WireError, Writer, read_all};

/// Maximum number of groups with overrides; every node holds them all.
const GROUPS_MAX: usize = 10_000;

/// A config of a group that uses the consumer protocol (KIP-848). Values are milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupKey {
    HeartbeatInterval = 0,
    SessionTimeout = 1,
}

/// New values; `None` resets a key to the node's setting.
pub type GroupChanges = Vec<(GroupKey, Option<u32>)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupConfigs {
    by_group: OrdMap<Arc<str>, BTreeMap<GroupKey, u32>>,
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

    pub(super) fn apply(&mut self, group: &str, changes: GroupChanges) -> Outcome {
        let mut values = self.by_group.remove(group).unwrap_or_default();
        for (key, value) in changes {
            match value {
                Some(value) => values.insert(key, value),
                None => values.remove(&key),
            };
        }

        if values.is_empty() {
            return Outcome::Done;
        }
        if self.by_group.len() >= GROUPS_MAX {
            return Outcome::Rejected(CatalogError::TooManyGroupConfigs(GROUPS_MAX));
        }
        self.by_group.insert(group.into(), values);
        Outcome::Done
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.count(self.by_group.len());
        for (group, values) in &self.by_group {
            let changes = values.iter().map(|(key, value)| (*key, Some(*value)));
            write_changes(out.text(group), &changes.collect::<GroupChanges>());
        }
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<GroupConfigs, WireError> {
        let mut configs = GroupConfigs::default();
        for _ in 0..input.count(8)? {
            let group = input.text()?;
            configs.apply(&group, read_changes(input)?);
        }
        Ok(configs)
    }
}

pub(super) fn write_changes(out: &mut Writer, changes: &[(GroupKey, Option<u32>)]) {
    out.count(changes.len());
    for (key, value) in changes {
        out.u8(*key as u8).option(*value, Writer::u32);
    }
}

pub(super) fn read_changes(input: &mut Reader<'_>) -> Result<GroupChanges, WireError> {
    read_all(input, 2, |input| {
        let number = input.u8()?;
        let key = GroupKey::ALL.get(usize::from(number));
        let key = key.ok_or_else(|| input.unknown("group config", number.into()))?;
        Ok((*key, input.option(Reader::u32)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, Command};
    use crate::feature::FeatureLevel;

    #[test]
    fn overrides_survive_encoding_and_a_reset_leaves_nothing() {
        let set = |value| Command::SetGroupConfigs {
            group: "g".to_owned(),
            changes: vec![(GroupKey::SessionTimeout, value)],
        };
        assert_eq!(Command::decode(&set(Some(7)).encode()), Ok(set(Some(7))));

        let mut catalog = Catalog::default();
        assert!(matches!(catalog.apply(set(Some(7))), Outcome::Rejected(_)));
        catalog.feature_level = FeatureLevel::V6;
        catalog.apply(set(Some(7)));

        let mut catalog = Catalog::decode(&catalog.encode()).unwrap();
        let configs = &catalog.group_configs;
        assert_eq!(configs.get("g", GroupKey::SessionTimeout), Some(7));
        catalog.apply(set(None));
        assert_eq!(catalog.group_configs, GroupConfigs::default());
    }
}
