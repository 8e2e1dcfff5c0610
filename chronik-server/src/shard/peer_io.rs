//! Raft messages between this node's replicas and those of other nodes: sending, and the checks on receipt.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::catalog::Ending;
use chronik_core::feature::LevelRange;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use chronik_core::raft::{
    InvalidMessage, announces_initial_leader, is_vote_request, payload_bytes,
};
use chronik_records::batch;
use tracing::{error, warn};

use super::replica::{Replica, ReplicaTable, batches_of};
use crate::peer::{GroupMessage, Lane, Peers};
use crate::rpc::LostEntries;
use crate::telemetry::metrics::Metrics;

pub(crate) struct PeerIo {
    peers: Peers,
    /// Messages from candidates and initial leaders for groups that this node is about to learn of, by group and
    /// number of arrival.
    early_messages: BTreeMap<(GroupUid, u64), Message>,
    /// Their expiries and keys, oldest first, also of those that were taken.
    early_expiries: VecDeque<(Instant, (GroupUid, u64))>,
    early_arrivals: u64,
    /// When an invalid message was last logged.
    logged_at: Option<Instant>,
    /// The latest report that this node acknowledged entries which are not in its log.
    lost_entries: Option<(LostEntries, Instant)>,
    /// Why this program cannot follow the metadata log, and when the leader last sent what it cannot decode.
    unsupported: Option<(String, Instant)>,
    metrics: Arc<Metrics>,
}

/// How long a message is held until its group is created.
const EARLY_MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// One for each partition of the largest cluster that the default configuration allows.
const MAX_EARLY_MESSAGES: usize = 128 * 1024;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A leader repeats a true report with every heartbeat.
const REPORT_EXPIRES_AFTER: Duration = Duration::from_secs(5);

impl PeerIo {
    pub(crate) fn new(peers: Peers, metrics: Arc<Metrics>) -> PeerIo {
        PeerIo {
            peers,
            early_messages: BTreeMap::new(),
            early_expiries: VecDeque::new(),
            early_arrivals: 0,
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

    /// Drops the messages that node `from` may not send: those from replicas of other nodes.
    pub(crate) fn drop_foreign(
        &mut self,
        from: NodeId,
        messages: &mut Vec<GroupMessage>,
        replicas: &ReplicaTable,
    ) {
        messages.retain(|GroupMessage { group, message }| {
            let is_valid = ReplicaId(message.from).node() == from;
            // A former leader forwards ReadIndex requests; their sender retries.
            let is_forwarded = message.get_msg_type() == MessageType::MsgReadIndex;
            if !is_valid && !is_forwarded {
                self.record_invalid(from, GroupUid(*group), InvalidMessage::NotMember, replicas);
            }
            is_valid
        });
    }

    /// Returns the message if the local replica should process it now.
    ///
    /// A replica that a recovery has excluded is rejected, and so is a stale incarnation that is no longer a member of
    /// the group. Other non-members pass: a lagging replica may not know its leader yet.
    pub(crate) fn admit(
        &mut self,
        group: GroupUid,
        message: Message,
        replicas: &ReplicaTable,
    ) -> Option<Message> {
        let Some(replica) = replicas.get(group) else {
            self.hold_early_message(group, message);
            return None;
        };

        let sender = ReplicaId(message.from);
        let is_refused = replicas.catalog().is_some_and(|catalog| {
            // The replicas that a recovery discarded may still elect a leader among themselves.
            let current = || replica.assignment().replica_on(sender.node(), catalog);
            let is_discarded = catalog.recoveries.forced_leader(group).is_some()
                && sender.removal_count() < current().removal_count();
            match catalog.ending(sender.node(), sender.incarnation()) {
                _ if is_discarded => true,
                Some(Ending::Barred) => true,
                Some(_) => !replica.group().members().contains(sender.0),
                None => false,
            }
        });

        if is_refused {
            self.record_invalid(sender.node(), group, InvalidMessage::NotMember, replicas);
            return None;
        }
        Some(message)
    }

    /// Returns the messages that arrived before their group was created.
    pub(crate) fn take_early_messages(&mut self, group: GroupUid) -> Vec<Message> {
        let held = self
            .early_messages
            .extract_if((group, 0)..=(group, u64::MAX), |_, _| true);
        held.map(|(_, message)| message).collect()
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
            if self.unsupported().is_none() {
                error!("{text}");
            }
            self.unsupported = Some((text, now));
            return;
        }

        if self.logged_at.is_none_or(|at| now - at >= LOG_INTERVAL) {
            self.logged_at = Some(now);
            warn!(%from, partition = %replicas.name(group), "dropped an invalid Raft message: {reason}");
        }

        if matches!(reason, InvalidMessage::CommitBeyondLog { .. }) {
            self.lost_entries = Some((
                LostEntries {
                    group,
                    leader: from,
                },
                now,
            ));
        }
    }

    pub(crate) fn lost_entries(&self) -> Option<LostEntries> {
        let (lost, reported_at) = self.lost_entries?;
        (reported_at.elapsed() < REPORT_EXPIRES_AFTER).then_some(lost)
    }

    /// Why this program is too old for its cluster, if it is.
    pub(crate) fn unsupported(&self) -> Option<&str> {
        let (text, reported_at) = self.unsupported.as_ref()?;
        (reported_at.elapsed() < REPORT_EXPIRES_AFTER).then_some(text)
    }

    fn hold_early_message(&mut self, group: GroupUid, message: Message) {
        let now = Instant::now();
        let expiries = &mut self.early_expiries;
        while let Some((_, key)) = expiries.pop_front_if(|(expiry, _)| *expiry <= now) {
            self.early_messages.remove(&key);
        }

        let is_first =
            is_vote_request(message.get_msg_type()) || announces_initial_leader(&message);
        if is_first && expiries.len() < MAX_EARLY_MESSAGES {
            self.early_arrivals += 1;
            let key = (group, self.early_arrivals);
            expiries.push_back((now + EARLY_MESSAGE_TIMEOUT, key));
            self.early_messages.insert(key, message);
        }
    }
}

/// Drops messages whose batches were corrupted in transit. Runs on the receiving task, not in the event loop.
pub(crate) fn drop_corrupt(from: NodeId, messages: &mut Vec<GroupMessage>, metrics: &Metrics) {
    messages.retain(|GroupMessage { group, message }| {
        // ReadIndex messages also carry entries, but those are not log entries.
        let has_batches = *group != GroupUid::META.0 && message.get_msg_type() == MessageType::MsgAppend;
        let is_intact = !has_batches || message.entries.iter().all(is_intact);
        if !is_intact {
            metrics.raft.damaged_messages.increment();
            warn!(%from, raft_group = group, "dropped a replication message with a corrupt record batch; the leader will resend it");
        }
        is_intact
    });
}

fn is_intact(entry: &Entry) -> bool {
    let Some(bytes) = batches_of(entry) else {
        return true;
    };
    batch::each(bytes).all(|batch| {
        batch.is_ok_and(|(header, bytes)| {
            header.last_offset_delta >= 0 && header.crc == batch::checksum(bytes)
        })
    })
}
