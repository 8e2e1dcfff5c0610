//! The members that the catalog assigns to a Raft group, and the next step of its leader towards them.
//!
//! A reassignment only changes the catalog. The leader then adds each new replica as a learner, promotes it once it has
//! caught up, and removes the old one. The same steps replace the replica of a node that was wiped.

use super::Assignment;
use crate::catalog::Catalog;
use crate::deletion::CatalogState;
use crate::ids::{GroupUid, NodeId, ReplicaId};
use crate::plan::handover::Handover;
use crate::plan::membership::{self, LeaderView, Step, Target};
use crate::raft::RaftGroup;
use crate::time::Time;

/// A replica that leads its group, with what its node's catalog says about the group.
#[derive(Clone, Copy)]
pub struct Leader<'a> {
    pub raft: &'a RaftGroup,
    pub assignment: &'a Assignment,
    pub catalog: &'a Catalog,
}

#[derive(Debug)]
pub struct PlannedStep {
    pub step: Step,
    /// If the partition has objects in the bucket, the step must wait until this has been checked.
    pub handover: Option<Handover>,
}

/// Whether a replica that has led since `leader_since` may change the members of its group.
///
/// Its predecessor may have completed a reassignment that this node has not heard of. With an older catalog, the leader
/// would give votes to replicas that are about to be destroyed. So the catalog must be confirmed after the election.
pub fn may_change_members<T: Time>(catalog: CatalogState<T>, leader_since: T) -> bool {
    catalog.is_confirmed_since(leader_since)
}

impl Leader<'_> {
    /// Whether the leader has to change the members, or to complete a reassignment.
    pub fn is_unsettled(self, is_alive: impl Fn(NodeId) -> bool) -> bool {
        // A paused reassignment counts too. Resuming it changes only the catalog, which would not bring the replica up for
        // another review.
        if self.assignment.reassignment().is_some() {
            return true;
        }

        // An observer that is away is added only when it returns.
        let mut target = self.current_target();
        self.omit_new_observers(&mut target, |observer| {
            self.is_available(observer, &is_alive)
        });
        !self.has_members(&target)
    }

    /// Returns the step that takes the group closer to its target, if it can take one now. `bytes_after` returns the size
    /// of the entries after an index of the log.
    pub fn plan_step(
        self,
        may_add_observer: bool,
        is_alive: impl Fn(NodeId) -> bool,
        bytes_after: impl Fn(u64) -> u64,
    ) -> Option<PlannedStep> {
        let mut target = self.current_target();
        if self.has_members(&target) {
            return None;
        }

        // An observer that cannot be added now must not block the other changes.
        let is_available = |replica| self.is_available(replica, &is_alive);
        self.omit_new_observers(&mut target, |observer| {
            may_add_observer && is_available(observer)
        });

        // New voters are added in this order, so an unavailable one goes last and does not keep the others from catching up.
        target.voters.sort_by_key(|voter| !is_available(*voter));

        let view = LeaderView::new(self.raft, is_available, bytes_after);
        let step =
            membership::next_step(&self.without_departing_maintenance(&view, &target), &target)
                .or_else(|| membership::next_step(&view, &target))?;
        Some(PlannedStep {
            handover: Handover::of(&step, &view, &target),
            step,
        })
    }

    /// Whether the group has exactly the members that it should have once its reassignment is complete. That does not wait
    /// for observers.
    pub fn has_target_members(self) -> bool {
        let mut target = self.final_target();
        self.omit_new_observers(&mut target, |_| false);
        self.has_members(&target)
    }

    /// Whether a replica's node is alive and the replica belongs to its current incarnation.
    pub fn is_available(self, replica: u64, is_alive: impl Fn(NodeId) -> bool) -> bool {
        let replica = ReplicaId(replica);
        is_alive(replica.node())
            && self.catalog.incarnation(replica.node()) == replica.incarnation()
    }

    /// Counts the departing replicas on nodes in maintenance as stopped, which they may be at any moment. They then leave
    /// first, if the others can do without them.
    fn without_departing_maintenance(self, view: &LeaderView, target: &Target) -> LeaderView {
        let mut view = view.clone();
        for member in &mut view.progress {
            let node = ReplicaId(member.replica).node();
            if self.catalog.is_in_maintenance(node) && !target.voters.contains(&member.replica) {
                member.is_available = false;
            }
        }
        view
    }

    /// Removes the observers from `target` that are not members yet, unless they can be added now.
    fn omit_new_observers(self, target: &mut Target, can_add: impl Fn(u64) -> bool) {
        let members = self.raft.members();
        target.learners.retain(|learner| {
            !self.assignment.is_observer(*learner)
                || members.contains(*learner)
                || can_add(*learner)
        });
    }

    /// Returns the members that the group should move towards now. While a reassignment is paused, that is the members that
    /// it has, except that the replicas of wiped nodes are still replaced.
    fn current_target(self) -> Target {
        if !self.assignment.is_paused(self.catalog) {
            return self.final_target();
        }

        let (voters, learners) = membership::current_targets(&self.raft.members(), |member| {
            self.replica_on(ReplicaId(member).node())
        });
        Target {
            voters,
            learners,
            grows_from_one: self.assignment.grows_from_one(),
        }
    }

    /// Returns the members that the catalog assigns to the group.
    fn final_target(self) -> Target {
        if self.raft.uid() != GroupUid::META {
            return Target {
                voters: self.replicas_on(self.assignment.nodes().iter().copied()),
                learners: self.replicas_on(self.assignment.observers().iter().copied()),
                grows_from_one: self.assignment.grows_from_one(),
            };
        }

        // A lost node becomes a member again once it has been admitted with an empty data directory.
        let catalog = self.catalog;
        let may_join = |node: &NodeId| !catalog.is_lost(*node);
        Target {
            voters: self.replicas_on(catalog.meta_voters.iter().copied().filter(may_join)),
            learners: self.replicas_on(catalog.meta_learners().filter(may_join)),
            // The catalog does not record how many voters the metadata log had before.
            grows_from_one: true,
        }
    }

    fn replicas_on(self, nodes: impl Iterator<Item = NodeId>) -> Vec<u64> {
        nodes.map(|node| self.replica_on(node)).collect()
    }

    fn replica_on(self, node: NodeId) -> u64 {
        self.assignment.replica_on(node, self.catalog).0
    }

    fn has_members(self, target: &Target) -> bool {
        let members = self.raft.members();
        !members.is_joint()
            && is_same_set(&members.voters, &target.voters)
            && is_same_set(&members.learners, &target.learners)
    }
}

fn is_same_set(some: &[u64], others: &[u64]) -> bool {
    some.len() == others.len() && some.iter().all(|member| others.contains(member))
}
