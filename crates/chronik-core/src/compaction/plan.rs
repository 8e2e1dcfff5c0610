//! Decides which partition is due for a compaction pass, and over which part of its log.

/// The part of a log in one WAL segment, which is compacted as a whole or not at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment {
    pub first_index: u64,
    pub last_index: u64,
    /// The offset after its last record.
    pub next_offset: i64,
    pub bytes: u64,
    /// The timestamp of its newest record.
    pub max_timestamp: i64,
    /// Whether a pass has scanned its keys and compacted it.
    pub is_clean: bool,
}

/// A topic's settings for when its partitions are compacted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompactionConfig {
    /// The fraction of a log that may be dirty.
    pub dirty_ratio: f64,
    /// Minimum time that a record stays uncompacted.
    pub min_lag_ms: u64,
    /// Maximum time before dirty records are compacted, however few they are.
    pub max_lag_ms: u64,
    pub delete_retention_ms: i64,
}

/// A compaction pass that is due.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Candidate {
    /// The first entry that no pass has scanned.
    pub dirty_from: u64,
    pub last_index: u64,
    /// The offset after the pass's last record.
    pub next_offset: i64,
    /// The fraction of the log that is dirty.
    pub dirty: f64,
}

/// Returns the next pass over a log, if one is due. `segments` begin at the log start; entries above `committed` are
/// excluded.
pub fn next_pass(
    segments: &[Segment],
    committed: u64,
    config: &CompactionConfig,
    now_ms: i64,
    may_drop_tombstones: bool,
) -> Option<Candidate> {
    let youngest = now_ms.saturating_sub_unsigned(config.min_lag_ms);
    let is_cleanable = |segment: &&Segment| {
        segment.last_index <= committed && (segment.is_clean || segment.max_timestamp <= youngest)
    };
    let reach = segments.iter().take_while(is_cleanable).count();
    let segments = &segments[..reach];
    let last = segments.last()?;
    let clean = segments
        .iter()
        .take_while(|segment| segment.is_clean)
        .count();
    let bytes = |segments: &[Segment]| segments.iter().map(|segment| segment.bytes).sum::<u64>();
    let (clean_bytes, dirty_bytes) = (bytes(&segments[..clean]), bytes(&segments[clean..]));
    let dirty = dirty_bytes as f64 / (clean_bytes + dirty_bytes).max(1) as f64;
    let candidate = Candidate {
        dirty_from: segments
            .get(clean)
            .map_or(last.last_index + 1, |segment| segment.first_index),
        last_index: last.last_index,
        next_offset: last.next_offset,
        dirty,
    };
    if clean == segments.len() {
        // Nothing is dirty, but tombstones that no longer supersede any record may be removed.
        return may_drop_tombstones.then_some(candidate);
    }
    let oldest = now_ms.saturating_sub_unsigned(config.max_lag_ms);
    let is_late = segments[clean..]
        .iter()
        .any(|segment| segment.max_timestamp < oldest);
    (dirty >= config.dirty_ratio || is_late).then_some(candidate)
}

/// One replica's report on the compaction progress of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanProgress {
    /// The Raft membership that the replica knew at the time.
    pub members_as_of: u64,
    /// Below this offset the replica holds no record that is superseded by a newer one below it.
    pub clean_offset: i64,
}

/// Returns the offset below which no member holds a record that a tombstone supersedes, so that no replica could
/// resurrect one. All members must have reported under the same membership, because a member added since then may have
/// received any record.
pub fn tombstones_below(
    members: impl Iterator<Item = u64>,
    members_as_of: u64,
    reported: impl Fn(u64) -> Option<CleanProgress>,
) -> i64 {
    let clean = |member| {
        let counts = reported(member).filter(|reported| reported.members_as_of == members_as_of);
        counts.map_or(0, |reported| reported.clean_offset)
    };
    members.map(clean).min().unwrap_or(0)
}
