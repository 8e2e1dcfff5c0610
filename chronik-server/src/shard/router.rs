//! The only way to reach the shards: bounded inboxes that reject events when they are full.
//!
//! A request for several Raft groups is split once, and the responses are joined in its order. All events of one group go
//! through one inbox, so they keep their order.

use std::sync::Arc;
use std::sync::mpsc::TrySendError;

use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::repair::SkipConsent;
use chronik_inbox::Sender;
use tokio::sync::oneshot;

use super::event::{
    Captured, ControlEvent, DataEvent, Description, Enlisted, Event, Found, Inspection, LogEnd,
    Membership, NodeLiveness, NodeUpdate, PeerEvent, Query, Read, ReadError, RepairEvent,
    StoredLog, TierEvent, Transfer, TransferError, Transferring,
};
use super::history::Change;
use super::inboxes::Inboxes;
use super::maintenance::ProducerLimit;
use super::producer_accounts::ProducerAccounts;
use super::reads::limit_response;
use super::request::{Append, AppendError, Hint, ReadPartition};
use crate::peer::{GroupMessage, Liveness};
use crate::telemetry::metrics::{Metrics, Queue};

/// Routes events to the shard that owns their Raft group, without blocking.
///
/// The methods that return an `Option` return `None` if a shard is stopping or overloaded.
#[derive(Clone)]
pub(crate) struct ShardRouter {
    inboxes: Inboxes,
    producer_limit: ProducerLimit,
    producer_accounts: ProducerAccounts,
    metrics: Arc<Metrics>,
}

impl ShardRouter {
    pub(super) fn new(
        inboxes: Inboxes,
        producer_limit: ProducerLimit,
        producer_accounts: ProducerAccounts,
        metrics: Arc<Metrics>,
    ) -> ShardRouter {
        ShardRouter {
            inboxes,
            producer_limit,
            producer_accounts,
            metrics,
        }
    }

    pub(crate) fn producer_limit(&self) -> ProducerLimit {
        self.producer_limit.clone()
    }

    pub(crate) fn count(&self) -> usize {
        self.inboxes.all().len()
    }

    pub(crate) fn shard_of(&self, group: GroupUid) -> usize {
        self.inboxes.shard_of(group)
    }

    /// Queues an event for one Raft group or for the node. If the inbox is full or the shard has stopped, the caller learns
    /// it immediately: a dropped reply means "stopping", and appends and reads get a retriable error.
    pub(crate) fn send(&self, event: impl Into<Event>) {
        let event = event.into();
        self.try_send(self.inbox_for(&event), event);
    }

    /// Queues an event that must not be lost, and waits for room. Only for threads that may block.
    pub(crate) fn send_blocking(&self, event: impl Into<Event>) {
        let event = event.into();
        // Sending fails only after the shard has stopped.
        _ = self.inbox_for(&event).send(event);
    }

    /// Queues the batches of one request.
    pub(crate) fn append(&self, appends: Vec<Append>) {
        self.send_split(appends, |append| append.group, DataEvent::Append);
    }

    /// Reads partitions, in order, up to the request's limit.
    pub(crate) async fn read(&self, mut read: Read) -> Option<Vec<Result<Found, ReadError>>> {
        let groups = read.partitions.iter().map(|partition| partition.group);
        if let Some(inbox) = self.inboxes.common_inbox(groups) {
            let (reply, response) = oneshot::channel();
            self.try_send(inbox, DataEvent::Read(Box::new(read), reply));
            return response.await.ok();
        }

        read.record_in_session();
        let partitions = std::mem::take(&mut read.partitions);
        let request = |partitions, reply| {
            let part = Read {
                partitions,
                ..read.clone()
            };
            DataEvent::Read(Box::new(part), reply)
        };

        let group_of = |partition: &ReadPartition| partition.group;
        let mut found = self.call_split(partitions, group_of, request).await?;
        limit_response(&mut found, read.max_bytes);
        Some(found)
    }

    /// Describes each group, in order; `None` for groups that this node does not host.
    pub(crate) async fn describe(&self, groups: Vec<GroupUid>) -> Option<Vec<Option<Description>>> {
        let request = |groups, reply| Query::Describe { groups, reply };
        self.call_split(groups, |group| *group, request).await
    }

    /// Returns a read plan for the entry at each of these offsets.
    pub(crate) async fn locate(
        &self,
        positions: Vec<(GroupUid, u64)>,
    ) -> Option<Vec<chronik_wal::Plan>> {
        let request = |positions, reply| Query::Locate { positions, reply };
        self.call_split(positions, |(group, _)| *group, request)
            .await
    }

