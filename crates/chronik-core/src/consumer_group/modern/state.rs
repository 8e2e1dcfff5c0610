//! The durable state of a group that uses the consumer protocol, and the records that lead from one state to another.

use std::collections::{BTreeMap, BTreeSet};

use super::assignor::Assignor;
use crate::catalog::Catalog;
use crate::consumer_group::index::ByMember;
use crate::consumer_group::message::*;
use crate::consumer_group::records::Record;
use crate::consumer_group::records::modern::*;
use crate::consumer_group::subscription::CONSUMER;

/// One field per kind of record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ModernState {
    pub epoch: Option<GroupEpoch>,
    pub members: ByMember<MemberInfo>,
    /// The group epoch for which the targets were computed.
    pub target_epoch: Option<i32>,
    pub targets: ByMember<Partitions>,
    pub currents: ByMember<Current>,
    pub patterns: BTreeMap<String, Matches>,
}

/// The members and the patterns in which two states may differ.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    pub(super) members: BTreeSet<String>,
    pub(super) patterns: BTreeSet<String>,
}

impl Changes {
    /// Adds everything that a state has.
    pub(super) fn add_all(&mut self, state: &ModernState) {
        self.members.extend(state.members.keys().cloned());
        self.members.extend(state.targets.keys().cloned());
        self.members.extend(state.currents.keys().cloned());
        self.patterns.extend(state.patterns.keys().cloned());
    }
}

impl ModernState {
    pub(in crate::consumer_group) fn apply(&mut self, record: ModernRecord) {
        match record {
            ModernRecord::Epoch(value) => self.epoch = value,
            ModernRecord::Member(id, value) => set(&mut self.members, id, value),
            ModernRecord::TargetEpoch(value) => self.target_epoch = value,
            ModernRecord::Target(id, value) => set(&mut self.targets, id, value),
            ModernRecord::Current(id, value) => set(&mut self.currents, id, value),
            ModernRecord::Pattern(text, value) => set(&mut self.patterns, text, value),
        }
    }

    pub(in crate::consumer_group) fn is_blank(&self) -> bool {
        *self == ModernState::default()
    }

    /// Returns the records that turn this state into `new`.
    pub(in crate::consumer_group) fn records_to(&self, new: &Self, group: &str) -> Vec<Record> {
        let mut changes = Changes::default();
        changes.add_all(self);
        changes.add_all(new);
        self.records_of_changes(new, &changes, group)
    }

    /// Like [`Self::records_to`], for states that are equal apart from their epochs and `changes`.
    pub(super) fn records_of_changes(
        &self,
        new: &Self,
        changes: &Changes,
        group: &str,
    ) -> Vec<Record> {
        use ModernRecord as Kind;

        let epoch = (self.epoch != new.epoch).then_some(Kind::Epoch(new.epoch));
        let target_epoch =
            (self.target_epoch != new.target_epoch).then_some(Kind::TargetEpoch(new.target_epoch));
        let Changes { members, patterns } = changes;
        let records = diff(members, &self.members, &new.members, Kind::Member)
            .chain(diff(patterns, &self.patterns, &new.patterns, Kind::Pattern))
            .chain(epoch)
            .chain(diff(members, &self.targets, &new.targets, Kind::Target))
            .chain(target_epoch)
            .chain(diff(members, &self.currents, &new.currents, Kind::Current));

        records
            .map(|record| Record::Modern {
                group: group.to_owned(),
                record,
            })
            .collect()
    }

    pub(in crate::consumer_group) fn tombstones(&self, group: &str) -> Vec<Record> {
        self.records_to(&ModernState::default(), group)
    }

    pub(in crate::consumer_group) fn group_epoch(&self) -> i32 {
        self.epoch.map_or(0, |epoch| epoch.epoch)
    }

    /// The epoch that a member has once it has reached its target.
    pub(super) fn assignment_epoch(&self) -> i32 {
        self.target_epoch.unwrap_or(0)
    }

    pub(super) fn has_current_targets(&self) -> bool {
        self.target_epoch == Some(self.group_epoch())
    }

    pub(in crate::consumer_group) fn group_state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else if !self.has_current_targets() {
            GroupState::Assigning
        } else if self.currents.values().all(|current| {
            current.progress == Progress::Stable && Some(current.epoch) == self.target_epoch
        }) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    pub(in crate::consumer_group) fn subscribed_topics(&self) -> BTreeSet<&str> {
        let named = self.members.values().flat_map(|member| &member.topics);
        let matched = self.patterns.values().flat_map(|matches| &matches.topics);
        named.chain(matched).map(String::as_str).collect()
    }

