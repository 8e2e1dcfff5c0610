//! Removes old records: by retention time and size, on a DeleteRecords request, and when a coordinator stores a
//! snapshot.
//!
//! The leader decides, and proposes a *control entry* with the new log start offset. Every replica trims its log when
//! that entry commits, so all of them start at the same offset. The same periodic pass also expires idle producer ids,
//! and under `wal.erase_expired` has the WAL erase the records that have expired or were compacted away.
//!
//! An operator may have raised a topic's retention a moment ago, without this node knowing yet. So a pass only *plans*
//! a trim. The trim is executed after the catalog has been confirmed again, and only if the limits are still the same.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::feature::Feature;
use chronik_core::ids::GroupUid;
use chronik_core::partition::Control;
use tokio::sync::oneshot;

use super::passes::FullPass;
use crate::deletion::Permit;
use crate::shard::event::Source;
use crate::shard::log_io::LogIo;
use crate::shard::reads::find_partition;
use crate::shard::replica::{Replica, ReplicaKey, ReplicaTable};
use crate::shard::request::{Ticket, TrimError};
use crate::telemetry::metrics::{Metrics, Visit};

pub(crate) struct Retention {
    last_run: Instant,
    pass: FullPass,
    /// The trims that wait for the next confirmation of the catalog.
    planned: BTreeMap<GroupUid, PlannedTrim>,
    /// The confirmation that `planned` was last compared with.
    confirmed_at: Option<Instant>,
    interval: Duration,
    producer_id_expiration: Duration,
    erases_expired: bool,
}

/// A topic's `retention.ms` and `retention.bytes`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Limits {
    ms: Option<u64>,
    bytes: Option<u64>,
}

