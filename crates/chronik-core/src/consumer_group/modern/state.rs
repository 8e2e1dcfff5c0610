//! The durable state of a group that uses the consumer protocol, and the records that lead from one state to another.

use std::collections::{BTreeMap, BTreeSet};

use super::assignor::Assignor;
use crate::catalog::Catalog;
use crate::consumer_group::message::*;
use crate::consumer_group::records::Record;
use crate::consumer_group::records::modern::*;
use crate::consumer_group::subscription::CONSUMER;

/// One field per kind of record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ModernState {
    pub epoch: Option<GroupEpoch>,
    pub members: BTreeMap<String, MemberInfo>,
    /// The group epoch for which the targets were computed.
    pub target_epoch: Option<i32>,
    pub targets: BTreeMap<String, Partitions>,
    pub currents: BTreeMap<String, Current>,
    pub patterns: BTreeMap<String, Matches>,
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
        use ModernRecord as Kind;

        let epoch = (self.epoch != new.epoch).then_some(Kind::Epoch(new.epoch));
        let target_epoch =
            (self.target_epoch != new.target_epoch).then_some(Kind::TargetEpoch(new.target_epoch));
        let records = diff(&self.members, &new.members, Kind::Member)
            .chain(diff(&self.patterns, &new.patterns, Kind::Pattern))
            .chain(epoch)
            .chain(diff(&self.targets, &new.targets, Kind::Target))
            .chain(target_epoch)
            .chain(diff(&self.currents, &new.currents, Kind::Current));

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

    pub(in crate::consumer_group) fn group_state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else if self.target_epoch != Some(self.group_epoch()) {
            GroupState::Assigning
        } else if self.currents.values().all(|current| {
            current.progress == Progress::Stable && Some(current.epoch) == self.target_epoch
        }) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// Returns the topics that a member subscribes to, by name or by pattern, whether or not they exist.
    pub(super) fn topics_of<'a>(&'a self, member: &'a MemberInfo) -> impl Iterator<Item = &'a str> {
        let matches = member
            .pattern
            .as_ref()
            .and_then(|pattern| self.patterns.get(pattern));
        let matched = matches.into_iter().flat_map(|matches| &matches.topics);
        member.topics.iter().chain(matched).map(String::as_str)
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

    /// Returns the member that has this instance id.
    pub(super) fn holder_of(&self, instance_id: Option<&str>) -> Option<&String> {
        let instance_id = instance_id?;
        let mut members = self.members.iter();
        let holder = members.find(|(_, member)| member.instance_id.as_deref() == Some(instance_id));
        holder.map(|(id, _)| id)
    }

    /// Returns the approximate memory used.
    pub(super) fn memory_bytes(&self) -> usize {
        let members = self.members.iter();
        let members = members.map(|(id, member)| member_bytes(id, member));
        let currents = self.currents.values();
        let held = currents.map(|current| current.assigned.len() + current.revoking.len());
        let targets = self.targets.values().map(Partitions::len);
        let partitions = held.chain(targets).sum::<usize>() * 2 * size_of::<TopicPartition>();
        let matches = self.patterns.values();
        let matches = matches.map(|matches| names_bytes(&matches.topics));
        members.chain(matches).sum::<usize>() + partitions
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
                assignment: self.target_epoch.unwrap_or(0),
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

fn names_bytes(names: &BTreeSet<String>) -> usize {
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
    old: &'a BTreeMap<String, T>,
    new: &'a BTreeMap<String, T>,
    record: fn(String, Option<T>) -> ModernRecord,
) -> impl Iterator<Item = ModernRecord> {
    let removed = old.keys().filter(|key| !new.contains_key(*key));
    let changed = new
        .iter()
        .filter(|(key, value)| old.get(*key) != Some(*value));
    let removed = removed.map(move |key| record(key.clone(), None));
    removed.chain(changed.map(move |(key, value)| record(key.clone(), Some(value.clone()))))
}