    /// Queues another node's messages, unless they are corrupt or the inbox is full: Raft retransmits what is needed.
    pub(crate) fn deliver_messages(&self, from: NodeId, messages: &mut Vec<GroupMessage>) {
        super::peer_io::drop_corrupt(from, messages, &self.metrics);
        let event = |messages| PeerEvent::Messages { from, messages };
        self.send_split(
            std::mem::take(messages),
            |message| GroupUid(message.group),
            event,
        );
    }

    /// Queues an update that another node broadcast.
    pub(crate) fn deliver_update(&self, from: NodeId, update: NodeUpdate) {
        let event = |update| PeerEvent::Update { from, update };
        match update {
            NodeUpdate::LeaderAndIsr(updates) => {
                let part = |part| event(NodeUpdate::LeaderAndIsr(part));
                self.send_split(updates, |update| update.group, part)
            }
            NodeUpdate::CleanOffsets(logs) => {
                let part = |part| event(NodeUpdate::CleanOffsets(part));
                self.send_split(logs, |log| log.group, part)
            }
            // The others concern the whole node.
            update => {
                for inbox in self.inboxes.all() {
                    self.try_send(inbox, event(update.clone()));
                }
            }
        }
    }

    /// Reports a change in another node's liveness. Returns whether all shards have it queued. A failure or recovery may
    /// use the reserve of the inboxes, so that one overloaded shard does not make the caller repeat it to all.
    pub(crate) fn report_liveness(&self, change: Liveness) -> bool {
        let mut is_queued = true;
        for inbox in self.inboxes.all() {
            let event = PeerEvent::Liveness(change);
            is_queued &= match change {
                Liveness::Unreachable(_) => self.try_send(inbox, event),
                _ => inbox.try_send_reserved(event.into()).is_ok(),
            };
        }
        is_queued
    }

    /// Notifies the shards that this node is now a member of a cluster.
    pub(crate) fn set_membership(&self, membership: Membership) {
        self.send(ControlEvent::SetMembership(Box::new(membership)));
    }

    /// Transfers leadership of these groups to these nodes, where that is possible immediately.
    pub(crate) fn transfer_to_nodes(&self, targets: Vec<(GroupUid, NodeId)>) {
        self.send_split(targets, |(group, _)| *group, ControlEvent::TransferToNodes);
    }

    /// Gives the elections of these groups priority, because clients wait for them.
    pub(crate) fn want_leaders(&self, groups: Vec<GroupUid>) {
        self.send_split(groups, |group| *group, ControlEvent::WantLeaders);
    }

    /// Notifies the shard that this node is about to lead a group at an operator's request.
    pub(crate) fn pin_leader(&self, group: GroupUid) {
        self.send(ControlEvent::PinLeader(group));
    }

    /// Passes on the responses of transaction coordinators, and waits for room.
    pub(crate) async fn deliver_enlisted(&self, answers: Vec<Enlisted>) {
        let mut parts = Vec::new();
        self.inboxes.split(
            answers,
            |answer| answer.replica.group,
            |_, part| parts.push(part),
        );
        for part in parts {
            self.send_reliably(ControlEvent::Enlisted(part)).await;
        }
    }

    /// Returns all state that is visible to operators.
    pub(crate) async fn inspect(&self) -> Option<Inspection> {
        let parts = self.call_all(|reply| Query::Inspect { reply }).await?;
        parts.into_iter().reduce(Inspection::merge)
    }

    /// Captures the current state of the first few of these groups. It takes more at once if they are sorted by shard.
    pub(crate) async fn capture(&self, groups: &[GroupUid]) -> Option<Captured> {
        let is_same_shard = |a: &GroupUid, b: &GroupUid| self.shard_of(*a) == self.shard_of(*b);
        let groups = groups.chunk_by(is_same_shard).next().unwrap_or_default();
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

    /// Sends a request to the part of each shard that schedules uploads.
    pub(crate) async fn call_tiering<T>(
        &self,
        request: impl Fn(oneshot::Sender<T>) -> TierEvent,
    ) -> Option<Vec<T>> {
        self.call_all(move |reply| ControlEvent::Tier(request(reply)))
            .await
    }

    /// Returns the liveness of the other nodes.
    pub(crate) async fn node_liveness(&self) -> Option<Vec<NodeLiveness>> {
        self.call(|reply| Query::Liveness { reply }).await
    }

    /// Returns where the log of each local replica ends.
    pub(crate) async fn log_ends(&self) -> Option<Vec<LogEnd>> {
        let parts = self.call_all(|reply| Query::LogEnds { reply }).await?;
        Some(parts.concat())
    }

    /// Lets the only voters of Raft groups elect themselves. Returns false if a shard was too busy to take the event.
    pub(crate) async fn release_sole_voters(&self) -> bool {
        let released = self.call_all(|reply| ControlEvent::ReleaseSoleVoters { reply });
        released.await.is_some()
    }

    /// Returns the history of leader changes, oldest first.
    pub(crate) async fn history(&self) -> Option<Vec<Change>> {
        let parts = self.call_all(|reply| Query::History { reply }).await?;
        parts.into_iter().reduce(|mut changes, more| {
            changes.extend(more);
            changes.sort_by_key(|change| change.at_ms);
            changes
        })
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
        self.call_all(|reply| ControlEvent::HandOffLeadership { reply })
            .await;
    }

    /// Makes the shards flush their pending writes, and returns when the WAL is closed.
    pub(crate) async fn stop(&self) {
        let (reply, stopped) = oneshot::channel();
        if self.send_reliably(ControlEvent::Stop { reply }).await {
            let _ = stopped.await;
        }
    }

    /// Waits for room in the inbox, for an event that must not be lost. Returns false if the shard has stopped.
    pub(crate) async fn send_reliably(&self, event: ControlEvent) -> bool {
        let event = Event::from(event);
        let inbox = self.inbox_for(&event);
        let event = match inbox.try_send(event) {
            Err(TrySendError::Full(event)) => event,
            sent => return sent.is_ok(),
        };
        let inbox = inbox.clone();
        let send = move || inbox.send(event).is_ok();
        matches!(tokio::task::spawn_blocking(send).await, Ok(true))
    }

    /// Sends a request to the one shard that it concerns, and awaits the response.
    async fn call<T, E: Into<Event>>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> E,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.send(request(reply));
        response.await.ok()
    }

