//! The only way to reach a shard: a bounded inbox that rejects events when it is full.

use std::sync::Arc;
use std::sync::mpsc::TrySendError;

use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::repair::SkipConsent;
use chronik_inbox::Sender;
use tokio::sync::oneshot;

use super::event::{
    AppendError, ControlEvent, DataEvent, Event, Hint, PeerEvent, Query, ReadError,
};
use super::history::Change;
use super::inspect::{Inspection, NodeLiveness, Transfer, TransferError, Transferring};
use super::leader_updates::NodeUpdate;
use super::maintenance::ProducerLimit;
use super::metadata_service::Membership;
use super::repairs::{RepairEvent, StoredLog};
use super::snapshot_source::Captured;
use super::tiering::TierEvent;
use crate::peer::{GroupMessage, Liveness};
use crate::telemetry::metrics::{Metrics, Queue};

/// Routes events to the shard that owns their Raft group, without blocking. A node has one shard.
///
/// The methods that return an `Option` return `None` if the shard is stopping or overloaded.
#[derive(Clone)]
pub(crate) struct ShardRouter {
    inbox: Sender<Event>,
    producer_limit: ProducerLimit,
    metrics: Arc<Metrics>,
}

impl ShardRouter {
    pub(super) fn new(
        inbox: Sender<Event>,
        producer_limit: ProducerLimit,
        metrics: Arc<Metrics>,
    ) -> ShardRouter {
        ShardRouter {
            inbox,
            producer_limit,
            metrics,
        }
    }

    pub(crate) fn producer_limit(&self) -> ProducerLimit {
        self.producer_limit.clone()
    }

    /// Queues an event. If the inbox is full or the shard has stopped, the caller learns it immediately: a dropped
    /// reply means "stopping", and appends and reads get a retriable error.
    pub(crate) fn send(&self, event: impl Into<Event>) {
        self.try_send(event.into());
    }

    /// Queues an event that must not be lost, and waits for room. Only for threads that may block.
    pub(crate) fn send_blocking(&self, event: impl Into<Event>) {
        // Sending fails only after the shard has stopped.
        _ = self.inbox.send(event.into());
    }

    /// Queues another node's messages, unless they are corrupt or the inbox is full: Raft retransmits what is needed.
    pub(crate) fn deliver_messages(&self, from: NodeId, messages: &mut Vec<GroupMessage>) {
        super::peer_io::drop_corrupt(from, messages, &self.metrics);
        if !messages.is_empty() {
            let messages = std::mem::take(messages);
            self.send(PeerEvent::Messages { from, messages });
        }
    }

    /// Queues an update that another node broadcast.
    pub(crate) fn deliver_update(&self, from: NodeId, update: NodeUpdate) {
        self.send(PeerEvent::Update { from, update });
    }

    /// Reports a change in another node's liveness. Returns whether it was queued.
    pub(crate) fn report_liveness(&self, change: Liveness) -> bool {
        self.try_send(PeerEvent::Liveness(change).into())
    }

    /// Notifies the shard that this node is now a member of a cluster.
    pub(crate) fn set_membership(&self, membership: Membership) {
        self.send(ControlEvent::SetMembership(Box::new(membership)));
    }

    /// Lets the WAL write cold files. Call it only once an older program would refuse the data directory.
    pub(crate) async fn enable_cold_files(&self) {
        self.send_reliably(ControlEvent::EnableColdFiles).await;
    }

    /// Transfers leadership of these groups to these nodes, where that is possible immediately.
    pub(crate) fn transfer_to_nodes(&self, targets: Vec<(GroupUid, NodeId)>) {
        self.send(ControlEvent::TransferToNodes(targets));
    }

    /// Notifies the shard that this node is about to lead a group at an operator's request.
    pub(crate) fn pin_leader(&self, group: GroupUid) {
        self.send(ControlEvent::PinLeader(group));
    }

    /// Returns all state that is visible to operators.
    pub(crate) async fn inspect(&self) -> Option<Inspection> {
        self.call(|reply| Query::Inspect { reply }).await
    }

    /// Captures the current state of the first few of these groups.
    pub(crate) async fn capture(&self, groups: &[GroupUid]) -> Option<Captured> {
        let groups = groups.to_vec();
        self.call(|reply| Query::Capture { groups, reply }).await
    }

