//! Key compaction of the partitions that this node holds, one pass at a time.
//!
//! The shard picks the partition that benefits most. A dedicated thread scans its new records for the offsets of their
//! keys, then the log's low-priority thread copies the surviving records, and readers are redirected to the copy. Each
//! replica compacts independently; replicas only agree on when tombstones may be removed (see [`CleanLog`]).

mod cleaner;
mod key_scan;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::compaction::{
    Candidate, CleanProgress, CompactionConfig, OffsetMap, Pass, Segment, next_pass,
    tombstones_below,
};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_inbox::Sender;
use chronik_wal::{From, Index, Reader, RewriteRequest, SealedPiece};
use tracing::{info, warn};

use crate::clock;
use crate::rpc::CleanLog;
use crate::shard::damage::DamagedReplicas;
use crate::shard::event::Event;
use crate::shard::log_io::LogIo;
use crate::shard::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::Metrics;
use cleaner::Cleaner;
use key_scan::Job;
pub(crate) use key_scan::KeyScan;

/// The running pass, the work that earlier passes left, and the progress reported by other nodes.
pub(crate) struct Compactor {
    deadline: Instant,
    interval: Duration,
    dedupe_buffer_bytes: usize,
    min_insync_replicas: u32,
    scans: SyncSender<Job>,
    running: Option<RunningPass>,
    /// A rewrite was requested, and it starts with a checkpoint.
    needs_checkpoint: bool,
    retained: HashMap<GroupUid, RetainedTombstones>,
    /// Logs whose keys do not fit in the dedupe buffer.
    too_large: HashSet<GroupUid>,
    /// The clean offsets reported by other replicas.
    reported: BTreeMap<(GroupUid, u64), CleanLog>,
    metrics: Arc<Metrics>,
}

struct RunningPass {
    group: GroupUid,
    candidate: Candidate,
    config: CompactionConfig,
    /// `None` during the key scan.
    cleaner: Option<Arc<Cleaner>>,
    since: Instant,
}

/// Tombstones that the last pass over a log could not remove yet.
#[derive(Clone, Copy)]
struct RetainedTombstones {
    until_ms: i64,
    /// The offset below which the other members' reports allowed tombstone removal at that time.
    tombstones_below: i64,
    at_ms: i64,
}

