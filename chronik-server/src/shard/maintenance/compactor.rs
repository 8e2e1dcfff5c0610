//! Schedules the key compaction of the partitions that this shard holds.
//!
//! A periodic *check* goes through the compacted partitions and asks each one's [`Schedule`] whether it is due. Only
//! cold files can be rewritten, so a partition whose dirty entries are still in the WAL first has them moved. Then it
//! is queued, and a compaction thread runs a *pass* over it ([`pass`]). The result comes back as an event.
//!
//! Each replica compacts on its own. Its *clean offset* says how far it has got. The replicas only have to agree on
//! when tombstones and transaction markers may go: if one replica dropped a tombstone while another still had the older
//! value, that value would come back after a leader change. So they broadcast their clean offsets ([`CleanLog`]), and a
//! tombstone is removed only below the lowest of them.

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
use chronik_wal::{ColdPiece, ColdStore, From, Index, Reader};
use tracing::{info, warn};

use super::passes::TopicPass;
use crate::clock;
use crate::rpc::CleanLog;
use crate::shard::damage::DamagedReplicas;
use crate::shard::event::{Event, FinishedPass, PassError};
use crate::shard::log_io::LogIo;
use crate::shard::replica::{Replica, ReplicaTable};
use crate::shard::request::Ticket;
use crate::telemetry::metrics::{Metrics, Visit};
use pass::{Job, Worker};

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
    /// The next pass waits until this entry is in a cold file.
    awaited_index: Option<u64>,
    is_queued: bool,
}

