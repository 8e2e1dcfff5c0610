//! All groups in memory, and the order of their deadlines.

use std::collections::{BTreeMap, BTreeSet};

use super::coordinator::{Action, Context};
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::image::Image;
use super::message::Reply;
use super::modern::migrate;

#[derive(Debug, Default)]
pub(super) struct Groups {
    by_id: BTreeMap<String, ConsumerGroup>,
    /// Each group's next deadline, soonest first.
    due: BTreeSet<(u64, String)>,
    /// Total memory used by all members.
    members_bytes: usize,
}

impl Groups {
    pub(super) fn load(image: &Image, now_ms: u64) -> Groups {
        let mut groups = Groups::default();
        for (id, logged) in image.groups() {
            groups.by_id.insert(
                id.to_owned(),
                ConsumerGroup::from_log(id.to_owned(), logged, now_ms),
            );
            groups.update_memory(id);
            groups.schedule(id);
        }
        groups
    }

    pub(super) fn get(&self, id: &str) -> Option<&ConsumerGroup> {
        self.by_id.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut ConsumerGroup> {
        self.by_id.get_mut(id)
    }

    pub(super) fn get_or_new(&mut self, id: &str, now_ms: u64) -> &mut ConsumerGroup {
        self.by_id
            .entry(id.to_owned())
            .or_insert_with(|| ConsumerGroup::new(id.to_owned(), now_ms))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ConsumerGroup> {
        self.by_id.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut ConsumerGroup> {
        self.by_id.values_mut()
    }

    pub(super) fn members_bytes(&self) -> usize {
        self.members_bytes
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.due.first().map(|(due_ms, _)| *due_ms)
    }

    pub(super) fn due(&self, now_ms: u64) -> Vec<String> {
        self.due
            .iter()
            .take_while(|(due_ms, _)| *due_ms <= now_ms)
            .map(|(_, id)| id.clone())
            .collect()
    }

    /// Runs after every event that touched a group: applies expired timeouts, completes finished rebalance rounds, and
    /// drops a group that has no state left.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, id: &str) {
        let Some(group) = self.by_id.get_mut(id) else {
            return;
        };

        migrate::advance(group, context);
        group.advance(context);
        self.update_memory(id);
        let Some(group) = self.by_id.get(id) else {
            return;
        };

        if group.is_blank() && context.image.group(id).is_none() {
            if let Some(due_ms) = group.due_ms {
                self.due.remove(&(due_ms, id.to_owned()));
            }
            self.by_id.remove(id);
            return;
        }

        self.schedule(id);
    }

    pub(super) fn reject_all(mut self, error: GroupError, out: &mut Vec<Action>) {
        for group in self.by_id.values_mut() {
            if let Phase::Modern(modern) = &mut group.phase {
                let replies = modern.reject_all(error).into_iter();
                out.extend(replies.map(|(ticket, reply)| Action::Reply { ticket, reply }));
            }
        }
        for member in self.by_id.values().flat_map(|group| group.members.values()) {
            let join = member
                .parked_join
                .map(|ticket| (ticket, Reply::Join(Err(error.into()))));
            let sync = member
                .parked_sync
                .map(|ticket| (ticket, Reply::Sync(Err(error))));
            out.extend(
                join.into_iter()
                    .chain(sync)
                    .map(|(ticket, reply)| Action::Reply { ticket, reply }),
            );
        }
    }

    fn update_memory(&mut self, id: &str) {
        if let Some(group) = self.by_id.get_mut(id) {
            let bytes = group.memory_bytes();
            self.members_bytes = self.members_bytes - group.counted_bytes + bytes;
            group.counted_bytes = bytes;
        }
    }

    fn schedule(&mut self, id: &str) {
        let Some(group) = self.by_id.get_mut(id) else {
            return;
        };
        let due_ms = group.next_deadline_ms();
        if due_ms == group.due_ms {
            return;
        }

        if let Some(before_ms) = std::mem::replace(&mut group.due_ms, due_ms) {
            self.due.remove(&(before_ms, id.to_owned()));
        }
        if let Some(due_ms) = due_ms {
            self.due.insert((due_ms, id.to_owned()));
        }
    }
}