impl Compactor {
    /// Starts the key scan thread, which returns its results through the shard's inbox.
    pub(crate) fn start(
        interval: Duration,
        dedupe_buffer_bytes: usize,
        min_insync_replicas: u32,
        reader: Reader,
        inbox: Sender<Event>,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<Compactor> {
        Ok(Compactor {
            deadline: Instant::now() + interval,
            interval,
            dedupe_buffer_bytes,
            min_insync_replicas,
            scans: key_scan::start(reader, inbox)?,
            running: None,
            needs_checkpoint: false,
            retained: HashMap::new(),
            too_large: HashSet::new(),
            reported: BTreeMap::new(),
            metrics,
        })
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        self.deadline
    }

    pub(crate) fn run(
        &mut self,
        now: Instant,
        replicas: &ReplicaTable,
        log: &LogIo,
        damaged: &DamagedReplicas,
    ) {
        self.deadline = now + self.interval;
        self.start_pass(replicas, log, damaged);
    }

    /// Returns whether a rewrite was requested since the last call: it waits for the next checkpoint.
    pub(crate) fn take_checkpoint_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_checkpoint)
    }

    /// The key scan has finished: starts rewriting the log with its result.
    pub(crate) fn on_keys_scanned(
        &mut self,
        scan: KeyScan,
        replicas: &ReplicaTable,
        log: &LogIo,
        damaged: &DamagedReplicas,
    ) {
        let KeyScan {
            group,
            keys,
            reached_index,
        } = scan;
        let Some(reached_index) = reached_index else {
            self.running = None;
            return;
        };
        let Some(running) = self.running.as_mut().filter(|pass| pass.group == group) else {
            return;
        };
        let is_scanned = |piece: &SealedPiece| piece.last_index <= reached_index;
        let last = log.index().sealed(group.0).take_while(is_scanned).last();
        let Some(last) = last.filter(|last| last.last_index >= running.candidate.dirty_from) else {
            warn!(partition = %replicas.name(group), keys = keys.len(), "the keys of one segment do not fit in `compaction.dedupe_buffer_bytes`; the partition is not compacted");
            self.too_large.insert(group);
            self.running = None;
            return self.start_pass(replicas, log, damaged);
        };
        running.candidate.last_index = running.candidate.last_index.min(last.last_index);
        running.candidate.next_offset = running.candidate.next_offset.min(last.next_offset as i64);
        self.start_rewrite(group, keys, replicas, log);
    }

    /// Handles the end of a rewrite step: part of the log is clean, or nothing could be rewritten.
    pub(crate) fn on_rewritten(
        &mut self,
        group: GroupUid,
        last_index: Option<u64>,
        replicas: &mut ReplicaTable,
        log: &LogIo,
        damaged: &DamagedReplicas,
    ) {
        let Some(running) = self.running.take_if(|pass| pass.group == group) else {
            return;
        };
        // A failed pass waits for the next check: starting now would pick the same partition again.
        let (Some(reached), Some(cleaner)) = (last_index, running.cleaner.clone()) else {
            return;
        };
        if let Some(partition) = replicas.partition_mut(group) {
            partition.cache_mut().remove_through(reached);
        }
        if reached < running.candidate.last_index {
            self.running = Some(running);
            return self.request_rewrite(reached + 1, log);
        }
        let pass = cleaner.pass();
        let took_ms = running.since.elapsed().as_millis() as u64;
        info!(partition = %replicas.name(group), keys = pass.keys.len(), took_ms, "compaction pass finished");
        self.metrics.compaction.passes.increment();
        let retained = RetainedTombstones {
            until_ms: cleaner.tombstones_until_ms(),
            tombstones_below: pass.tombstones_below,
            at_ms: pass.now_ms,
        };
        self.retained.insert(group, retained);
        self.start_pass(replicas, log, damaged);
    }

    /// Returns the clean offsets of the local compacted logs, to report to other nodes.
    pub(crate) fn clean_offsets(&self, replicas: &ReplicaTable, index: &Index) -> Vec<CleanLog> {
        let offsets = self.compacted(replicas).map(|(replica, _)| CleanLog {
            group: replica.uid(),
            replica: replica.group().replica(),
            members_as_of: replica.group().members_as_of(),
            offset: clean_offset(replica.uid(), index),
        });
        offsets.collect()
    }

    pub(crate) fn on_clean_offsets(
        &mut self,
        from: NodeId,
        reports: Vec<CleanLog>,
        replicas: &ReplicaTable,
    ) {
        for report in reports {
            // Accept only reports about the sender's own replicas, for groups with a replica on this node.
            if ReplicaId(report.replica).node() == from && replicas.contains(report.group) {
                self.reported.insert((report.group, report.replica), report);
            }
        }
    }

    pub(crate) fn remove_group(&mut self, group: GroupUid) {
        self.retained.remove(&group);
        self.too_large.remove(&group);
        self.reported.retain(|(other, _), _| *other != group);
    }

    /// Starts a pass over the dirtiest log, unless one is running.
    fn start_pass(&mut self, replicas: &ReplicaTable, log: &LogIo, damaged: &DamagedReplicas) {
        if self.running.is_some() {
            return;
        }
        let now_ms = clock::wall_ms();
        let mut best: Option<(GroupUid, Candidate, CompactionConfig)> = None;
        for (replica, config) in self.compacted(replicas) {
            let group = replica.uid();
            // A pass over a damaged log would fail every time and starve other partitions.
            if !self.too_large.contains(&group)
                && damaged.local(group).is_none()
                && let Some(candidate) = self.candidate(replica, &config, now_ms, log.index())
                && best.is_none_or(|(_, other, _)| candidate.dirty > other.dirty)
            {
                best = Some((group, candidate, config));
            }
        }
        let Some((group, candidate, config)) = best else {
            return;
        };
        let seed = uuid::Uuid::new_v4().as_u64_pair();
        let keys = OffsetMap::new(seed, self.dedupe_buffer_bytes);
        self.running = Some(RunningPass {
            group,
            candidate,
            config,
            cleaner: None,
            since: Instant::now(),
        });
        if candidate.dirty_from > candidate.last_index {
            return self.start_rewrite(group, keys, replicas, log);
        }
        let job = Job {
            group,
            name: replicas.name(group),
            plan: log
                .index()
                .plan(group.0, From::Index(candidate.dirty_from), usize::MAX),
            last_index: candidate.last_index,
            keys,
        };
        if self.scans.try_send(job).is_err() {
            self.running = None;
        }
    }

    /// The local replicas of compacted topics.
    fn compacted<'a>(
        &self,
        replicas: &'a ReplicaTable,
    ) -> impl Iterator<Item = (&'a Replica, CompactionConfig)> + use<'a> {
        let topics = replicas
            .catalog()
            .into_iter()
            .flat_map(|catalog| catalog.topics.values());
        let min_insync_replicas = self.min_insync_replicas;
        topics.flat_map(move |topic| {
            let config = LogConfig::of(topic, min_insync_replicas).compaction;
            topic.partitions.iter().filter_map(move |partition| {
                let config = config?;
                Some((replicas.get(partition.group)?, config))
            })
        })
    }

    fn candidate(
        &self,
        replica: &Replica,
        config: &CompactionConfig,
        now_ms: i64,
        index: &Index,
    ) -> Option<Candidate> {
        let group = replica.uid();
        let segments: Vec<Segment> = index.sealed(group.0).map(segment).collect();
        let may_drop_tombstones = self.retained.get(&group).is_some_and(|retained| {
            retained.until_ms <= now_ms
                && (retained.until_ms > retained.at_ms
                    || self.tombstones_below(replica, index) > retained.tombstones_below)
        });
        let committed = replica.group().committed();
        next_pass(&segments, committed, config, now_ms, may_drop_tombstones)
    }

    fn start_rewrite(
        &mut self,
        group: GroupUid,
        keys: OffsetMap,
        replicas: &ReplicaTable,
        log: &LogIo,
    ) {
        let replica = replicas.get(group);
        let tombstones_below =
            replica.map_or(0, |replica| self.tombstones_below(replica, log.index()));
        let Some(running) = &mut self.running else {
            return;
        };
        let pass = Pass {
            keys,
            now_ms: clock::wall_ms(),
            delete_retention_ms: running.config.delete_retention_ms,
            tombstones_below,
        };
        let producers = replica.map(producer_batches).unwrap_or_default();
        running.cleaner = Some(Arc::new(Cleaner::new(
            pass,
            running.candidate.next_offset,
            producers,
        )));
        self.request_rewrite(0, log);
    }

    fn request_rewrite(&mut self, first_index: u64, log: &LogIo) {
        let Some(RunningPass {
            group,
            candidate,
            cleaner: Some(cleaner),
            ..
        }) = &self.running
        else {
            return;
        };
        let request = RewriteRequest {
            group: group.0,
            first_index,
            last_index: candidate.last_index,
            rewrite: cleaner.clone(),
        };
        match log.writer().rewrite(request) {
            Ok(()) => self.needs_checkpoint = true,
            Err(_) => self.running = None,
        }
    }

    /// Returns the offset below which tombstones no longer supersede any record, as far as this node knows.
    fn tombstones_below(&self, replica: &Replica, index: &Index) -> i64 {
        let group = replica.group();
        let members = group.members();
        if members.is_joint() {
            return 0;
        }
        let members_as_of = group.members_as_of();
        let report_of = |member: u64| match member == group.replica() {
            true => Some(CleanProgress {
                members_as_of,
                clean_offset: clean_offset(group.uid(), index),
            }),
            false => {
                let report = self.reported.get(&(group.uid(), member))?;
                Some(CleanProgress {
                    members_as_of: report.members_as_of,
                    clean_offset: report.offset,
                })
            }
        };
        let all = members.voters.iter().chain(&members.learners).copied();
        tombstones_below(all, members_as_of, report_of)
    }
}

fn clean_offset(group: GroupUid, index: &Index) -> i64 {
    let clean = index.sealed(group.0).take_while(|piece| piece.is_rewritten);
    clean.last().map_or(0, |piece| piece.next_offset as i64)
}

/// Returns, per producer, the base offsets of the batches from which its state is recovered.
fn producer_batches(replica: &Replica) -> HashMap<i64, Vec<i64>> {
    let producers = replica
        .partition()
        .into_iter()
        .flat_map(|partition| partition.log().producers().iter());
    producers
        .map(|(id, producer)| {
            (
                id,
                producer
                    .batches
                    .iter()
                    .map(|batch| batch.base_offset)
                    .collect(),
            )
        })
        .collect()
}

fn segment(piece: SealedPiece) -> Segment {
    Segment {
        first_index: piece.first_index,
        last_index: piece.last_index,
        next_offset: piece.next_offset as i64,
        bytes: piece.bytes,
        max_timestamp: piece.max_ts,
        is_clean: piece.is_rewritten,
    }
}
