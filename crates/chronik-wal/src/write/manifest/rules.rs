//! Decides, without I/O, which entries are worth a second write.
//!
//! A sealed segment normally stays until retention has emptied it. Four rules move entries to cold files before that: see
//! [`MoveRule`]. They are applied afresh at every checkpoint, which brings the commit indexes, and their result is never
//! stored. A wrong decision therefore costs space or I/O, but no record.

use super::{LogManifest, LogState, SegmentUse, Span};
use crate::limits::{
    GROUP_COST_BYTES, ROUND_MAX_BYTES, SMALL_ENTRY_BYTES, SPAN_MEMORY_BYTES, WASTE_PERCENT,
    WASTE_PERCENT_URGENT, WASTE_PERCENT_WHEN_SHORT,
};
use crate::options::Options;
use crate::record::GroupUid;
use crate::stats::MoveRule;

/// A round for waste waits until it frees this many times its own padding, and this share of the live bytes.
const GAIN_PER_PADDING: u64 = 16;
const GAIN_PERCENT: u64 = 5;

/// The settings that the rules depend on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    segment_bytes: u64,
    keep_bytes: u64,
    max_spans: u64,
}

/// A rule wants the entries of one group moved, up to an index.
#[derive(Debug, Clone, Copy)]
pub(super) struct DueEntries {
    pub(super) rule: MoveRule,
    pub(super) last_index: u64,
}

/// What the rules have found.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Marked {
    /// The bytes of the entries that are due and can move.
    pub(crate) bytes: u64,
    pub(crate) has_waste: bool,
    /// The waste is far beyond its bound, as after the deletion of a large topic.
    pub(crate) is_waste_urgent: bool,
}

/// A count of entries that are due.
#[derive(Debug, Default)]
struct Tally {
    spans: u64,
    bytes: u64,
}

