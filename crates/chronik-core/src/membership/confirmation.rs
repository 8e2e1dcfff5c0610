//! The ReadIndex rounds in the metadata group with which a node confirms that its copy of the catalog is current.

use crate::catalog::Catalog;
use crate::deletion::{CatalogState, RECONFIRM_AFTER};
use crate::raft::RaftGroup;
use crate::time::Time;

/// All methods take the node's replica of the metadata group.
#[derive(Debug)]
pub struct Confirmation<T> {
    /// When the latest completed round was requested.
    confirmed_at: Option<T>,
    pending: Option<PendingRound<T>>,
}

/// A round that has not completed yet. Raft repeats it until it does.
#[derive(Debug)]
struct PendingRound<T> {
    round: u64,
    requested_at: T,
}

impl<T> Default for Confirmation<T> {
    fn default() -> Self {
        Confirmation {
            confirmed_at: None,
            pending: None,
        }
    }
}

impl<T: Time> Confirmation<T> {
    /// Has the leader confirm the catalog again, if that is due. Returns whether the replica must be drained.
    pub fn request(&mut self, raft: &mut RaftGroup, now: T) -> bool {
        // No other replica can have committed anything.
        if raft.is_sole_voter() && raft.is_serving() {
            self.confirmed_at = Some(now);
            self.pending = None;
            return false;
        }

        let is_recent = self
            .confirmed_at
            .is_some_and(|confirmed_at| now < confirmed_at + RECONFIRM_AFTER);
        if is_recent || self.pending.is_some() {
            return false;
        }

        self.pending = Some(PendingRound {
            round: raft.read_index(),
            requested_at: now,
        });
        true
    }

    pub fn on_read_confirmed(&mut self, round: u64) {
        if let Some(completed) = self.pending.take_if(|pending| pending.round <= round) {
            self.confirmed_at = Some(completed.requested_at);
        }
    }

    /// Returns how sure the node can be that `catalog` is current. It is the result of the entries up to `applied`.
    pub fn state(&self, raft: &RaftGroup, catalog: &Catalog, applied: u64) -> CatalogState<T> {
        CatalogState {
            confirmed_at: self.confirmed_at,
            is_applied: is_applied(raft, applied),
            is_sole_member: catalog.nodes.len() <= 1,
        }
    }
}

/// Whether the metadata group has a leader, and this node has applied an entry of that leader's term, everything that was
/// committed when it started, and everything that it has received since.
fn is_applied(raft: &RaftGroup, applied: u64) -> bool {
    let leadership = raft.leadership();
    leadership.leader != 0
        && !raft.awaits_confirmation()
        && raft.term_of(applied) == Some(leadership.term)
        && raft.is_caught_up()
        // Only committed entries are applied, so the commit index is at the last index too.
        && applied == raft.last_index()
}
