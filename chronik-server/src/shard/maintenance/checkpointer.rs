//! Checkpoints of the replicas' state, which bound the replay at startup and allow the metadata log to be trimmed.
//!
//! A checkpoint is a whole file, so most follow the bytes of the log: the WAL asks for those. This file adds the ones
//! that follow time and the catalog.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::ids::GroupUid;
use chronik_core::raft::Trim;
use chronik_core::tier::{Limits, TierConfig};
use chronik_wal::MovePolicy;
use tracing::warn;

use crate::shard::log_io::LogIo;
use crate::shard::replica::{MetadataReplica, Replica, ReplicaTable};
use crate::telemetry::metrics::Metrics;

pub(crate) struct Checkpointer {
    last_attempt: Instant,
    last_started: Instant,
    /// How long changed replicas may go without a checkpoint.
    max_age: Duration,
    /// Bytes of all completed checkpoints.
    written_bytes: u64,
    /// A checkpoint is needed at the next tick, even if no replica has changed.
    is_requested: bool,
    is_running: bool,
    /// The applied index of the catalog in the latest checkpoint.
    catalog_index: u64,
    /// The metadata log is trimmed once a checkpoint covers this many of its entries.
    snapshot_log_entries: u64,
    segment_bytes: u64,
}

/// How often the need for a checkpoint is examined.
const INTERVAL: Duration = Duration::from_secs(5);
const MAX_AGE: Duration = Duration::from_mins(5);
/// What checkpoints that are taken only for their age may write, until they are [`MAX_AGE`] apart. A small one is
/// worth taking early: damage in frames that it covers cannot be mistaken for a torn write.
const AGED_BYTES_PER_S: u64 = 16 << 10;
/// Retention deletes whole cold files, so a file holds at most this part of what a topic retains.
const FILES_PER_RETENTION: u64 = 4;

impl Checkpointer {
    pub(crate) fn new(snapshot_log_entries: u64, segment_bytes: u64) -> Checkpointer {
        Checkpointer {
            last_attempt: Instant::now(),
            last_started: Instant::now(),
            max_age: Duration::ZERO,
            written_bytes: 0,
            is_requested: false,
            is_running: false,
            catalog_index: 0,
            snapshot_log_entries,
            segment_bytes,
        }
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        match self.is_requested {
            true => self.last_attempt,
            false => self.last_attempt + INTERVAL,
        }
    }

    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Starts a checkpoint, if one is needed and possible.
    pub(crate) fn run(&mut self, now: Instant, replicas: &mut ReplicaTable, log: &LogIo) {
        self.last_attempt = now;
        let catalog_index = replicas.metadata().map_or(0, MetadataReplica::applied);
        let is_old = now.saturating_duration_since(self.last_started) >= self.max_age;
        // After a crash a node dials its peers by the catalog of its checkpoint, so that must be recent.
        self.is_requested |= log.writer().wants_checkpoint()
            || catalog_index != self.catalog_index
            || (is_old && replicas.iter().any(Replica::is_dirty));
        // The states reflect all tasks so far, so a task not yet submitted would be missing from the log.
        if !self.is_requested || self.is_running || log.has_unsubmitted() {
            return;
        }
        let policies = move_policies(replicas, self.segment_bytes);
        match log
            .writer()
            .checkpoint(take_dirty_states(replicas), policies)
        {
            Ok(()) => {
                self.is_requested = false;
                self.is_running = true;
                self.last_started = now;
                self.catalog_index = catalog_index;
            }
            Err(rejected) => {
                for (group, _) in rejected.returned {
                    replicas
                        .get_mut(GroupUid(group))
                        .expect("it was just encoded")
                        .mark_dirty();
                }
            }
        }
    }

    /// Takes a final checkpoint, so that the next start has nothing to replay.
    pub(crate) fn run_final(self, replicas: &mut ReplicaTable, log: &LogIo) {
        if let Err(rejected) = log
            .writer()
            .checkpoint(take_dirty_states(replicas), Vec::new())
        {
            warn!(reason = %rejected, "cannot take a final checkpoint; the next start replays the end of the WAL");
        }
    }

    /// The checkpoint is durable: trims the metadata entries that its catalog covers, once there are enough of them.
    pub(crate) fn on_complete(
        &mut self,
        replicas: &ReplicaTable,
        log: &mut LogIo,
        metrics: &Metrics,
    ) {
        self.is_running = false;
        let total = log.writer().stats().checkpoint_bytes;
        let bytes = total - std::mem::replace(&mut self.written_bytes, total);
        self.max_age = Duration::from_secs(bytes / AGED_BYTES_PER_S).min(MAX_AGE);
        let index = self.catalog_index;
        if let Some(replica) = replicas.get(GroupUid::META)
            && index >= replica.group().trim().index + self.snapshot_log_entries
        {
            let term = replica
                .group()
                .term_of(index)
                .expect("an untrimmed entry has a term");
            metrics.raft.record_snapshot(replica.encode().len());
            log.write_trim(replica, Trim { index, term }, 0);
        }
    }
}

fn take_dirty_states(replicas: &mut ReplicaTable) -> Vec<(u64, Bytes)> {
    let state = |replica: &mut Replica| Some((replica.uid().0, replica.take_dirty_state()?));
    replicas.iter_mut().filter_map(state).collect()
}

/// Tells the WAL which entries may move to cold files, and where to cut the files. A file is never longer than a
/// segment, so that a retention that is shortened later still frees a small disk.
fn move_policies(replicas: &ReplicaTable, segment_bytes: u64) -> Vec<(u64, MovePolicy)> {
    let policy = |group: GroupUid, limits: Limits| {
        let part = |retention: Option<u64>| Some(retention? / FILES_PER_RETENTION);
        let bytes = part(limits.bytes);
        let policy = MovePolicy {
            committed: replicas.get(group)?.group().trimmable(),
            file_span_ms: part(limits.ms),
            file_bytes: Some(bytes.unwrap_or(u64::MAX).min(segment_bytes)),
        };
        Some((group.0, policy))
    };
    let mut policies = Vec::from_iter(policy(GroupUid::META, Limits::default()));
    let Some(catalog) = replicas.catalog() else {
        return policies;
    };
    for topic in catalog.topics.values() {
        let config = LogConfig::of(topic, 1);
        let tier = TierConfig::of(topic, catalog.feature_level);
        let limits = match tier.trims_locally() {
            true => tier.local_retention,
            false => Limits {
                ms: config.retention_ms.filter(|_| config.deletes),
                bytes: config.retention_bytes.filter(|_| config.deletes),
            },
        };
        let partitions = topic.partitions.iter();
        policies.extend(partitions.filter_map(|partition| policy(partition.group, limits)));
    }
    policies
}
