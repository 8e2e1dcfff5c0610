//! Executes the actions that Raft groups emit, in order, and handles events from the log.

use std::time::Instant;

use bytes::Bytes;
use chronik_core::election::GroupEvent;
use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::partition::{Action, Log};
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{Install, Leadership, Members, Persist, RaftAction, changes_members};
use chronik_core::wire::Writer;
use chronik_fault::Fault;
use chronik_wal::{Durable, Kind, Record, SegmentChange, Task, WalEvent};
use rustc_hash::FxHashMap;
use tracing::error;

use super::records::{PendingAck, Ticket, batches_of, header_of};
use super::replica::{Replica, State};
use super::shard::Shard;
use super::{Installed, ReplicaKey, Token};
use crate::telemetry::metrics::ProducePhase;

/// The exit code of a node that can no longer guarantee durability.
const STORAGE_FAILED: i32 = 70;
/// The row flag of an entry that changes the group's membership.
pub(super) const CHANGES_MEMBERS: u8 = 0x01;

impl Replica {
    pub(super) fn as_author(&self) -> ReplicaKey {
        ReplicaKey {
            group: self.uid(),
            replica: self.group().replica(),
        }
    }
}

impl Shard {
    pub(super) fn execute(&mut self, group: GroupUid, actions: &mut Vec<Action<Ticket>>) {
        for order in actions.drain(..) {
            match order {
                Action::Raft(action) => self.execute_group(group, action),
                Action::Answer(ticket, answer) => {
                    if let Some(replica) = self.replicas.get_mut(&group) {
                        let hint = replica.hint();
                        let start = replica
                            .records()
                            .map_or(0, |records| records.log().start_offset());
                        self.answers.push(PendingAck {
                            ticket,
                            answer,
                            hint,
                            log_start_offset: start,
                        });
                    }
                }
                Action::HighWatermark(offset) => {
                    if let Some(records) = self.replicas.get_mut(&group).and_then(Replica::records)
                    {
                        records.show(offset);
                    }
                }
                Action::LogStart(offset) => self.trim_storage(group, offset),
            }
        }
    }

    /// Handles an event from the log. Events are handled in the order emitted.
    pub(super) fn noticed(&mut self, notice: WalEvent<Token>) {
        match notice {
            WalEvent::Durable(tasks) => {
                self.note_synced(tasks.len());
                tasks.into_iter().for_each(|task| self.durable(task));
            }
            WalEvent::Segment(change) => {
                self.maintenance.checkpoint_soon |= match change {
                    SegmentChange::Opened(_) => true,
                    // The checkpoint frees the sources of the copy.
                    SegmentChange::Moved { .. } => self.disk_full,
                    _ => false,
                };
                self.index.apply(change);
            }
            WalEvent::Checkpointed { .. } => self.checkpointed(),
            WalEvent::Rewritten { group, last_index } => {
                self.rewritten(GroupUid(group), last_index)
            }
            WalEvent::Damaged { group, damage } => self.record_damage(GroupUid(group), &damage),
            WalEvent::Failed(failure) => {
                error!(error = %failure, "the log could not be written; this node stops, so that nothing is promised that is not on disk");
                std::process::exit(STORAGE_FAILED);
            }
        }
    }

    /// Runs after all activity of a group: notifies callers waiting for it to have a leader, and records commit
    /// latencies.
    pub(super) fn look_at(&mut self, group: GroupUid) {
        let Some(replica) = self.replicas.get_mut(&group) else {
            return;
        };
        for latency in replica.commit_latencies() {
            self.metrics.raft.commit_latency.observe(latency);
            let phases = &self.metrics.produce.latency;
            phases.at(ProducePhase::Commit).observe(latency);
        }
        if let State::Records(records) = &mut replica.state
            && records.replica.group().is_sole_member()
        {
            // No follower needs the committed entries, and readers have their own cache.
            let committed = records.replica.group().committed();
            records.replica.evict(committed);
        }
        let serves = replica.is_serving();
        if std::mem::replace(&mut replica.served, serves) != serves && serves {
            self.group_has_leader(group);
            if group == GroupUid::META {
                self.found_if_new();
            }
        }
        self.check_readiness(group);
    }

