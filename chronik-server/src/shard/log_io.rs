//! The shard's side of the WAL: queues the records to write, submits them once per cycle, and keeps the index of what
//! is durable.
//!
//! The `write_*` methods only queue a *task*: a list of records that the WAL writes atomically, and a [`Token`]. At the
//! end of the cycle, [`LogIo::submit`] hands all tasks to the WAL's writer thread. After the fsync the tokens come back
//! in an event, and [`LogIo::on_durable`] adds the entries to the index, which maps Raft indexes and Kafka offsets to
//! positions on disk.
//!
//! Tasks are written in the order in which they were queued, and recovery relies on that.

mod catch_up_reader;
mod record_budget;
mod shared_log;
mod sync_watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{Fetch, HardState, Install, Members, Persist, Trim};
use chronik_core::shard::{Round, ShardId, WriteQueue};
use chronik_fault::injected;
use chronik_inbox::Inbox;
use chronik_wal::{
    ColdChange, Durable, From, Index, Kind, MovePolicy, Record, RejectReason, Retention,
    SegmentChange, StateParts, Task, WalEvent, Writer,
};

use super::event::{Event, Installed, LogEvent, Token};
use super::replica::{
    PartitionReplica, Replica, ReplicaCreation, ReplicaKey, ReplicaTable, batches_of, header_of,
};
use super::tail_cache::TailCache;
use super::wal_records::{FORCES_LEADER, entry_record, install_record, members_record};
use crate::telemetry::metrics::{Metrics, ShardNumber};
pub(crate) use catch_up_reader::{CatchUpOptions, CatchUpReader};
use record_budget::RecordBudget;
pub(crate) use shared_log::SharedLog;
pub(crate) use sync_watch::SyncWatch;

pub(crate) struct LogIo {
    shard: ShardId,
    /// Shared by all shards. The last shard to stop closes it.
    writer: Arc<Writer<Token>>,
    shared: Arc<SharedLog>,
    /// Where the durable entries of this shard's groups are on disk.
    index: Index,
    /// Tasks not yet submitted to the writer, in order.
    tasks: Vec<Task<Token>>,
    /// The checkpoint to which this shard has contributed while others have not yet. Until they have, it submits
    /// nothing, so that the checkpoint reflects exactly the records before it.
    held_by: Option<Round>,
    is_disk_full: bool,
    /// `wal.frame_max`.
    frame_bytes: u64,
    /// The limit of the write queue, as of the last [`LogIo::poll_disk`].
    max_queued_bytes: u64,
    /// The appends of this cycle. They count as `SharedLog::follower_bytes` until their tasks do.
    reserved_follower_bytes: u64,
    record_budget: RecordBudget,
    catch_up_reader: CatchUpReader,
    metrics: Arc<Metrics>,
}

/// A Raft ready that has become durable. Raft numbers the batches of entries and hard state that it asks to persist.
pub(crate) struct DurableReady {
    pub(crate) replica: ReplicaKey,
    pub(crate) number: u64,
}

/// Delay before rejected tasks are resubmitted while the writer's queue is full.
const RESUBMIT_AFTER: Duration = Duration::from_millis(1);
const MAX_CATCH_UP_READ_BYTES: u64 = 1 << 20;

impl LogIo {
    pub(crate) fn new(
        shard: ShardId,
        writer: Arc<Writer<Token>>,
        shared: Arc<SharedLog>,
        index: Index,
        frame_bytes: u64,
        catch_up_reader: CatchUpReader,
        metrics: Arc<Metrics>,
    ) -> LogIo {
        LogIo {
            shard,
            writer,
            record_budget: RecordBudget::new(shared.claims.clone()),
            shared,
            index,
            tasks: Vec::new(),
            held_by: None,
            is_disk_full: false,
            frame_bytes,
            max_queued_bytes: WriteQueue::max_bytes_for(frame_bytes, Duration::ZERO),
            reserved_follower_bytes: 0,
            catch_up_reader,
            metrics,
        }
    }

