//! Retention of a tiered partition, which has two starts.
//!
//! The *log start offset* is the first offset that consumers can read. It follows `retention.*`, and the leader moves it
//! with a control entry. The *local start* is the first offset on a replica's disk. It follows `local.retention.*`, and
//! each replica moves its own. The records between the two are only in the bucket.

use chronik_fault::injected;

use super::config::TierConfig;
use super::uploader::UploadContext;
use crate::partition::Log;
use crate::raft::RaftGroup;

/// The limits by which a replica trims its own disk. The log start offset does not move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalRetention {
    /// The size to which the local log is trimmed.
    pub bytes: Option<u64>,
    /// Records with an earlier timestamp are trimmed.
    pub oldest_ts: Option<i64>,
    /// No Raft entry above this one is trimmed.
    pub limit_index: u64,
}

/// Returns the limits for trimming the local log, or `None` if the replica keeps everything that it has.
pub fn local_retention(
    group: &RaftGroup,
    log: &Log,
    config: &TierConfig,
    now_ms: i64,
) -> Option<LocalRetention> {
    // A Raft entry may leave the disk only after the committed manifest says that the bucket has it.
    let limit_index = if injected!(TrimBeforeManifest) {
        group.trimmable()
    } else {
        group.trimmable().min(log.manifest().end().index)
    };
    if !config.trims_locally() || limit_index < log.local_start(group.trim()).index {
        return None;
    }

    let limits = config.local_retention;
    Some(LocalRetention {
        bytes: limits.bytes,
        oldest_ts: limits.ms.map(|ms| now_ms.saturating_sub_unsigned(ms)),
        limit_index,
    })
}

/// Returns the offset to which the leader should move the log start, if records in the bucket have expired.
///
/// This covers the records that are only in the bucket. Once there are none, the ordinary retention of the local log
/// takes over.
pub(super) fn plan_trim_offset(context: &UploadContext<'_>) -> Option<i64> {
    let as_of_ms = context.expire_as_of_ms?;
    let log = context.log;
    let log_start = log.start_offset();
    let local_start = log.first_entry_offset();

    let expired_below = if local_start <= log_start {
        log_start
    } else {
        find_end_of_expired_objects(context, as_of_ms)
    };
    let offset = expired_below.min(log.high_watermark()).max(log_start);

    // On a full disk a replica moves its log start without a control entry. The manifest changes only with control
    // entries, so it then still names expired objects, and needs a trim although the offset stays the same.
    let manifest = log.manifest();
    let has_expired_entries = manifest.entries_from(offset).len() < manifest.entries().len();
    if offset > log_start || has_expired_entries {
        Some(offset)
    } else {
        None
    }
}

/// Applies the topic's retention to the manifest entries that begin before the local start, oldest first. Returns the
/// offset after the last expired one. Like a segment in Kafka, an entry expires as a whole.
fn find_end_of_expired_objects(context: &UploadContext<'_>, as_of_ms: i64) -> i64 {
    let manifest = context.log.manifest();
    let limits = context.config.retention;
    let local_start = context.log.first_entry_offset();
    let oldest_ts = limits.ms.map(|ms| as_of_ms.saturating_sub_unsigned(ms));

    let mut remaining_bytes = manifest.bytes().saturating_add(context.backlog_bytes);
    let mut expired_below = 0;
    for entry in manifest.entries() {
        if entry.first_offset() >= local_start {
            break;
        }

        // An entry expires by size only if the log reaches the limit without it.
        remaining_bytes = remaining_bytes.saturating_sub(entry.bytes);
        let exceeds_size = limits.bytes.is_some_and(|limit| remaining_bytes >= limit);
        let is_too_old = oldest_ts.is_some_and(|oldest_ts| entry.max_ts < oldest_ts);
        if !exceeds_size && !is_too_old {
            return expired_below;
        }
        expired_below = entry.next_offset;
    }

    // No record before the local start is left.
    expired_below.max(local_start)
}