    /// Sends a request to every shard. It awaits all responses, even if one shard has dropped the request.
    async fn call_all<T, E: Into<Event>>(
        &self,
        request: impl Fn(oneshot::Sender<T>) -> E,
    ) -> Option<Vec<T>> {
        let mut responses = Vec::new();
        for inbox in self.inboxes.all() {
            let (reply, response) = oneshot::channel();
            self.try_send(inbox, request(reply));
            responses.push(response);
        }

        let mut results = Vec::new();
        for response in responses {
            results.push(response.await.ok());
        }
        results.into_iter().collect()
    }

    /// Sends each shard its items, and returns one result for each item, in their order.
    async fn call_split<I, T, E: Into<Event>>(
        &self,
        items: Vec<I>,
        group_of: impl Fn(&I) -> GroupUid,
        request: impl Fn(Vec<I>, oneshot::Sender<Vec<T>>) -> E,
    ) -> Option<Vec<T>> {
        let shards: Vec<usize> = items
            .iter()
            .map(|item| self.shard_of(group_of(item)))
            .collect();
        let mut responses = Vec::new();
        self.inboxes.split(items, &group_of, |inbox, part| {
            let (reply, response) = oneshot::channel();
            responses.push((self.shard_of(group_of(&part[0])), response));
            self.try_send(inbox, request(part, reply));
        });

        let mut results = Vec::new();
        results.resize_with(self.count(), || Vec::new().into_iter());
        for (shard, response) in responses {
            results[shard] = response.await.ok()?.into_iter();
        }

        shards
            .into_iter()
            .map(|shard| results[shard].next())
            .collect()
    }

    /// Sends each shard one event with the items that it owns.
    fn send_split<I, E: Into<Event>>(
        &self,
        items: Vec<I>,
        group_of: impl Fn(&I) -> GroupUid,
        event: impl Fn(Vec<I>) -> E,
    ) {
        self.inboxes.split(items, group_of, |inbox, part| {
            self.try_send(inbox, event(part));
        });
    }

    fn inbox_for(&self, event: &Event) -> &Sender<Event> {
        self.inboxes
            .inbox_of(event.group().unwrap_or(GroupUid::META))
    }

    /// Returns whether the event was queued.
    fn try_send(&self, inbox: &Sender<Event>, event: impl Into<Event>) -> bool {
        match inbox.try_send(event.into()) {
            Ok(()) => return true,
            Err(TrySendError::Full(event)) => {
                self.metrics.queue.rejected.at(Queue::Shard).increment();
                reject(event, &self.producer_accounts);
            }
            Err(TrySendError::Disconnected(event)) => drop(event),
        }
        false
    }
}

/// Responds to an event that did not fit into the inbox with an error that the client retries.
fn reject(event: Event, producer_accounts: &ProducerAccounts) {
    match event {
        Event::Data(DataEvent::Append(appends)) => {
            for append in appends {
                producer_accounts.note_refusal(&append);
                let _ = append.reply.send(Err(AppendError::Overloaded));
            }
        }
        Event::Data(DataEvent::Read(read, reply)) => {
            let error = ReadError::NotLeader(Hint {
                leader: None,
                epoch: -1,
            });
            let errors = read.partitions.iter().map(|_| Err(error.clone()));
            let _ = reply.send(errors.collect());
        }
        other => drop(other),
    }
}