    /// The assignor that most members ask for.
    pub(super) fn assignor(&self) -> Assignor {
        let votes = |assignor: Assignor| {
            self.members
                .values()
                .filter(|member| member.assignor.as_deref() == Some(assignor.name()))
                .count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    pub(in crate::consumer_group) fn describe(
        &self,
        group: &str,
        catalog: &Catalog,
    ) -> GroupDescription {
        let describe = |(member_id, member): (&String, &MemberInfo)| {
            let current = self.currents.get(member_id);
            let assigned = current.iter().flat_map(|current| current.assigned.keys());
            let details = MemberDetails {
                epoch: current.map_or(0, |current| current.epoch),
                is_classic: member.classic.is_some(),
                rack_id: member.rack_id.clone(),
                topics: member.topics.clone(),
                pattern: member.pattern.clone(),
                assigned: with_names(assigned, catalog),
                target: with_names(self.targets.get(member_id).into_iter().flatten(), catalog),
            };

            MemberDescription {
                member: MemberRef {
                    member_id: member_id.clone(),
                    instance_id: member.instance_id.clone(),
                },
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                details: Some(details),
                ..MemberDescription::default()
            }
        };

        let state = self.group_state();
        let mut rebalancing_topics = BTreeSet::new();
        if state != GroupState::Stable {
            rebalancing_topics.extend(self.subscribed_topics().into_iter().map(str::to_owned));
        }

        GroupDescription {
            group: group.to_owned(),
            state,
            rebalancing_topics,
            protocol_type: CONSUMER.to_owned(),
            protocol_name: self.assignor().name().to_owned(),
            members: self.members.iter().map(describe).collect(),
            epochs: Some(GroupEpochs {
                group: self.group_epoch(),
                assignment: self.assignment_epoch(),
            }),
        }
    }
}

/// Leaves out the partitions of deleted topics.
pub(super) fn with_names<'a>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
    catalog: &Catalog,
) -> Vec<AssignedTopic> {
    let named = |(id, partitions)| {
        Some(AssignedTopic {
            id,
            name: catalog.topic_by_id(id)?.name.to_string(),
            partitions,
        })
    };
    by_topic(partitions).into_iter().filter_map(named).collect()
}

pub(super) fn member_bytes(member_id: &str, member: &MemberInfo) -> usize {
    /// What a byte of a pattern usually takes once it is compiled.
    const COMPILED_BYTES: usize = 64;

    let optional = [&member.instance_id, &member.rack_id, &member.assignor];
    let texts = optional.into_iter().flatten();
    let texts = texts.chain([&member.client_id, &member.client_host]);
    let protocols = member.classic.iter().flat_map(|classic| &classic.protocols);
    let protocols = protocols
        .map(|protocol| size_of::<Protocol>() + protocol.name.len() + protocol.metadata.len());

    size_of::<(MemberInfo, Current)>()
        + 4 * member_id.len()
        + texts.map(String::len).chain(protocols).sum::<usize>()
        + names_bytes(&member.topics)
        + member.pattern.as_ref().map_or(0, String::len) * COMPILED_BYTES
}

pub(super) fn partitions_bytes(count: usize) -> usize {
    count * 2 * size_of::<TopicPartition>()
}

pub(super) fn names_bytes(names: &BTreeSet<String>) -> usize {
    names
        .iter()
        .map(|name| size_of::<String>() + name.len())
        .sum()
}

fn set<T>(map: &mut BTreeMap<String, T>, key: String, value: Option<T>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

fn diff<'a, T: Clone + PartialEq>(
    keys: &'a BTreeSet<String>,
    old: &'a BTreeMap<String, T>,
    new: &'a BTreeMap<String, T>,
    record: fn(String, Option<T>) -> ModernRecord,
) -> impl Iterator<Item = ModernRecord> {
    let (written, removed): (Vec<_>, Vec<_>) = keys
        .iter()
        .filter(|key| old.get(*key) != new.get(*key))
        .partition(|key| new.contains_key(*key));

    removed
        .into_iter()
        .chain(written)
        .map(move |key| record(key.clone(), new.get(key).cloned()))
}