    fn execute_group(&mut self, group: GroupUid, action: RaftAction) {
        match action {
            RaftAction::Leadership(leadership) => self.leadership(group, leadership),
            RaftAction::Send(messages) => self.send(group, messages),
            RaftAction::Persist(persist) => self.persist(group, persist),
            RaftAction::Members { as_of, members } => self.write_members(group, as_of, &members),
            RaftAction::Apply(entries) => self.apply(group, entries),
            RaftAction::Fetch(fetch) => self.fetch_for_peer(group, fetch),
            RaftAction::ReadConfirmed { round, .. } => self.confirmed(group, round),
            RaftAction::Committed { .. } | RaftAction::SnapshotWanted => {
                unreachable!("replicas keep these for themselves")
            }
        }
    }

    fn leadership(&mut self, group: GroupUid, leadership: Leadership) {
        let Some(replica) = self.replicas.get_mut(&group) else {
            return;
        };
        let leader = (leadership.leader != 0).then_some(ReplicaId(leadership.leader));
        let epoch = replica.epoch();
        let is_new_term = epoch > replica.status.leader().epoch;
        replica
            .status
            .publish(epoch, leader.map(|leader| leader.node()));
        replica.dirty = true;
        replica.led_since = Instant::now();
        let node = leader.map(|leader| leader.node());
        let change = self.history.note(group, leadership.term, node);
        if node.is_some() {
            replica.last_election = Some(change);
        }
        if let Some(records) = replica.records() {
            records.wake_all();
        }
        let event = node.map_or(
            GroupEvent::LeaderUnknown { is_new_term },
            GroupEvent::LeaderElected,
        );
        self.step_group_election(group, event);
        self.leader_changes.send_modify(|changes| *changes += 1);
        match leader {
            Some(leader) if leader.node() == self.settings.node => {
                self.metrics.raft.election_count.increment();
            }
            Some(_) => self.group_has_leader(group),
            None => {}
        }
        self.complete_handoff_if_done();
    }

    fn persist(&mut self, group: GroupUid, persist: Persist) {
        let replica = self
            .replicas
            .get_mut(&group)
            .expect("only groups that are here act");
        replica.dirty = true;
        if replica.keeps_state() {
            self.state_log.note(&persist.entries);
        }
        let mut records = Vec::with_capacity(persist.entries.len() + 2);
        let mut installed = None;
        if let Some(install) = &persist.install {
            let record = install_record(group, install, replica.records().map(|r| r.log()));
            installed = Some(Installed {
                trim: chronik_wal::Trim {
                    index: record.index,
                    term: record.term,
                    offset: record.base_offset,
                },
                begun: Instant::now(),
            });
            records.push(record);
            if let Some(state) = replica.records() {
                state.forget_cached();
            }
        }
        if let Some(hard_state) = persist.hard_state {
            records.push(Record::new(Kind::HardState, group.0, hard_state.encode()));
        }
        match &mut replica.state {
            State::Records(state) => {
                if let Some(first) = persist.entries.first()
                    && !self.settings.planted.is(Fault::ReplacedRecordsKept)
                {
                    state.replace_from(first.index);
                }
                let mut next_offset = first_offset(&persist.entries, state.log());
                for entry in persist.entries {
                    let header = batches_of(&entry).map(|bytes| header_of(bytes));
                    if let Some(header) = &header {
                        let bytes = state.cache(&entry, header);
                        self.cache_order.push_back((group, entry.index, bytes));
                        self.cached_bytes += bytes;
                        next_offset = header.next_offset();
                    }
                    records.push(records_entry(group, entry, header, next_offset));
                }
            }
            State::Meta(_) => {
                let entries = persist.entries.into_iter();
                records.extend(entries.map(|entry| bare_entry(group, entry)));
            }
        }
        let replaced_catalog = installed.is_some() && group == GroupUid::META;
        let token = Token::Ready {
            of: replica.as_author(),
            number: persist.number,
            installed,
        };
        self.tasks.push(Task { records, token });
        if replaced_catalog {
            self.catalog_replaced();
        }
    }

