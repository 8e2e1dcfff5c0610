//! Plans, without I/O, the next round of the mover from what is due.
//!
//! A group's log is cold files and then WAL, so all its older entries move with those that are due.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_fault::injected;
use rustc_hash::FxHashSet;

use super::{LogManifest, NO_SEGMENT, SegmentUse, Span};
use crate::limits::{GROUP_COST_BYTES, ROUND_MAX_BYTES, WASTE_PERCENT};
use crate::mover::live::Source;
use crate::mover::{Round, Target};
use crate::record::GroupUid;
use crate::stats::{BytesByRule, MoveRule};

/// The disk space that a round may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    pub(crate) is_disk_full: bool,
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
    /// Segments with due entries that are uncommitted or damaged, or come after such entries.
    pub(crate) pinned_segments: u64,
    /// A group that pins the oldest of them.
    pub(crate) pinned_by: Option<GroupUid>,
    /// Newer commit indexes may release some of them.
    pub(crate) awaits_commit: bool,
}

pub(crate) fn plan(manifest: &mut LogManifest, space: impl FnOnce() -> Space) -> RoundPlan {
    let due = |used: &SegmentUse| used.due.is_some();
    if !manifest.has_wanted
        && manifest.due_groups.is_empty()
        && !manifest.segments.values().any(due)
    {
        return RoundPlan::default();
    }

    let mut groups = manifest.groups.values();
    manifest.has_wanted = groups.any(|group| group.cold.wanted_index > group.moved_index());
    let mut selection = select(manifest, due, Groups::All);
    let mut plan = RoundPlan {
        pinned_segments: selection.pinned.len() as u64,
        pinned_by: selection.pinned.values().next().copied(),
        awaits_commit: selection.awaits_commit,
        ..RoundPlan::default()
    };

    // Rounds go from old to new, and the backlog of a large deletion takes hours. Compaction and repair get every other
    // round meanwhile.
    let mut is_for_wanted = false;
    if manifest.has_wanted && selection.first_omitted.is_some() {
        manifest.is_turn_of_wanted = !manifest.is_turn_of_wanted;
        let wanted = select(manifest, |_| false, Groups::Wanted);
        if manifest.is_turn_of_wanted && !wanted.sources.is_empty() {
            selection = wanted;
            is_for_wanted = true;
        }
    }

    if selection.sources.is_empty() {
        return plan;
    }

    let space = space();
    if space.is_disk_full {
        // The size of the ballast assumes that these rounds are as large as it allows.
        plan.round = round_on_full_disk(manifest, space.reserve_bytes);
    } else if !is_for_wanted && is_waste_behind_dense_segment(manifest) {
        plan.round = round_of_wasteful(manifest, space.usual_bytes);
    }
    if plan.round.is_none() {
        plan.round = round_within(manifest, selection, space.usual_bytes);
    }
    if plan.round.is_none() && !space.is_disk_full {
        plan.round = round_on_full_disk(manifest, space.reserve_bytes);
    }
    plan.lacks_space = plan.round.is_none();
    plan
}

/// Says for which rules a round moves its entries.
pub(crate) fn count_by_rule(manifest: &LogManifest, round: &Round) -> BytesByRule {
    let mut bytes = BytesByRule::default();
    for source in &round.sources {
        let of_segment = manifest.segments[&source.segment.short_number()].due;
        for (uid, span) in &source.spans {
            let rule = match manifest.due_groups.get(uid) {
                Some(due) if span.first_index <= due.last_index => due.rule,
                _ => MoveRule::Requested,
            };
            bytes[of_segment.unwrap_or(rule) as usize] += span.bytes;
        }
    }
    bytes
}

/// The reserve is spent only against waste, and only on a round that frees a segment and so gives the reserve back.
/// Segments with much waste of their own free space soonest. If the older entries of their groups do not fit, whole older
/// segments go first.
fn round_on_full_disk(manifest: &LogManifest, reserve_bytes: u64) -> Option<Round> {
    if let Some(round) = round_of_wasteful(manifest, reserve_bytes) {
        return Some(round);
    }

    let selection = select(manifest, is_due_for_waste, Groups::None);
    round_within(manifest, selection, reserve_bytes)
        .filter(|round| freed_bytes(manifest, round) > 0)
}

/// Returns a round that empties only segments with much waste, if it frees more than it takes. It leaves the other groups of
/// older segments where they are, which may be terabytes that would free nothing.
fn round_of_wasteful(manifest: &LogManifest, disk_bytes: u64) -> Option<Round> {
    let selection = select(manifest, is_wasteful, Groups::None);
    round_within(manifest, selection, disk_bytes)
        .filter(|round| freed_bytes(manifest, round) > round.disk_bytes)
}

