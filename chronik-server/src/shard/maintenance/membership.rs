//! Reconciles the members of each Raft group that this node leads with its assignment, one step at a time.
//!
//! `is_alive` must be true for this node.

use std::collections::BTreeSet;

use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::plan::membership;
use chronik_core::raft::Change;
use tracing::info;

use crate::shard::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::Visit;

/// The ids of the replicas that should be voters, and of those that should be learners.
type Target = (Vec<u64>, Vec<u64>);

/// Maximum number of groups led by one node that have a replica catching up: reassignments wait for each other so that
/// clients do not wait for reassignments. Each shard has its share.
const CATCH_UP_SLOTS: usize = 16;
/// Maximum number of observers added in one round. They use no catch-up slot, which a slow link would never free.
const MAX_NEW_OBSERVERS: usize = 256;

/// Whether this node leads the group and has to change its members. An observer that is away is added when it returns.
pub(crate) fn is_unsettled(
    replica: &Replica,
    replicas: &ReplicaTable,
    is_alive: &impl Fn(NodeId) -> bool,
) -> bool {
    let Some(catalog) = replicas.catalog().filter(|_| replica.group().is_serving()) else {
        return false;
    };

    let (voters, mut learners) = current_target(replica, catalog);
    learners.retain(|learner| {
        !is_observer(replica, *learner)
            || is_available(*learner, replicas, is_alive)
            || replica.group().members().contains(*learner)
    });

    // Resuming a reassignment changes the target, but not the replica.
    replica.assignment().reassignment().is_some() || !has_members(replica, &(voters, learners))
}

/// Returns the next membership change of each of these groups that needs one and may make it now.
pub(crate) fn plan_changes(
    unsettled: &BTreeSet<GroupUid>,
    replicas: &ReplicaTable,
    is_alive: &impl Fn(NodeId) -> bool,
) -> Vec<(GroupUid, Vec<Change>)> {
    let Some(catalog) = replicas.catalog() else {
        return Vec::new();
    };

    let is_available = |replica: u64| is_available(replica, replicas, is_alive);
    let mut used_slots = used_slots(unsettled, replicas, is_alive);
    let mut steps = Vec::new();
    let mut new_observers = 0;
    for replica in led(unsettled, replicas) {
        let target = current_target(replica, catalog);
        if has_members(replica, &target) {
            continue;
        }

        let group = replica.group();
        let (mut voters, mut learners) = target;

        // An observer that cannot be added now must not block the other changes.
        let members = group.members();
        learners.retain(|learner| {
            !is_observer(replica, *learner)
                || members.contains(*learner)
                || (is_available(*learner) && new_observers < MAX_NEW_OBSERVERS)
        });

        // An unavailable replica must not block the others from catching up.
        voters.sort_by_key(|voter| !is_available(*voter));

        // The metadata log has no record of its earlier voters; after a recovery, its target omits the lost nodes.
        let next_step = if group.uid() == GroupUid::META || replica.assignment().grows_from_one() {
            membership::next_growth_step
        } else {
            membership::next_step
        };
        let Some(changes) = next_step(
            &members,
            &voters,
            &learners,
            &group.peers(),
            group.committed(),
        ) else {
            continue;
        };

        // Voters are not throttled: a voter receives all missing entries at once.
        if changes.iter().any(|change| matches!(change, Change::Voter(voter) if group.has_throttled_message_for(*voter))) {
            continue;
        }

        let adds_learner = changes
            .iter()
            .any(|change| matches!(change, Change::Learner(_)));
        if matches!(changes[..], [Change::Learner(learner)] if is_observer(replica, learner)) {
            new_observers += 1;
        } else if adds_learner && group.uid() != GroupUid::META {
            let adds_unavailable = |change: &Change| matches!(change, Change::Learner(learner) if !is_available(*learner));
            // A group keeps its catch-up slot, even if another replica is to become the learner now.
            let needs_slot = !uses_slot(replica, replicas, is_alive);
            if (needs_slot && used_slots >= replicas.shard().share(CATCH_UP_SLOTS))
                || changes.iter().any(adds_unavailable)
            {
                continue;
            }
            used_slots += usize::from(needs_slot);
        }

        steps.push((group.uid(), changes));
    }

    steps
}

/// Proposes a planned change. Returns false if all that remains is to remove the leader, which must transfer leadership
/// first so that its clients need not wait for an election.
pub(crate) fn propose_changes(
    group: GroupUid,
    mut changes: Vec<Change>,
    replicas: &mut ReplicaTable,
) -> bool {
    let Some(replica) = replicas.get_mut(group) else {
        return true;
    };

    let me = replica.group().replica();
    changes.retain(|change| !matches!(change, Change::Remove(removed) if *removed == me));
    if changes.is_empty() {
        return false;
    }

    if replica.group_mut().change_members(&changes).is_ok() {
        let changes: Vec<String> = changes.iter().map(describe).collect();
        info!(partition = %replica.name(), changes = changes.join(", "), "changing replicas");
        replicas.touch(group);
    }
    true
}

