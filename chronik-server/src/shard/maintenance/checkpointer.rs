//! Decides when to take a checkpoint, and contributes this shard's part to it.
//!
//! A checkpoint stores the state of all replicas, so that a restart replays only the WAL after it. It also lets the WAL
//! recycle segments, and lets the metadata log be trimmed. It is written as a whole file, which is expensive with many
//! partitions. Most checkpoints are therefore requested by the WAL, after it has grown by enough bytes. This file adds
//! those that are needed because the catalog has changed or the last one is old.
//!
//! Only the first shard begins a checkpoint. `log_io::shared_log` explains how the shards then put it together.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::GroupUid;
use chronik_core::raft::Trim;
use chronik_core::shard::Round;
use chronik_core::tier::{Limits, TierConfig};
use chronik_wal::{MovePolicy, StateParts};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::shard::log_io::LogIo;
use crate::shard::replica::{MetadataReplica, ReplicaTable};
use crate::telemetry::metrics::{Metrics, Visit};

pub(crate) struct Checkpointer {
    /// When the need for a checkpoint was last examined.
    last_attempt: Instant,
    last_started: Instant,
    /// How long changed replicas may go without a checkpoint.
    max_age: Duration,
    /// Bytes of all completed checkpoints.
    written_bytes: u64,
    /// A checkpoint is needed at the next tick, even if no replica has changed.
    is_requested: bool,
    is_running: bool,
    /// The checkpoint to which this shard has yet to contribute.
    pending_round: Option<Round>,
    /// The applied index of the catalog in the latest checkpoint.
    catalog_index: u64,
    /// The metadata log is trimmed once a checkpoint covers this many of its entries.
    snapshot_log_entries: u64,
    segment_bytes: u64,
    /// The catalog from which the latest move policies were taken.
    policy_catalog: Catalog,
    /// The groups whose move policy must be computed again even if their state does not change, because they had
    /// uncommitted entries or were not in the catalog yet.
    open_policies: FxHashSet<GroupUid>,
}

