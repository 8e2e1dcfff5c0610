//! Chooses the follower to which a leader transfers its leadership.

use std::cmp::Reverse;

use super::disks::Disks;
use super::priority::position_in;
use super::{Host, Liveness, LocalReplica};
use crate::ids::{GroupUid, NodeId, ReplicaId};
use crate::raft::{Peer, RaftGroup};
use crate::time::Time;

/// The state on which the choice depends.
pub(super) struct TransferTargets<'a, T, H> {
    pub(super) host: &'a H,
    pub(super) liveness: &'a Liveness<T>,
    pub(super) disks: &'a Disks<T>,
    pub(super) maintenance: &'a [NodeId],
    pub(super) max_lag: u64,
}

impl<T: Time, H: Host> TransferTargets<'_, T, H> {
    /// Returns the voter on a node, if it is alive, healthy and almost caught up, so that it can take over immediately.
    pub(super) fn ready_on(&self, replica: LocalReplica<'_>, node: NodeId) -> Option<u64> {
        let raft = replica.raft;
        let mut voters = raft.members().voters.into_iter();
        let to = voters.find(|voter| ReplicaId(*voter).node() == node)?;
        let is_ready = to != raft.replica()
            && raft.is_in_sync(to)
            && raft
                .peers()
                .iter()
                .any(|peer| peer.replica == to && peer.matched + self.max_lag >= raft.last_index())
            && self.liveness.is_alive(node)
            && self.liveness.is_eligible(node)
            && !self.host.is_damaged_on(node, raft.uid())
            && !replica.is_more_complete_than(node)
            && self.host.is_current_incarnation(ReplicaId(to));
        if is_ready { Some(to) } else { None }
    }

    /// Returns the highest-priority voter that is ready and not in maintenance.
    pub(super) fn ready_in_service(&self, replica: LocalReplica<'_>) -> Option<u64> {
        let mut order = replica.priority();
        if replica.raft.uid() == GroupUid::META {
            // Its assignment does not follow the changes of its voters.
            let voters = replica.raft.members().voters.into_iter();
            order.extend(voters.map(|voter| ReplicaId(voter).node()));
        }

        order.retain(|node| !self.maintenance.contains(node));
        order
            .into_iter()
            .find_map(|node| self.ready_on(replica, node))
    }

    /// Returns the highest-priority voter that is ready and complete.
    pub(super) fn ready_and_complete(&self, replica: LocalReplica<'_>) -> Option<u64> {
        let mut order = replica.priority();
        order.retain(|node| !replica.incomplete.contains(node));
        order.sort_by_key(|node| self.maintenance.contains(node));
        order
            .into_iter()
            .find_map(|node| self.ready_on(replica, node))
    }

    /// Returns the highest-priority voter that is ready and has the entry that is damaged on the leader. A transfer
    /// blocks writes until its target has caught up, which it cannot do across a damaged entry.
    pub(super) fn ready_with_entry(&self, replica: LocalReplica<'_>, index: u64) -> Option<u64> {
        let peers = replica.raft.peers();
        let has_entry = |to: &u64| {
            let mut peers = peers.iter();
            peers.any(|peer| peer.replica == *to && peer.matched >= index)
        };
        let mut order = replica.priority();
        order.sort_by_key(|node| self.maintenance.contains(node));
        order
            .into_iter()
            .filter_map(|node| self.ready_on(replica, node))
            .find(has_entry)
    }

    /// Returns the live voter with the longest log. One that cannot write, is damaged, is being removed, is
    /// incomplete, is in maintenance or has a slow disk is chosen only if there is no other.
    pub(super) fn best_available(&self, replica: LocalReplica<'_>) -> Option<u64> {
        self.best_among(replica, |_| true)
    }

    /// Like [`TransferTargets::best_available`], but only a voter that has a clearly better disk than the leader, and has
    /// caught up. A slow leader still commits, whereas a transfer blocks writes until its target has every entry.
    pub(super) fn best_with_better_disk(&self, replica: LocalReplica<'_>) -> Option<u64> {
        let leader = ReplicaId(replica.raft.replica()).node();
        self.best_among(replica, |peer| {
            let node = ReplicaId(peer.replica).node();
            self.liveness.is_eligible(node)
                && self.disks.is_better(node, leader)
                && self.has_caught_up(replica.raft, peer)
        })
    }

    /// The lag is measured from the commit index, because under load even the best follower lacks many of the entries in
    /// flight. A follower outside the ISR may lack no committed entry, because its catch-up may be throttled.
    fn has_caught_up(&self, raft: &RaftGroup, peer: &Peer) -> bool {
        let lag = raft.committed().saturating_sub(peer.matched);
        lag == 0 || (lag <= self.max_lag && raft.is_in_sync(peer.replica))
    }

    fn best_among(
        &self,
        replica: LocalReplica<'_>,
        is_acceptable: impl Fn(&Peer) -> bool,
    ) -> Option<u64> {
        let raft = replica.raft;
        let order = replica.priority();
        let voters = raft.members().voters;
        let node = |peer: &Peer| ReplicaId(peer.replica).node();
        let can_write = |peer: &Peer| self.liveness.is_eligible(node(peer));

        raft.peers()
            .into_iter()
            .filter(|peer| peer.replica != raft.replica() && voters.contains(&peer.replica))
            .filter(|peer| self.liveness.is_alive(node(peer)) && is_acceptable(peer))
            .filter(|peer| self.host.is_current_incarnation(ReplicaId(peer.replica)))
            // Nothing is gained by transferring from one full disk to another.
            .filter(|peer| can_write(peer) || !self.host.is_disk_full())
            .max_by_key(|peer| {
                let position = position_in(&order, node(peer));
                let is_intact = !self.host.is_damaged_on(node(peer), raft.uid());
                let is_assigned = position != usize::MAX;
                let is_in_service = !self.maintenance.contains(&node(peer));
                let is_complete = !replica.incomplete.contains(&node(peer));
                let health = (can_write(peer), is_intact, is_assigned, is_complete);
                let is_disk_ok = !self.disks.is_slow(node(peer));
                (
                    health,
                    is_in_service,
                    is_disk_ok,
                    peer.matched,
                    Reverse(position),
                )
            })
            .map(|peer| peer.replica)
    }
}
