//! Decides whether a node has been without contact to the metadata quorum for too long to count as ready.
//!
//! An orchestrator stops one node only while all others are ready. A node that is cut off adds to no majority, so it must
//! not be ready. It cannot tell whether the others have a quorum without it, and need not: if they have none, no further
//! node should be stopped either.

use std::time::Duration;

use super::Liveness;
use crate::ids::ReplicaId;
use crate::raft::RaftGroup;
use crate::time::Time;

/// Measures for how long the contact has been missing.
pub struct QuorumContact<T> {
    timeout: Duration,
    missing_since: Option<T>,
}

impl<T: Time> QuorumContact<T> {
    /// `timeout` must be longer than an ordinary election of the metadata leader.
    pub fn new(timeout: Duration) -> Self {
        QuorumContact {
            timeout,
            missing_since: None,
        }
    }

    /// Looks at the local replica of the metadata group, and returns whether the contact has been missing for the whole
    /// timeout. The caller repeats this periodically.
    pub fn check_lost(&mut self, now: T, metadata: &RaftGroup, liveness: &Liveness<T>) -> bool {
        let has_leader = metadata.leadership().leader != 0;
        // A learner has no election timeout, and so still knows a leader that has stepped down for lack of a quorum.
        let reaches_majority = metadata
            .members()
            .is_majority(|voter| !liveness.is_suspected(ReplicaId(voter).node()));

        self.record(now, has_leader && reaches_majority)
    }

    pub(super) fn record(&mut self, now: T, has_contact: bool) -> bool {
        if has_contact {
            self.missing_since = None;
            return false;
        }

        now >= *self.missing_since.get_or_insert(now) + self.timeout
    }
}
