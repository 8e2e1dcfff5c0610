//! Moves the members of each Raft group that this shard leads towards its assignment in the catalog, one step at a
//! time.
//!
//! A reassignment only changes the catalog. The leader then adds each new replica as a learner, promotes it once it has
//! caught up, and removes the old one. The same steps replace the replica of a node that was wiped.
//! `chronik_core::plan::membership` chooses the next step; this file computes the target, and decides which groups may
//! take their step now.
//!
//! A group whose members differ from the target is *unsettled*. The event loop keeps the set of those, and plans their
//! changes twice a second. A learner copies the whole log, so a group needs one of a few *catch-up slots* to add one.
//!
//! The `is_alive` argument of these functions must be true for this node itself.

use std::collections::BTreeSet;

use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::plan::handover::Handover;
use chronik_core::plan::membership::{self, LeaderView, Step, Target};
use chronik_core::raft::Change;
use chronik_wal::Index;
use tracing::info;

use crate::shard::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::Visit;

/// Maximum number of groups led by one node that have a replica catching up: reassignments wait for each other so that
/// clients do not wait for reassignments. Each shard has its share.
const CATCH_UP_SLOTS: usize = 16;
/// Maximum number of observers added in one round. They use no catch-up slot, which a slow link would never free.
const MAX_NEW_OBSERVERS: usize = 256;

pub(crate) struct PlannedStep {
    pub(crate) group: GroupUid,
    pub(crate) step: Step,
    /// The step must wait until this has been checked.
    pub(crate) handover: Option<Handover>,
}

/// Whether this node leads the group and has to change its members.
pub(crate) fn is_unsettled(
    replica: &Replica,
    replicas: &ReplicaTable,
    is_alive: &impl Fn(NodeId) -> bool,
) -> bool {
    if !replica.group().is_serving() {
        return false;
    }
    let Some(catalog) = replicas.catalog() else {
        return false;
    };

    // A paused reassignment counts too. Resuming it changes only the catalog, which would not bring the replica up for
    // another review.
    if replica.assignment().reassignment().is_some() {
        return true;
    }

    // An observer that is away is added only when it returns.
    let mut target = current_target(replica, catalog);
    target.learners.retain(|learner| {
        !is_observer(replica, *learner)
            || is_available(*learner, replicas, is_alive)
            || replica.group().members().contains(*learner)
    });
    !has_members(replica, &target)
}

/// Returns the next step of each of these groups that needs one and may take it now.
pub(crate) fn plan_changes(
    unsettled: &BTreeSet<GroupUid>,
    replicas: &ReplicaTable,
    index: &Index,
    is_alive: &impl Fn(NodeId) -> bool,
    awaits_backfill: impl Fn(&Replica) -> bool,
) -> Vec<PlannedStep> {
    let Some(catalog) = replicas.catalog() else {
        return Vec::new();
    };

    let is_available = |replica: u64| is_available(replica, replicas, is_alive);
    let mut used_slots = count_used_slots(unsettled, replicas, index, is_alive);
    let backfill_slots = led_replicas(unsettled, replicas)
        .filter(|replica| awaits_backfill(replica) && uses_slot(replica, replicas, index, is_alive))
        .count();
    let mut new_observers = 0;
    let mut steps = Vec::new();

    for replica in led_replicas(unsettled, replicas) {
        let may_add_observer = new_observers < MAX_NEW_OBSERVERS;
        let group = replica.group();
        let Some(planned) = plan_next_step(replica, catalog, index, may_add_observer, is_available)
        else {
            continue;
        };
        let Step::Propose(changes) = &planned.step else {
            steps.push(planned);
            continue;
        };

        let adds_learner = changes
            .iter()
            .any(|change| matches!(change, Change::Learner(_)));
        if matches!(changes[..], [Change::Learner(learner)] if is_observer(replica, learner)) {
            new_observers += 1;
        } else if adds_learner && group.uid() != GroupUid::META {
            let adds_unavailable = |change: &Change| matches!(change, Change::Learner(learner) if !is_available(*learner));
            // A group keeps its catch-up slot, even if another replica is to become the learner now.
            let needs_slot = !uses_slot(replica, replicas, index, is_alive);

            // Backfills stall while the bucket is down. That must hold up only the moves that would wait for it too,
            // and not the replacement of a dead replica.
            let removing = replica.assignment().removing();
            let may_await_backfill = is_moving_with_objects(replica)
                && !removing.is_empty()
                && group.members().voters.into_iter().all(is_available);
            let taken_slots = if may_await_backfill {
                used_slots
            } else {
                used_slots.saturating_sub(backfill_slots)
            };

            if (needs_slot && taken_slots >= replicas.shard().share(CATCH_UP_SLOTS))
                || changes.iter().any(adds_unavailable)
            {
                continue;
            }
            if needs_slot {
                used_slots += 1;
            }
        }

        steps.push(planned);
    }

    steps
}

