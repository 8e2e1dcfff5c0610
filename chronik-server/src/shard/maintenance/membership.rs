//! Moves the members of each Raft group that this shard leads towards its assignment in the catalog, one step at a
//! time. `chronik_core::membership` chooses each step; this file decides which groups may take theirs now.
//!
//! A group whose members differ from the target is *unsettled*. The event loop keeps the set of those, and plans their
//! changes twice a second. A learner copies the whole log, so a group needs one of a few *catch-up slots* to add one.
//!
//! The `is_alive` argument of these functions must be true for this node itself.

use std::collections::BTreeSet;

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::{PlannedStep, may_change_members};
use chronik_core::plan::membership::{LeaderView, Step};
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

/// Whether this node leads the group and has to change its members.
pub(crate) fn is_unsettled(
    replica: &Replica,
    replicas: &ReplicaTable,
    is_alive: &impl Fn(NodeId) -> bool,
) -> bool {
    let Some(catalog) = replicas.catalog() else {
        return false;
    };
    replica.group().is_serving() && replica.as_leader(catalog).is_unsettled(is_alive)
}

/// Has each of these groups that has reached the target of its reassignment propose the proof of that.
pub(crate) fn propose_proofs(unsettled: &BTreeSet<GroupUid>, replicas: &mut ReplicaTable) {
    let Some(catalog) = replicas.catalog() else {
        return;
    };

    let mut due = Vec::new();
    for replica in led_replicas(unsettled, replicas) {
        if let Some(reassignment) = replica.completion().due(replica.as_leader(catalog)) {
            due.push((replica.uid(), reassignment));
        }
    }

    for (group, reassignment) in due {
        if let Some(replica) = replicas.touch(group) {
            replica.propose_proof(reassignment);
        }
    }
}

/// Returns the next step of each of these groups that needs one and may take it now.
pub(crate) fn plan_changes(
    unsettled: &BTreeSet<GroupUid>,
    replicas: &ReplicaTable,
    index: &Index,
    is_alive: &impl Fn(NodeId) -> bool,
    awaits_backfill: impl Fn(&Replica) -> bool,
) -> Vec<(GroupUid, PlannedStep)> {
    let Some(catalog) = replicas.catalog() else {
        return Vec::new();
    };

    let mut used_slots = count_used_slots(unsettled, replicas, index, is_alive);
    let backfill_slots = led_replicas(unsettled, replicas)
        .filter(|replica| awaits_backfill(replica) && uses_slot(replica, replicas, index, is_alive))
        .count();
    let mut new_observers = 0;
    let mut steps = Vec::new();

    for replica in led_replicas(unsettled, replicas) {
        if !may_change_members(replicas.catalog_state(), replica.leader_since()) {
            continue;
        }

        let group = replica.uid();
        let leader = replica.as_leader(catalog);
        let may_add_observer = new_observers < MAX_NEW_OBSERVERS;
        let bytes_after = |entry| index.bytes_after(group.0, entry);
        let Some(mut planned) = leader.plan_step(may_add_observer, is_alive, bytes_after) else {
            continue;
        };
        if !is_moving_with_objects(replica) {
            planned.handover = None;
        }

        let Step::Propose(changes) = &planned.step else {
            steps.push((group, planned));
            continue;
        };

        let assignment = replica.assignment();
        let is_available = |member| leader.is_available(member, is_alive);
        let adds_learner = changes
            .iter()
            .any(|change| matches!(change, Change::Learner(_)));
        if matches!(changes[..], [Change::Learner(learner)] if assignment.is_observer(learner)) {
            new_observers += 1;
        } else if adds_learner && group != GroupUid::META {
            let adds_unavailable = |change: &Change| matches!(change, Change::Learner(learner) if !is_available(*learner));
            // A group keeps its catch-up slot, even if another replica is to become the learner now.
            let needs_slot = !uses_slot(replica, replicas, index, is_alive);

            // Backfills stall while the bucket is down. That must hold up only the moves that would wait for it too,
            // and not the replacement of a dead replica.
            let may_await_backfill = is_moving_with_objects(replica)
                && !assignment.removing().is_empty()
                && leader.raft.members().voters.into_iter().all(is_available);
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

        steps.push((group, planned));
    }

    steps
}

/// Whether the group is being reassigned and has objects. Without objects, Raft brings a new replica all records.
fn is_moving_with_objects(replica: &Replica) -> bool {
    let Some(partition) = replica.partition() else {
        return false;
    };
    replica.assignment().reassignment().is_some()
        && !partition.log().manifest().entries().is_empty()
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
    let Some(catalog) = replicas.catalog() else {
        return false;
    };
    let assignment = replica.assignment();
    if assignment.is_paused(catalog) {
        return false;
    }

    let leader = replica.as_leader(catalog);
    let is_available = |member| leader.is_available(member, is_alive);
    let bytes_after = |entry| index.bytes_after(replica.uid().0, entry);
    let is_waiting = |learner| {
        assignment.grows_from_one()
            && LeaderView::new(leader.raft, is_available, bytes_after).is_ready(learner)
    };
    let mut learners = leader.raft.members().learners.into_iter();
    learners.any(|learner| {
        !assignment.is_observer(learner) && is_available(learner) && !is_waiting(learner)
    })
}