/// How often the need for a checkpoint is examined.
const INTERVAL: Duration = Duration::from_secs(5);
const MAX_AGE: Duration = Duration::from_mins(5);
/// The write rate that checkpoints may use when they are taken only for their age. A small checkpoint is thus taken
/// often, and a large one every [`MAX_AGE`]. Taking one early is worthwhile because damage in the part of the WAL that
/// it covers cannot be mistaken for a torn write.
const AGED_BYTES_PER_S: u64 = 16 << 10;
/// Retention deletes whole cold files, so what a topic retains is spread over at least this many.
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
            pending_round: None,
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

    /// On the first shard, begins a checkpoint if one is needed and possible. The caller must then pass the returned
    /// round to the other shards. On those, it only notes whether they have changes.
    pub(crate) fn begin_if_needed(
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
        let has_changes = is_dirty || log.shared().has_changes();
        // After a crash a node dials its peers at the addresses in the catalog of its checkpoint, so that must be recent.
        let has_new_catalog = catalog_index != self.catalog_index;
        if log.writer().wants_checkpoint() || has_new_catalog || (is_old && has_changes) {
            self.is_requested = true;
        }
        if !self.is_requested || self.is_running || log.has_unsubmitted() {
            return None;
        }

        let round = log.shared().begin_checkpoint(now)?;
        self.is_requested = false;
        self.is_running = true;
        self.last_started = now;
        self.catalog_index = catalog_index;
        self.expect_contribution(round);
        self.contribute(replicas, log);
        Some(round)
    }

    /// Asks again for a checkpoint that was abandoned for a slow shard, or that the WAL rejected.
    pub(crate) fn retry_if_failed(&mut self, log: &LogIo) {
        if self.is_running && log.shared().has_checkpoint_failed() {
            self.is_running = false;
            self.is_requested = true;
        }
    }

    /// Notes that a checkpoint has begun and waits for this shard.
    pub(crate) fn expect_contribution(&mut self, round: Round) {
        self.pending_round = Some(round);
    }

    /// Contributes this shard's changed states, if a checkpoint waits for them. The states include the effects of all
    /// queued WAL tasks, so this waits until those are submitted: otherwise the checkpoint would be ahead of the WAL.
    pub(crate) fn contribute(&mut self, replicas: &mut ReplicaTable, log: &mut LogIo) {
        if !log.has_unsubmitted()
            && let Some(round) = self.pending_round.take()
        {
            let states = replicas.take_dirty_states();
            let policies = self.move_policies(&states, replicas);
            log.contribute_to_checkpoint(round, states, policies);
        }
    }

    /// Handles a checkpoint that has become durable. Its catalog replaces the metadata entries that it covers, so those
    /// are trimmed once there are enough of them.
    pub(crate) fn on_complete(
        &mut self,
        replicas: &ReplicaTable,
        log: &mut LogIo,
        metrics: &Metrics,
    ) {
        self.is_running = false;
        let total = log.writer().stats().checkpoint_bytes;
        let bytes = total - self.written_bytes;
        self.written_bytes = total;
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

    /// Computes the *move policies* that may have changed since the last checkpoint. The WAL keeps the others.
    ///
    /// The WAL knows neither Raft nor topics, so a policy tells it which entries of a group are committed and may move
    /// to cold files, and how large those files may be. A file is never larger than a segment, so that a retention that
    /// is shortened later still frees a small disk.
    fn move_policies(
        &mut self,
        states: &[(u64, StateParts)],
        replicas: &ReplicaTable,
    ) -> Vec<(u64, MovePolicy)> {
        let mut groups = std::mem::take(&mut self.open_policies);
        if let Some(catalog) = replicas.catalog() {
            let before = std::mem::replace(&mut self.policy_catalog, catalog.clone());
            let reconfigured = reconfigured_groups(&before, catalog);
            groups.extend(
                reconfigured
                    .into_iter()
                    .filter(|group| replicas.contains(*group)),
            );
        }

        groups.retain(|group| replicas.visit(*group, Visit::Maintenance).is_some());
        // These were counted as visited when they were encoded.
        groups.extend(states.iter().map(|(group, _)| GroupUid(*group)));

        let mut policies = Vec::new();
        let mut limits_by_topic = FxHashMap::default();
        for group in groups {
            let Some(replica) = replicas.get(group) else {
                continue;
            };

            let limits = match replicas.topic_of(replica) {
                Some((topic, _)) => {
                    let known = limits_by_topic.entry(topic.id);
                    Some(*known.or_insert_with(|| local_limits(topic)))
                }
                None if group == GroupUid::META => Some(Limits::default()),
                None => None,
            };

            let committed = replica.group().trimmable();
            if limits.is_none() || committed < replica.group().last_index() {
                self.open_policies.insert(group);
            }

            if let Some(limits) = limits {
                let per_file = |retention: Option<u64>| Some(retention? / FILES_PER_RETENTION);
                let bytes = per_file(limits.bytes).unwrap_or(u64::MAX);
                let policy = MovePolicy {
                    committed,
                    file_span_ms: per_file(limits.ms),
                    file_bytes: Some(bytes.min(self.segment_bytes)),
                };
                policies.push((group.0, policy));
            }
        }

        policies
    }
}

/// The partitions of the topics whose settings may differ between two catalogs.
fn reconfigured_groups(before: &Catalog, after: &Catalog) -> Vec<GroupUid> {
    if before.version == after.version {
        return Vec::new();
    }

    let has_changed = move |topic: &&Arc<Topic>| {
        before
            .topics
            .get(&topic.name)
            .is_some_and(|old| old.configs != topic.configs || old.defaults != topic.defaults)
    };

    after
        .topics
        .values()
        .filter(has_changed)
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.group)
        .collect()
}

/// What a topic retains on this disk.
fn local_limits(topic: &Topic) -> Limits {
    let config = LogConfig::of(topic);
    let tier = TierConfig::of(topic);
    if tier.trims_locally() {
        tier.local_retention
    } else if config.deletes {
        Limits {
            ms: config.retention_ms,
            bytes: config.retention_bytes,
        }
    } else {
        Limits {
            ms: None,
            bytes: None,
        }
    }
}