/// Returns the step that takes one group closer to its target, if it can take one now.
fn plan_next_step(
    replica: &Replica,
    catalog: &Catalog,
    index: &Index,
    may_add_observer: bool,
    is_available: impl Fn(u64) -> bool,
) -> Option<PlannedStep> {
    let mut target = current_target(replica, catalog);
    if has_members(replica, &target) {
        return None;
    }

    // An observer that cannot be added now must not block the other changes.
    let members = replica.group().members();
    target.learners.retain(|learner| {
        !is_observer(replica, *learner)
            || members.contains(*learner)
            || (may_add_observer && is_available(*learner))
    });

    // New voters are added in this order, so an unavailable one goes last and does not keep the others from catching up.
    target.voters.sort_by_key(|voter| !is_available(*voter));

    let view = describe_group(replica, index, is_available);
    let step = membership::next_step(&view, &target)?;
    let handover = if is_moving_with_objects(replica) {
        Handover::of(&step, &view, &target)
    } else {
        None
    };
    Some(PlannedStep {
        group: replica.uid(),
        step,
        handover,
    })
}

/// Whether the group is being reassigned and has objects. Without objects, Raft brings a new replica all records.
fn is_moving_with_objects(replica: &Replica) -> bool {
    let Some(partition) = replica.partition() else {
        return false;
    };
    replica.assignment().reassignment().is_some()
        && !partition.log().manifest().entries().is_empty()
}

fn describe_group(
    replica: &Replica,
    index: &Index,
    is_available: impl Fn(u64) -> bool,
) -> LeaderView {
    let bytes_after = |entry: u64| index.bytes_after(replica.uid().0, entry);
    LeaderView::new(replica.group(), is_available, bytes_after)
}

/// Proposes a planned change. If Raft rejects it, the next round plans it again.
pub(crate) fn propose_changes(group: GroupUid, changes: &[Change], replicas: &mut ReplicaTable) {
    let Some(replica) = replicas.get_mut(group) else {
        return;
    };

    if replica.group_mut().change_members(changes).is_ok() {
        let changes: Vec<String> = changes.iter().map(describe_change).collect();
        info!(partition = %replica.name(), changes = changes.join(", "), "changing replicas");
        replicas.touch(group);
    }
}

/// Whether this node may start copying one more group.
pub(crate) fn has_free_slot(
    unsettled: &BTreeSet<GroupUid>,
    replicas: &ReplicaTable,
    index: &Index,
    is_alive: &impl Fn(NodeId) -> bool,
) -> bool {
    count_used_slots(unsettled, replicas, index, is_alive) < replicas.shard().share(CATCH_UP_SLOTS)
}

/// Whether the group has exactly the members that it should have once its reassignment is complete. That does not wait
/// for observers.
pub(crate) fn has_target_members(replica: &Replica, catalog: &Catalog) -> bool {
    let mut target = final_target(replica, catalog);
    let members = replica.group().members();
    target
        .learners
        .retain(|learner| !is_observer(replica, *learner) || members.contains(*learner));
    has_members(replica, &target)
}

