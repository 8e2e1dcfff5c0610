//! The history of leader changes and their causes, as far as this node knows. It is bounded and starts empty after
//! every restart.
//!
//! Raft reports only that the leader has changed, not why. So the part that starts an election or a transfer first
//! notes a *cause* for the group, and the next change of its leader is attributed to that cause.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use chronik_core::election::Cause;
use chronik_core::ids::{GroupUid, NodeId};

use crate::clock;

/// One change of a group's leader.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    /// When this node learned of it, by its wall clock.
    pub(crate) at_ms: i64,
    pub(crate) group: GroupUid,
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeId>,
    /// How long this node knew of no leader before the change.
    pub(crate) leaderless: Option<Duration>,
    pub(crate) cause: Option<Cause>,
}

#[derive(Clone, Copy, Debug)]
struct PendingCause {
    cause: Cause,
    since: Instant,
}

/// The most recent leader changes.
#[derive(Debug, Default)]
pub(crate) struct History {
    changes: VecDeque<Change>,
    /// The cause to which each group's next change will be attributed.
    causes: BTreeMap<GroupUid, PendingCause>,
    /// Since when each leaderless group has had no leader.
    leaderless: BTreeMap<GroupUid, Instant>,
}

const MAX_CHANGES: usize = 4096;
/// A cause that has led to no change for this long expires, provided that the group has a leader.
const CAUSE_AGE: Duration = Duration::from_secs(30);

impl History {
    /// Records the cause of a group's next leader change, should there be one.
    pub(crate) fn set_cause(&mut self, group: GroupUid, cause: Cause) {
        let since = Instant::now();
        self.causes.insert(group, PendingCause { cause, since });
    }

    /// Records a cause, unless the group already has one.
    pub(crate) fn set_default_cause(&mut self, group: GroupUid, cause: Cause) {
        if self.cause(group).is_none() {
            self.set_cause(group, cause);
        }
    }

    /// Records that a group has a new term or leader, and returns the change.
    pub(crate) fn record(&mut self, group: GroupUid, term: u64, leader: Option<NodeId>) -> Change {
        let now = Instant::now();
        let cause = self.cause(group);
        let leaderless_since = match leader {
            // If the group was already leaderless, keep the original start time.
            None => {
                self.leaderless.entry(group).or_insert(now);
                None
            }
            Some(_) => self.leaderless.remove(&group),
        };

        // A cause explains the resulting leader, so it is kept until there is one.
        if leader.is_some() {
            self.causes.remove(&group);
        }
        if self.changes.len() == MAX_CHANGES {
            self.changes.pop_front();
        }

        let change = Change {
            at_ms: clock::wall_ms(),
            group,
            term,
            leader,
            leaderless: leaderless_since.map(|since| now - since),
            cause,
        };
        self.changes.push_back(change.clone());
        change
    }

    fn cause(&self, group: GroupUid) -> Option<Cause> {
        let pending = self.causes.get(&group)?;
        let has_leader = !self.leaderless.contains_key(&group);
        if has_leader && pending.since.elapsed() >= CAUSE_AGE {
            return None;
        }
        Some(pending.cause)
    }

    /// Returns all retained changes, oldest first.
    pub(crate) fn changes(&self) -> Vec<Change> {
        self.changes.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupUid = GroupUid(1024);

    #[test]
    fn a_new_leader_is_attributed_to_the_preceding_cause() {
        let mut history = History::default();
        history.set_cause(GROUP, Cause::Suspected(NodeId(1)));
        history.set_default_cause(GROUP, Cause::Leaderless);
        history.record(GROUP, 7, None);
        history.record(GROUP, 8, None);
        history.record(GROUP, 8, Some(NodeId(2)));
        history.record(GROUP, 9, Some(NodeId(3)));

        let changes = history.changes();
        assert_eq!(changes.len(), 4);
        assert_eq!(changes[2].cause, Some(Cause::Suspected(NodeId(1))));
        assert!(changes[2].leaderless.is_some() && changes[0].leaderless.is_none());
        assert_eq!((changes[3].cause, changes[3].leaderless), (None, None));
    }

    #[test]
    fn the_oldest_changes_are_dropped() {
        let mut history = History::default();
        for term in 0..MAX_CHANGES as u64 + 2 {
            history.record(GROUP, term, Some(NodeId(1)));
        }
        let changes = history.changes();
        assert_eq!((changes.len(), changes[0].term), (MAX_CHANGES, 2));
    }
}
