//! Raft messages between this node's replicas and those of other nodes.
//!
//! Outgoing messages are handed to the transport while a cycle drains its replicas, and flushed at its end. Raft
//! tolerates loss, so a message that the transport rejects is dropped.
//!
//! An incoming message passes three checks before Raft sees it: [`drop_corrupt`] verifies its checksums on the
//! receiving task, [`PeerIo::drop_foreign`] that it comes from the node that it names, and [`PeerIo::admit`] that its
//! sender may still take part in the group.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::feature::LevelRange;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::fencing::LostEntries;
use chronik_core::membership::hosting::is_excluded;
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use chronik_core::raft::{
    InvalidMessage, announces_initial_leader, is_vote_request, payload_bytes,
};
use chronik_records::batch;
use tracing::{error, warn};

use super::replica::{Replica, ReplicaTable, batches_of};
use crate::peer::{GroupMessage, Lane, Peers};
use crate::telemetry::metrics::Metrics;

pub(crate) struct PeerIo {
    peers: Peers,
    early: EarlyMessages,
    /// When an invalid message was last logged.
    logged_at: Option<Instant>,
    /// The latest report that this node acknowledged entries which are not in its log.
    lost_entries: Option<Report<LostEntries>>,
    /// Why this program cannot follow the metadata log, if the leader has sent entries that it cannot decode.
    unsupported: Option<Report<String>>,
    metrics: Arc<Metrics>,
}

/// Messages for groups that have no local replica yet.
///
/// The nodes apply the creation of a partition at slightly different times, so its first leader or candidate may be
/// ahead of this node. Dropping its first message would delay the new partition by a timeout.
#[derive(Default)]
struct EarlyMessages {
    messages: BTreeMap<EarlyKey, Message>,
    /// When each message expires, oldest first. A message that was taken stays listed until then.
    expiries: VecDeque<(Instant, EarlyKey)>,
    arrivals: u64,
}

/// Sorts the messages by group, and within a group by their order of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EarlyKey {
    group: GroupUid,
    arrival: u64,
}

/// A problem that a leader's message has revealed. It expires unless further messages confirm it.
struct Report<T> {
    problem: T,
    reported_at: Instant,
}

/// How long a message is held until its group is created.
const EARLY_MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// One for each partition of the largest cluster that the default configuration allows.
const MAX_EARLY_MESSAGES: usize = 128 * 1024;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// If a problem is real, every heartbeat or retry of the leader reveals it again well within this time.
const REPORT_EXPIRES_AFTER: Duration = Duration::from_secs(5);

impl PeerIo {
    pub(crate) fn new(peers: Peers, metrics: Arc<Metrics>) -> PeerIo {
        PeerIo {
            peers,
            early: EarlyMessages::default(),
            logged_at: None,
            lost_entries: None,
            unsupported: None,
            metrics,
        }
    }

    /// Passes a message to the transport; if that rejects it, the loss is reported to Raft. Returns the bytes sent to
    /// catch up a replica that a reassignment adds, and 0 for any other message.
    pub(crate) fn send(&mut self, replica: &mut Replica, message: Message) -> u64 {
        let to = message.to;
        let kind = message.get_msg_type();
        let node = ReplicaId(to).node();

        // All appends, including empty ones, share a lane to stay in order: one that overtakes another is rejected and
        // costs a round trip.
        let lane = match kind {
            MessageType::MsgAppend | MessageType::MsgSnapshot => Lane::Bulk,
            _ => Lane::Control,
        };
        let assignment = replica.assignment();
        let is_catch_up = assignment.reassignment().is_some()
            && assignment.adding().contains(&node)
            && replica.group().is_learner(to);
        let catch_up_bytes = if is_catch_up {
            payload_bytes(&message)
        } else {
            0
        };

        if assignment.observers().contains(&node) {
            self.metrics
                .zone
                .observer_bytes
                .add(payload_bytes(&message));
        }

        let group = replica.uid().0;
        let is_sent = self
            .peers
            .send(node, lane, GroupMessage { group, message })
            .is_ok();
        if kind == MessageType::MsgSnapshot {
            replica.group_mut().snapshot_sent(to, is_sent);
        } else if !is_sent && replica.group().is_leader() {
            replica.group_mut().report_unreachable(to);
        }

        if is_sent { catch_up_bytes } else { 0 }
    }

    pub(crate) fn flush(&mut self) {
        self.peers.flush();
    }

    pub(crate) fn disk_latencies(&self) -> Vec<(NodeId, Duration)> {
        self.peers.disk_latencies()
    }

    /// Drops the messages that claim to come from a replica on another node than the one that sent them.
    pub(crate) fn drop_foreign(
        &mut self,
        from: NodeId,
        messages: &mut Vec<GroupMessage>,
        replicas: &ReplicaTable,
    ) {
        messages.retain(|GroupMessage { group, message }| {
            let is_valid = ReplicaId(message.from).node() == from;
            // A former leader forwards ReadIndex requests to its successor. They are dropped too, and their sender
            // retries, but they are no sign of a fault.
            let is_forwarded = message.get_msg_type() == MessageType::MsgReadIndex;
            if !is_valid && !is_forwarded {
                self.record_invalid(from, GroupUid(*group), InvalidMessage::NotMember, replicas);
            }
            is_valid
        });
    }