    pub(crate) fn shared(&self) -> &SharedLog {
        &self.shared
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    /// Returns the writer, for checkpoints, cold files and statistics. Records must not be submitted to it directly, or
    /// they would overtake the queued ones.
    pub(crate) fn writer(&self) -> &Writer<Token> {
        &self.writer
    }

    pub(crate) fn sync_watch(&self) -> &SyncWatch {
        &self.shared.sync_watch
    }

    pub(crate) fn record_budget(&mut self) -> &mut RecordBudget {
        &mut self.record_budget
    }

    pub(crate) fn has_unsubmitted(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// When to submit the tasks again that the writer rejected, or that wait for a checkpoint.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.has_unsubmitted() {
            Some(now + RESUBMIT_AFTER)
        } else {
            None
        }
    }

    /// Whether the disk was full at the last [`LogIo::poll_disk`].
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Returns what all shards have accepted and the disk has yet to make durable.
    pub(crate) fn write_queue(&self) -> WriteQueue {
        // In this order, bytes that another shard submits in between count twice rather than not at all.
        let bytes = self.record_budget.unsettled_total() + self.writer.queued_bytes();
        // This count is too high while a busy shard has yet to learn that its tasks are durable.
        let follower_bytes = self.shared.follower_bytes.load(Ordering::Relaxed);
        WriteQueue {
            bytes,
            follower_bytes: follower_bytes.min(bytes),
            max_bytes: self.max_queued_bytes,
        }
    }

    /// Counts an append towards the followers' part of the write queue, although its task is queued only at the end of the
    /// cycle.
    pub(crate) fn reserve_follower_bytes(&mut self, bytes: u64) {
        self.reserved_follower_bytes += bytes;
        self.add_follower_bytes(bytes);
    }

