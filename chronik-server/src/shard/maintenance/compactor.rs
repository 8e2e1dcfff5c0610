//! Schedules the key compaction of the partitions that this shard holds.
//!
//! A periodic *check* goes through the compacted partitions and asks each one's [`Schedule`] whether it is due. A WAL
//! segment holds the entries of many partitions, so only cold files, which belong to one, can be rewritten. A partition
//! whose *dirty* entries, those not yet compacted, are still in segments therefore first has the WAL *move* them to cold
//! files. Then it is queued, and a compaction thread runs a *pass* over it ([`pass`]). The result comes back as an event.
//!
//! Each replica compacts on its own. Its *clean offset* says how far it has got. The replicas only have to agree on
//! when tombstones and transaction markers may go: if one replica dropped a tombstone while another still had the older
//! value, that value would come back after a leader change. So they broadcast their clean offsets ([`CleanLog`]), and a
//! tombstone is removed only below the lowest of them. A pass removes a tombstone or a marker when all of this holds:
//!
//! 1. It is below the clean offset of every replica and of the objects in the bucket (`clean_offset_of_all_copies`).
//! 2. If the log has transaction markers, the leader has announced that offset in a [`Control::Settled`] entry. The
//!    result of both limits is called `erasable_below` in the partition, and `tombstones_below` in a pass.
//! 3. It has been kept for `delete.retention.ms`. For a marker, that time begins when its transaction has no record left.
//! 4. A later data batch follows it.

mod cleaner;
mod pass;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use chronik_core::catalog::Topic;
use chronik_core::catalog::topic_config::CompactionConfig;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::compaction::{
    CleanProgress, ColdFile, LogState, PassEnd, PassReport, Schedule, Step, tombstones_below,
};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::partition::Control;
use chronik_inbox::Sender;
use chronik_wal::{ColdStore, Index, Reader};
use tracing::{info, warn};

use super::passes::TopicPass;
use crate::rpc::CleanLog;
use crate::shard::damage::DamagedReplicas;
use crate::shard::event::{Event, FinishedPass, PassError};
use crate::shard::log_io::LogIo;
use crate::shard::replica::{Replica, ReplicaTable};
use crate::shard::request::Ticket;
use crate::telemetry::metrics::{Metrics, Visit};
use pass::{Job, Worker};

/// A pass takes the newest timestamp of a log from this many of its last offsets, so that it need not read the whole
/// head. If it misses a newer one, the head is only longer.
const LAST_OFFSETS: i64 = 64;

/// The node's `compaction.*` settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactorOptions {
    pub(crate) check_interval: Duration,
    pub(crate) threads: usize,
    /// For all threads together.
    pub(crate) dedupe_buffer_bytes: usize,
}

/// The compacted logs, the passes that wait or run, and the progress reported by other nodes.
pub(crate) struct Compactor {
    last_check: Instant,
    interval: Duration,
    /// The partitions that the current check has yet to visit.
    check: TopicPass,
    /// The logs that the current check has found to need a move to cold files.
    moving: Vec<GroupUid>,
    /// The logs that were checked or compacted since the last report to other nodes.
    unreported: HashSet<GroupUid>,
    logs: HashMap<GroupUid, CompactedLog>,
    /// The logs that are due and wait for a thread. Each is listed at most once.
    queue: VecDeque<GroupUid>,
    idle_threads: Vec<SyncSender<Job>>,
    running: HashMap<GroupUid, RunningPass>,
    /// For each group, the latest clean offset that each other node has reported.
    reported: HashMap<GroupUid, Vec<CleanLog>>,
    metrics: Arc<Metrics>,
}

struct CompactedLog {
    schedule: Schedule,
    /// Set while a move is under way: the next pass waits until the Raft entry with this index is in a cold file.
    awaited_index: Option<u64>,
    is_queued: bool,
}

struct RunningPass {
    thread: SyncSender<Job>,
    config: CompactionConfig,
    /// Set when the pass may no longer delete, or when the replica is destroyed or damaged: the pass's result does not
    /// hold for a new or repaired log.
    is_cancelled: Arc<AtomicBool>,
    since: Instant,
}

