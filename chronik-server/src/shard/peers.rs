//! Messages between this node's replicas and those of other nodes, and entries read from disk for them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use chronik_core::election::GroupEvent;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::raft::eraftpb::{Entry, EntryType, Message, MessageType};
use chronik_core::raft::{Fetch, InvalidMessage, announces_initial_leader, is_vote_request};
use chronik_fault::{Fault, Planted};
use chronik_inbox::Sender;
use chronik_records::batch;
use chronik_wal::{From, Plan, ReadError, Reader};
use tracing::warn;

use super::effects::CHANGES_MEMBERS;
use super::event::{Event, LogEvent};
use super::meta::Meta;
use super::records::batches_of;
use super::replica::Replica;
use super::shard::Shard;
use crate::peer::{GroupMessage, Lane};
use crate::telemetry::metrics::Metrics;

/// Early messages from candidates and initial leaders for groups that this node is about to learn of.
#[derive(Default)]
pub(super) struct EarlyMessages {
    messages: VecDeque<(Instant, GroupUid, Message)>,
}

/// How long a message is held until its group is created.
const HOLD_FOR: Duration = Duration::from_secs(2);
const MAX_HELD: usize = 16 * 1024;
/// Maximum number of queued disk reads for lagging replicas.
const MAX_FETCHES: usize = 256;

impl Shard {
    /// Passes a group's messages to the transport. A message that it rejects is lost, which is reported to Raft.
    pub(super) fn send(&mut self, group: GroupUid, messages: Vec<Message>) {
        let Some(replica) = self.replicas.get_mut(&group) else {
            return;
        };
        for message in messages {
            let to = message.to;
            let node = ReplicaId(to).node();
            let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            let lane = lane_of(&message);
            let catch_up_bytes = replica.catch_up_bytes(&message);
            let message = GroupMessage {
                group: group.0,
                message,
            };
            let sent = self.peers.send(node, lane, message);
            if catch_up_bytes > 0 && sent.is_ok() {
                replica.flow.note(Instant::now(), catch_up_bytes);
                self.metrics.raft.catch_up_bytes.add(catch_up_bytes);
            }
            if is_snapshot {
                replica.snapshot_sent(to, sent.is_ok());
            } else if sent.is_err() && replica.group().is_leader() {
                replica.report_unreachable(to);
            }
        }
    }

    /// Handles another node's messages in the order sent.
    pub(super) fn receive(&mut self, from: NodeId, messages: Vec<GroupMessage>) {
        let is_peer = self.peers.is_member(from);
        for GroupMessage { group, message } in messages {
            let group = GroupUid(group);
            // A node may send messages only from its own replicas.
            if is_peer && ReplicaId(message.from).node() == from {
                self.deliver(group, message);
            } else if !is_peer || message.get_msg_type() != MessageType::MsgReadIndex {
                // A former leader forwards ReadIndex requests; their sender retries.
                let reason = InvalidMessage::NotMember;
                self.dropped.record(from, group, reason, &self.metrics);
            }
        }
    }

    /// Delivers the messages that arrived before their group was created.
    pub(super) fn deliver_held(&mut self, group: GroupUid) {
        let held = std::mem::take(&mut self.held.messages);
        for (until, uid, message) in held {
            match uid == group {
                true => self.deliver(uid, message),
                false => self.held.messages.push_back((until, uid, message)),
            }
        }
    }

    /// Reads entries that a lagging replica needs, on a thread that may block.
    pub(super) fn fetch_for_peer(&mut self, group: GroupUid, fetch: Fetch) {
        let max_bytes = usize::try_from(fetch.max_bytes).unwrap_or(usize::MAX);
        let plan = self
            .index
            .plan(group.0, From::Index(fetch.low), max_bytes.min(1 << 20));
        let job = Job { group, fetch, plan };
        if self.fetches.try_send(job).is_err()
            && let Some(replica) = self.replicas.get_mut(&group)
        {
            // The peer's next heartbeat triggers a retry.
            replica.fetched(fetch, Vec::new());
        }
    }

