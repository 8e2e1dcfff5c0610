//! The shard's side of the WAL: builds the records to write, submits them once per cycle, and keeps the index of what
//! is durable.

mod catch_up_reader;
mod record_budget;
mod shared_log;
mod sync_watch;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{Fetch, HardState, Members, Persist, Trim};
use chronik_core::shard::{Round, ShardId};
use chronik_fault::Fault;
use chronik_inbox::Inbox;
use chronik_wal::{
    ColdChange, Durable, From, Index, Kind, MovePolicy, Record, RejectReason, Retention,
    SegmentChange, Task, WalEvent, Writer,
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
    /// The last shard to let go of it closes it.
    writer: Arc<Writer<Token>>,
    shared: Arc<SharedLog>,
    index: Index,
    /// Tasks not yet submitted to the writer, in order.
    tasks: Vec<Task<Token>>,
    /// The checkpoint to which this shard has contributed, and for which other shards may not be ready.
    held_by: Option<Round>,
    is_disk_full: bool,
    record_budget: RecordBudget,
    catch_up_reader: CatchUpReader,
    metrics: Arc<Metrics>,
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

    /// For checkpoints, cold files and statistics. Records must go through this struct, which keeps them in order.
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
        self.has_unsubmitted().then(|| now + RESUBMIT_AFTER)
    }

    /// As of the last [`LogIo::poll_disk`].
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Renews the record budget. Returns whether the disk became full, or stopped being full.
    pub(crate) fn poll_disk(&mut self) -> bool {
        self.record_budget.renew(|| self.writer.writable_bytes());
        let is_full = self.writer.is_disk_full();
        std::mem::replace(&mut self.is_disk_full, is_full) != is_full
    }

    /// Queues a replica's creation record, which precedes all its other records in the log.
    pub(crate) fn write_creation(
        &mut self,
        group: GroupUid,
        creation: &ReplicaCreation,
        start: chronik_wal::Trim,
        following: Vec<Record>,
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
        self.queue(
            std::iter::once(created).chain(following).collect(),
            Token::Unawaited(group),
        );
        self.index.reset(group.0, start);
    }

    /// Queues a replica's destruction record after the metadata commit that caused it: otherwise recovery with an older
    /// catalog would recreate the replica empty, under an id that has already voted. The other shards learn of that commit
    /// only after [`LogIo::write_catalog_commit`].
    pub(crate) fn write_destruction(&mut self, group: GroupUid, replicas: &ReplicaTable) {
        self.index.remove(group.0);
        let commit = metadata_commit_record(replicas);
        let destroyed = Record::new(Kind::GroupDestroy, group.0, Bytes::new());
        self.queue(
            commit.into_iter().chain([destroyed]).collect(),
            Token::Unawaited(group),
        );
    }

    /// Queues a record of the metadata commit index, and submits it at once if it can, so that the other shards may act on
    /// the applied entries. The applied index would not do: the record replaces one that may have a higher commit index,
    /// on which the acknowledgement of a membership change relies.
    pub(crate) fn write_catalog_commit(&mut self, replicas: &ReplicaTable) {
        if let Some(record) = metadata_commit_record(replicas) {
            self.queue(vec![record], Token::Unawaited(GroupUid::META));
            self.submit_tasks();
        }
    }

    /// Queues, as one frame, the records of a replica that has made itself the only voter. They follow the metadata
    /// commit that caused it: with an older catalog, the leader would add the discarded replicas again.
    pub(crate) fn write_forced_leader(
        &mut self,
        group: GroupUid,
        (hard_state, entry): (HardState, Entry),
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
        self.queue(
            commit.into_iter().chain([term, entry, members]).collect(),
            Token::Unawaited(group),
        );
    }

    /// Queues a Raft ready as one task (snapshot, hard state, entries), and caches its batches.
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

        let batches = records.iter().filter(|it| it.record_count > 0).count();
        self.metrics
            .shard
            .batches
            .at(ShardNumber(self.shard.number()))
            .add(batches as u64);

        let token = Token::Ready {
            of: replica.key(),
            number: persist.number,
            installed,
        };
        self.queue(records, token);
    }

    pub(crate) fn write_members(&mut self, replica: &mut Replica, as_of: u64, members: &Members) {
        replica.mark_dirty();
        let record = members_record(replica.uid(), as_of, members);
        self.queue(vec![record], Token::Unawaited(replica.uid()));
    }

    pub(crate) fn write_trim(&mut self, replica: &Replica, trim: Trim, offset: i64) {
        let mut record = Record::new(Kind::TrimPrefix, replica.uid().0, Bytes::new());
        record.index = trim.index;
        record.term = trim.term;
        record.base_offset = offset as u64;
        self.queue(
            vec![record],
            Token::Trimmed {
                of: replica.key(),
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

    /// Submits the tasks of a cycle at once. While the writer's queue is full or a checkpoint waits for other shards, they
    /// stay here, in order.
    pub(crate) fn submit(&mut self) {
        self.submit_tasks();
        if self.tasks.is_empty() {
            self.record_budget.settle();
        }
    }

    /// Adds this shard's part to a checkpoint. All tasks must be submitted, because the states reflect them.
    pub(crate) fn contribute_to_checkpoint(
        &mut self,
        round: Round,
        states: Vec<(u64, Bytes)>,
        policies: Vec<(u64, MovePolicy)>,
    ) {
        self.shared.contribute(states, policies, &self.writer);
        self.held_by = Some(round);
    }

    fn submit_tasks(&mut self) {
        if self.tasks.is_empty() {
            return;
        }

        self.held_by = self.held_by.filter(|round| self.shared.holds(*round));
        if self.held_by.is_some() {
            return;
        }

        let count = self.tasks.len();
        self.shared.sync_watch.on_submitting(count);
        match self.writer.submit(std::mem::take(&mut self.tasks)) {
            Ok(()) => {}
            Err(rejected) => {
                assert_ne!(
                    rejected.reason,
                    RejectReason::TooLarge,
                    "batch sizes are checked on arrival"
                );
                self.shared.sync_watch.on_rejected(count);
                self.tasks = rejected.returned;
            }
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

    /// Updates the index with a durable task. Returns the group and the number of the Raft ready that it completes.
    pub(crate) fn on_durable(
        &mut self,
        task: Durable<Token>,
        replicas: &mut ReplicaTable,
    ) -> Option<(GroupUid, u64)> {
        if let Token::Ready { of, .. } | Token::Trimmed { of, .. } = task.token
            && !replicas.contains_key(of)
        {
            return None;
        }

        if let Token::Ready {
            of,
            installed: Some(installed),
            ..
        } = task.token
        {
            self.index.reset(of.group.0, installed.start);
            let latency = &self.metrics.raft.snapshot_apply_latency;
            latency.observe(installed.since.elapsed());
        }

        for (group, row) in task.rows {
            // A group may have been destroyed while its entries were being written.
            if replicas.contains(GroupUid(group)) {
                self.index.insert(group, row);
            }
        }

        match task.token {
            Token::Ready { of, number, .. } => return Some((of.group, number)),
            // Only now do readers and recovery agree on the trim.
            Token::Trimmed { of, trim, offset } => {
                if replicas.get_mut(of.group)?.trimmed(trim, offset) {
                    let start = chronik_wal::Trim {
                        index: trim.index,
                        term: trim.term,
                        offset: offset as u64,
                    };
                    self.index.trim(of.group.0, start);
                }
            }
            Token::Unawaited(_) => {}
        }

        None
    }

    pub(crate) fn on_segment_change(&mut self, change: SegmentChange) {
        self.index.apply(change);
    }

    pub(crate) fn on_cold_changes(&mut self, changes: Vec<ColdChange>) {
        for change in changes {
            self.index.apply_cold(change);
        }
    }

    /// Starts reading the entries that a lagging follower needs.
    pub(crate) fn read_for_follower(&self, replica: &mut Replica, fetch: Fetch) {
        let max_bytes = fetch.max_bytes.min(MAX_CATCH_UP_READ_BYTES) as usize;
        let plan = self
            .index
            .plan(replica.uid().0, From::Index(fetch.low), max_bytes);
        if !self.catch_up_reader.try_read(replica, fetch, plan) {
            // The follower's next heartbeat response triggers a retry.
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
        states: Vec<(u64, Bytes)>,
        inbox: &mut Inbox<Event>,
    ) -> Vec<(ReplicaKey, u64)> {
        self.shared.contribute_final(states, self.has_unsubmitted());
        // Closing waits for the log's thread, which may be blocked on a full inbox, so keep draining it.
        let closing = Arc::into_inner(self.writer).map(|writer| {
            let shared = self.shared.clone();
            let thread = std::thread::Builder::new().name("wal-close".to_owned());
            thread
                .spawn(move || shared.close(writer))
                .expect("a thread can be started")
        });

        let mut readies = Vec::new();
        loop {
            let is_closed =
                self.shared.is_closed() || closing.as_ref().is_some_and(JoinHandle::is_finished);
            while let Ok(event) = inbox.try_recv() {
                if let Event::Log(LogEvent::Wal(WalEvent::Durable(tasks))) = event {
                    readies.extend(tasks.into_iter().filter_map(|task| match task.token {
                        Token::Ready { of, number, .. } => Some((of, number)),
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

    fn queue(&mut self, records: Vec<Record>, token: Token) {
        self.tasks.push(Task { records, token });
    }
}

/// Converts a partition's entries to log records, and caches those with batches. The others take the next offset.
fn push_partition_entries(
    partition: &mut PartitionReplica,
    entries: Vec<Entry>,
    cache: &mut TailCache,
    records: &mut Vec<Record>,
) {
    let group = partition.core().group();
    let uid = group.uid();
    let planted = group.planted();
    if let Some(first) = entries.first()
        && !planted.is(Fault::ReplacedRecordsKept)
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

        records.push(record);
    }
}

/// Makes the metadata group's commit index as durable as the records that follow.
fn metadata_commit_record(replicas: &ReplicaTable) -> Option<Record> {
    let state = replicas.metadata()?.group().hard_state().encode();
    Some(Record::new(Kind::HardState, GroupUid::META.0, state))
}
