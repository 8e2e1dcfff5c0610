//! Key compaction of the partitions that this node holds, one pass at a time.
//!
//! The shard picks the partition that benefits most. A dedicated thread scans its new records for the offsets of their
//! keys, then the log's low-priority thread copies the surviving records, and readers are redirected to the copy. Each
//! replica compacts independently; replicas only agree on when tombstones may be removed (see [`CleanLog`]).

mod cleaner;
mod survey;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::compaction::{
    Candidate, CleanProgress, CompactionConfig, OffsetMap, Pass, Segment, next_pass,
    tombstones_below,
};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_inbox::Sender;
use chronik_wal::{From, Reader, RewriteRequest, SealedPiece};
use tracing::{info, warn};

use super::event::Event;
use super::replica::{Replica, State};
use super::shard::Shard;
use crate::clock;
use crate::rpc::CleanLog;
use cleaner::Cleaner;
use survey::Job;
pub(super) use survey::Surveyed;

/// The running pass, the work that earlier passes left, and the progress reported by other nodes.
pub(super) struct Compaction {
    pub(super) due: Instant,
    pub(super) interval: Duration,
    key_bytes: usize,
    jobs: SyncSender<Job>,
    running: Option<Running>,
    /// What the last pass over each log left to do.
    left: HashMap<GroupUid, LeftBehind>,
    /// Logs whose keys do not fit in the dedupe buffer.
    too_large: HashSet<GroupUid>,
    /// The clean offsets reported by other replicas.
    told: BTreeMap<(GroupUid, u64), CleanLog>,
}

struct Running {
    group: GroupUid,
    candidate: Candidate,
    cleaning: CompactionConfig,
    cleaner: Option<Arc<Cleaner>>,
    since: Instant,
}

/// Tombstones that a pass could not remove yet.
#[derive(Clone, Copy)]
struct LeftBehind {
    until_ms: i64,
    /// The offset below which the other members' reports allowed tombstone removal at that time.
    tombstones_below: i64,
    at_ms: i64,
}

impl Compaction {
    pub(super) fn new(
        (interval, key_bytes): (Duration, usize),
        reader: Reader,
        inbox: Sender<Event>,
    ) -> std::io::Result<Compaction> {
        let jobs = survey::start(reader, inbox)?;
        Ok(Compaction {
            due: Instant::now() + interval,
            interval,
            key_bytes,
            jobs,
            running: None,
            left: HashMap::new(),
            too_large: HashSet::new(),
            told: BTreeMap::new(),
        })
    }
}

impl Compaction {
    /// Drops all state of a destroyed group.
    pub(super) fn forget(&mut self, group: GroupUid) {
        self.left.remove(&group);
        self.too_large.remove(&group);
        self.told.retain(|(told, _), _| *told != group);
    }
}

impl Shard {
    /// Starts a pass over the dirtiest log, unless one is running.
    pub(super) fn compact(&mut self) {
        if self.compaction.running.is_some() {
            return;
        }
        let now_ms = clock::wall_ms();
        let mut best: Option<(GroupUid, Candidate, CompactionConfig)> = None;
        for (group, cleaning) in self.compacted_groups() {
            let Some(candidate) = self.candidate(group, &cleaning, now_ms) else {
                continue;
            };
            if best.is_none_or(|(_, other, _)| candidate.dirty > other.dirty) {
                best = Some((group, candidate, cleaning));
            }
        }
        if let Some((group, candidate, cleaning)) = best {
            self.begin_pass(group, candidate, cleaning);
        }
    }