    fn write_members(&mut self, group: GroupUid, as_of: u64, members: &Members) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.dirty = true;
        }
        let mut body = Writer::new();
        members.encode(&mut body);
        let mut record = Record::new(Kind::ConfState, group.0, body.finish());
        record.index = as_of;
        self.tasks.push(Task {
            records: vec![record],
            token: Token::Noted,
        });
    }

    fn durable(&mut self, task: Durable<Token>) {
        if let Token::Ready { of, .. } | Token::Trimmed { of, .. } = task.token
            && !holds(&self.replicas, of)
        {
            return;
        }
        if let Token::Ready {
            of,
            installed: Some(installed),
            ..
        } = task.token
        {
            self.index.reset(of.group.0, installed.trim);
            let latency = &self.metrics.raft.snapshot_apply_latency;
            latency.observe(installed.begun.elapsed());
        }
        for (group, row) in task.rows {
            // A group may have been destroyed while its entries were being written.
            if self.replicas.contains_key(&GroupUid(group)) {
                self.index.insert(group, row);
            }
        }
        match task.token {
            Token::Ready { of, number, .. } => {
                let group = of.group;
                let Some(replica) = self.replicas.get_mut(&group) else {
                    return;
                };
                let mut actions = std::mem::take(&mut self.actions);
                replica.persisted(number, &mut actions);
                self.execute(group, &mut actions);
                self.actions = actions;
                self.touch(group);
            }
            Token::Trimmed { of, trim, offset } => self.trimmed(of.group, trim, offset),
            Token::Noted => {}
        }
    }
}

fn holds(replicas: &FxHashMap<GroupUid, Replica>, author: ReplicaKey) -> bool {
    let replica = replicas.get(&author.group);
    replica.is_some_and(|replica| replica.as_author() == author)
}

/// After the log is closed: acknowledges the batches that it still wrote, if they commit without any other replica.
pub(super) fn answer_last(
    replicas: &mut FxHashMap<GroupUid, Replica>,
    durable: Vec<Durable<Token>>,
) {
    for task in durable {
        let Token::Ready { of, number, .. } = task.token else {
            continue;
        };
        if !holds(replicas, of) {
            continue;
        }
        let Some(replica) = replicas.get_mut(&of.group) else {
            continue;
        };
        let mut actions = Vec::new();
        replica.persisted(number, &mut actions);
        replica.drain(&mut actions);
        let hint = replica.hint();
        let start = replica
            .records()
            .map_or(0, |records| records.log().start_offset());
        for order in actions {
            if let Action::Answer(ticket, answer) = order {
                let told = PendingAck {
                    ticket,
                    answer,
                    hint,
                    log_start_offset: start,
                };
                told.tell();
            }
        }
    }
}

/// Builds the log record of an installed snapshot; `log` is the resulting partition state.
pub(super) fn install_record(group: GroupUid, install: &Install, log: Option<&Log>) -> Record {
    let mut record = Record::new(Kind::SnapshotInstall, group.0, install.encode());
    record.index = install.trim.index;
    record.term = install.trim.term;
    record.base_offset = log.map_or(0, |log| log.first_entry_offset() as u64);
    record
}

/// Returns the first record offset of new entries. Entries without records take the next offset.
fn first_offset(entries: &[Entry], log: &Log) -> i64 {
    let first = entries.iter().find_map(batches_of);
    first.map_or(log.end_offset(), |bytes| header_of(bytes).base_offset)
}

/// Converts an entry to its log record. A partition's entry consists only of its batches.
fn records_entry(
    group: GroupUid,
    entry: Entry,
    header: Option<chronik_records::BatchHeader>,
    next_offset: i64,
) -> Record {
    let mut record = bare_entry(group, entry);
    match header {
        Some(header) => {
            record.base_offset = header.base_offset as u64;
            record.record_count = header.offset_span();
            record.max_ts = header.max_timestamp;
        }
        None => {
            record.base_offset = next_offset as u64;
            record.max_ts = -1;
        }
    }
    record
}

fn bare_entry(group: GroupUid, entry: Entry) -> Record {
    let mut record = Record::new(Kind::Entry, group.0, Bytes::new());
    record.term = entry.term;
    record.index = entry.index;
    record.flags = match changes_members(&entry) {
        true => CHANGES_MEMBERS,
        false => 0,
    };
    record.body = entry.data;
    record
}