struct PlannedTrim {
    replica: ReplicaKey,
    /// The new log start offset.
    offset: i64,
    /// The plan has examined only the records from this offset on, because earlier ones were not on this disk.
    local_start: i64,
    limits: Limits,
    planned_at: Instant,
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
        erases_expired: bool,
    ) -> Retention {
        Retention {
            last_run: Instant::now(),
            pass: FullPass::default(),
            planned: BTreeMap::new(),
            confirmed_at: None,
            interval,
            producer_id_expiration,
            erases_expired,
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

    /// Continues the current pass over all replicas, or begins one. While deletions are paused, the pass stays due.
    pub(crate) fn check_next_replicas(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        wal: &mut LogIo,
    ) {
        let Ok(permit) = replicas.deletion_permit() else {
            return;
        };

        if !self.pass.is_running() {
            self.last_run = now;
        }
        let count = if wal.is_disk_full() {
            FULL_DISK_STEP
        } else {
            STEP
        };

        for group in self.pass.step(replicas, count) {
            // An earlier plan stays, or frequent passes could keep replacing it before it is confirmed.
            if let Some(replica) = replicas.visit(group, Visit::Maintenance)
                && !self.planned.contains_key(&group)
                && let Some(limits) = limits_of(replica, replicas)
                && let Some(trim) = plan_trim(replica, limits, permit, wal)
            {
                self.planned.insert(group, trim);
            }

            if self.erases_expired && !wal.is_disk_full() {
                erase_expired(group, replicas, wal);
            }

            // Expiring producers frees no disk space, so it must not use the reserve of a full disk.
            if !wal.is_disk_full()
                && let Some(control) = self.plan_expiry(group, replicas, permit.now_ms)
            {
                replicas.propose_control(group, Ticket::Unawaited, control, None);
            }
        }
    }

    /// Executes the trims that were planned before the latest confirmation of the catalog.
    pub(crate) fn execute_confirmed_trims(&mut self, replicas: &mut ReplicaTable, wal: &mut LogIo) {
        if self.planned.is_empty() {
            return;
        }
        let Ok(permit) = replicas.deletion_permit() else {
            return;
        };
        if self.confirmed_at.replace(permit.confirmed_at) == Some(permit.confirmed_at) {
            return;
        }

        let confirmed: Vec<PlannedTrim> = self
            .planned
            .extract_if(.., |_, trim| trim.planned_at <= permit.confirmed_at)
            .map(|(_, trim)| trim)
            .collect();
        for trim in confirmed {
            if let Some(replica) = replicas.visit(trim.replica.group, Visit::Maintenance)
                && replica.key() == trim.replica
                && limits_of(replica, replicas) == Some(trim.limits)
                && !has_backfilled_since(replica, &trim)
            {
                execute_trim(trim.replica.group, trim.offset, replicas, wal);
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

/// Returns the limits of a partition's topic, or `None` if retention deletes nothing from it.
fn limits_of(replica: &Replica, replicas: &ReplicaTable) -> Option<Limits> {
    let (topic, _) = replicas.topic_of(replica)?;
    if topic.internal {
        return None;
    }

    let config = LogConfig::of(topic);
    let has_limit = config.retention_ms.is_some() || config.retention_bytes.is_some();
    if !config.deletes || !has_limit {
        return None;
    }
    Some(Limits {
        ms: config.retention_ms,
        bytes: config.retention_bytes,
    })
}

/// Finds the records of a partition that exceed its limits, if this replica is the one to remove them.
fn plan_trim(
    replica: &Replica,
    limits: Limits,
    permit: Permit,
    wal: &LogIo,
) -> Option<PlannedTrim> {
    if !replica.group().is_serving() && !wal.is_disk_full() {
        return None;
    }

    let retention = chronik_wal::Retention {
        bytes: limits.bytes,
        oldest_ts: limits
            .ms
            .map(|ms| permit.now_ms.saturating_sub_unsigned(ms)),
        below_offset: None,
        limit_index: replica.group().trimmable(),
    };
    let trim_point = wal.index().offset_to_keep(replica.uid().0, retention)?;

    Some(PlannedTrim {
        replica: replica.key(),
        offset: trim_point.offset as i64,
        local_start: replica.partition()?.log().first_entry_offset(),
        limits,
        planned_at: Instant::now(),
    })
}

/// Whether the replica has downloaded older records, which the trim would remove although they may not have expired.
fn has_backfilled_since(replica: &Replica, trim: &PlannedTrim) -> bool {
    replica
        .partition()
        .is_some_and(|partition| partition.log().first_entry_offset() < trim.local_start)
}

/// Removes the records of a partition below an offset.
fn execute_trim(group: GroupUid, offset: i64, replicas: &mut ReplicaTable, wal: &mut LogIo) {
    // On a full disk every replica trims its own log without waiting for the leader, whose control entry may be stuck
    // behind records for which the followers have no space.
    let trims_locally = wal.is_disk_full();
    let Some(replica) = replicas.get(group) else {
        return;
    };
    let is_leader = replica.group().is_serving();
    let Some(partition) = replica.partition() else {
        return;
    };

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

/// Starts the erasure deadline for the records that a replica has lost to retention or compaction since the last pass.
fn erase_expired(group: GroupUid, replicas: &mut ReplicaTable, wal: &mut LogIo) {
    let is_compacted = wal.index().clean_offset(group.0) > 0;
    if let Some(partition) = replicas.partition_mut(group)
        && let Some(offset) = partition.take_expired_offset(is_compacted)
    {
        wal.write_erasure(group, offset);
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

    // Records that have expired, or were trimmed below feature level 2, are not erased until a client deletes them. A
    // repeated request adds no entry, because an idle Kafka Streams application repeats its last one for ever.
    let catalog = replicas.catalog();
    let can_erase = catalog.is_some_and(|catalog| catalog.require(Feature::TrimErasure).is_ok());
    let done_below = if can_erase {
        log.deleted_below()
    } else {
        start
    };

    if offset > high_watermark {
        let _ = reply.send(Err(TrimError::AboveHighWatermark(high_watermark)));
    } else if offset <= done_below {
        let _ = reply.send(Ok(start));
    } else {
        let control = if can_erase {
            Control::Delete { offset }
        } else {
            Control::Trim { offset }
        };
        replicas.propose_control(group, Ticket::Trim(reply), control, None);
    }
}

/// Proposes a coordinator's snapshot, which replaces the records below `offset` in its partition. It travels through
/// the log, so every replica has it before it trims those records. The coordinator keeps it far below the size of a
/// WAL segment.
pub(crate) fn keep_state(
    group: GroupUid,
    epoch: i32,
    offset: i64,
    state: Bytes,
    replicas: &mut ReplicaTable,
    metrics: &Metrics,
) {
    metrics.raft.record_snapshot(state.len());
    replicas.propose_control(
        group,
        Ticket::Unawaited,
        Control::Keep { offset, state },
        Some(epoch),
    );
}