impl Rules {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            segment_bytes: options.segment_bytes,
            keep_bytes: options.keep_bytes.max(options.segment_bytes),
            max_spans: options.index_bytes / SPAN_MEMORY_BYTES,
        }
    }

    /// The window, which holds at least one segment.
    pub(crate) fn keep_bytes(&self) -> u64 {
        self.keep_bytes
    }

    /// The size of a usual round. Every round pads and syncs a file of each group, so few large ones are cheaper.
    pub(crate) fn round_bytes(&self) -> u64 {
        ROUND_MAX_BYTES.min(self.keep_bytes / 4 * 3)
    }

    /// Replaces the manifest's marks with those that the rules call for now.
    pub(crate) fn mark_due(
        &self,
        manifest: &mut LogManifest,
        is_disk_short: bool,
        now_ms: i64,
    ) -> Marked {
        let newest_wasteful = self.find_waste(manifest, is_disk_short);
        let newest_to_erase = manifest.deletions.due_segment(now_ms);
        let mut due = Tally::default();
        for (number, used) in &mut manifest.segments {
            if matches!(used.due, Some(MoveRule::Waste | MoveRule::Erasure)) {
                used.due = None;
            }
            if used.is_movable() && newest_wasteful.is_some_and(|newest| *number <= newest) {
                used.due.get_or_insert(MoveRule::Waste);
            }
            // Waste takes precedence, because only a round for waste may use the reserve of a full disk.
            if used.is_movable() && newest_to_erase.is_some_and(|newest| *number <= newest) {
                used.due.get_or_insert(MoveRule::Erasure);
            }
            if used.due.is_some() {
                due.spans += used.live_spans;
                due.bytes += used.live_bytes;
            }
        }

        manifest.due_groups.clear();
        self.mark_small_batches(manifest, &mut due);
        self.mark_for_memory(manifest, &mut due);

        let dead_bytes: u64 = movable_segments(manifest).map(SegmentUse::dead_bytes).sum();
        let urgent_bytes = percent_of(live_bytes(manifest), WASTE_PERCENT_URGENT);
        Marked {
            bytes: due.bytes.saturating_sub(bytes_behind_damage(manifest)),
            has_waste: newest_wasteful.is_some(),
            is_waste_urgent: dead_bytes > urgent_bytes,
        }
    }

    /// Whether the next checkpoint would mark more segments for their waste.
    pub(crate) fn has_unmarked_waste(&self, manifest: &LogManifest, is_disk_short: bool) -> bool {
        let newest = self.find_waste(manifest, is_disk_short);
        newest.is_some_and(|number| {
            let due = manifest.segments[&number].due;
            matches!(due, None | Some(MoveRule::Erasure))
        })
    }

    pub(crate) fn is_index_full(&self, manifest: &LogManifest) -> bool {
        count_spans(manifest) > self.full_spans()
    }

    /// Moves begin below the budget, because the index goes on growing while they run.
    fn full_spans(&self) -> u64 {
        self.max_spans * 7 / 8
    }

    /// Returns the newest of the segments that must move to bring the waste within its bound. The oldest go first, because
    /// a group's older entries have to move before its newer ones anyway.
    fn find_waste(&self, manifest: &LogManifest, is_disk_short: bool) -> Option<u32> {
        let live_bytes = live_bytes(manifest);
        let groups = count_spans(manifest).min(manifest.groups.len() as u64);
        let min_gain = (groups * GROUP_COST_BYTES * GAIN_PER_PADDING)
            .max(percent_of(live_bytes, GAIN_PERCENT))
            .min(self.round_bytes());
        let allowed = percent_of(live_bytes, WASTE_PERCENT);
        let usual = cover_excess(manifest, allowed, min_gain, SegmentUse::dead_bytes);
        if !is_disk_short {
            return usual;
        }

        // Otherwise a full disk would stay full after the deletion of a fifth of its records. Rounds may be as small as
        // one segment here, so their padding counts against what they free.
        let allowed = percent_of(live_bytes, WASTE_PERCENT_WHEN_SHORT);
        let strict = cover_excess(manifest, allowed, self.segment_bytes / 2, |used| {
            let padding = used.live_spans * GROUP_COST_BYTES;
            used.dead_bytes().saturating_sub(padding)
        });
        usual.max(strict)
    }

    /// Marks what the groups with small entries have behind the window.
    fn mark_small_batches(&self, manifest: &mut LogManifest, due: &mut Tally) {
        let Some(head) = manifest.segments.keys().next_back() else {
            return;
        };
        let mut newest = u64::from(*head).saturating_sub(self.keep_bytes / self.segment_bytes);

        // Once one group needs a round, it takes the oldest part of the window of all of them along.
        let needs_round = manifest.groups.values().any(|group| {
            let is_ready = group.spans.front().is_some_and(|oldest| {
                u64::from(oldest.segment) <= newest
                    && oldest.first_index <= group.cold.policy.committed
            });
            is_ready && group.has_small_entries() && group.damage().is_none()
        });
        if needs_round {
            newest += (self.round_bytes() / self.segment_bytes).saturating_sub(1);
        }

        for (uid, group) in &manifest.groups {
            if !group.has_small_entries() || group.damage().is_some() {
                continue;
            }

            let mut last_index = None;
            for span in &group.spans {
                if u64::from(span.segment) > newest {
                    break;
                }
                due.add_span(span, &manifest.segments[&span.segment]);
                last_index = Some(span.last_index);
            }

            if let Some(last_index) = last_index {
                let rule = MoveRule::SmallBatches;
                manifest
                    .due_groups
                    .insert(*uid, DueEntries { rule, last_index });
            }
        }
    }

    /// Marks the groups with the fewest bytes per span, whose moves free the most memory for the least I/O.
    fn mark_for_memory(&self, manifest: &mut LogManifest, due: &mut Tally) {
        let all_spans = count_spans(manifest);
        if all_spans.saturating_sub(due.spans) <= self.full_spans() {
            return;
        }

        // It goes on below the threshold, so that the next segment does not call for another round.
        let is_enough = |due: &Tally| {
            let left = all_spans.saturating_sub(due.spans);
            let fills_a_round = due.bytes >= self.round_bytes();
            left <= self.max_spans * 3 / 4 || (left <= self.full_spans() && fills_a_round)
        };

        for uid in groups_by_span_size(manifest) {
            let marked = manifest.due_groups.get(&uid);
            let marked_index = marked.map_or(0, |entries| entries.last_index);
            let mut last_index = marked_index;
            for span in &manifest.groups[&uid].spans {
                let used = &manifest.segments[&span.segment];
                if !used.sealed || is_enough(due) {
                    break;
                }
                if span.last_index > marked_index {
                    due.add_span(span, used);
                    last_index = span.last_index;
                }
            }

            if last_index > marked_index {
                let rule = MoveRule::Memory;
                manifest
                    .due_groups
                    .insert(uid, DueEntries { rule, last_index });
            }
            if is_enough(due) {
                return;
            }
        }
    }
}

