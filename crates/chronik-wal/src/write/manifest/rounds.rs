//! Decides, without I/O, which segments are due to leave the WAL and which entries a round moves.
//!
//! A segment stays due until it is empty. A group's log is cold files and then WAL, so all its older entries move with
//! those in a due segment.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_fault::injected;
use rustc_hash::{FxHashMap, FxHashSet};

use super::{LogManifest, SegmentUse, Span};
use crate::limits::{
    BLOCK_BYTES, ROUND_MAX_BYTES, SPARSE_PERCENT, SPARSE_PERCENT_WHEN_FULL, WINDOW_MAX_SPANS,
};
use crate::mover::live::Source;
use crate::mover::{Round, Target};
use crate::record::GroupUid;

/// What a round costs for each group besides its entries: padding to a sector, and at first a directory.
const GROUP_COST_BYTES: u64 = BLOCK_BYTES as u64;

/// Sparse segments are drained once that frees this many times the padding of the round.
const SPARSE_GAIN_PER_PADDING: u64 = 16;

/// How much leaves the WAL when it exceeds its bound. Every round pads each group's file, so few large ones are cheaper.
pub(crate) fn round_bytes(keep_bytes: u64) -> u64 {
    ROUND_MAX_BYTES.min(keep_bytes / 4 * 3)
}

/// The result of [`mark_oldest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Window {
    WithinBound,
    Marked,
    /// The oldest segments are newer than the commit indexes of the last checkpoint.
    NeedsCheckpoint,
}

/// The segments that count toward the bound of the WAL: neither dead nor due.
fn window(manifest: &LogManifest) -> impl Iterator<Item = &SegmentUse> {
    let segments = manifest.segments.values();
    segments.filter(|used| !used.is_due && (!used.sealed || used.live_spans > 0))
}

pub(crate) fn window_bytes(manifest: &LogManifest) -> u64 {
    window(manifest).map(|used| used.file_bytes).sum()
}

/// Marks a round's worth of the oldest segments if the WAL exceeds its bound.
pub(crate) fn mark_oldest(manifest: &mut LogManifest, keep_bytes: u64, covered_lsn: u64) -> Window {
    let spans: u64 = window(manifest).map(|used| used.live_spans).sum();
    if window_bytes(manifest) <= keep_bytes && spans <= WINDOW_MAX_SPANS {
        return Window::WithinBound;
    }

    let mut oldest = Vec::new();
    let mut bytes = 0;
    for used in window(manifest).take_while(|used| used.sealed) {
        bytes += used.file_bytes;
        if bytes > round_bytes(keep_bytes) && !oldest.is_empty() {
            break;
        }
        if used.last_lsn > covered_lsn {
            return Window::NeedsCheckpoint;
        }
        oldest.push(used.segment.short_number());
    }

    mark(manifest, oldest);
    Window::Marked
}

/// Marks the mostly dead segments, once that pays off. Short retention leaves a few of them at the end of the log all the
/// time; they die before they amount to 30 % of the live bytes, so they are never copied.
pub(crate) fn mark_sparse(manifest: &mut LogManifest, covered_lsn: u64, is_disk_full: bool) {
    let sparse = Vec::from_iter(
        window(manifest)
            .filter(|used| used.last_lsn <= covered_lsn && used.is_sparse(is_disk_full)),
    );
    let gain: u64 = sparse
        .iter()
        .map(|used| used.file_bytes - used.live_bytes)
        .sum();
    let spans: u64 = sparse.iter().map(|used| used.live_spans).sum();
    let padding = spans.min(manifest.groups.len() as u64) * GROUP_COST_BYTES;
    let live: u64 = window(manifest).map(|used| used.live_bytes).sum();
    let pays_off = if is_disk_full {
        gain > 2 * padding
    } else {
        gain >= SPARSE_GAIN_PER_PADDING * padding && gain >= live / 10 * 3
    };
    if pays_off {
        let numbers = sparse.iter().map(|used| used.segment.short_number());
        let numbers = numbers.collect();
        mark(manifest, numbers);
    }
}

pub(crate) fn mark(manifest: &mut LogManifest, numbers: Vec<u32>) {
    for number in numbers {
        if let Some(used) = manifest.segments.get_mut(&number) {
            used.is_due = true;
        }
    }
}

impl SegmentUse {
    pub(super) fn is_sparse(&self, is_disk_full: bool) -> bool {
        let percent = if is_disk_full {
            SPARSE_PERCENT_WHEN_FULL
        } else {
            SPARSE_PERCENT
        };
        self.sealed && self.live_spans > 0 && self.live_bytes * 100 < self.file_bytes * percent
    }
}

/// The disk space that a round may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    pub(crate) usual_bytes: u64,
    /// For a round that leads to more free space.
    pub(crate) reserve_bytes: u64,
}

/// The next round, and what keeps segments from being freed.
#[derive(Debug, Default)]
pub(crate) struct RoundPlan {
    pub(crate) round: Option<Round>,
    /// There are entries to move, but no space for them.
    pub(crate) lacks_space: bool,
    /// Due segments that hold uncommitted or damaged entries, or entries after those.
    pub(crate) pinned_segments: u64,
    /// A group that pins the oldest of them.
    pub(crate) pinned_by: Option<GroupUid>,
    /// Newer commit indexes may release some of them.
    pub(crate) awaits_commit: bool,
}

