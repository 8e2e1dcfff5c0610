//! Copies the state of the replicas and the WAL's statistics to where a scrape reads them without waiting for the shard.

use std::collections::BTreeMap;
use std::time::Instant;

use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_wal::{Index, MoveRule, Stats};

use crate::shard::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::{Metrics, MoveCause, Pool, Queue, SegmentState};

/// Measures the age of reassignments, for which the catalog has no timestamp.
#[derive(Default)]
pub(crate) struct ReassignmentAges {
    catalog_version: u64,
    /// When each unfinished operation was first seen, by the catalog version at which it started.
    first_seen: BTreeMap<u64, Instant>,
}

impl ReassignmentAges {
    pub(crate) fn update(&mut self, metrics: &Metrics, catalog: &Catalog) {
        let now = Instant::now();
        if self.catalog_version != catalog.version {
            self.catalog_version = catalog.version;
            let known = std::mem::take(&mut self.first_seen);
            for (_, _, partition) in catalog.reassigning() {
                let since = known.get(&partition.reassigned_at).copied().unwrap_or(now);
                self.first_seen.insert(partition.reassigned_at, since);
            }
        }

        let oldest = self.first_seen.values().min();
        let seconds = oldest.map_or(0, |since| (now - *since).as_secs());
        metrics
            .replication
            .oldest_reassignment
            .set_unsigned(seconds);
    }
}

/// Publishes the size of a replica, the lag of its followers if it leads, and the ISR of the metadata log.
pub(crate) fn publish_replica(replica: &Replica, replicas: &ReplicaTable, index: &Index) {
    let now = Instant::now();
    let status = replica.status();
    let peers = replica.group().peers();
    let lags = peers.iter().map(|peer| replica.follower_lag(now, peer));
    status.set_follower_lags(lags.filter(|lag| lag.entries > 0).collect());
    status.set_size_bytes(index.bytes(replica.uid().0));
    if replica.uid() == GroupUid::META {
        status.set_lagging(&lagging_metadata_voters(replica, replicas));
    }
}

/// Returns the voters of the metadata group that are out of sync. Only its leader knows them, because unlike the ISR of
/// a partition they are not broadcast.
fn lagging_metadata_voters(metadata: &Replica, replicas: &ReplicaTable) -> Vec<NodeId> {
    let group = metadata.group();
    if !group.is_leader() {
        return Vec::new();
    }
    let Some(catalog) = replicas.catalog() else {
        return Vec::new();
    };

    let mut lagging = catalog.meta_voters.clone();
    for voter in group.members().voters.into_iter().map(ReplicaId) {
        if group.is_in_sync(voter.0) && replicas.is_current_incarnation(voter) {
            lagging.retain(|node| *node != voter.node());
        }
    }
    lagging
}

/// Publishes the shard's counts of replicas. The first shard also publishes the gauges that concern the whole node.
pub(crate) fn publish_shard(
    metrics: &Metrics,
    replicas: &ReplicaTable,
    stats: &Stats,
    max_partitions: u32,
) {
    let leaders = replicas.leader_count();
    metrics.raft.awake_groups.set_len(replicas.awake_count());
    metrics.raft.groups.set_len(replicas.count());
    metrics.raft.leader_count.set_len(leaders);
    metrics
        .raft
        .follower_count
        .set_len(replicas.count() - leaders);
    if !replicas.shard().is_first() {
        return;
    }

    if let Some(catalog) = replicas.catalog() {
        let level = catalog.feature_level.0;
        metrics.catalog.feature_level.set(level.into());
        metrics.pool.usage.at(Pool::Catalog).set(catalog.usage());
        metrics
            .pool
            .usage
            .at(Pool::Partitions)
            .set(catalog.partitions_usage(max_partitions));
        metrics.catalog.topics.set_len(catalog.topics.len());
        metrics
            .catalog
            .recoveries
            .set_len(catalog.recoveries.events().len());
        metrics
            .catalog
            .partitions
            .set_len(catalog.partition_count());
    }

    if let Some(group) = replicas.get(GroupUid::META).map(Replica::group) {
        let metadata = &metrics.metadata;
        metadata.leader.set(group.is_leader().into());
        metadata.term.set_unsigned(group.term());
        metadata.commit_index.set_unsigned(group.committed());
    }
    publish_storage(metrics, stats);
}

fn publish_storage(metrics: &Metrics, stats: &Stats) {
    let wal = &metrics.wal;
    let cold = &metrics.cold;
    wal.bytes.follow(stats.frame_bytes);
    wal.frames.follow(stats.frames);
    wal.records.follow(stats.records);
    wal.syncs.follow(stats.frames);
    wal.sync_latency.set(
        stats.sync_p50_us,
        stats.sync_p99_us,
        stats.sync_max_us,
        stats.sync_total_us,
        stats.frames,
    );
    wal.recycled.follow(stats.recycled);
    wal.checkpoints.follow(stats.checkpoints);
    wal.checkpoint_bytes.follow(stats.checkpoint_bytes);
    wal.size.set_unsigned(stats.wal_bytes);
    wal.window.set_unsigned(stats.keep_bytes);
    wal.backlog.set_unsigned(stats.backlog_bytes);
    wal.dead.set_unsigned(stats.dead_bytes);
    wal.index.set_unsigned(stats.index_bytes);
    wal.index_budget.set_unsigned(stats.index_budget_bytes);
    wal.pinned_segments.set_unsigned(stats.pinned_segments);
    let deletion_age = stats.oldest_deletion_age.unwrap_or_default();
    wal.oldest_deletion.set_unsigned(deletion_age.as_secs());
    wal.erase_within.set_unsigned(stats.erase_within.as_secs());
    cold.files.set_unsigned(stats.cold_files);
    cold.size.set_unsigned(stats.cold_bytes);
    cold.moved.follow(stats.moved_bytes);
    cold.replaced.follow(stats.replaced_bytes);
    cold.rounds.follow(stats.rounds);
    cold.failed_rounds.follow(stats.failed_rounds);
    wal.direct_io.set(stats.direct_io.into());
    wal.disk_full.set(stats.disk_full.into());
    metrics.queue.record_depth(Queue::Wal, stats.queue);

    for (cause, rule) in [
        (MoveCause::Waste, MoveRule::Waste),
        (MoveCause::SmallBatches, MoveRule::SmallBatches),
        (MoveCause::Memory, MoveRule::Memory),
        (MoveCause::Requested, MoveRule::Requested),
        (MoveCause::Erasure, MoveRule::Erasure),
    ] {
        wal.moved.at(cause).follow(stats.moved_for(rule));
    }

    for (state, count) in [
        (SegmentState::Open, stats.segments_unsealed),
        (SegmentState::Sealed, stats.segments_sealed),
        (SegmentState::Pool, stats.pool),
    ] {
        wal.segments.at(state).set(count as i64);
    }
}