impl Tally {
    /// Counts a span, unless it was counted with its whole segment.
    fn add_span(&mut self, span: &Span, used: &SegmentUse) {
        if used.due.is_none() {
            self.spans += 1;
            self.bytes += span.bytes;
        }
    }
}

/// If the waste of all segments exceeds `allowed` by more than `min_gain`, returns the segment at which that of the oldest
/// ones adds up to the excess.
fn cover_excess(
    manifest: &LogManifest,
    allowed: u64,
    min_gain: u64,
    waste_of: impl Fn(&SegmentUse) -> u64,
) -> Option<u32> {
    let mut waste: u64 = movable_segments(manifest).map(&waste_of).sum();
    if waste <= allowed + min_gain {
        return None;
    }

    for used in movable_segments(manifest) {
        waste -= waste_of(used);
        if waste <= allowed {
            return Some(used.segment.short_number());
        }
    }
    None
}

/// The groups whose spans can move, beginning with the one that has the fewest bytes per span.
fn groups_by_span_size(manifest: &LogManifest) -> Vec<GroupUid> {
    let mut sizes = Vec::new();
    for (uid, group) in &manifest.groups {
        if !group.spans.is_empty() && group.damage().is_none() {
            sizes.push((group.span_bytes / group.spans.len() as u64, *uid));
        }
    }

    sizes.sort_unstable();
    sizes.into_iter().map(|(_, uid)| uid).collect()
}

/// The entries in due segments that wait for a repair. Slowing producers would not help them.
fn bytes_behind_damage(manifest: &LogManifest) -> u64 {
    manifest
        .groups
        .values()
        .filter(|group| group.damage().is_some())
        .flat_map(|group| &group.spans)
        .filter(|span| manifest.segments[&span.segment].due.is_some())
        .map(|span| span.bytes)
        .sum()
}

fn movable_segments(manifest: &LogManifest) -> impl Iterator<Item = &SegmentUse> {
    manifest.segments().filter(|used| used.is_movable())
}

fn live_bytes(manifest: &LogManifest) -> u64 {
    let in_segments: u64 = manifest.segments().map(|used| used.live_bytes).sum();
    in_segments + manifest.cold_totals.bytes
}

fn count_spans(manifest: &LogManifest) -> u64 {
    manifest.segments().map(|used| used.live_spans).sum()
}

fn percent_of(bytes: u64, percent: u64) -> u64 {
    bytes / 100 * percent
}

impl LogState {
    /// The average is that of all its entries in segments, so that a quiet night does not move a busy day.
    fn has_small_entries(&self) -> bool {
        let (Some(first), Some(last)) = (self.spans.front(), self.spans.back()) else {
            return false;
        };
        let entries = last.last_index - first.first_index + 1;
        self.span_bytes / entries < SMALL_ENTRY_BYTES
    }
}
