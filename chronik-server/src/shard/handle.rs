//! The only way to reach a shard: a bounded inbox that rejects events when it is full.

use std::sync::Arc;
use std::sync::mpsc::TrySendError;

use chronik_core::ids::{GroupUid, NodeId};
use chronik_inbox::Sender;
use tokio::sync::oneshot;

use super::compaction::CleanLog;
use super::event::{AppendError, Event, Hint, ReadError};
use super::history::Change;
use super::inspect::{Inspection, Sight, Transfer, TransferError, Transferring};
use super::leader_updates::LeaderAndIsr;
use super::recovery::Membership;
use super::snapshot_source::Captured;
use crate::peer::{GroupMessage, Liveness};
use crate::telemetry::metrics::{Metrics, Queue};

/// Sends events to the shard without blocking. An event that cannot be queued is rejected immediately.
#[derive(Clone)]
pub(crate) struct ShardHandle {
    inbox: Sender<Event>,
    metrics: Arc<Metrics>,
}

impl ShardHandle {
    pub(super) fn new(inbox: Sender<Event>, metrics: Arc<Metrics>) -> ShardHandle {
        ShardHandle { inbox, metrics }
    }

    /// Queues an event. If the inbox is full or the shard has stopped, the caller learns it immediately: a dropped
    /// reply means "stopping", and appends and reads get a retriable error.
    pub(crate) fn offer(&self, event: Event) {
        self.try_offer(event);
    }

    /// The same, but returns whether the event was queued.
    fn try_offer(&self, event: Event) -> bool {
        let sent = match &event {
            Event::Append(_) => self.inbox.try_send_gently(event),
            _ => self.inbox.try_send(event),
        };
        match sent {
            Ok(()) => return true,
            Err(TrySendError::Full(event)) => {
                self.metrics.queue.refused.at(Queue::Shard).increment();
                refuse(event);
            }
            Err(TrySendError::Disconnected(event)) => drop(event),
        }
        false
    }
}

impl ShardHandle {
    /// Queues another node's messages, unless they are corrupt or the inbox is full: Raft retransmits what is needed.
    pub(crate) fn receive(
        &self,
        from: NodeId,
        messages: &mut Vec<GroupMessage>,
        metrics: &Arc<Metrics>,
    ) {
        super::peers::sound(from, messages, metrics);
        if !messages.is_empty() {
            let messages = std::mem::take(messages);
            self.offer(Event::Peer { from, messages });
        }
    }

    /// Notifies the shard that this node is now a member of a cluster.
    pub(crate) fn belong(&self, belong: Membership) {
        self.offer(Event::Membership(belong));
    }

    /// Reports a change in another node's liveness. Returns whether it was queued.
    pub(crate) fn liveness(&self, change: Liveness) -> bool {
        self.try_offer(Event::Liveness(change))
    }

    /// Passes on another node's leader and ISR updates.
    pub(crate) fn hear(&self, from: NodeId, news: Vec<LeaderAndIsr>) {
        self.offer(Event::LeaderAndIsr { from, news });
    }

    /// Passes on the clean offsets of another node's compacted logs.
    pub(crate) fn hear_clean(&self, from: NodeId, logs: Vec<CleanLog>) {
        self.offer(Event::Clean { from, logs });
    }

    /// Passes on another node's report of whether its disk is full.
    pub(crate) fn hear_full(&self, from: NodeId, is_full: bool) {
        self.offer(Event::Full { from, is_full });
    }

    /// Another node reports which of its replicas are damaged.
    pub(crate) fn report_damaged(&self, from: NodeId, groups: Vec<GroupUid>) {
        self.offer(Event::Damaged { from, groups });
    }

    /// Transfers leadership of these groups to these nodes, where that is possible immediately.
    pub(crate) fn hand_to(&self, wanted: Vec<(GroupUid, NodeId)>) {
        self.offer(Event::HandTo(wanted));
    }

    /// Returns all state that is visible to operators; `None` if the shard is stopping or overloaded.
    pub(crate) async fn inspect(&self) -> Option<Inspection> {
        let (reply, inspection) = oneshot::channel();
        self.offer(Event::Inspect { reply });
        inspection.await.ok()
    }

    /// Captures the current state of the first few of these groups; `None` if the shard is stopping or overloaded.
    pub(crate) async fn capture(&self, groups: &[GroupUid]) -> Option<Captured> {
        let groups = groups.to_vec();
        let (reply, captured) = oneshot::channel();
        self.offer(Event::Capture { groups, reply });
        captured.await.ok()
    }

    /// Returns the liveness of the other nodes; `None` if the shard is stopping or overloaded.
    pub(crate) async fn sights(&self) -> Option<Vec<Sight>> {
        let (reply, sights) = oneshot::channel();
        self.offer(Event::Sights { reply });
        sights.await.ok()
    }

    /// Notifies the shard that this node is about to lead a group at an operator's request.
    pub(crate) fn hold(&self, group: GroupUid) {
        self.offer(Event::Hold(group));
    }

    /// Returns the history of leader changes; `None` if the shard is stopping or overloaded.
    pub(crate) async fn history(&self) -> Option<Vec<Change>> {
        let (reply, changes) = oneshot::channel();
        self.offer(Event::History { reply });
        changes.await.ok()
    }

    /// Transfers leadership of a group, if this node leads it; `None` if the shard is stopping or overloaded.
    pub(crate) async fn transfer(
        &self,
        group: GroupUid,
        to: Option<NodeId>,
        expected_term: Option<u64>,
        is_dry_run: bool,
    ) -> Option<Result<Transferring, TransferError>> {
        let (reply, outcome) = oneshot::channel();
        self.offer(Event::Transfer(Transfer {
            group,
            to,
            expected_term,
            is_dry_run,
            reply,
        }));
        outcome.await.ok()
    }

    /// Transfers this node's leadership to other nodes, and returns when that is done.
    pub(crate) async fn hand_over(&self) {
        let (reply, done) = oneshot::channel();
        self.offer(Event::HandOver { reply });
        // An error means that the shard has stopped or is overloaded.
        let _ = done.await;
    }

    /// Makes the shard flush its pending writes, and returns when it has stopped.
    pub(crate) async fn stop(&self) {
        let (reply, ended) = oneshot::channel();
        let inbox = self.inbox.clone();
        // The inbox may be full: the shard drains it, and this event must not be lost.
        let sent = tokio::task::spawn_blocking(move || inbox.send(Event::Stop { reply })).await;
        if matches!(sent, Ok(Ok(()))) {
            let _ = ended.await;
        }
    }
}

fn refuse(event: Event) {
    let nowhere = Hint {
        leader: None,
        epoch: -1,
    };
    match event {
        Event::Append(appends) => {
            for append in appends {
                let _ = append.reply.send(Err(AppendError::Overloaded));
            }
        }
        Event::Read(read) => {
            let refused = read
                .partitions
                .iter()
                .map(|_| Err(ReadError::NotLeader(nowhere)));
            let _ = read.reply.send(refused.collect());
        }
        other => drop(other),
    }
}
