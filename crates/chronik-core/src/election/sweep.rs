//! Events that concern many Raft groups, as queues of the groups that have not been visited yet.

use std::collections::BTreeMap;

use super::Cause;
use crate::ids::{GroupUid, NodeId};

/// What a sweep does with each group. Its conditions are checked when the group's turn comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sweep {
    /// Schedules the first campaign after this node's start.
    Startup,
    /// Fails over from a suspected node.
    Suspected(NodeId),
    /// Fails over from the previous process of a node.
    Restarted(NodeId),
    /// Schedules a campaign in a leaderless group, which may have a quorum again.
    Leaderless,
    /// Tells a leader that messages to a node were lost.
    Unreachable(NodeId),
    /// Tells a leader that a node accepts messages again.
    Reachable(NodeId),
    /// Transfers leadership to any other node.
    HandOff(Cause),
    /// Transfers leadership to a node with a better disk.
    LeaveSlowDisk,
    /// Transfers leadership from an incomplete replica to a complete one.
    LeaveIncomplete,
    /// Transfers leadership to the node that an operator chose.
    Requested,
    /// Transfers leadership to the preferred leader.
    Balance,
}

impl Sweep {
    /// Whether it has to wait while too many transfers are in flight.
    pub(super) fn starts_transfers(self) -> bool {
        matches!(
            self,
            Sweep::HandOff(_)
                | Sweep::LeaveSlowDisk
                | Sweep::LeaveIncomplete
                | Sweep::Requested
                | Sweep::Balance
        )
    }
}

/// At most one sweep of each kind is in progress.
#[derive(Default)]
pub(super) struct Sweeps(BTreeMap<Sweep, Pass>);

struct Pass {
    /// In descending order, so that the metadata group is popped first. `None` until the pass begins.
    groups: Option<Vec<GroupUid>>,
    /// The event happened again during this pass. Starting over instead might never reach the last groups.
    repeats: bool,
}

impl Sweeps {
    pub(super) fn start(&mut self, sweep: Sweep) {
        let pass = self.0.entry(sweep).or_insert(Pass {
            groups: None,
            repeats: false,
        });
        pass.repeats = pass.groups.is_some();
    }

    pub(super) fn cancel(&mut self, sweep: Sweep) {
        self.0.remove(&sweep);
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = Sweep> {
        self.0.keys().copied()
    }

    pub(super) fn needs_groups(&self, sweep: Sweep) -> bool {
        self.0.get(&sweep).is_some_and(|pass| pass.groups.is_none())
    }

    pub(super) fn set_groups(&mut self, sweep: Sweep, mut groups: Vec<GroupUid>) {
        groups.sort_unstable_by(|left, right| right.cmp(left));
        if let Some(pass) = self.0.get_mut(&sweep) {
            pass.groups = Some(groups);
        }
    }

    /// Returns the next group of the current pass.
    pub(super) fn pop(&mut self, sweep: Sweep) -> Option<GroupUid> {
        let pass = self.0.get_mut(&sweep)?;
        let groups = pass.groups.as_mut()?;
        let group = groups.pop();
        if groups.is_empty() {
            if std::mem::take(&mut pass.repeats) {
                pass.groups = None;
            } else {
                self.cancel(sweep)
            }
        }

        group
    }
}
