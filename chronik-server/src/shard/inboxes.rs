//! The sending ends of all shards' inboxes.
//!
//! A Raft group belongs to the shard that its id hashes to. This file finds the inbox for a group, and splits a list
//! that spans several groups into one list per shard. Requests come through the router, which adds backpressure; the
//! WAL thread and the scrubber use this type directly.

use std::sync::Arc;

use chronik_core::ids::GroupUid;
use chronik_core::shard::shard_of;
use chronik_inbox::Sender;
use chronik_wal::WalEvent;
use tracing::error;

use super::event::{Event, LogEvent, Token};

/// The exit code of a node that can no longer guarantee durability.
const STORAGE_FAILED: i32 = 70;

/// The inboxes, indexed by shard number.
#[derive(Clone)]
pub(crate) struct Inboxes(Arc<[Sender<Event>]>);

impl Inboxes {
    pub(super) fn new(inboxes: Vec<Sender<Event>>) -> Inboxes {
        Inboxes(inboxes.into())
    }

    pub(super) fn all(&self) -> &[Sender<Event>] {
        &self.0
    }

    pub(super) fn shard_of(&self, group: GroupUid) -> usize {
        shard_of(group, self.0.len())
    }

    pub(super) fn inbox_of(&self, group: GroupUid) -> &Sender<Event> {
        &self.0[self.shard_of(group)]
    }

    /// Splits the items by shard, keeping their order, and calls `send` for each shard that has any.
    pub(super) fn split<T>(
        &self,
        items: Vec<T>,
        group_of: impl Fn(&T) -> GroupUid,
        mut send: impl FnMut(&Sender<Event>, Vec<T>),
    ) {
        if items.is_empty() {
            return;
        }
        if let Some(inbox) = self.common_inbox(items.iter().map(&group_of)) {
            return send(inbox, items);
        }

        let mut parts: Vec<Vec<T>> = self.0.iter().map(|_| Vec::new()).collect();
        for item in items {
            parts[self.shard_of(group_of(&item))].push(item);
        }

        for (inbox, part) in self.0.iter().zip(parts) {
            if !part.is_empty() {
                send(inbox, part);
            }
        }
    }

    /// Returns the inbox of the shard that owns all these groups, if one does.
    pub(super) fn common_inbox(
        &self,
        mut groups: impl Iterator<Item = GroupUid>,
    ) -> Option<&Sender<Event>> {
        let shard = groups.next().map_or(0, |group| self.shard_of(group));
        if self.0.len() == 1 || groups.all(|group| self.shard_of(group) == shard) {
            Some(&self.0[shard])
        } else {
            None
        }
    }

    /// Passes an event of the WAL to the shards that it concerns.
    ///
    /// Each inbox has some reserved capacity that requests cannot use. These events use it, so that a shard whose inbox
    /// is full of requests delays neither the WAL nor the other shards.
    pub(super) fn deliver_wal_event(&self, event: WalEvent<Token>) {
        // Sending fails only after the shard has stopped, and then no caller is waiting.
        let send =
            |inbox: &Sender<Event>, event| _ = inbox.send_reserved(LogEvent::Wal(event).into());
        match event {
            WalEvent::Durable(tasks) => self.split(
                tasks,
                |task| task.token.group(),
                |inbox, tasks| send(inbox, WalEvent::Durable(tasks)),
            ),
            WalEvent::Cold(changes) => self.split(
                changes,
                |change| GroupUid(change.group),
                |inbox, changes| send(inbox, WalEvent::Cold(changes)),
            ),
            WalEvent::Segment(change) => {
                for inbox in self.all() {
                    send(inbox, WalEvent::Segment(change.clone()));
                }
            }
            WalEvent::Replaced { group } | WalEvent::Damaged { group, .. } => {
                send(self.inbox_of(GroupUid(group)), event)
            }
            WalEvent::Checkpointed { .. }
            | WalEvent::CheckpointDue
            | WalEvent::MoveFailed(_)
            | WalEvent::Healed(_) => send(self.inbox_of(GroupUid::META), event),
            // The WAL thread ends the process itself. It cannot leave that to a shard, because during a restore or a
            // shutdown the shards wait for the WAL and do not read their inboxes.
            WalEvent::Failed(failure) => {
                error!(error = %failure, "the log could not be written; exiting so that no write is acknowledged without being durable");
                std::process::exit(STORAGE_FAILED);
            }
        }
    }

    /// Reports damage that a read has found; waits while the inbox is full.
    pub(super) fn report_damage(&self, group: u64, damage: chronik_wal::Damage) {
        let report = LogEvent::Wal(WalEvent::Damaged { group, damage });
        // Sending fails only after the shard has stopped.
        _ = self.inbox_of(GroupUid(group)).send(report.into());
    }
}