    /// Returns a read plan for the local log of a group, if this node has a replica.
    pub(crate) async fn stored_log(
        &self,
        group: GroupUid,
        first_index: u64,
        max_bytes: usize,
    ) -> Option<Option<StoredLog>> {
        self.call(|reply| Query::StoredLog {
            group,
            first_index,
            max_bytes,
            reply,
        })
        .await
    }

    /// Takes a checkpoint, and returns when it is on disk. Only for the repair thread.
    pub(crate) async fn await_checkpoint(&self) -> Option<()> {
        self.call(|reply| ControlEvent::Repair(RepairEvent::AwaitCheckpoint(reply)))
            .await
    }

    /// Lets the repair of the local replica give up these offsets.
    pub(crate) async fn skip_lost(&self, group: GroupUid, consent: SkipConsent) -> Option<()> {
        self.call(|reply| {
            ControlEvent::Repair(RepairEvent::Skip {
                group,
                consent,
                reply,
            })
        })
        .await
    }

    /// Sends a request to the part that schedules uploads.
    pub(crate) async fn call_tiering<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> TierEvent,
    ) -> Option<T> {
        self.call(|reply| ControlEvent::Tier(request(reply))).await
    }

    /// Returns the liveness of the other nodes.
    pub(crate) async fn node_liveness(&self) -> Option<Vec<NodeLiveness>> {
        self.call(|reply| Query::Liveness { reply }).await
    }

    /// Returns the history of leader changes.
    pub(crate) async fn history(&self) -> Option<Vec<Change>> {
        self.call(|reply| Query::History { reply }).await
    }

    /// Transfers leadership of a group, if this node leads it.
    pub(crate) async fn transfer_leadership(
        &self,
        group: GroupUid,
        to: Option<NodeId>,
        expected_term: Option<u64>,
        is_dry_run: bool,
    ) -> Option<Result<Transferring, TransferError>> {
        self.call(|reply| {
            ControlEvent::TransferLeadership(Transfer {
                group,
                to,
                expected_term,
                is_dry_run,
                reply,
            })
        })
        .await
    }

    /// Transfers this node's leadership to other nodes, and returns when that is done or cannot be requested.
    pub(crate) async fn hand_off_leadership(&self) {
        self.call(|reply| ControlEvent::HandOffLeadership { reply })
            .await;
    }

    /// Makes the shard flush its pending writes, and returns when it has stopped.
    pub(crate) async fn stop(&self) {
        let (reply, stopped) = oneshot::channel();
        if self.send_reliably(ControlEvent::Stop { reply }).await {
            let _ = stopped.await;
        }
    }

    /// Waits for room in the inbox, for an event that must not be lost. Returns false if the shard has stopped.
    pub(crate) async fn send_reliably(&self, event: ControlEvent) -> bool {
        let event = match self.inbox.try_send(event.into()) {
            Err(TrySendError::Full(event)) => event,
            sent => return sent.is_ok(),
        };
        let inbox = self.inbox.clone();
        let send = move || inbox.send(event).is_ok();
        matches!(tokio::task::spawn_blocking(send).await, Ok(true))
    }

    async fn call<T, E: Into<Event>>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> E,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.send(request(reply));
        response.await.ok()
    }

    /// Returns whether the event was queued.
    fn try_send(&self, event: Event) -> bool {
        match self.inbox.try_send(event) {
            Ok(()) => return true,
            Err(TrySendError::Full(event)) => {
                self.metrics.queue.rejected.at(Queue::Shard).increment();
                reject(event);
            }
            Err(TrySendError::Disconnected(event)) => drop(event),
        }
        false
    }
}

fn reject(event: Event) {
    match event {
        Event::Data(DataEvent::Append(appends)) => {
            for append in appends {
                let _ = append.reply.send(Err(AppendError::Overloaded));
            }
        }
        Event::Data(DataEvent::Read(read)) => {
            let error = ReadError::NotLeader(Hint {
                leader: None,
                epoch: -1,
            });
            let errors = read.partitions.iter().map(|_| Err(error.clone()));
            let _ = read.reply.send(errors.collect());
        }
        other => drop(other),
    }
}