fn is_waste_behind_dense_segment(manifest: &LogManifest) -> bool {
    let mut due = manifest.segments().filter(|used| is_due_for_waste(used));
    let has_dense = due.any(|used| !is_wasteful(used));
    has_dense && due.any(is_wasteful)
}

fn is_due_for_waste(used: &SegmentUse) -> bool {
    used.due == Some(MoveRule::Waste)
}

fn is_wasteful(used: &SegmentUse) -> bool {
    is_due_for_waste(used) && used.dead_bytes() > used.live_bytes / 100 * WASTE_PERCENT
}

/// The size of the segments that a round empties.
fn freed_bytes(manifest: &LogManifest, round: &Round) -> u64 {
    let mut bytes = 0;
    for source in &round.sources {
        let entries: u64 = source.spans.iter().map(|(_, span)| span.entries()).sum();
        if entries == manifest.segments[&source.segment.short_number()].live_entries {
            bytes += source.file_bytes;
        }
    }
    bytes
}

/// The groups whose entries are selected even if they are in no target segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Groups {
    None,
    /// Those that compaction or a repair has asked for.
    Wanted,
    /// Also those that a rule has marked.
    All,
}

/// Entries that may move.
#[derive(Debug, Default)]
struct Selection {
    /// By segment number.
    sources: BTreeMap<u32, Vec<(GroupUid, Span)>>,
    bytes: u64,
    /// This segment and the newer ones are left to later rounds.
    first_omitted: Option<u32>,
    pinned: BTreeMap<u32, GroupUid>,
    awaits_commit: bool,
}

impl Selection {
    /// Adds a span, and drops the newest sources that exceed one round. Millions of spans may be due after a deletion, and
    /// the WAL thread must not visit them all for each round.
    fn add_span(&mut self, uid: GroupUid, span: Span) {
        self.sources
            .entry(span.segment)
            .or_default()
            .push((uid, span));
        self.bytes += span.bytes;

        while self.bytes > ROUND_MAX_BYTES
            && self.sources.len() > 1
            && let Some((number, spans)) = self.sources.pop_last()
        {
            self.bytes -= spans.iter().map(|(_, span)| span.bytes).sum::<u64>();
            self.first_omitted = Some(number);
        }
    }
}

/// Selects each group's entries up to its last one in a target segment, as far as they are committed and intact.
fn select(
    manifest: &LogManifest,
    is_target: impl Fn(&SegmentUse) -> bool,
    groups: Groups,
) -> Selection {
    let targets = manifest.segments.iter().filter(|(_, used)| is_target(used));
    let targets: FxHashSet<u32> = targets.map(|(number, _)| *number).collect();

    // Spans are in the order of their segments.
    let oldest = targets.iter().min().copied().unwrap_or(0);
    let newest = targets.iter().max().copied().unwrap_or(0);
    let mut selection = Selection::default();
    for (uid, group) in &manifest.groups {
        let count = group.spans.partition_point(|span| span.segment <= newest);
        let last = group
            .spans
            .range(..count)
            .rev()
            .take_while(|span| span.segment >= oldest || span.segment == NO_SEGMENT)
            .find(|span| targets.contains(&span.segment));
        let mut due_index = 0;
        let mut wanted_index = last.map_or(0, |span| span.last_index);
        if groups == Groups::All
            && let Some(due) = manifest.due_groups.get(uid)
        {
            due_index = due.last_index;
        }
        if groups != Groups::None {
            wanted_index = wanted_index.max(due_index).max(group.cold.wanted_index);
        }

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
            if selection
                .first_omitted
                .is_some_and(|first| span.segment >= first)
            {
                break;
            }

            let is_due = span.first_index <= due_index || targets.contains(&span.segment);
            if span.last_index > limit && is_due {
                selection.pinned.entry(span.segment).or_insert(*uid);
                selection.awaits_commit |= group.damage().is_none();
            }
            if span.first_index <= limit {
                let mut span = *span;
                span.cut_to(span.first_index, span.last_index.min(limit));
                selection.add_span(*uid, span);
            }
        }
    }

    selection
}

/// Makes a round of as many whole sources as fit.
fn round_within(manifest: &LogManifest, selection: Selection, disk_bytes: u64) -> Option<Round> {
    let mut round = Round::default();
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
        if round.disk_bytes + cost > disk_bytes {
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