fn is_observer(replica: &Replica, member: u64) -> bool {
    let observers = replica.assignment().observers();
    observers.contains(&ReplicaId(member).node())
}

fn describe_change(change: &Change) -> String {
    let node = |replica: &u64| ReplicaId(*replica).node();
    match change {
        Change::Voter(replica) => format!("node {} becomes a voter", node(replica)),
        Change::Learner(replica) => format!("node {} becomes a learner", node(replica)),
        Change::Remove(replica) => format!("the old replica on node {} is removed", node(replica)),
    }
}

fn led_replicas<'a>(
    groups: &BTreeSet<GroupUid>,
    replicas: &'a ReplicaTable,
) -> impl Iterator<Item = &'a Replica> {
    let local = groups
        .iter()
        .filter_map(move |group| replicas.visit(*group, Visit::Maintenance));
    local.filter(|replica| replica.group().is_serving())
}

fn count_used_slots(
    unsettled: &BTreeSet<GroupUid>,
    replicas: &ReplicaTable,
    index: &Index,
    is_alive: &impl Fn(NodeId) -> bool,
) -> usize {
    led_replicas(unsettled, replicas)
        .filter(|replica| uses_slot(replica, replicas, index, is_alive))
        .count()
}

/// Whether a group is copying its log to a learner. It is not if an operator has paused the reassignment, if the
/// learner is unavailable and may never come back, or if the learner has caught up and only waits for a second one.
fn uses_slot(
    replica: &Replica,
    replicas: &ReplicaTable,
    index: &Index,
    is_alive: &impl Fn(NodeId) -> bool,
) -> bool {
    let is_paused = replicas
        .catalog()
        .is_some_and(|catalog| replica.assignment().is_paused(catalog));
    let group = replica.group();
    let is_available = |member: u64| is_available(member, replicas, is_alive);
    let is_waiting = |learner| {
        replica.assignment().grows_from_one()
            && describe_group(replica, index, is_available).is_ready(learner)
    };
    let mut learners = group.members().learners.into_iter();

    !is_paused
        && learners.any(|learner| {
            !is_observer(replica, learner) && is_available(learner) && !is_waiting(learner)
        })
}

/// Whether a replica's node is alive and the replica belongs to its current incarnation.
fn is_available(replica: u64, replicas: &ReplicaTable, is_alive: &impl Fn(NodeId) -> bool) -> bool {
    let replica = ReplicaId(replica);
    is_alive(replica.node()) && replicas.is_current_incarnation(replica)
}

/// Returns the members that the group should move towards now. While a reassignment is paused, that is the members that
/// it has, except that the replicas of wiped nodes are still replaced.
fn current_target(replica: &Replica, catalog: &Catalog) -> Target {
    let assignment = replica.assignment();
    if !assignment.is_paused(catalog) {
        return final_target(replica, catalog);
    }
    let current = |member: u64| assignment.replica_on(ReplicaId(member).node(), catalog).0;
    let (voters, learners) = membership::current_targets(&replica.group().members(), current);
    Target {
        voters,
        learners,
        grows_from_one: assignment.grows_from_one(),
    }
}

/// Returns the members that the catalog assigns to the group.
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
            Target {
                voters: voters.map(id).collect(),
                learners: learners.map(id).collect(),
                // The catalog does not record how many voters the metadata log had before.
                grows_from_one: true,
            }
        }
        _ => Target {
            voters: ids(assignment.nodes()),
            learners: ids(assignment.observers()),
            grows_from_one: assignment.grows_from_one(),
        },
    }
}

fn has_members(replica: &Replica, target: &Target) -> bool {
    let is_same = |some: &[u64], others: &[u64]| {
        some.len() == others.len() && some.iter().all(|member| others.contains(member))
    };
    let members = replica.group().members();
    !members.is_joint()
        && is_same(&members.voters, &target.voters)
        && is_same(&members.learners, &target.learners)
}