    pub(super) fn fetched(&mut self, group: GroupUid, fetch: Fetch, entries: Vec<Entry>) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.fetched(fetch, entries);
            self.touch(group);
        }
    }

    fn deliver(&mut self, group: GroupUid, mut message: Message) {
        let sender = ReplicaId(message.from);
        if let Err(reason) = self.check_sender(group, sender) {
            return self
                .dropped
                .record(sender.node(), group, reason, &self.metrics);
        }
        let kind = message.get_msg_type();
        if is_vote_request(kind) {
            self.step_group_election(group, GroupEvent::VoteRequested);
        }
        let Some(replica) = self.replicas.get_mut(&group) else {
            self.hold(group, message);
            return;
        };
        let lacks_entries = replica.group().is_stale_candidate(&message);
        self.record_budget
            .admit_append(replica.group(), &mut message);
        let stepped = replica.step(message);
        self.touch(group);
        if let Err(reason) = stepped {
            return self
                .dropped
                .record(sender.node(), group, reason, &self.metrics);
        }
        if lacks_entries {
            self.step_group_election(group, GroupEvent::StaleCandidate);
        }
        if kind == MessageType::MsgReadIndex {
            self.note_reader(group);
        }
    }

    /// Rejects a stale incarnation, unless it is still a member of the group. Other non-members pass: a lagging replica
    /// may not know its leader yet.
    fn check_sender(&self, group: GroupUid, sender: ReplicaId) -> Result<(), InvalidMessage> {
        let has_ended = |meta: &Meta| meta.catalog.ending(sender.node(), sender.incarnation());
        let is_stranger = |replica: &Replica| !replica.group().members().contains(sender.0);
        match self.meta().and_then(has_ended) {
            Some(_) if self.replicas.get(&group).is_some_and(is_stranger) => {
                Err(InvalidMessage::NotMember)
            }
            _ => Ok(()),
        }
    }

    fn hold(&mut self, group: GroupUid, message: Message) {
        let now = Instant::now();
        let held = &mut self.held.messages;
        while held.pop_front_if(|(until, ..)| *until <= now).is_some() {}
        let is_first =
            is_vote_request(message.get_msg_type()) || announces_initial_leader(&message);
        if is_first && held.len() < MAX_HELD {
            held.push_back((now + HOLD_FOR, group, message));
        }
    }
}

/// All appends, including empty ones, share a lane to stay in order: one that overtakes another is rejected and costs a
/// round trip.
fn lane_of(message: &Message) -> Lane {
    match message.get_msg_type() {
        MessageType::MsgAppend | MessageType::MsgSnapshot => Lane::Bulk,
        _ => Lane::Control,
    }
}

/// Drops messages whose batches were corrupted in transit, before a replica accepts them as valid.
pub(super) fn sound(from: NodeId, messages: &mut Vec<GroupMessage>, metrics: &Arc<Metrics>) {
    messages.retain(|message| {
        // ReadIndex messages also carry entries, but those are not log entries.
        let has_batches = message.group != GroupUid::META.0
            && message.message.get_msg_type() == MessageType::MsgAppend;
        let is_sound = !has_batches || message.message.entries.iter().all(is_sound_entry);
        if !is_sound {
            metrics.raft.damaged_messages.increment();
            warn!(%from, group = message.group, "a message with damaged batches was dropped");
        }
        is_sound
    });
}

fn is_sound_entry(entry: &Entry) -> bool {
    let Some(bytes) = batches_of(entry) else {
        return true;
    };
    batch::each(bytes).all(|batch| {
        batch.is_ok_and(|(header, bytes)| {
            header.last_offset_delta >= 0 && header.crc == batch::checksum(bytes)
        })
    })
}

/// Entries to be read for a replica of another node.
pub(super) struct Job {
    group: GroupUid,
    fetch: Fetch,
    plan: Plan,
}

/// Starts the thread that reads for lagging replicas.
pub(super) fn start_reading(
    reader: Reader,
    inbox: Sender<Event>,
    planted: Planted,
) -> std::io::Result<SyncSender<Job>> {
    let (jobs, work) = sync_channel(MAX_FETCHES);
    std::thread::Builder::new()
        .name("catch-up".to_owned())
        .spawn(move || read_all(&reader, &inbox, &work, planted))?;
    Ok(jobs)
}

fn read_all(reader: &Reader, inbox: &Sender<Event>, work: &Receiver<Job>, planted: Planted) {
    while let Ok(Job { group, fetch, plan }) = work.recv() {
        let mut entries: Vec<Entry> = match reader.read(&plan) {
            Ok(stored) => stored
                .into_iter()
                .map(entry_of)
                .take_while(|entry| entry.index < fetch.high)
                .collect(),
            // The reader has already reported the damage.
            Err(ReadError::Damaged(_)) => Vec::new(),
            Err(error) => {
                warn!(%group, %error, "entries for a lagging replica could not be read");
                Vec::new()
            }
        };
        if planted.is(Fault::CatchUpDropsBatch)
            && let Some(last) = entries.last_mut()
        {
            last.data.clear();
        }
        let fetched = LogEvent::EntriesRead {
            group,
            fetch,
            entries,
        };
        // The shard has stopped, so the entries are no longer needed.
        if inbox.send(fetched.into()).is_err() {
            return;
        }
    }
}

fn entry_of(stored: chronik_wal::StoredEntry) -> Entry {
    let mut entry = Entry {
        index: stored.row.index,
        term: stored.row.term,
        data: stored.bytes,
        ..Entry::default()
    };
    if stored.row.flags & CHANGES_MEMBERS != 0 {
        entry.set_entry_type(EntryType::EntryConfChangeV2);
    }
    entry
}
