//! Checkpoints of the replicas' state, which bound the replay at startup and allow the metadata log to be trimmed.
//!
//! A checkpoint is a whole file, so most follow the bytes of the log: the WAL asks for those. This file adds the ones
//! that follow time and the catalog.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::GroupUid;
use chronik_core::raft::Trim;
use chronik_core::shard::Round;
use chronik_core::tier::{Limits, TierConfig};
use chronik_wal::MovePolicy;
use rustc_hash::{FxHashMap, FxHashSet};

use crate::shard::log_io::LogIo;
use crate::shard::replica::{MetadataReplica, ReplicaTable};
use crate::telemetry::metrics::{Metrics, Visit};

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
    /// The checkpoint that waits for this shard.
    owed: Option<Round>,
    /// The applied index of the catalog in the latest checkpoint.
    catalog_index: u64,
    /// The metadata log is trimmed once a checkpoint covers this many of its entries.
    snapshot_log_entries: u64,
    segment_bytes: u64,
    /// The catalog from which the latest move policies were taken.
    policy_catalog: Catalog,
    /// Groups whose move policy can change although their state does not: they have uncommitted entries, or no topic yet.
    open_policies: FxHashSet<GroupUid>,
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
            owed: None,
            catalog_index: 0,
            snapshot_log_entries,
            segment_bytes,
            policy_catalog: Catalog::default(),
            open_policies: FxHashSet::default(),
        }
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        if self.is_requested {
            self.last_attempt
        } else {
            self.last_attempt + INTERVAL
        }
    }

    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// On the first shard, begins a checkpoint if one is needed and possible. The other shards must then be asked for
    /// their parts.
    pub(crate) fn run(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        log: &mut LogIo,
    ) -> Option<Round> {
        self.last_attempt = now;
        let is_dirty = replicas.has_dirty_states();
        if !replicas.shard().is_first() {
            if is_dirty {
                log.shared().note_changes();
            }
            return None;
        }

        let catalog_index = replicas.metadata().map_or(0, MetadataReplica::applied);
        let is_old = now.saturating_duration_since(self.last_started) >= self.max_age;
        // After a crash a node dials its peers by the catalog of its checkpoint, so that must be recent.
        self.is_requested |= log.writer().wants_checkpoint()
            || catalog_index != self.catalog_index
            || (is_old && (log.shared().has_changes() || is_dirty));
        if !self.is_requested || self.is_running || log.has_unsubmitted() {
            return None;
        }

        let round = log.shared().begin_checkpoint(now)?;
        self.is_requested = false;
        self.is_running = true;
        self.last_started = now;
        self.catalog_index = catalog_index;
        self.owe(round);
        self.contribute(replicas, log);
        Some(round)
    }

    /// Asks again for a checkpoint that was abandoned for a slow shard, or that the WAL rejected.
    pub(crate) fn retry_if_failed(&mut self, log: &LogIo) {
        if self.is_running && log.shared().has_checkpoint_failed() {
            (self.is_running, self.is_requested) = (false, true);
        }
    }

    pub(crate) fn owe(&mut self, round: Round) {
        self.owed = Some(round);
    }

    /// Contributes to a checkpoint that waits for this shard. The states reflect all tasks so far, so a task not yet
    /// submitted would be missing from the log.
    pub(crate) fn contribute(&mut self, replicas: &mut ReplicaTable, log: &mut LogIo) {
        if let Some(round) = self.owed.take_if(|_| !log.has_unsubmitted()) {
            let states = replicas.take_dirty_states();
            let policies = self.move_policies(&states, replicas);
            log.contribute_to_checkpoint(round, states, policies);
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

    /// Tells the WAL which entries may move to cold files, and where to cut the files; it keeps the policies that have not
    /// changed. A file is never longer than a segment, so that a retention that is shortened later still frees a small disk.
    fn move_policies(
        &mut self,
        states: &[(u64, Bytes)],
        replicas: &ReplicaTable,
    ) -> Vec<(u64, MovePolicy)> {
        let mut groups = std::mem::take(&mut self.open_policies);
        if let Some(catalog) = replicas.catalog() {
            let before = std::mem::replace(&mut self.policy_catalog, catalog.clone());
            groups.extend(reconfigured(&before, catalog).filter(|it| replicas.contains(*it)));
        }

        groups.retain(|group| replicas.visit(*group, Visit::Maintenance).is_some());
        // These were counted as visited when they were encoded.
        groups.extend(states.iter().map(|(group, _)| GroupUid(*group)));
        let mut policies = Vec::new();
        let mut topics = FxHashMap::default();
        for group in groups {
            let Some(replica) = replicas.get(group) else {
                continue;
            };

            let limits = match replicas.topic_of(replica) {
                Some((topic, _)) => {
                    let known = topics.entry(topic.id);
                    Some(*known.or_insert_with(|| local_limits(topic, &self.policy_catalog)))
                }
                None => (group == GroupUid::META).then(Limits::default),
            };

            let committed = replica.group().trimmable();
            if limits.is_none() || committed < replica.group().last_index() {
                self.open_policies.insert(group);
            }

            if let Some(limits) = limits {
                let part = |retention: Option<u64>| Some(retention? / FILES_PER_RETENTION);
                let bytes = part(limits.bytes).unwrap_or(u64::MAX);
                let policy = MovePolicy {
                    committed,
                    file_span_ms: part(limits.ms),
                    file_bytes: Some(bytes.min(self.segment_bytes)),
                };
                policies.push((group.0, policy));
            }
        }

        policies
    }
}

/// The partitions of the topics whose settings may differ between two catalogs.
fn reconfigured(before: &Catalog, after: &Catalog) -> impl Iterator<Item = GroupUid> {
    let has_changed = move |topic: &&Arc<Topic>| {
        before.topics.get(&topic.name).is_some_and(|old| {
            before.feature_level != after.feature_level
                || old.configs != topic.configs
                || old.defaults != topic.defaults
        })
    };

    let topics = (before.version != after.version).then(|| after.topics.values());
    let changed = topics.into_iter().flatten().filter(has_changed);
    changed
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.group)
}

/// What a topic retains on this disk.
fn local_limits(topic: &Topic, catalog: &Catalog) -> Limits {
    let config = LogConfig::of(topic, 1);
    let tier = TierConfig::of(topic, catalog.feature_level);
    if tier.trims_locally() {
        tier.local_retention
    } else {
        Limits {
            ms: config.retention_ms.filter(|_| config.deletes),
            bytes: config.retention_bytes.filter(|_| config.deletes),
        }
    }
}