pub(crate) fn plan(manifest: &mut LogManifest, space: impl FnOnce() -> Space) -> RoundPlan {
    let due = |used: &SegmentUse| used.is_due;
    if !manifest.has_wanted && !manifest.segments.values().any(due) {
        return RoundPlan::default();
    }

    let mut groups = manifest.groups.values();
    manifest.has_wanted = groups.any(|group| group.cold.wanted_index > group.moved_index());
    let manifest = &*manifest;
    let selection = select(manifest, due, true);
    let mut plan = RoundPlan {
        pinned_segments: selection.pinned.len() as u64,
        pinned_by: selection.pinned.values().next().copied(),
        awaits_commit: selection.awaits_commit,
        ..RoundPlan::default()
    };

    if !selection.sources.is_empty() {
        let space = space();
        plan.round = round_within(manifest, selection, space.usual_bytes)
            .or_else(|| round_on_full_disk(manifest, space.reserve_bytes));
        plan.lacks_space = plan.round.is_none();
    }
    plan
}

/// Moving a full segment gains nothing, so the reserve is spent only on the way to a sparse one. If the older entries of
/// its groups do not fit, whole older segments go first, each of which gives its space back.
fn round_on_full_disk(manifest: &LogManifest, reserve_bytes: u64) -> Option<Round> {
    let is_sparse = |used: &SegmentUse| used.is_due && used.is_sparse(true);
    let sparse = manifest.segments.values().filter(|used| is_sparse(used));
    let newest_lsn = sparse.map(|used| used.last_lsn).max()?;
    let frees_a_segment = |round: &Round| {
        let mut left = FxHashMap::default();
        round.sources.iter().any(|source| {
            let number = source.segment.short_number();
            let left = left.entry(number);
            let left = left.or_insert(manifest.segments[&number].live_entries);
            *left -= source
                .spans
                .iter()
                .map(|(_, span)| span.entries())
                .sum::<u64>();
            *left == 0
        })
    };

    let round_of = |is_target: &dyn Fn(&SegmentUse) -> bool| {
        let selection = select(manifest, is_target, false);
        round_within(manifest, selection, reserve_bytes).filter(frees_a_segment)
    };
    round_of(&is_sparse).or_else(|| round_of(&|used| used.last_lsn <= newest_lsn))
}

/// Entries that may move.
#[derive(Debug, Default)]
struct Selection {
    /// By segment number.
    sources: BTreeMap<u32, Vec<(GroupUid, Span)>>,
    pinned: BTreeMap<u32, GroupUid>,
    awaits_commit: bool,
}

/// Selects each group's entries up to its last one in a target segment, as far as they are committed and intact.
fn select(
    manifest: &LogManifest,
    is_target: impl Fn(&SegmentUse) -> bool,
    with_wanted: bool,
) -> Selection {
    let targets = manifest.segments.iter().filter(|(_, used)| is_target(used));
    let targets: FxHashSet<u32> = targets.map(|(number, _)| *number).collect();

    // Spans are in the order of their segments.
    let newest = targets.iter().max().copied().unwrap_or(0);
    let mut selection = Selection::default();
    for (uid, group) in &manifest.groups {
        let spans = group.spans.iter().take_while(|span| span.segment <= newest);
        let last = spans.filter(|span| targets.contains(&span.segment)).last();
        let wanted_index = if with_wanted {
            group.cold.wanted_index
        } else {
            0
        };
        let wanted_index = wanted_index.max(last.map_or(0, |span| span.last_index));
        let committed = if injected!(UncommittedMoved) {
            group.state.last_index
        } else {
            group.cold.policy.committed
        };
        let limit = group.damage().map_or(committed, |damage| damage.index - 1);

        for span in &group.spans {
            if span.first_index > wanted_index || !manifest.segments[&span.segment].sealed {
                break;
            }
            if span.last_index > limit && targets.contains(&span.segment) {
                selection.pinned.entry(span.segment).or_insert(*uid);
                selection.awaits_commit |= group.damage().is_none();
            }
            if span.first_index <= limit {
                let mut span = *span;
                span.cut_to(span.first_index, span.last_index.min(limit));
                let source = selection.sources.entry(span.segment);
                source.or_default().push((*uid, span));
            }
        }
    }

    selection
}

/// Makes a round of as many whole sources as fit.
fn round_within(manifest: &LogManifest, selection: Selection, disk_bytes: u64) -> Option<Round> {
    let mut round = Round::default();
    let mut entry_bytes = 0;
    for (number, spans) in selection.sources {
        let bytes: u64 = spans.iter().map(|(_, span)| span.bytes).sum();
        let new = Vec::from_iter(
            spans
                .iter()
                .map(|(uid, _)| uid)
                .filter(|uid| !round.targets.contains_key(uid)),
        );

        let sectors = new.len()
            + new
                .iter()
                .filter(|uid| manifest.groups[uid].cold.files.is_empty())
                .count();
        let cost = bytes + sectors as u64 * GROUP_COST_BYTES;
        entry_bytes += bytes;

        let is_long = entry_bytes > ROUND_MAX_BYTES && !round.sources.is_empty();
        if is_long || round.disk_bytes + cost > disk_bytes {
            break;
        }

        round.disk_bytes += cost;
        for uid in new {
            let group = &manifest.groups[uid];
            let target = Target {
                install_lsn: group.state.install_lsn,
                policy: group.cold.policy,
                resumed: group.open_file().cloned(),
            };
            round.targets.insert(*uid, target);
        }

        let used = &manifest.segments[&number];
        round.sources.push(Source {
            segment: Arc::clone(&used.segment),
            file_bytes: used.file_bytes,
            spans,
        });
    }

    if round.sources.is_empty() {
        return None;
    }

    Some(round)
}
