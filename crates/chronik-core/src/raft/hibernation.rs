//! Decides whether a Raft group is idle, which is the condition for its hibernation.

use chronik_fault::injected;

use super::in_sync::InSync;
use super::{Members, Raft, is_learner};

/// What the failure detector and the catalog say about another replica of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerHealth {
    Alive,
    /// Its node responds, but cannot write.
    Stalled,
    /// Its node is unreachable.
    Down,
    /// Its node has been unreachable for as long as a follower may lag, or has a newer incarnation.
    Lost,
    /// Its node has been neither reached nor suspected yet.
    Unknown,
}

impl PeerHealth {
    pub fn is_down(self) -> bool {
        matches!(self, PeerHealth::Down | PeerHealth::Lost)
    }
}

/// Returns whether a leader has nothing to do: its log is committed, and every live member has all entries and knows
/// that they are committed.
pub(super) fn is_leader_idle(
    raft: &Raft,
    in_sync: &InSync,
    health: impl Fn(u64) -> PeerHealth,
) -> bool {
    let last_index = raft.raft_log.last_index();
    if raft.raft_log.committed < last_index || raft.lead_transferee.is_some() {
        return false;
    }

    let mut is_any_down = false;
    for (&replica, progress) in raft.prs().iter() {
        if replica == raft.id {
            continue;
        }

        let has_everything = progress.matched.min(progress.committed_index) >= last_index
            || injected!(HibernatesWhileBehind);
        let is_up_to_date =
            has_everything && progress.recent_active && in_sync.contains(raft.term, replica);
        match health(replica) {
            PeerHealth::Alive | PeerHealth::Stalled if is_up_to_date => {}
            PeerHealth::Alive | PeerHealth::Stalled => return false,
            PeerHealth::Unknown if !is_learner(raft, replica) => return false,
            PeerHealth::Unknown | PeerHealth::Down | PeerHealth::Lost => is_any_down = true,
        }
    }

    // A leader without a quorum must stay awake, so that it steps down in time.
    !is_any_down || has_live_quorum(raft, health)
}

/// Returns whether a majority of the voters may still respond.
pub(super) fn has_live_quorum(raft: &Raft, health: impl Fn(u64) -> PeerHealth) -> bool {
    let members = Members::from_raft(raft.store().conf_state());
    members.is_majority(|voter| voter == raft.id || !health(voter).is_down())
}