    /// Returns the message if the local replica should process it now. If there is no such replica yet, the message may
    /// be held until it is created.
    pub(crate) fn admit(
        &mut self,
        group: GroupUid,
        message: Message,
        replicas: &ReplicaTable,
    ) -> Option<Message> {
        let Some(replica) = replicas.get(group) else {
            self.early.hold(group, message);
            return None;
        };

        let sender = ReplicaId(message.from);
        if let Some(catalog) = replicas.catalog()
            && is_excluded(sender, replica.group(), replica.assignment(), catalog)
        {
            self.record_invalid(sender.node(), group, InvalidMessage::NotMember, replicas);
            return None;
        }
        Some(message)
    }

    /// Returns the messages that arrived before their group was created.
    pub(crate) fn take_early_messages(&mut self, group: GroupUid) -> Vec<Message> {
        self.early.take(group)
    }

    /// Counts and logs an invalid message, and remembers it if it suggests that this node has lost entries.
    pub(crate) fn record_invalid(
        &mut self,
        from: NodeId,
        group: GroupUid,
        reason: InvalidMessage,
        replicas: &ReplicaTable,
    ) {
        let now = Instant::now();
        self.metrics.raft.invalid_messages.increment();
        if matches!(reason, InvalidMessage::Unsupported { .. }) {
            let text = format!(
                "the node cannot follow the metadata log that node {from} sends: {reason}; it supports feature {}, so upgrade it to the version of node {from}",
                LevelRange::supported()
            );
            if self.unsupported_reason().is_none() {
                error!("{text}");
            }
            self.unsupported = Some(Report {
                problem: text,
                reported_at: now,
            });
            return;
        }

        if self.logged_at.is_none_or(|at| now - at >= LOG_INTERVAL) {
            self.logged_at = Some(now);
            warn!(%from, partition = %replicas.name(group), "dropped an invalid Raft message: {reason}");
        }

        if let Some(problem) = LostEntries::of(group, from, reason) {
            self.lost_entries = Some(Report {
                problem,
                reported_at: now,
            });
        }
    }

    /// Returns recent evidence that this node has lost entries, as happens when its data directory is an older copy.
    pub(crate) fn lost_entries(&self) -> Option<LostEntries> {
        self.lost_entries.as_ref()?.if_recent().copied()
    }

    /// Returns why this program is too old for its cluster, if it is.
    pub(crate) fn unsupported_reason(&self) -> Option<&str> {
        self.unsupported.as_ref()?.if_recent().map(String::as_str)
    }
}

impl EarlyMessages {
    /// Keeps a message if it is one with which a group begins: a vote request, or the announcement of the first leader.
    fn hold(&mut self, group: GroupUid, message: Message) {
        let now = Instant::now();
        while let Some((_, key)) = self.expiries.pop_front_if(|(expiry, _)| *expiry <= now) {
            self.messages.remove(&key);
        }

        let begins_group =
            is_vote_request(message.get_msg_type()) || announces_initial_leader(&message);
        if begins_group && self.expiries.len() < MAX_EARLY_MESSAGES {
            self.arrivals += 1;
            let key = EarlyKey {
                group,
                arrival: self.arrivals,
            };
            self.expiries.push_back((now + EARLY_MESSAGE_TIMEOUT, key));
            self.messages.insert(key, message);
        }
    }

    fn take(&mut self, group: GroupUid) -> Vec<Message> {
        let first = EarlyKey { group, arrival: 0 };
        let last = EarlyKey {
            group,
            arrival: u64::MAX,
        };
        let held = self.messages.extract_if(first..=last, |_, _| true);
        held.map(|(_, message)| message).collect()
    }
}

impl<T> Report<T> {
    fn if_recent(&self) -> Option<&T> {
        if self.reported_at.elapsed() < REPORT_EXPIRES_AFTER {
            Some(&self.problem)
        } else {
            None
        }
    }
}

/// Drops messages whose batches were corrupted in transit. Runs on the receiving task, not in the event loop.
pub(crate) fn drop_corrupt(from: NodeId, messages: &mut Vec<GroupMessage>, metrics: &Metrics) {
    messages.retain(|GroupMessage { group, message }| {
        // ReadIndex messages also carry entries, but those are not log entries.
        let has_batches = *group != GroupUid::META.0 && message.get_msg_type() == MessageType::MsgAppend;
        let is_intact = !has_batches || message.entries.iter().all(has_valid_checksums);
        if !is_intact {
            metrics.raft.damaged_messages.increment();
            warn!(%from, raft_group = group, "dropped a replication message with a corrupt record batch; the leader will resend it");
        }
        is_intact
    });
}

fn has_valid_checksums(entry: &Entry) -> bool {
    let Some(bytes) = batches_of(entry) else {
        return true;
    };
    batch::each(bytes).all(|batch| {
        batch.is_ok_and(|(header, bytes)| {
            header.last_offset_delta >= 0 && header.crc == batch::checksum(bytes)
        })
    })
}