    fn add_follower_bytes(&self, bytes: u64) {
        if bytes > 0 {
            self.shared
                .follower_bytes
                .fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn release_follower_bytes(&self, bytes: u64) {
        if bytes > 0 {
            self.shared
                .follower_bytes
                .fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Renews the record budget and the limit of the write queue. Returns whether the disk became full, or stopped being
    /// full.
    pub(crate) fn poll_disk(&mut self) -> bool {
        let frame_time = self.sync_watch().frame_time();
        self.max_queued_bytes = WriteQueue::max_bytes_for(self.frame_bytes, frame_time);

        self.record_budget.renew(|| self.writer.writable_bytes());
        let is_full = self.writer.is_disk_full();
        let has_changed = is_full != self.is_disk_full;
        self.is_disk_full = is_full;
        has_changed
    }

    /// Queues a replica's creation record, which precedes all its other records in the log. A replica that is restored
    /// from a snapshot has `following` records, which install that state.
    ///
    /// A record of the metadata commit index goes first, as in [`LogIo::write_destruction`]. Otherwise a majority that starts
    /// from older volume snapshots could overwrite the topic's creation unnoticed, and give this replica to its next topic.
    pub(crate) fn write_creation(
        &mut self,
        group: GroupUid,
        creation: &ReplicaCreation,
        start: chronik_wal::Trim,
        following: Vec<Record>,
        replicas: &ReplicaTable,
    ) {
        let created_at = if following.is_empty() {
            start
        } else {
            // The following records define where the log begins.
            chronik_wal::Trim::default()
        };

        let created = Record {
            index: created_at.index,
            term: created_at.term,
            ..Record::new(Kind::GroupCreate, group.0, creation.encode())
        };
        let commit = metadata_commit_record(replicas);
        self.queue_task(
            commit
                .into_iter()
                .chain([created])
                .chain(following)
                .collect(),
            Token::Unawaited(group),
        );
        self.index.reset(group.0, start);
    }

    /// Queues the record that destroys a replica.
    ///
    /// A record of the metadata commit index goes first. Otherwise a recovery could end up with a catalog from before
    /// the deletion, and would create the replica again, empty, under an id that has already voted. Only the first
    /// shard can write that record; the others learn of a deletion only after its [`LogIo::write_catalog_commit`].
    pub(crate) fn write_destruction(&mut self, group: GroupUid, replicas: &ReplicaTable) {
        self.index.remove(group.0);
        let commit = metadata_commit_record(replicas);
        let destroyed = Record::new(Kind::GroupDestroy, group.0, Bytes::new());
        self.queue_task(
            commit.into_iter().chain([destroyed]).collect(),
            Token::Unawaited(group),
        );
    }

    /// Queues a record of the metadata commit index and submits it at once if possible, so that the other shards may
    /// act on the applied entries.
    ///
    /// The record has the commit index and not the applied index, which may be lower. It replaces the previous hard
    /// state, and the acknowledgement of a membership change may rely on the commit index in that one.
    pub(crate) fn write_catalog_commit(&mut self, replicas: &ReplicaTable) {
        if let Some(record) = metadata_commit_record(replicas) {
            self.queue_task(vec![record], Token::Unawaited(GroupUid::META));
            self.submit_tasks();
        }
    }

    /// Has a slow disk that is idle write a record, so that its recovery is noticed. The metadata commit index serves as
    /// that record, because repeating it is harmless.
    pub(crate) fn probe_disk_if_due(&mut self, replicas: &ReplicaTable) {
        if !self.is_disk_full && !self.has_unsubmitted() && self.sync_watch().is_probe_due() {
            self.write_catalog_commit(replicas);
        }
    }

    /// Queues the records of a replica that has made itself the only voter, as one atomic task. They follow a record of
    /// the metadata commit that caused this: after a recovery with an older catalog, the new leader would add the
    /// discarded replicas again. `install` is set if the replica continues from the bucket instead of its own log.
    pub(crate) fn write_forced_leader(
        &mut self,
        group: GroupUid,
        install: Option<Install>,
        hard_state: HardState,
        entry: Entry,
        replicas: &ReplicaTable,
    ) {
        let partition = replicas.get(group).and_then(Replica::partition);
        let partition = partition.expect("it has just been forced to lead");
        let members = members_record(group, entry.index, &partition.core().group().members());
        let entry = Record {
            flags: FORCES_LEADER,
            base_offset: partition.log().end_offset() as u64,
            max_ts: -1,
            ..entry_record(group, entry)
        };

        let term = Record::new(Kind::HardState, group.0, hard_state.encode());
        let commit = metadata_commit_record(replicas);
        let mut records: Vec<Record> = commit.into_iter().collect();
        if let Some(install) = &install {
            let (record, start) = install_record(group, install, Some(partition.log()));
            records.push(record);
            self.index.reset(group.0, start);
        }

        records.extend([term, entry, members]);
        self.queue_task(records, Token::Unawaited(group));
    }

    /// Queues what Raft has asked to persist as one task: a snapshot, the hard state and entries, each if present. The
    /// record batches among the entries also go into the tail cache.
    pub(crate) fn write_ready(
        &mut self,
        replica: &mut Replica,
        persist: Persist,
        cache: &mut TailCache,
    ) {
        let group = replica.uid();
        replica.mark_dirty();
        if replica.is_stateful() {
            self.shared.state_log.record(&persist.entries);
        }

        let mut records = Vec::with_capacity(persist.entries.len() + 2);
        let mut installed = None;
        if let Some(install) = &persist.install {
            let log = replica.partition().map(PartitionReplica::log);
            let (record, start) = install_record(group, install, log);
            installed = Some(Installed {
                start,
                since: Instant::now(),
            });
            records.push(record);
            if let Some(partition) = replica.partition_mut() {
                partition.cache_mut().clear();
            }
        }

        if let Some(hard_state) = persist.hard_state {
            records.push(Record::new(Kind::HardState, group.0, hard_state.encode()));
        }
        match replica.partition_mut() {
            Some(partition) => {
                push_partition_entries(partition, persist.entries, cache, &mut records)
            }
            None => records.extend(
                persist
                    .entries
                    .into_iter()
                    .map(|entry| entry_record(group, entry)),
            ),
        }

        let batches = records
            .iter()
            .filter(|record| record.record_count > 0)
            .count();
        self.metrics
            .shard
            .batches
            .at(ShardNumber(self.shard.number()))
            .add(batches as u64);

        let follower_bytes: u64 = if replica.group().is_leader() {
            0
        } else {
            records
                .iter()
                .map(|record| record.stored_len() as u64)
                .sum()
        };
        self.add_follower_bytes(follower_bytes);

        let token = Token::Ready {
            replica: replica.key(),
            number: persist.number,
            installed,
            follower_bytes,
        };
        self.queue_task(records, token);
    }

    /// Queues a record of the group's members, as of the entry with index `as_of`.
    pub(crate) fn write_members(&mut self, replica: &mut Replica, as_of: u64, members: &Members) {
        replica.mark_dirty();
        let record = members_record(replica.uid(), as_of, members);
        self.queue_task(vec![record], Token::Unawaited(replica.uid()));
    }

    /// Queues the record that removes the entries through `trim.index`, after which the log starts at `offset`. It
    /// takes effect once it is durable.
    pub(crate) fn write_trim(&mut self, replica: &Replica, trim: Trim, offset: i64) {
        let mut record = Record::new(Kind::TrimPrefix, replica.uid().0, Bytes::new());
        record.index = trim.index;
        record.term = trim.term;
        record.base_offset = offset as u64;
        self.queue_task(
            vec![record],
            Token::Trimmed {
                replica: replica.key(),
                trim,
                offset,
            },
        );
    }

    /// Removes the entries that hold only records below `offset` from this node's disk.
    pub(crate) fn trim_below(&mut self, replica: &Replica, offset: i64) {
        let retention = Retention {
            below_offset: Some(offset as u64),
            limit_index: replica.group().trimmable(),
            ..Retention::default()
        };
        // A batch is removed only when all of it is below the offset: until then the log start offset lies inside the
        // first entry.
        if let Some(start) = self.index.offset_to_keep(replica.uid().0, retention) {
            let trim = Trim {
                index: start.index,
                term: start.term,
            };
            self.write_trim(replica, trim, start.offset as i64);
        }
    }

    /// Queues the record that has the bytes of a partition's records below `offset` erased by the deadline, together with
    /// all that has left its log so far. `offset` must not be above the log start offset.
    pub(crate) fn write_erasure(&mut self, group: GroupUid, offset: i64) {
        let record = Record::erasure(group.0, offset as u64);
        self.queue_task(vec![record], Token::Unawaited(group));
    }

    /// Submits the tasks of a cycle at once. While the writer's queue is full or a checkpoint waits for other shards, they
    /// stay here, in order.
    pub(crate) fn submit(&mut self) {
        let reserved = std::mem::take(&mut self.reserved_follower_bytes);
        self.release_follower_bytes(reserved);

        self.submit_tasks();
        if self.tasks.is_empty() {
            self.record_budget.settle();
        }
    }

    /// Adds this shard's part to a checkpoint. All tasks must be submitted, because the states reflect them.
    pub(crate) fn contribute_to_checkpoint(
        &mut self,
        round: Round,
        states: Vec<(u64, StateParts)>,
        policies: Vec<(u64, MovePolicy)>,
    ) {
        self.shared.contribute(states, policies, &self.writer);
        self.held_by = Some(round);
    }

    fn submit_tasks(&mut self) {
        if self.tasks.is_empty() {
            return;
        }

        if let Some(round) = self.held_by
            && self.shared.is_waiting_for_others(round)
        {
            return;
        }
        self.held_by = None;

        let count = self.tasks.len();
        self.shared.sync_watch.on_submitting(count);
        // The next cycle probably has about as many tasks.
        let tasks = std::mem::replace(&mut self.tasks, Vec::with_capacity(count));
        if let Err(rejected) = self.writer.submit(tasks) {
            assert_ne!(
                rejected.reason,
                RejectReason::TooLarge,
                "batch sizes are checked on arrival"
            );
            self.shared.sync_watch.on_rejected(count);
            self.tasks = rejected.returned;
        }
    }

    /// Only for [`Fault::ShardWaitsForDisk`]: blocks the shard until the submitted records are durable.
    pub(crate) fn submit_and_await_sync(&mut self) {
        let records = self.tasks.iter().map(|task| task.records.len() as u64);
        let total = self.writer.stats().records + records.sum::<u64>();
        self.submit();
        while self.tasks.is_empty() && self.writer.stats().records < total {
            std::thread::sleep(RESUBMIT_AFTER);
        }
    }

    /// Updates the index with a task that has become durable. If the task held a Raft ready, the caller must report that
    /// to the replica.
    pub(crate) fn on_durable(
        &mut self,
        task: Durable<Token>,
        replicas: &mut ReplicaTable,
    ) -> Option<DurableReady> {
        if let Token::Ready { follower_bytes, .. } = task.token {
            self.release_follower_bytes(follower_bytes);
        }

        // The replica may have been destroyed, or even created again, while the task was being written.
        if let Token::Ready { replica, .. } | Token::Trimmed { replica, .. } = task.token
            && !replicas.contains_key(replica)
        {
            return None;
        }

        // A snapshot replaces the whole log, and the task's entries follow it.
        if let Token::Ready {
            replica,
            installed: Some(installed),
            ..
        } = task.token
        {
            self.index.reset(replica.group.0, installed.start);
            let latency = &self.metrics.raft.snapshot_apply_latency;
            latency.observe(installed.since.elapsed());
        }

        for (group, row) in task.rows {
            if replicas.contains(GroupUid(group)) {
                self.index.insert(group, row);
            }
        }

        match task.token {
            Token::Ready {
                replica, number, ..
            } => Some(DurableReady { replica, number }),
            // A trim takes effect only now, so that readers never see a log start that a restart would take back.
            Token::Trimmed {
                replica,
                trim,
                offset,
            } => {
                if replicas.get_mut(replica.group)?.on_trimmed(trim, offset) {
                    let start = chronik_wal::Trim {
                        index: trim.index,
                        term: trim.term,
                        offset: offset as u64,
                    };
                    self.index.trim(replica.group.0, start);
                }
                None
            }
            Token::Unawaited(_) => None,
        }
    }

    pub(crate) fn on_segment_change(&mut self, change: SegmentChange) {
        self.index.apply(change);
    }

    /// Returns the groups whose log has been extended at the front, by a backfill.
    pub(crate) fn on_cold_changes(
        &mut self,
        changes: Vec<ColdChange>,
        replicas: &mut ReplicaTable,
    ) -> Vec<GroupUid> {
        let mut backfilled = Vec::new();
        for change in changes {
            let group = GroupUid(change.group);
            let before = self.index.trimmed(group.0).unwrap_or_default();
            self.index.apply_cold(change);
            let after = self.index.trimmed(group.0).unwrap_or_default();

            // The replica may have accepted a snapshot that has yet to reach the index.
            if after.index < before.index
                && let Some(partition) = replicas.partition_mut(group)
                && partition.core().local_start().index == before.index + 1
            {
                partition.extend_back_to(after);

                // An object is downloaded as a whole, and so may bring back records that a client has deleted.
                let start_offset = partition.log().start_offset();
                if (after.offset as i64) < start_offset {
                    self.write_erasure(group, start_offset);
                }
                backfilled.push(group);
            }
        }
        backfilled
    }

    /// Starts to read from disk the entries that a lagging follower needs. They arrive as [`LogEvent::EntriesRead`].
    pub(crate) fn read_for_follower(&self, replica: &mut Replica, fetch: Fetch) {
        let max_bytes = fetch.max_bytes.min(MAX_CATCH_UP_READ_BYTES) as usize;
        let plan = self
            .index
            .plan(replica.uid().0, From::Index(fetch.low), max_bytes);
        if !self.catch_up_reader.try_read(replica, fetch, plan) {
            // The readers are busy, so the fetch ends empty. The follower's next heartbeat response triggers another.
            replica.group_mut().fetched(fetch.id, Vec::new());
        }
    }

    /// Blocks until all tasks are submitted. On a full disk it tries only once; what remains was never acknowledged.
    pub(crate) fn submit_all(&mut self) {
        self.submit();
        while !self.tasks.is_empty() && !self.writer.is_disk_full() {
            std::thread::sleep(RESUBMIT_AFTER);
            self.submit();
        }
    }

    /// Contributes to the final checkpoint, and waits until all shards have and the log is closed. Returns the Raft readies
    /// that became durable meanwhile; all other events are dropped.
    pub(crate) fn close(
        self,
        states: Vec<(u64, StateParts)>,
        inbox: &mut Inbox<Event>,
    ) -> Vec<DurableReady> {
        self.shared.contribute_final(states, self.has_unsubmitted());
        // Only the last shard to get here obtains the writer. Closing waits for the WAL's thread, which may be blocked
        // on this shard's full inbox, so another thread closes it while this one keeps emptying the inbox.
        let closing = Arc::into_inner(self.writer).map(|writer| {
            let shared = self.shared.clone();
            let thread = std::thread::Builder::new().name("wal-close".to_owned());
            thread
                .spawn(move || shared.close(writer))
                .expect("a thread can be started")
        });

        let mut readies = Vec::new();
        loop {
            // This is read before the inbox is emptied, so that the WAL's last events are not missed.
            let is_closed =
                self.shared.is_closed() || closing.as_ref().is_some_and(JoinHandle::is_finished);
            while let Ok(event) = inbox.try_recv() {
                if let Event::Log(LogEvent::Wal(WalEvent::Durable(tasks))) = event {
                    readies.extend(tasks.into_iter().filter_map(|task| match task.token {
                        Token::Ready {
                            replica, number, ..
                        } => Some(DurableReady { replica, number }),
                        Token::Trimmed { .. } | Token::Unawaited(_) => None,
                    }));
                }
            }
            if is_closed {
                return readies;
            }
            std::thread::sleep(RESUBMIT_AFTER);
        }
    }

    fn queue_task(&mut self, records: Vec<Record>, token: Token) {
        self.tasks.push(Task { records, token });
    }
}

/// Converts a partition's entries to WAL records, and caches those that hold record batches.
///
/// The index needs an offset for every entry. One without batches, such as a membership change, takes up no offsets,
/// and is given the offset of the next record. Consecutive entries that the leader has erased share one record.
fn push_partition_entries(
    partition: &mut PartitionReplica,
    entries: Vec<Entry>,
    cache: &mut TailCache,
    records: &mut Vec<Record>,
) {
    let group = partition.core().group();
    let uid = group.uid();
    // A new leader may be overwriting uncommitted entries, which must then leave the cache.
    if let Some(first) = entries.first()
        && !injected!(ReplacedRecordsKept)
    {
        partition.cache_mut().truncate_from(first.index);
    }

    let mut next_offset = match entries.iter().find_map(batches_of) {
        Some(bytes) => header_of(bytes).base_offset,
        None => partition.log().end_offset(),
    };
    for entry in entries {
        let header = batches_of(&entry).map(|bytes| header_of(bytes));
        if let Some(header) = &header {
            cache.insert(partition, &entry, header);
        }

        let mut record = entry_record(uid, entry);
        match header {
            Some(header) => {
                record.base_offset = header.base_offset as u64;
                record.record_count = header.offset_span();
                record.max_ts = header.max_timestamp;
                next_offset = header.next_offset();
            }
            None => {
                record.base_offset = next_offset as u64;
                record.max_ts = -1;
            }
        }

        let has_joined_run = records
            .last_mut()
            .is_some_and(|last| last.join_empty_entry(&record));
        if !has_joined_run {
            records.push(record);
        }
    }
}

/// Returns a record of the metadata group's commit index, which makes that index as durable as the records after it.
/// Only the first shard has the metadata replica, so the others get `None`.
fn metadata_commit_record(replicas: &ReplicaTable) -> Option<Record> {
    let state = replicas.metadata()?.group().hard_state().encode();
    Some(Record::new(Kind::HardState, GroupUid::META.0, state))
}