struct RunningPass {
    thread: SyncSender<Job>,
    config: CompactionConfig,
    /// Set when the replica is destroyed or damaged: the pass's result does not hold for a new or repaired log.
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
        log: &LogIo,
        damaged: &DamagedReplicas,
    ) {
        // The entries to move must have reached the writer; the next tick tries again.
        if log.has_unsubmitted() {
            return;
        }

        let is_new = !self.check.is_running();
        if is_new {
            self.last_check = now;
        }

        // An outdated catalog may name a topic that is no longer compacted.
        if !replicas.is_catalog_current() {
            return;
        }

        let now_ms = clock::wall_ms();
        if is_new {
            let is_compacted = |topic: &Topic| compaction_config(topic).is_some();
            self.check
                .begin(replicas, is_compacted, self.logs.keys().copied());
        }

        for group in self.check.step(replicas) {
            if let Some(control) = self.check_log(group, now_ms, replicas, log.index(), damaged) {
                replicas.propose_control(group, Ticket::Unawaited, control, None);
            }
        }

        if !self.check.is_running() && !self.moving.is_empty() {
            let moves = self
                .moving
                .drain(..)
                .filter_map(|group| Some((group.0, self.logs.get(&group)?.awaited_index?)))
                .collect();
            // The next check repeats a request that was rejected.
            _ = log.writer().move_to_cold(moves);
        }

        self.start_passes(replicas, log.index(), damaged);
    }

    /// Checks one log, and queues it for a pass or a move if it is due.
    ///
    /// On the leader it may return a control entry to propose, which tells all replicas how far every one of them has
    /// compacted, so that they can forget the transactions below that offset.
    fn check_log(
        &mut self,
        group: GroupUid,
        now_ms: i64,
        replicas: &ReplicaTable,
        index: &Index,
        damaged: &DamagedReplicas,
    ) -> Option<Control> {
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
        if !is_busy && damaged.local(group).is_none() {
            let files = cold_files(group, index);
            let state = self.log_state(replica, &files, index);
            let can_move = compacted.awaited_index.is_none();
            match compacted
                .schedule
                .next_step(&state, &config, can_move, now_ms)
            {
                Some(Step::Move) => compacted.awaited_index = Some(replica.group().trimmable()),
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
        let below = self.tombstones_below(replica, index);
        replica.partition()?.log().plan_settled(below)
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
        let is_from_sender = |report: &CleanLog| ReplicaId(report.replica).node() == from;
        for report in reports {
            // Accept only reports about the sender's own replicas, for groups with a replica on this node.
            if is_from_sender(&report) && replicas.contains(report.group) {
                let known = self.reported.entry(report.group).or_default();
                known.retain(|earlier| !is_from_sender(earlier));
                known.push(report);
            }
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

    /// Gives queued logs to the idle threads.
    fn start_passes(
        &mut self,
        replicas: &mut ReplicaTable,
        index: &Index,
        damaged: &DamagedReplicas,
    ) {
        while !self.idle_threads.is_empty()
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
            let Some(job) = self.plan_pass(group, replicas, index) else {
                continue;
            };

            // The pass erases records only on disk. Drop the copies in memory too, or a consumer or a new replica could
            // get an erased record from a log that counts as clean.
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
            if running.thread.try_send(job).is_ok() {
                self.running.insert(group, running);
            }
        }
        self.metrics.compaction.waiting.set_len(self.queue.len());
    }

    /// Collects what a thread needs for a pass. Returns `None` if the log has no cold file, or is no longer compacted.
    fn plan_pass(&self, group: GroupUid, replicas: &ReplicaTable, index: &Index) -> Option<Job> {
        let replica = replicas.get(group)?;
        let name = replica.name();
        let (topic, _) = name.topic_partition()?;
        let config = compaction_config(replicas.catalog()?.topics.get(topic)?)?;
        let schedule = &self.logs.get(&group)?.schedule;
        let files = cold_files(group, index);
        if files.is_empty() {
            return None;
        }

        let state = self.log_state(replica, &files, index);
        let now_ms = clock::wall_ms();
        let dirty_from = schedule.dirty_from(&state);
        let core = replica.partition()?.core();
        let transactions = core.transaction_view(self.tombstones_below(replica, index));

        Some(Job {
            group,
            files: index.cold_files(group.0).collect(),
            dirty: Some(index.plan(group.0, From::Offset(dirty_from as u64), usize::MAX)),
            dirty_from,
            config,
            now_ms,
            tombstones_below: transactions.erasable_below(),
            transactions,
            may_remove_tombstones: schedule.may_remove_tombstones(&state, now_ms),
            producers: producer_batches(replica),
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
        let now_ms = clock::wall_ms();
        let metrics = &self.metrics.compaction;
        let report = match result {
            Ok(report) => report,
            Err(error) if error.is_interruption() => return,
            Err(error) => {
                warn!(%partition, %error, "a compaction pass failed; it is retried in a minute");
                metrics.failures.increment();
                return schedule.on_failure(now_ms);
            }
        };
        schedule.on_pass(&report, &running.config, now_ms);

        let clean_offset = report.clean_offset;
        if let Some(bytes) = report.clean_bytes {
            let took_ms = running.since.elapsed().as_millis() as u64;
            info!(%partition, clean_offset, bytes, took_ms, "compaction pass finished");
            metrics.passes.increment();
        }

        match report.end {
            // The map had no room for all dirty keys, so another pass continues where this one ended.
            PassEnd::MapFull => self.enqueue(group),
            PassEnd::CorruptBatch => {
                warn!(%partition, offset = clean_offset, "a batch fails its checksum; the replica is not compacted beyond it");
                metrics.failures.increment();
            }
            PassEnd::ColdFilesEnd | PassEnd::TooYoung | PassEnd::Unstable => {}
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
        let below = self.tombstones_below(replica, index);
        LogState {
            files,
            bytes: index.bytes(replica.uid().0),
            start_offset: log.map_or(0, |log| log.start_offset()),
            high_watermark: log.map_or(0, |log| log.last_stable_offset()),
            clean_offset: index.clean_offset(replica.uid().0) as i64,
            tombstones_below: log.map_or(0, |log| log.erasable_below(below)),
        }
    }

    /// Returns the offset below which a tombstone no longer hides an older record anywhere: the lowest clean offset of
    /// all members and of the objects in the bucket. It is 0 while the members are changing, or one has not reported
    /// yet.
    fn tombstones_below(&self, replica: &Replica, index: &Index) -> i64 {
        let members = replica.group().members();
        if members.is_joint() {
            return 0;
        }

        let own = clean_log(replica, index);
        let report_of = |member: u64| {
            let others = self.reported.get(&own.group).into_iter().flatten();
            let mut reports = std::iter::once(&own).chain(others);
            let report = reports.find(|report| report.replica == member)?;
            Some(CleanProgress {
                members_as_of: report.members_as_of,
                clean_offset: report.offset,
            })
        };

        let all = members.voters.iter().chain(&members.learners).copied();
        let partition = replica.partition();
        let bucket = partition.map_or(0, |partition| partition.log().manifest().clean_offset());
        tombstones_below(all, own.members_as_of, report_of).min(bucket)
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
    LogConfig::of(topic, 1).compaction
}

fn cold_files(group: GroupUid, index: &Index) -> Vec<ColdFile> {
    let file = |piece: ColdPiece| ColdFile {
        first_offset: piece.first_offset as i64,
        next_offset: piece.next_offset as i64,
        bytes: piece.bytes,
    };
    index.cold_files(group.0).map(file).collect()
}

fn clean_log(replica: &Replica, index: &Index) -> CleanLog {
    CleanLog {
        group: replica.uid(),
        replica: replica.group().replica(),
        members_as_of: replica.group().members_as_of(),
        offset: index.clean_offset(replica.uid().0) as i64,
    }
}

/// Returns the base offsets of the batches from which the state of producers is recovered.
fn producer_batches(replica: &Replica) -> HashSet<i64> {
    let partition = replica.partition().into_iter();
    let producers = partition.flat_map(|partition| partition.log().producers().iter());
    let batches = producers.flat_map(|(_, producer)| &producer.batches);
    batches.map(|batch| batch.base_offset).collect()
}