    /// The key scan has finished: starts rewriting the log with its result.
    pub(super) fn surveyed(&mut self, surveyed: Surveyed) {
        let Surveyed {
            group,
            keys,
            reached_index,
        } = surveyed;
        let Some(reached_index) = reached_index else {
            self.compaction.running = None;
            return;
        };
        let is_whole = |piece: &SealedPiece| piece.last_index <= reached_index;
        let last = self.index.sealed(group.0).take_while(is_whole).last();
        let now_ms = clock::wall_ms();
        let tombstones_below = self.tombstones_below(group);
        let producers = self.remembered_batches(group);
        let Some(running) = self
            .compaction
            .running
            .as_mut()
            .filter(|run| run.group == group)
        else {
            return;
        };
        let Some(last) = last.filter(|last| last.last_index >= running.candidate.dirty_from) else {
            warn!(%group, keys = keys.len(), "a full segment has more keys than `compaction.dedupe_buffer_bytes` holds: the partition is not compacted");
            self.compaction.too_large.insert(group);
            self.compaction.running = None;
            self.compact();
            return;
        };
        running.candidate.last_index = running.candidate.last_index.min(last.last_index);
        running.candidate.next_offset = running.candidate.next_offset.min(last.next_offset as i64);
        self.clean(keys, now_ms, tombstones_below, producers);
    }

    /// Handles the end of a rewrite step: part of the log is clean, or nothing could be rewritten.
    pub(super) fn rewritten(&mut self, group: GroupUid, last_index: Option<u64>) {
        let Some(running) = self.compaction.running.take_if(|run| run.group == group) else {
            return;
        };
        let (Some(reached), Some(cleaner)) = (last_index, running.cleaner.clone()) else {
            return;
        };
        if let Some(records) = self.replicas.get_mut(&group).and_then(Replica::records) {
            records.forget_through(reached);
        }
        if reached < running.candidate.last_index {
            self.compaction.running = Some(running);
            self.order_rewrite(reached + 1);
            return;
        }
        info!(%group, keys = cleaner.pass.keys.len(), took_ms = running.since.elapsed().as_millis() as u64, "compacted");
        self.metrics.compaction.passes.increment();
        let left = LeftBehind {
            until_ms: cleaner.tombstones_until_ms.load(Ordering::Relaxed),
            tombstones_below: cleaner.pass.tombstones_below,
            at_ms: cleaner.pass.now_ms,
        };
        self.compaction.left.insert(group, left);
        // A failed pass waits for the next check instead: it would pick the same partition again.
        self.compact();
    }

    /// Returns the clean offsets of the local compacted logs, to report to other nodes.
    pub(super) fn clean_logs(&self) -> Vec<CleanLog> {
        let groups = self.compacted_groups();
        let logs = groups.filter_map(|(group, _)| {
            let replica = self.replicas.get(&group)?.group();
            Some(CleanLog {
                group,
                replica: replica.replica(),
                members_as_of: replica.members_as_of(),
                offset: self.clean_offset(group),
            })
        });
        logs.collect()
    }

    pub(super) fn hear_clean(&mut self, from: NodeId, logs: Vec<CleanLog>) {
        for log in logs {
            // Accept only reports about the sender's own replicas, for groups with a replica on this node.
            if ReplicaId(log.replica).node() == from && self.replicas.contains_key(&log.group) {
                self.compaction.told.insert((log.group, log.replica), log);
            }
        }
    }

    fn compacted_groups(&self) -> impl Iterator<Item = (GroupUid, CompactionConfig)> {
        let topics = self
            .meta()
            .into_iter()
            .flat_map(|meta| meta.catalog.topics.values());
        let least = self.settings.min_insync_replicas;
        topics.flat_map(move |topic| {
            let cleaning = LogConfig::of(topic, least).compaction;
            let groups = topic.partitions.iter().map(|partition| partition.group);
            groups.filter_map(move |group| Some((group, cleaning?)))
        })
    }

    fn candidate(
        &self,
        group: GroupUid,
        cleaning: &CompactionConfig,
        now_ms: i64,
    ) -> Option<Candidate> {
        let replica = self.replicas.get(&group)?;
        // A pass over a damaged log would fail every time and starve other partitions.
        if self.compaction.too_large.contains(&group) || self.damaged.local(group).is_some() {
            return None;
        }
        let pieces: Vec<Segment> = self.index.sealed(group.0).map(piece).collect();
        let may_drop_tombstones = self.compaction.left.get(&group).is_some_and(|left| {
            let is_due = left.until_ms <= now_ms;
            is_due
                && (left.until_ms > left.at_ms
                    || self.tombstones_below(group) > left.tombstones_below)
        });
        let committed = replica.group().committed();
        next_pass(&pieces, committed, cleaning, now_ms, may_drop_tombstones)
    }

