//! Copies the sizes of the replica table and the WAL's statistics into the metrics.

use chronik_wal::Stats;

use crate::shard::replica::ReplicaTable;
use crate::telemetry::metrics::{Metrics, Queue, SegmentState};

pub(crate) fn update(metrics: &Metrics, replicas: &ReplicaTable, stats: &Stats) {
    let leaders = replicas
        .iter()
        .filter(|replica| replica.group().is_leader())
        .count();
    metrics.raft.groups.set_len(replicas.count());
    metrics.raft.leader_count.set_len(leaders);
    metrics
        .raft
        .follower_count
        .set_len(replicas.count() - leaders);
    if let Some(catalog) = replicas.catalog() {
        let level = catalog.feature_level.0;
        metrics.catalog.feature_level.set(level.into());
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
    let wal = &metrics.wal;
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
    wal.defragmented.follow(stats.defragmented_bytes);
    wal.direct_io.set(stats.direct_io.into());
    wal.disk_full.set(stats.disk_full.into());
    metrics.queue.record_depth(Queue::Wal, stats.queue);
    for (state, count) in [
        (SegmentState::Open, stats.segments_unsealed),
        (SegmentState::Sealed, stats.segments_sealed),
        (SegmentState::Sorted, stats.segments_sorted),
        (SegmentState::Pool, stats.pool),
    ] {
        wal.segments.at(state).set(count as i64);
    }
}
