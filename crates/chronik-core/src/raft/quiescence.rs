//! When a Raft group may be ticked less often, and how it is ticked then.

use chronik_fault::Fault;

use super::RaftGroup;
use crate::hibernation::PeerHealth;

impl RaftGroup {
    /// Returns whether ticks have nothing to do until a message, a proposal or a change in `health` arrives. That is a
    /// leader whose live members have every entry, a follower of a live leader, or a replica that cannot be elected.
    pub fn is_quiescent(&self, health: impl Fn(u64) -> PeerHealth) -> bool {
        let raft = &self.node.raft;
        match raft.leader_id {
            0 => !raft.promotable() || !self.has_live_quorum(health),
            _ if !self.reads.is_idle() => false,
            _ if self.is_leader() => self.is_quiescent_leader(health),
            leader => health(leader) == PeerHealth::Alive,
        }
    }

    /// Sends a heartbeat now, if this replica is the leader.
    pub fn announce_leadership(&mut self) {
        self.node.raft.ping();
    }

    pub(crate) fn set_hibernating(&mut self, is_hibernating: bool) {
        self.is_hibernating = is_hibernating;
    }

    /// The ticks of one heartbeat interval at once. Also frees the buffers that an idle group does not need.
    pub(crate) fn tick_quiescent(&mut self) {
        for _ in 0..self.node.raft.heartbeat_timeout() {
            self.tick();
        }
        let raft = &mut self.node.raft;
        raft.maybe_free_inflight_buffers();
        raft.raft_log.unstable.entries.shrink_to_fit();
        self.unpersisted.shrink_to_fit();
    }

    /// Removes lost peers from the ISR, which slow ticks would do far too late. Returns whether there were any.
    pub(crate) fn remove_from_isr(&mut self, is_lost: impl Fn(u64) -> bool) -> bool {
        if !self.is_leader() {
            return false;
        }

        let me = self.replica();
        let mut has_removed = false;
        for (replica, progress) in self.node.raft.mut_prs().iter_mut() {
            if *replica != me && is_lost(*replica) {
                progress.recent_active = false;
                has_removed |= self.in_sync.remove(*replica);
            }
        }

        has_removed
    }

    fn is_quiescent_leader(&self, health: impl Fn(u64) -> PeerHealth) -> bool {
        let raft = &self.node.raft;
        let last_index = self.last_index();
        if raft.raft_log.committed < last_index || raft.lead_transferee.is_some() {
            return false;
        }

        let mut is_any_down = false;
        for (replica, progress) in raft.prs().iter().filter(|(id, _)| **id != raft.id) {
            let has_everything = progress.matched.min(progress.committed_index) >= last_index
                || self.planted.is(Fault::QuiescentWhileBehind);
            match health(*replica) {
                PeerHealth::Alive | PeerHealth::Stalled => {
                    if !(has_everything && progress.recent_active && self.is_in_sync(*replica)) {
                        return false;
                    }
                }
                PeerHealth::Unknown if !self.is_learner(*replica) => return false,
                PeerHealth::Unknown | PeerHealth::Down | PeerHealth::Lost => is_any_down = true,
            }
        }

        !is_any_down || self.has_live_quorum(health)
    }

    fn has_live_quorum(&self, health: impl Fn(u64) -> PeerHealth) -> bool {
        let may_respond = |voter| voter == self.replica() || !health(voter).is_down();
        self.members().is_majority(may_respond)
    }
}