impl Compactor {
    /// Starts the threads, which return their results through the shard's inbox.
    pub(crate) fn start(
        options: CompactorOptions,
        reader: Reader,
        store: ColdStore,
        inbox: Sender<Event>,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<Compactor> {
        let worker = Worker::new(reader, store, options.dedupe_buffer_bytes / options.threads);
        let threads = (0..options.threads).map(|_| worker.clone().spawn(inbox.clone()));
        Ok(Compactor {
            last_check: Instant::now(),
            interval: options.check_interval,
            check: TopicPass::default(),
            moving: Vec::new(),
            unreported: HashSet::new(),
            logs: HashMap::new(),
            queue: VecDeque::new(),
            idle_threads: threads.collect::<Result<_, _>>()?,
            running: HashMap::new(),
            reported: HashMap::new(),
            metrics,
        })
    }

    /// When `check_next_logs` is due. During a check that is a time in the past, so that every tick continues it.
    pub(crate) fn next_deadline(&self) -> Instant {
        if self.check.is_running() {
            self.last_check
        } else {
            self.last_check + self.interval
        }
    }

    /// Continues the current check, or begins one. The moves are requested together at its end, because each request
    /// makes the WAL seal its current segment.
    pub(crate) fn check_next_logs(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        wal: &LogIo,
        damaged: &DamagedReplicas,
    ) {
        // The WAL can move only entries that it has received, and the shard still holds some back. The next tick tries
        // again.
        if wal.has_unsubmitted() {
            return;
        }

        // While deletions are paused, the check stays due.
        let Ok(permit) = replicas.deletion_permit() else {
            return;
        };

        let now_ms = permit.now_ms;
        if !self.check.is_running() {
            self.last_check = now;
            let is_compacted = |topic: &Topic| compaction_config(topic).is_some();
            self.check
                .begin(replicas, is_compacted, self.logs.keys().copied());
        }

        for group in self.check.step(replicas) {
            if let Some(control) = self.check_log(group, now_ms, replicas, wal.index(), damaged) {
                replicas.propose_control(group, Ticket::Unawaited, control, None);
            }
        }

        if !self.check.is_running() && !self.moving.is_empty() {
            self.request_moves(wal);
        }

        self.start_passes(replicas, wal.index(), damaged);
    }

    /// Asks the WAL to move the entries that the logs in `moving` wait for to cold files.
    fn request_moves(&mut self, wal: &LogIo) {
        let mut moves = Vec::new();
        for group in self.moving.drain(..) {
            if let Some(compacted) = self.logs.get(&group)
                && let Some(last_index) = compacted.awaited_index
            {
                moves.push((group.0, last_index));
            }
        }

        // The next check repeats a request that was rejected.
        _ = wal.writer().move_to_cold(moves);
    }

    /// Checks one log, and queues it for a pass or a move if it is due.
    ///
    /// On the leader it may return a [`Control::Settled`] to propose. That entry tells all replicas how far every one of
    /// them has compacted, so that they can forget the aborted transactions below that offset and remove their markers.
    fn check_log(
        &mut self,
        group: GroupUid,
        now_ms: i64,
        replicas: &ReplicaTable,
        index: &Index,
        damaged: &DamagedReplicas,
    ) -> Option<Control> {
        // The log's state is taken out of the map and put back below, unless the replica is gone or no longer compacted.
        let known = self.logs.remove(&group);
        let replica = replicas.visit(group, Visit::Maintenance)?;
        let config = replicas
            .topic_of(replica)
            .and_then(|(topic, _)| compaction_config(topic));
        let Some(config) = config else {
            // The topic is no longer compacted.
            self.queue.retain(|queued| *queued != group);
            return None;
        };

        self.unreported.insert(group);
        let mut compacted = known.unwrap_or_else(|| CompactedLog {
            schedule: Schedule::new(&config, now_ms),
            awaited_index: None,
            is_queued: false,
        });

        let is_busy = compacted.is_queued || self.running.contains_key(&group);
        let mut is_due = false;
        if !is_busy && damaged.local(group).is_none() && !awaits_backfill(replica) {
            let files = cold_files(group, index);
            let state = self.log_state(replica, &files, index);
            // A log has one move at a time. A move covers the entries up to Raft's applied index, which are committed.
            let can_move = compacted.awaited_index.is_none();
            let applied_index = replica.group().trimmable();
            let schedule = &mut compacted.schedule;
            match schedule.next_step(&state, &config, can_move, now_ms) {
                Some(Step::Move) => compacted.awaited_index = Some(applied_index),
                Some(Step::Pass) => is_due = true,
                None => {}
            }

            if compacted.take_finished_move(group, index) {
                is_due = true;
            }
            if compacted.awaited_index.is_some() {
                self.moving.push(group);
            }
        }

        self.logs.insert(group, compacted);
        if is_due {
            self.enqueue(group);
        }

        if !replica.group().is_serving() {
            return None;
        }
        let all_clean_below = self.clean_offset_of_all_copies(replica, index);
        replica.partition()?.log().plan_settled(all_clean_below)
    }

    /// The cold files of these groups have changed: starts the passes that waited for a move.
    pub(crate) fn on_cold_changes(
        &mut self,
        groups: &[GroupUid],
        replicas: &mut ReplicaTable,
        index: &Index,
        damaged: &DamagedReplicas,
    ) {
        for group in groups {
            let compacted = self.logs.get_mut(group);
            if compacted.is_some_and(|compacted| compacted.take_finished_move(*group, index)) {
                self.enqueue(*group);
            }
        }
        self.start_passes(replicas, index, damaged);
    }

    /// Takes the result of a pass, and gives its thread the next log.
    pub(crate) fn on_pass_finished(
        &mut self,
        FinishedPass { group, result }: FinishedPass,
        replicas: &mut ReplicaTable,
        index: &Index,
        damaged: &DamagedReplicas,
    ) {
        let Some(running) = self.running.remove(&group) else {
            return;
        };
        if !running.is_cancelled.load(Ordering::SeqCst) {
            self.record_result(group, result, &running, replicas);
        }
        self.unreported.insert(group);
        self.idle_threads.push(running.thread);
        self.start_passes(replicas, index, damaged);
    }

    /// Returns the durable clean offsets that are due to be reported to other nodes. Each check repeats them.
    pub(crate) fn take_clean_offsets(
        &mut self,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Vec<CleanLog> {
        let compacted = self
            .unreported
            .drain()
            .filter_map(|group| replicas.visit(group, Visit::Maintenance));
        compacted.map(|replica| clean_log(replica, index)).collect()
    }

    /// Stores the clean offsets that another node has broadcast.
    pub(crate) fn on_clean_offsets(
        &mut self,
        from: NodeId,
        reports: Vec<CleanLog>,
        replicas: &ReplicaTable,
    ) {
        for report in reports {
            // Accept only reports about the sender's own replicas, for groups with a replica on this node.
            if ReplicaId(report.replica).node() != from || !replicas.contains(report.group) {
                continue;
            }

            // The report replaces the previous one of that node.
            let known = self.reported.entry(report.group).or_default();
            known.retain(|earlier| ReplicaId(earlier.replica).node() != from);
            known.push(report);
        }
    }

    /// Cancels the running pass over a log that has turned out to be damaged. A repair may bring back records that were
    /// compacted away, so it resets the clean offset, and no pass from before may raise that again.
    pub(crate) fn on_damage(&mut self, group: GroupUid) {
        if let Some(compacted) = self.logs.get_mut(&group) {
            compacted.schedule.on_damage();
            self.unreported.insert(group);
        }
        self.cancel_pass(group);
    }

    pub(crate) fn remove_group(&mut self, group: GroupUid) {
        self.reported.remove(&group);
        self.logs.remove(&group);
        self.cancel_pass(group);
    }

    /// Cancels the running passes whose topics are no longer compacted, or are to keep records for longer.
    pub(crate) fn cancel_outdated_passes(&self, replicas: &ReplicaTable) {
        for (group, running) in &self.running {
            let topic = replicas
                .get(*group)
                .and_then(|replica| replicas.topic_of(replica));
            let config = topic.and_then(|(topic, _)| compaction_config(topic));
            let is_still_allowed = config.is_some_and(|config| {
                config.min_lag_ms <= running.config.min_lag_ms
                    && config.delete_retention_ms <= running.config.delete_retention_ms
                    && config.max_lag_ms <= running.config.max_lag_ms
                    && config.segment_ms <= running.config.segment_ms
                    && config.segment_bytes <= running.config.segment_bytes
            });
            if !is_still_allowed {
                self.cancel_pass(*group);
            }
        }
    }

    /// Runs on every tick. A lasting pause of deletions cancels the running passes, and the queued ones start when a
    /// pause has ended. A brief pause, as during an election, is not worth losing the work of a long pass.
    pub(crate) fn follow_deletion_pause(
        &mut self,
        replicas: &mut ReplicaTable,
        index: &Index,
        damaged: &DamagedReplicas,
    ) {
        if !self.running.is_empty() && replicas.deletion_guard().status().pause.is_some() {
            for group in self.running.keys() {
                self.cancel_pass(*group);
            }
        }
        self.start_passes(replicas, index, damaged);
    }

    fn cancel_pass(&self, group: GroupUid) {
        if let Some(running) = self.running.get(&group) {
            running.is_cancelled.store(true, Ordering::SeqCst);
        }
    }

    fn enqueue(&mut self, group: GroupUid) {
        if let Some(compacted) = self.logs.get_mut(&group)
            && !compacted.is_queued
        {
            compacted.is_queued = true;
            self.queue.push_back(group);
        }
    }

    /// Gives queued logs to the idle threads. While deletions are paused, they stay in the queue.
    fn start_passes(
        &mut self,
        replicas: &mut ReplicaTable,
        index: &Index,
        damaged: &DamagedReplicas,
    ) {
        while !self.idle_threads.is_empty()
            && !self.queue.is_empty()
            && let Ok(permit) = replicas.deletion_permit()
            && let Some(group) = self.queue.pop_front()
        {
            let Some(compacted) = self.logs.get_mut(&group) else {
                continue;
            };

            compacted.is_queued = false;
            // The log is skipped for now, and a later check finds it again.
            if self.running.contains_key(&group) || damaged.local(group).is_some() {
                continue;
            }
            let Some(job) = self.plan_pass(group, permit.now_ms, replicas, index) else {
                continue;
            };

            // The pass erases records only on disk. Drop the copies in memory too: the cache of batches that serves
            // fetches, and Raft's cache of entries that serves followers. Otherwise a consumer or a new replica could get
            // an erased record from a log that counts as clean.
            if let Some(partition) = replicas.partition_mut(group) {
                let cold_index = index.cold_index(group.0);
                partition.cache_mut().remove_through(cold_index);
                partition.core_mut().group_mut().evict(cold_index);
            }

            let running = RunningPass {
                thread: self.idle_threads.pop().expect("a thread is idle"),
                config: job.config,
                is_cancelled: job.is_cancelled.clone(),
                since: Instant::now(),
            };

            // An idle thread's channel is empty, so this fails only if the thread has exited. It is not used again then.
            if running.thread.try_send(job).is_ok() {
                self.running.insert(group, running);
            }
        }
        self.metrics.compaction.waiting.set_len(self.queue.len());
    }

    /// Collects what a thread needs for a pass. Returns `None` if the log has no cold file, or is no longer compacted.
    fn plan_pass(
        &self,
        group: GroupUid,
        now_ms: i64,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<Job> {
        let replica = replicas.get(group)?;
        let name = replica.name();
        let (topic, _) = name.topic_partition()?;
        let config = compaction_config(replicas.catalog()?.topics.get(topic)?)?;
        let schedule = &self.logs.get(&group)?.schedule;
        let files = cold_files(group, index);
        if files.is_empty() || awaits_backfill(replica) {
            return None;
        }

        let state = self.log_state(replica, &files, index);
        let dirty_from = schedule.dirty_from(&state);
        let core = replica.partition()?.core();
        let all_clean_below = self.clean_offset_of_all_copies(replica, index);
        let transactions = core.transaction_view(all_clean_below);

        // The scan begins at the start of a file, because only there is it known how many bytes come before. To remove
        // tombstones it must also find the last data batch, which may be in any file.
        let may_remove_tombstones = schedule.may_remove_tombstones(&state, now_ms);
        let skipped_files = if may_remove_tombstones {
            0
        } else {
            files[1..].partition_point(|file| file.first_offset <= dirty_from)
        };
        let pieces: Vec<_> = index.cold_files(group.0).collect();
        let scan_from = chronik_wal::From::Index(pieces[skipped_files].first_index);

        let end_offset = replica.partition()?.log().high_watermark();
        let last_from =
            chronik_wal::From::Offset((end_offset - LAST_OFFSETS).max(dirty_from) as u64);

        let unlisted_aborts = transactions.scan_unlisted().map(|scan| {
            let from = chronik_wal::From::Offset(scan.position() as u64);
            (scan, index.plan(group.0, from, usize::MAX))
        });

        Some(Job {
            group,
            files: pieces,
            entries: Some(index.plan(group.0, scan_from, usize::MAX)),
            skipped_bytes: files[..skipped_files].iter().map(|file| file.bytes).sum(),
            log_bytes: state.bytes,
            head: schedule.head(&config, now_ms),
            last_entries: Some(index.plan(group.0, last_from, usize::MAX)),
            dirty_from,
            config,
            now_ms,
            tombstones_below: transactions.erasable_below(),
            transactions,
            unlisted_aborts,
            may_remove_tombstones,
            producer_batches: producer_batches(replica),
            is_cancelled: Arc::default(),
        })
    }

    /// Updates the log's schedule with the result of a pass, and logs it.
    fn record_result(
        &mut self,
        group: GroupUid,
        result: Result<PassReport, PassError>,
        running: &RunningPass,
        replicas: &ReplicaTable,
    ) {
        let Some(CompactedLog { schedule, .. }) = self.logs.get_mut(&group) else {
            return;
        };

        let partition = replicas.name(group);
        let now_ms = replicas.deletion_guard().cluster_time_ms().cast_signed();
        let metrics = &self.metrics.compaction;
        let report = match result {
            Ok(report) => report,
            Err(error) if error.is_interruption() => return,
            Err(error) => {
                warn!(%partition, %error, "a compaction pass failed; it is retried in a minute");
                metrics.failures.increment();
                schedule.on_failure(now_ms);
                return;
            }
        };
        schedule.on_pass(&report, &running.config, now_ms);

        // A pass that found no new keys and no tombstones to remove has rewritten nothing, and reports no size.
        let clean_offset = report.clean_offset;
        if let Some(bytes) = report.clean_bytes {
            let took_ms = running.since.elapsed().as_millis() as u64;
            info!(%partition, clean_offset, bytes, took_ms, "compaction pass finished");
            metrics.passes.increment();
        }

        match report.end {
            // The dedupe buffer had no room for all dirty keys, so another pass continues where this one ended.
            PassEnd::MapFull => self.enqueue(group),
            PassEnd::CorruptBatch => {
                warn!(%partition, offset = clean_offset, "a batch fails its checksum; the replica is not compacted beyond it");
                metrics.failures.increment();
            }
            // The pass got as far as it may.
            PassEnd::ColdFilesEnd
            | PassEnd::Head { .. }
            | PassEnd::LastBatchAborted { .. }
            | PassEnd::TooYoung
            | PassEnd::Unstable => {}
        }
    }

    /// Describes a log for its schedule.
    fn log_state<'a>(
        &self,
        replica: &Replica,
        files: &'a [ColdFile],
        index: &Index,
    ) -> LogState<'a> {
        let log = replica.partition().map(|partition| partition.log());
        let all_clean_below = self.clean_offset_of_all_copies(replica, index);
        let clean_offset = index.clean_offset(replica.uid().0);
        let newest_timestamp = index.newest_timestamp(replica.uid().0, clean_offset);

        LogState {
            files,
            bytes: index.bytes(replica.uid().0),
            start_offset: log.map_or(0, |log| log.start_offset()),
            last_stable_offset: log.map_or(0, |log| log.last_stable_offset()),
            newest_timestamp: newest_timestamp.unwrap_or(i64::MIN),
            clean_offset: clean_offset as i64,
            tombstones_below: log.map_or(0, |log| log.erasable_below(all_clean_below)),
        }
    }

    /// Returns the offset below which a tombstone no longer hides an older record anywhere: the lowest clean offset of
    /// all members and of the objects in the bucket. It is 0 while the members are changing, or one has not reported
    /// yet.
    fn clean_offset_of_all_copies(&self, replica: &Replica, index: &Index) -> i64 {
        let members = replica.group().members();
        if members.is_joint() {
            return 0;
        }

        let own = clean_log(replica, index);

        // A report counts only if its replica knew the same membership as this one. `members_as_of` is the Raft index up to
        // which a replica has applied membership changes.
        let report_of = |member: u64| {
            let others = self.reported.get(&own.group).into_iter().flatten();
            let mut reports = std::iter::once(&own).chain(others);
            let report = reports.find(|report| report.replica == member)?;
            Some(CleanProgress {
                members_as_of: report.members_as_of,
                clean_offset: report.offset,
            })
        };

        let all_members = members.voters.iter().chain(&members.learners).copied();
        let replicas_clean_below = tombstones_below(all_members, own.members_as_of, report_of);

        // This is `i64::MAX` for a partition without objects, so the bucket then holds no tombstone back.
        let partition = replica.partition();
        let bucket_clean_below =
            partition.map_or(0, |partition| partition.log().manifest().clean_offset());
        replicas_clean_below.min(bucket_clean_below)
    }
}

impl CompactedLog {
    /// Returns true once, when the awaited entry has reached a cold file.
    fn take_finished_move(&mut self, group: GroupUid, index: &Index) -> bool {
        self.awaited_index
            .take_if(|awaited| *awaited <= index.cold_index(group.0))
            .is_some()
    }
}

/// Returns the compaction settings of a topic, if it is compacted here. An internal topic is not: its coordinator
/// replaces old records with a snapshot of its state.
fn compaction_config(topic: &Topic) -> Option<CompactionConfig> {
    if topic.internal {
        return None;
    }

    LogConfig::of(topic).compaction
}

fn cold_files(group: GroupUid, index: &Index) -> Vec<ColdFile> {
    index
        .cold_files(group.0)
        .map(|piece| ColdFile {
            first_offset: piece.first_offset as i64,
            next_offset: piece.next_offset as i64,
            bytes: piece.bytes,
        })
        .collect()
}

/// Such a replica is not clean at all, because the records that it downloads may hold any superseded value.
fn awaits_backfill(replica: &Replica) -> bool {
    replica
        .partition()
        .is_some_and(|partition| partition.log().starts_in_bucket())
}

/// Returns this replica's report of its clean offset.
fn clean_log(replica: &Replica, index: &Index) -> CleanLog {
    CleanLog {
        group: replica.uid(),
        replica: replica.group().replica(),
        members_as_of: replica.group().members_as_of(),
        offset: if awaits_backfill(replica) {
            0
        } else {
            index.clean_offset(replica.uid().0) as i64
        },
    }
}

/// Returns the base offsets of each producer's latest batches. A replica recovers the sequence numbers of idempotent
/// producers from their headers, so a pass keeps such a batch as an empty one even if it removes all of its records.
/// Fetch responses leave these out.
fn producer_batches(replica: &Replica) -> HashSet<i64> {
    let Some(partition) = replica.partition() else {
        return HashSet::new();
    };

    let producers = partition.log().producers().iter();
    let batches = producers.flat_map(|(_, producer)| producer.batches);
    batches.map(|batch| batch.base_offset).collect()
}
