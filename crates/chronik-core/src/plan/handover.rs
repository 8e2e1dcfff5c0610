//! Decides whether a reassignment may drop a replica of a partition that has objects in the bucket.
//!
//! A replica that Raft considers caught up may still lack older records, which it backfills. If the
//! bucket has lost them, the leaving replica may have the last copy. So that replica stays until each remaining voter
//! holds what `local.retention.*` says, or at least all that the leaving one has.
//!
//! A leaving voter that is down should be replaced soon, but it may only be restarting. It is dropped as soon as one
//! remaining voter has all records. Remaining voters that are down are not waited for.

use std::collections::BTreeMap;

use super::membership::{LeaderView, Step, Target};
use crate::raft::Change;
use crate::tier::Holding;

/// The replicas whose disks the leader compares before it takes a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    pub leaving: u64,
    pub is_leaving_down: bool,
    pub remaining: Vec<u64>,
}

/// Why the leaving replica has to stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverWait {
    pub leaving: u64,
    /// The first offset on its disk, unless it did not respond.
    pub first_offset: Option<i64>,
    /// A remaining replica that is not known to have those records.
    pub lacking: u64,
}

impl Handover {
    /// Returns `None` if the step gives up no replica, or only a learner that is down.
    pub fn of(step: &Step, view: &LeaderView, target: &Target) -> Option<Handover> {
        let changes: &[Change] = match step {
            Step::Propose(changes) => changes,
            Step::TransferLeadership => &[],
        };

        // A leader is replaced in three steps: a promotion, a transfer and its removal. The first one waits already,
        // so that the group does not spend the backfill with an even number of voters.
        let is_leader_staying =
            target.voters.contains(&view.leader) || target.learners.contains(&view.leader);
        let leaving = match changes {
            [.., Change::Remove(replica)] => *replica,
            [] | [Change::Voter(_)] if !is_leader_staying => view.leader,
            _ => return None,
        };
        let is_leaving_down = !view.is_available(leaving);
        if is_leaving_down && !view.members.voters.contains(&leaving) {
            return None;
        }

        let mut remaining = view.members.voters_after(changes);
        remaining.retain(|voter| target.voters.contains(voter) && view.is_available(*voter));
        Some(Handover {
            leaving,
            is_leaving_down,
            remaining,
        })
    }

    /// Returns `None` if the step may be taken. `reports` lacks the replicas that did not respond, and has `None` for
    /// those without a log.
    pub fn find_wait(&self, reports: &BTreeMap<u64, Option<Holding>>) -> Option<HandoverWait> {
        let first_offset = match reports.get(&self.leaving) {
            Some(Some(holding)) => Some(holding.start.offset),
            Some(None) => return None,
            None => None,
        };

        let has_records = |replica: &u64| {
            let Some(Some(holding)) = reports.get(replica) else {
                return false;
            };
            holding.is_complete || first_offset.is_some_and(|first| holding.start.offset <= first)
        };
        if self.is_leaving_down && self.remaining.iter().any(has_records) {
            return None;
        }

        let lacking = self
            .remaining
            .iter()
            .find(|replica| !has_records(replica))?;
        Some(HandoverWait {
            leaving: self.leaving,
            first_offset,
            lacking: *lacking,
        })
    }
}
