//! Decides which records a replica downloads, so that its disk holds what `local.retention.*` says.
//!
//! A replica may begin after records that it should hold: it is new, its partition was restored or recovered, or the
//! topic's config has changed. It then *backfills*: it puts the manifest's objects in front of its log, newest first.
//! What the bucket does not supply, it copies from another replica. Until it is done, it is *incomplete*, and serves those
//! records from the bucket.
//!
//! Raft's trim point never moves back. Backfilled entries are therefore only read, and neither applied nor replicated,
//! so the membership changes and control entries among them have no effect, also if another cluster wrote them.

use super::config::{Limits, TierConfig};
use crate::partition::manifest::Object;
use crate::partition::{LocalStart, Log};

/// The next download of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backfill {
    /// The manifest entry with the records just before the local start. It may be a page.
    pub entry: Object,
    pub local_start: LocalStart,
    /// Records with an earlier timestamp are not wanted.
    pub oldest_ts: Option<i64>,
    /// An estimate of all that the replica has yet to download; never 0.
    pub missing_bytes: u64,
    /// The local log begins inside the entry, and all earlier entries are too old. `local.retention.ms` leaves a log like
    /// that, and after a restart only the bucket can tell whether the records before the local start are too old as well.
    pub may_be_complete: bool,
}

/// What a replica reports about its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Holding {
    pub start: LocalStart,
    /// It has nothing to backfill.
    pub is_complete: bool,
}

/// What the other replicas have of the records that a replica has failed to backfill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRecords {
    /// One of them has some of those records.
    Older,
    /// None has any. The replica is then as good as any other, and waiting for it would only stop the operator from
    /// restarting nodes, which may be what it takes to reach the bucket again.
    NothingOlder,
    /// A replica that has not responded may have some.
    Unknown,
}

impl Backfill {
    /// Returns `None` if the replica, whose log has `local_bytes`, holds all that it should.
    pub fn plan(
        log: &Log,
        local_start: LocalStart,
        local_bytes: u64,
        config: &TierConfig,
        now_ms: i64,
    ) -> Option<Backfill> {
        if Backfill::is_postponed(log, config) {
            return None;
        }

        let limits = Backfill::limits(config);
        let oldest_ts = limits.ms.map(|ms| now_ms.saturating_sub_unsigned(ms));
        let entries = log.remote_entries(log.start_offset());

        let mut missing_bytes: u64 = 0;
        let mut wanted_entries = 0;
        for entry in entries.iter().rev() {
            if oldest_ts.is_some_and(|oldest_ts| entry.max_ts < oldest_ts) {
                break;
            }
            let bytes = estimate_bytes_below(entry, local_start.offset);
            missing_bytes = missing_bytes.saturating_add(bytes);
            wanted_entries += 1;
        }

        // Local retention keeps at least this many bytes, so it does not trim what is downloaded to reach them.
        if let Some(limit) = limits.bytes {
            missing_bytes = missing_bytes.min(limit.saturating_sub(local_bytes));
        }
        if missing_bytes == 0 {
            return None;
        }

        let entry = *entries.last()?;
        let begins_inside_entry = local_start.offset < entry.next_offset;
        Some(Backfill {
            entry,
            local_start,
            oldest_ts,
            missing_bytes,
            may_be_complete: oldest_ts.is_some() && wanted_entries == 1 && begins_inside_entry,
        })
    }

    /// Whether tiering was switched off, and the leader has yet to decide which records remain.
    pub fn is_postponed(log: &Log, config: &TierConfig) -> bool {
        config.drops_remote && log.manifest().is_tiered()
    }

    /// What a replica should hold: the whole log, unless the topic trims locally.
    pub fn limits(config: &TierConfig) -> Limits {
        if config.trims_locally() {
            config.local_retention
        } else {
            Limits::default()
        }
    }

    /// Chooses among the objects of [`Backfill::entry`]. Returns `None` if the next one is too old.
    pub fn choose_object(&self, objects: &[Object]) -> Option<Object> {
        let object = objects
            .iter()
            .rfind(|object| object.first_offset() < self.local_start.offset)?;
        if self.is_too_old(object.max_ts) {
            return None;
        }
        Some(*object)
    }

    /// Compares the local start with the reports of the other replicas. `is_any_silent` says that some are missing.
    pub fn compare_with_peers(&self, reports: &[Holding], is_any_silent: bool) -> PeerRecords {
        let has_older = |peer: &Holding| peer.start.is_before(self.local_start);
        if reports.iter().any(has_older) {
            return PeerRecords::Older;
        }

        // A silent replica need not have more than a complete one. After a cold start without the bucket, no replica knows
        // that it is complete, so one that may be does not wait for a dead node.
        let is_any_complete = self.may_be_complete || reports.iter().any(|peer| peer.is_complete);
        if is_any_silent && !is_any_complete {
            PeerRecords::Unknown
        } else {
            PeerRecords::NothingOlder
        }
    }

    pub fn is_too_old(&self, timestamp: i64) -> bool {
        self.oldest_ts
            .is_some_and(|oldest_ts| timestamp < oldest_ts)
    }
}

/// Assumes records of equal size. The result is at least 1, because an entry that compaction has emptied is needed too.
fn estimate_bytes_below(entry: &Object, offset: i64) -> u64 {
    let all = entry.next_offset.abs_diff(entry.first_offset()).max(1);
    let below = offset.abs_diff(entry.first_offset()).min(all);
    let bytes = u128::from(entry.bytes) * u128::from(below) / u128::from(all);
    (bytes as u64).max(1)
}