    fn begin_pass(&mut self, group: GroupUid, candidate: Candidate, cleaning: CompactionConfig) {
        let seed = uuid::Uuid::new_v4().as_u64_pair();
        let keys = OffsetMap::new(seed, self.compaction.key_bytes);
        self.compaction.running = Some(Running {
            group,
            candidate,
            cleaning,
            cleaner: None,
            since: Instant::now(),
        });
        if candidate.dirty_from > candidate.last_index {
            let below = self.tombstones_below(group);
            let producers = self.remembered_batches(group);
            self.clean(keys, clock::wall_ms(), below, producers);
            return;
        }
        let from = From::Index(candidate.dirty_from);
        let job = Job {
            group,
            plan: self.index.plan(group.0, from, usize::MAX),
            last_index: candidate.last_index,
            keys,
        };
        if self.compaction.jobs.try_send(job).is_err() {
            self.compaction.running = None;
        }
    }

    fn clean(
        &mut self,
        keys: OffsetMap,
        now_ms: i64,
        tombstones_below: i64,
        producers: HashMap<i64, Vec<i64>>,
    ) {
        let Some(running) = &mut self.compaction.running else {
            return;
        };
        running.cleaner = Some(Arc::new(Cleaner {
            pass: Pass {
                keys,
                now_ms,
                delete_retention_ms: running.cleaning.delete_retention_ms,
                tombstones_below,
            },
            end_offset: running.candidate.next_offset,
            producers,
            tombstones_until_ms: AtomicI64::new(i64::MAX),
        }));
        self.order_rewrite(0);
    }

    fn order_rewrite(&mut self, first_index: u64) {
        let Some(running) = &self.compaction.running else {
            return;
        };
        let Some(cleaner) = running.cleaner.clone() else {
            return;
        };
        let order = RewriteRequest {
            group: running.group.0,
            first_index,
            last_index: running.candidate.last_index,
            rewrite: cleaner,
        };
        match self.writer.rewrite(order) {
            // A rewrite starts with a checkpoint.
            Ok(()) => self.maintenance.checkpoint_soon = true,
            Err(_) => self.compaction.running = None,
        }
    }

    fn clean_offset(&self, group: GroupUid) -> i64 {
        let pieces = self.index.sealed(group.0);
        let clean = pieces.take_while(|piece| piece.is_rewritten).last();
        clean.map_or(0, |piece| piece.next_offset as i64)
    }

    /// Returns the offset below which tombstones no longer supersede any record, as far as this node knows.
    fn tombstones_below(&self, group: GroupUid) -> i64 {
        let Some(replica) = self.replicas.get(&group).map(|replica| replica.group()) else {
            return 0;
        };
        let members = replica.members();
        if members.is_joint() {
            return 0;
        }
        let members_as_of = replica.members_as_of();
        let told = |member: u64| match member == replica.replica() {
            true => Some(CleanProgress {
                members_as_of,
                clean_offset: self.clean_offset(group),
            }),
            false => {
                let told = self.compaction.told.get(&(group, member))?;
                Some(CleanProgress {
                    members_as_of: told.members_as_of,
                    clean_offset: told.offset,
                })
            }
        };
        let all = members.voters.iter().chain(&members.learners).copied();
        tombstones_below(all, members_as_of, told)
    }

    /// Returns, per producer, the base offsets of the batches from which its state is recovered.
    fn remembered_batches(&self, group: GroupUid) -> HashMap<i64, Vec<i64>> {
        let Some(State::Records(records)) = self.replicas.get(&group).map(|one| &one.state) else {
            return HashMap::new();
        };
        let producers = records.log().producers().iter();
        producers
            .map(|(id, producer)| {
                let offsets = producer.batches.iter().map(|seen| seen.base_offset);
                (id, offsets.collect())
            })
            .collect()
    }
}

fn piece(piece: SealedPiece) -> Segment {
    Segment {
        first_index: piece.first_index,
        last_index: piece.last_index,
        next_offset: piece.next_offset as i64,
        bytes: piece.bytes,
        max_timestamp: piece.max_ts,
        is_clean: piece.is_rewritten,
    }
}
