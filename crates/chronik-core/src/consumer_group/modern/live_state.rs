//! The state of a live group. Every change goes through here, which keeps the indexes in step and notes what the next
//! append has to compare with the log. So a change of one member costs the same in a group of any size.

use std::collections::BTreeMap;
use std::ops::Deref;

use super::state::{Changes, ModernState, member_bytes, names_bytes, partitions_bytes};
use crate::consumer_group::index::{Counts, ProtocolSupport};
use crate::consumer_group::message::{Partitions, TopicPartition};
use crate::consumer_group::records::modern::{Current, GroupEpoch, Matches, MemberInfo};

/// Each `set_` method removes the value if it is given `None`.
#[derive(Clone, Debug, Default)]
pub(in crate::consumer_group) struct LiveState {
    /// Every member has an entry in `currents`.
    state: ModernState,
    /// Set if anything, even just an epoch, has changed since the last append began.
    changes: Option<Changes>,
    /// The member id of each static member, by its instance id.
    instances: BTreeMap<String, String>,
    used_patterns: Counts<String>,
    classic_protocols: ProtocolSupport,
    /// How many members hold each partition: more than one only if their classic group said so.
    holders: Counts<TopicPartition>,
    memory_bytes: usize,
}

impl Deref for LiveState {
    type Target = ModernState;

    fn deref(&self) -> &ModernState {
        &self.state
    }
}

impl LiveState {
    pub(super) fn new(mut state: ModernState) -> LiveState {
        let mut live = LiveState::default();
        live.state.epoch = state.epoch;
        live.state.target_epoch = state.target_epoch;

        while let Some((member_id, info)) = state.members.pop_first() {
            let current = state.currents.remove(&member_id).unwrap_or_default();
            live.set_member(&member_id, Some(info));
            live.set_current(&member_id, Some(current));
            live.set_target(&member_id, state.targets.remove(&member_id));
        }
        for (pattern, matches) in state.patterns {
            live.set_matches(pattern, Some(matches));
        }
        live
    }

    pub(super) fn has_changes(&self) -> bool {
        self.changes.is_some()
    }

    pub(super) fn take_changes(&mut self) -> Option<Changes> {
        self.changes.take()
    }

    /// Returns the member that has this instance id.
    pub(super) fn holder_of(&self, instance_id: Option<&str>) -> Option<&String> {
        self.instances.get(instance_id?)
    }

    pub(super) fn is_pattern_used(&self, pattern: &str) -> bool {
        self.used_patterns.get(pattern) > 0
    }

    pub(super) fn classic_protocols(&self) -> &ProtocolSupport {
        &self.classic_protocols
    }

    pub(super) fn holder_count(&self, partition: &TopicPartition) -> usize {
        self.holders.get(partition)
    }

    /// Returns the approximate memory used.
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn epoch_mut(&mut self) -> &mut GroupEpoch {
        self.changes.get_or_insert_default();
        self.state.epoch.get_or_insert_default()
    }

    pub(super) fn mark_targets_current(&mut self) {
        self.changes.get_or_insert_default();
        self.state.target_epoch = Some(self.state.group_epoch());
    }

    pub(super) fn set_member(
        &mut self,
        member_id: &str,
        info: Option<MemberInfo>,
    ) -> Option<MemberInfo> {
        self.note_change(member_id);

        let old = self.state.members.remove(member_id);
        if let Some(old) = &old {
            self.memory_bytes -= member_bytes(member_id, old);
            if let Some(instance_id) = &old.instance_id {
                self.instances.remove(instance_id);
            }
            if let Some(pattern) = &old.pattern {
                self.used_patterns.remove(pattern);
            }
            if let Some(classic) = &old.classic {
                self.classic_protocols.remove_member(&classic.protocols);
            }
        }

        if let Some(info) = info {
            self.memory_bytes += member_bytes(member_id, &info);
            if let Some(instance_id) = &info.instance_id {
                self.instances
                    .insert(instance_id.clone(), member_id.to_owned());
            }
            if let Some(pattern) = &info.pattern {
                self.used_patterns.add(pattern.clone());
            }
            if let Some(classic) = &info.classic {
                self.classic_protocols.add_member(&classic.protocols);
            }
            self.state.members.insert(member_id.to_owned(), info);
        }
        old
    }

    pub(super) fn set_target(
        &mut self,
        member_id: &str,
        target: Option<Partitions>,
    ) -> Option<Partitions> {
        self.note_change(member_id);

        let old = self.state.targets.remove(member_id);
        if let Some(old) = &old {
            self.memory_bytes -= partitions_bytes(old.len());
        }
        if let Some(target) = target {
            self.memory_bytes += partitions_bytes(target.len());
            self.state.targets.insert(member_id.to_owned(), target);
        }
        old
    }

    pub(super) fn set_current(
        &mut self,
        member_id: &str,
        current: Option<Current>,
    ) -> Option<Current> {
        self.note_change(member_id);

        let old = self.state.currents.remove(member_id);
        for partition in old.iter().flat_map(held_partitions) {
            self.memory_bytes -= partitions_bytes(1);
            self.holders.remove(&partition);
        }

        if let Some(current) = current {
            for partition in held_partitions(&current) {
                self.memory_bytes += partitions_bytes(1);
                self.holders.add(partition);
            }
            self.state.currents.insert(member_id.to_owned(), current);
        }
        old
    }

    pub(super) fn set_matches(&mut self, pattern: String, matches: Option<Matches>) {
        let changes = self.changes.get_or_insert_default();
        changes.patterns.insert(pattern.clone());

        if let Some(old) = self.state.patterns.remove(&pattern) {
            self.memory_bytes -= names_bytes(&old.topics);
        }
        if let Some(matches) = matches {
            self.memory_bytes += names_bytes(&matches.topics);
            self.state.patterns.insert(pattern, matches);
        }
    }

    pub(super) fn rename_member(&mut self, from: &str, to: &str) {
        let info = self.set_member(from, None);
        let target = self.set_target(from, None);
        let current = self.set_current(from, None);

        self.set_member(to, info);
        self.set_target(to, target);
        self.set_current(to, current);
    }

    fn note_change(&mut self, member_id: &str) {
        let changes = self.changes.get_or_insert_default();
        changes.members.insert(member_id.to_owned());
    }
}

fn held_partitions(current: &Current) -> Partitions {
    current
        .assigned
        .keys()
        .chain(current.revoking.keys())
        .copied()
        .collect()
}