/// Whether this node may start copying one more group.
pub(crate) fn has_free_slot(
    unsettled: &BTreeSet<GroupUid>,
    replicas: &ReplicaTable,
    is_alive: &impl Fn(NodeId) -> bool,
) -> bool {
    used_slots(unsettled, replicas, is_alive) < replicas.shard().share(CATCH_UP_SLOTS)
}

/// Whether the group has exactly the members that it should have once its reassignment is complete. That does not wait
/// for observers.
pub(crate) fn has_target_members(replica: &Replica, catalog: &Catalog) -> bool {
    let (voters, mut learners) = final_target(replica, catalog);
    let members = replica.group().members();
    learners.retain(|learner| !is_observer(replica, *learner) || members.contains(*learner));
    has_members(replica, &(voters, learners))
}

fn is_observer(replica: &Replica, member: u64) -> bool {
    let observers = replica.assignment().observers();
    observers.contains(&ReplicaId(member).node())
}

fn describe(change: &Change) -> String {
    let node = |replica: &u64| ReplicaId(*replica).node();
    match change {
        Change::Voter(replica) => format!("node {} becomes a voter", node(replica)),
        Change::Learner(replica) => format!("node {} becomes a learner", node(replica)),
        Change::Remove(replica) => format!("the old replica on node {} is removed", node(replica)),
    }
}

fn led<'a>(
    groups: &BTreeSet<GroupUid>,
    replicas: &'a ReplicaTable,
) -> impl Iterator<Item = &'a Replica> {
    let local = groups
        .iter()
        .filter_map(move |group| replicas.visit(*group, Visit::Maintenance));
    local.filter(|replica| replica.group().is_serving())
}

fn used_slots(
    unsettled: &BTreeSet<GroupUid>,
    replicas: &ReplicaTable,
    is_alive: &impl Fn(NodeId) -> bool,
) -> usize {
    led(unsettled, replicas)
        .filter(|replica| uses_slot(replica, replicas, is_alive))
        .count()
}

/// A reassignment paused by an operator uses no catch-up slot, and neither does an unavailable learner, which may never
/// come back, or one that only waits for a second learner.
fn uses_slot(
    replica: &Replica,
    replicas: &ReplicaTable,
    is_alive: &impl Fn(NodeId) -> bool,
) -> bool {
    let is_paused = replicas
        .catalog()
        .is_some_and(|catalog| replica.assignment().is_paused(catalog));
    let group = replica.group();
    let is_waiting = |learner| {
        replica.assignment().grows_from_one()
            && membership::is_caught_up(learner, &group.peers(), group.committed())
    };
    let mut learners = group.members().learners.into_iter();

    !is_paused
        && learners.any(|learner| {
            !is_observer(replica, learner)
                && is_available(learner, replicas, is_alive)
                && !is_waiting(learner)
        })
}

/// Whether a replica's node is alive and the replica belongs to its current incarnation.
fn is_available(replica: u64, replicas: &ReplicaTable, is_alive: &impl Fn(NodeId) -> bool) -> bool {
    let replica = ReplicaId(replica);
    is_alive(replica.node()) && replicas.is_current_incarnation(replica)
}

/// While a reassignment is paused, only the replicas of earlier incarnations are replaced.
fn current_target(replica: &Replica, catalog: &Catalog) -> Target {
    let assignment = replica.assignment();
    if !assignment.is_paused(catalog) {
        return final_target(replica, catalog);
    }
    let current = |member: u64| assignment.replica_on(ReplicaId(member).node(), catalog).0;
    membership::current_targets(&replica.group().members(), current)
}

fn final_target(replica: &Replica, catalog: &Catalog) -> Target {
    let assignment = replica.assignment();
    let id = |node: NodeId| assignment.replica_on(node, catalog).0;
    let ids = |nodes: &[NodeId]| nodes.iter().copied().map(id).collect();
    match replica.uid() {
        GroupUid::META => {
            // A lost node becomes a member again once it has been admitted with an empty data directory.
            let may_join = |node: &NodeId| !catalog.is_lost(*node);
            let voters = catalog.meta_voters.iter().copied().filter(may_join);
            let learners = catalog.meta_learners().filter(may_join);
            (voters.map(id).collect(), learners.map(id).collect())
        }
        _ => (ids(assignment.nodes()), ids(assignment.observers())),
    }
}

fn has_members(replica: &Replica, (voters, learners): &Target) -> bool {
    let is_same = |some: &[u64], others: &[u64]| {
        some.len() == others.len() && some.iter().all(|one| others.contains(one))
    };
    let members = replica.group().members();
    !members.is_joint() && is_same(&members.voters, voters) && is_same(&members.learners, learners)
}
