//! What no peer can supply, when an operator's consent covers it, and how the state of a repair is reported.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::ids::NodeId;

/// The state of the repair of one damaged file of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairState {
    Repairing,
    /// The last attempt failed for this reason, and will be repeated.
    Delayed(String),
    /// A new replica is replacing this one.
    Rebuilding,
    Incomplete(Losses),
}

/// What the repair of one file would give up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// The repair needs an operator's consent, even if no offsets are lost.
    pub needs_consent: bool,
    /// In order. Beyond a limit, the last range also covers intact records between lost ones.
    pub offsets: Vec<Range<i64>>,
    /// The nodes that may have a copy, but could not supply it.
    pub waiting_for: BTreeSet<NodeId>,
    /// Entries are missing below the log start offset: trim through this index, after which this offset follows.
    pub obsolete: Option<(u64, i64)>,
}

/// The losses that an operator accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SkipConsent {
    pub offsets: Vec<Range<i64>>,
    /// Even if a replica that does not respond may have a copy.
    pub is_forced: bool,
}

const MAX_RANGES: usize = 16;

impl Losses {
    pub(super) fn add(&mut self, offsets: Range<i64>) {
        let is_full = self.offsets.len() == MAX_RANGES;
        match self.offsets.last_mut() {
            _ if offsets.is_empty() => {}
            Some(last) if is_full || last.end == offsets.start => last.end = offsets.end,
            _ => self.offsets.push(offsets),
        }
    }

    /// Whether the repaired file may replace the damaged one.
    pub fn is_acceptable(&self, consent: Option<&SkipConsent>) -> bool {
        let is_covered = |consent: &SkipConsent| {
            let is_accepted = |lost: &Range<i64>| {
                let mut accepted = consent.offsets.iter();
                accepted.any(|range| range.start <= lost.start && lost.end <= range.end)
            };
            (consent.is_forced || self.waiting_for.is_empty())
                && self.offsets.iter().all(is_accepted)
        };
        self.obsolete.is_none() && (!self.needs_consent || consent.is_some_and(is_covered))
    }
}

impl RepairState {
    /// Whether only an operator can end the damage.
    pub fn is_lost(&self) -> bool {
        matches!(self, RepairState::Incomplete(losses) if losses.waiting_for.is_empty())
    }

    /// Its name in the admin API.
    pub fn name(&self) -> &'static str {
        match self {
            RepairState::Repairing | RepairState::Delayed(_) => "repairing",
            RepairState::Rebuilding => "rebuilding",
            RepairState::Incomplete(_) if self.is_lost() => "lost",
            RepairState::Incomplete(_) => "waiting",
        }
    }

    /// A sentence for operators, with the command to run if they must act. `partition` is `TOPIC/PARTITION`.
    pub fn describe(&self, partition: &str) -> String {
        let losses = match self {
            RepairState::Repairing => return "the repair is in progress".to_owned(),
            RepairState::Delayed(reason) => return format!("the repair will be retried: {reason}"),
            RepairState::Rebuilding => return "a new replica is replacing this one".to_owned(),
            RepairState::Incomplete(losses) => losses,
        };
        let offsets = describe_offsets(&losses.offsets);
        let nodes = losses.waiting_for.iter().map(|node| format!("node {node}"));
        let nodes = nodes.collect::<Vec<_>>().join(", ");
        let command = format!("`chronikctl storage skip {partition}`");

        match (losses.offsets.is_empty(), nodes.is_empty()) {
            (true, true) => {
                format!("no replica is intact, but no records are lost; to go on, run {command}")
            }
            (false, true) => format!("{offsets} are lost; to go on without them, run {command}"),
            (true, false) => format!("waiting for {nodes}, which may have an intact copy"),
            (false, false) => format!("waiting for {nodes}, which may have {offsets}"),
        }
    }
}

/// "offsets 4 to 7, 20 to 20", or "no offsets".
pub fn describe_offsets(offsets: &[Range<i64>]) -> String {
    let ranges: Vec<String> = offsets
        .iter()
        .map(|range| format!("{} to {}", range.start, range.end - 1))
        .collect();
    if ranges.is_empty() {
        "no offsets".to_owned()
    } else {
        format!("offsets {}", ranges.join(", "))
    }
}
