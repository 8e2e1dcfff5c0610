//! Removes old records: by retention time and size, on a DeleteRecords request, and when a coordinator stores a
//! snapshot.
//!
//! The leader decides, and proposes a *control entry* with the new log start offset. Every replica trims its log when
//! that entry commits, so all of them start at the same offset. The same periodic pass also expires idle producer ids.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::ids::GroupUid;
use chronik_core::partition::Control;
use tokio::sync::oneshot;
use tracing::warn;

use super::passes::FullPass;
use crate::clock;
use crate::shard::event::Source;
use crate::shard::log_io::LogIo;
use crate::shard::reads::find_partition;
use crate::shard::replica::ReplicaTable;
use crate::shard::request::{Ticket, TrimError};
use crate::telemetry::metrics::{Metrics, Visit};

pub(crate) struct Retention {
    last_run: Instant,
    pass: FullPass,
    interval: Duration,
    producer_id_expiration: Duration,
    min_insync_replicas: u32,
}

/// On a full disk, passes run more often and take larger steps, to free space sooner.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(2);
/// Replicas of a node that are checked in one tick.
const STEP: usize = 128;
const FULL_DISK_STEP: usize = 2048;

impl Retention {
    pub(crate) fn new(
        interval: Duration,
        producer_id_expiration: Duration,
        min_insync_replicas: u32,
    ) -> Retention {
        Retention {
            last_run: Instant::now(),
            pass: FullPass::default(),
            interval,
            producer_id_expiration,
            min_insync_replicas,
        }
    }

    pub(crate) fn next_deadline(&self, is_disk_full: bool) -> Instant {
        if self.pass.is_running() {
            self.last_run
        } else if is_disk_full {
            self.last_run + self.interval.min(FULL_DISK_INTERVAL)
        } else {
            self.last_run + self.interval
        }
    }

    /// Continues the current pass over all replicas, or begins one.
    pub(crate) fn check_next_replicas(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        wal: &mut LogIo,
    ) {
        if !self.pass.is_running() {
            self.last_run = now;
        }
        let count = if wal.is_disk_full() {
            FULL_DISK_STEP
        } else {
            STEP
        };
        let now_ms = clock::wall_ms();

        for group in self.pass.step(replicas, count) {
            let replica = replicas.visit(group, Visit::Maintenance);
            let topic = replica.and_then(|replica| replicas.topic_of(replica));
            if let Some((topic, _)) = topic
                && !topic.internal
            {
                let config = LogConfig::of(topic, self.min_insync_replicas);
                let max_bytes = config.retention_bytes;
                let oldest_ts = config
                    .retention_ms
                    .map(|ms| now_ms.saturating_sub_unsigned(ms));
                if config.deletes && (max_bytes.is_some() || oldest_ts.is_some()) {
                    trim_partition(group, max_bytes, oldest_ts, replicas, wal);
                }
            }

            // Expiring producers frees no disk space, so it must not use the reserve of a full disk.
            if !wal.is_disk_full()
                && let Some(control) = self.plan_expiry(group, replicas, now_ms)
            {
                replicas.propose_control(group, Ticket::Unawaited, control, None);
            }
        }
    }

    /// Returns the entry that expires producers, if the partition is led here and needs one.
    fn plan_expiry(
        &self,
        group: GroupUid,
        replicas: &ReplicaTable,
        now_ms: i64,
    ) -> Option<Control> {
        let replica = replicas.get(group)?;
        if !replica.group().is_serving() {
            return None;
        }

        let log = replica.partition()?.log();
        let expiration_ms = self.producer_id_expiration.as_millis() as i64;
        let expiry = log
            .producers()
            .plan_expiry(log.high_watermark(), now_ms, expiration_ms)?;
        Some(Control::ExpireProducers(expiry))
    }
}

/// Removes the records of a partition that exceed a size in bytes, or are older than a timestamp.
fn trim_partition(
    group: GroupUid,
    bytes: Option<u64>,
    oldest_ts: Option<i64>,
    replicas: &mut ReplicaTable,
    wal: &mut LogIo,
) {
    // On a full disk every replica trims its own log without waiting for the leader, whose control entry may be stuck
    // behind records for which the followers have no space. That is safe only with the topic's current settings.
    let trims_locally = wal.is_disk_full() && replicas.is_catalog_current();
    let Some(replica) = replicas.get(group) else {
        return;
    };
    let is_leader = replica.group().is_serving();
    if !is_leader && !trims_locally {
        return;
    }
    let Some(partition) = replica.partition() else {
        return;
    };

    let limits = chronik_wal::Retention {
        bytes,
        oldest_ts,
        below_offset: None,
        limit_index: replica.group().trimmable(),
    };

    let Some(trim_point) = wal.index().offset_to_keep(group.0, limits) else {
        return;
    };

    let offset = trim_point.offset as i64;
    if trims_locally {
        wal.trim_below(replica, offset);
    }

    // If the log begins with records that are only in the bucket, those must expire first, and the partition's uploader
    // decides on that.
    let start_offset = partition.log().start_offset();
    let starts_in_bucket = partition.log().first_entry_offset() > start_offset;
    if is_leader && offset > start_offset && !starts_in_bucket {
        replicas.propose_control(group, Ticket::Unawaited, Control::Trim { offset }, None);
    }
}

/// Serves DeleteRecords: proposes a new log start offset, and responds once that is committed. An offset of -1 means
/// the high watermark.
pub(crate) fn delete_records(
    group: GroupUid,
    offset: i64,
    reply: oneshot::Sender<Result<i64, TrimError>>,
    replicas: &mut ReplicaTable,
) {
    let log = match find_partition(group, Source::Leader, replicas) {
        Ok(partition) => partition.log(),
        Err(error) => {
            let _ = reply.send(Err(error.into()));
            return;
        }
    };
    let start = log.start_offset();
    let high_watermark = log.high_watermark();
    let offset = if offset == -1 { high_watermark } else { offset };

    if offset > high_watermark {
        let _ = reply.send(Err(TrimError::AboveHighWatermark(high_watermark)));
    } else if offset <= start {
        let _ = reply.send(Ok(start));
    } else {
        replicas.propose_control(group, Ticket::Trim(reply), Control::Trim { offset }, None);
    }
}

/// Proposes a coordinator's snapshot, which replaces the records below `offset` in its partition. It travels through
/// the log, so every replica has it before it trims those records.
pub(crate) fn keep_state(
    group: GroupUid,
    epoch: i32,
    offset: i64,
    state: Bytes,
    max_bytes: u32,
    replicas: &mut ReplicaTable,
    metrics: &Metrics,
) {
    if state.len() > max_bytes as usize {
        warn!(partition = %replicas.name(group), bytes = state.len(), "the coordinator's snapshot exceeds half of `wal.segment_size`; the partition is not trimmed");
        return;
    }

    metrics.raft.record_snapshot(state.len());
    replicas.propose_control(
        group,
        Ticket::Unawaited,
        Control::Keep { offset, state },
        Some(epoch),
    );
}
