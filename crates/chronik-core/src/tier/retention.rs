//! Retention over two tiers: what a replica may remove from its disk, and how far the log's start moves in the bucket.

use chronik_fault::Fault;

use super::config::TierConfig;
use super::uploader::UploadContext;
use crate::partition::Log;
use crate::raft::RaftGroup;

/// The limits by which a replica trims its own disk. The log start offset stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalRetention {
    pub bytes: Option<u64>,
    pub oldest_ts: Option<i64>,
    /// No entry above this one is trimmed.
    pub limit_index: u64,
}

/// Returns none if the replica keeps everything that it has.
pub fn local_retention(
    group: &RaftGroup,
    log: &Log,
    config: &TierConfig,
    now_ms: i64,
) -> Option<LocalRetention> {
    let limits = config.local_retention;
    let limit_index = if group.planted().is(Fault::TrimBeforeManifest) {
        group.trimmable()
    } else {
        group.trimmable().min(log.manifest().end().index)
    };

    (config.trims_locally() && limit_index > group.trim().index).then(|| LocalRetention {
        bytes: limits.bytes,
        oldest_ts: limits.ms.map(|ms| now_ms.saturating_sub_unsigned(ms)),
        limit_index,
    })
}

/// Returns the offset of a trim entry that the bucket calls for. The retention of local records begins once no record
/// is only in the bucket.
pub(super) fn trim_offset(view: &UploadContext<'_>) -> Option<i64> {
    let log = view.log;
    let manifest = view.log.manifest();
    let start = log.start_offset();
    let local_start = log.first_entry_offset();
    let expired_below = match view.config.drops_remote {
        _ if local_start <= start => start,
        true => local_start,
        false => expired_below(view),
    };
    let offset = expired_below.min(log.high_watermark()).max(start);

    // On a full disk a replica moves its start without an entry, and its manifest does not follow.
    let dooms = manifest.entries_from(offset).len() < manifest.entries().len();
    (offset > start || dooms).then_some(offset)
}

fn expired_below(view: &UploadContext<'_>) -> i64 {
    let manifest = view.log.manifest();
    let limits = view.config.retention;
    let local_start = view.log.first_entry_offset();
    let oldest_ts = limits.ms.map(|ms| view.now_ms.saturating_sub_unsigned(ms));
    let mut left = manifest.bytes().saturating_add(view.backlog_bytes);
    let mut offset = 0;
    for entry in manifest.entries() {
        if entry.first_offset() >= local_start {
            break;
        }
        left = left.saturating_sub(entry.bytes);
        let is_expired = limits.bytes.is_some_and(|bytes| left >= bytes)
            || oldest_ts.is_some_and(|oldest| entry.max_ts < oldest);
        if !is_expired {
            return offset;
        }
        offset = entry.next_offset;
    }

    offset.max(local_start)
}
