//! Moves Raft groups towards random targets with the production planner, and checks every change that it proposes.
//!
//! The check shares no code and no constant with the planner. It uses only what the leader knows at that moment: the
//! reports of its failure detector, the progress of its followers, and its own log. A replica may in truth be dead already.

use std::collections::BTreeSet;

use chronik_core::election::GroupEvent;
use chronik_core::plan::membership::{LeaderView, Step, Target, next_step};
use chronik_core::raft::Change;

use crate::elections;
use crate::machine::STATE_GROUP;
use crate::mutants::Mutant;
use crate::nemesis;
use crate::world::{World, node_id, node_of};

/// Every simulated entry stands for a batch of this size, so that a replica lags by too many bytes long before it lags by
/// too many entries.
const ENTRY_BYTES: u64 = 1536 << 10;
/// The documented limits for a replica that counts as caught up.
const MAX_LAG_ENTRIES: u64 = 64;
const MAX_LAG_BYTES: u64 = 4 << 20;

/// Gives a group a new target, whatever the state of its nodes and of its previous reassignment.
pub(crate) fn choose_target(world: &mut World) {
    let group = world.rng.below(world.plan.groups as u64) as usize;
    let members = world.histories[group].members.1.clone();
    let mut others = [&members.voters[..], &members.learners[..]].concat();
    others.extend(nemesis::create_member(world, group, &members));

    let count = world.rng.within(1, 5) as usize;
    let mut voters = Vec::new();
    while voters.len() < count && !others.is_empty() {
        let position = world.rng.below(others.len() as u64) as usize;
        voters.push(others.swap_remove(position));
    }

    // Every node that does not vote in the metadata group is a learner there.
    let is_metadata = group == STATE_GROUP;
    let target = Target {
        voters,
        learners: if is_metadata { others } else { Vec::new() },
        grows_from_one: is_metadata,
    };
    world.targets.insert(group, target);
}

/// Lets the leader of each group take the next step towards its target, as the server does periodically.
pub(crate) fn reconcile_members(world: &mut World) {
    for (group, mut target) in world.targets.clone() {
        let Some(leader) = world.leader(group) else {
            continue;
        };

        // The id of a removed replica is never used again.
        let removed = &world.histories[group].removed;
        target.voters.retain(|voter| !removed.contains(voter));
        target.learners.retain(|learner| !removed.contains(learner));

        match next_step(&describe_group(world, leader, group), &target) {
            Some(Step::Propose(changes)) => {
                check_proposal(world, leader, group, &changes);
                let step = [group as u64, changes.len() as u64, world.now, 0];
                world.trace.step("reassign", step);
                world.with_raft(leader, group, |raft| raft.change_members(&changes));
            }
            Some(Step::TransferLeadership) => {
                elections::step_group_election(world, leader, group, GroupEvent::Leaving);
            }
            None => {}
        }
    }
}

/// Builds the planner's input in the way that the server does.
fn describe_group(world: &World, leader: usize, group: usize) -> LeaderView {
    let node = &world.nodes[leader];
    let raft = node.hosted[&group].replica.group();
    let ignores_liveness = match world.mutant {
        Some(Mutant::DeadReplicasCount) => group != STATE_GROUP,
        Some(Mutant::DeadMetadataReplicasCount) => group == STATE_GROUP,
        _ => false,
    };

    let is_available = |replica: u64| {
        let other = node_of(replica);
        ignores_liveness || other == leader || node.elections.is_alive(node_id(other))
    };
    let bytes_after = |index: u64| match world.mutant {
        Some(Mutant::LagBytesIgnored) => 0,
        _ => raft.last_index().saturating_sub(index) * ENTRY_BYTES,
    };
    LeaderView::new(raft, is_available, bytes_after)
}

/// Asserts that the voters before and after a change have a majority that is live and caught up, and that only such
/// replicas are promoted.
fn check_proposal(world: &mut World, leader: usize, group: usize, changes: &[Change]) {
    let node = &world.nodes[leader];
    let raft = node.hosted[&group].replica.group();
    let mut dependable = BTreeSet::new();
    for peer in raft.peers() {
        let other = node_of(peer.replica);
        let is_alive = other == leader || node.elections.was_reported_alive(other);
        let has_responded = peer.is_active && peer.matched > 0;
        let lag = raft.committed().saturating_sub(peer.matched);
        let is_caught_up = lag <= MAX_LAG_ENTRIES && lag * ENTRY_BYTES <= MAX_LAG_BYTES;
        if is_alive && has_responded && is_caught_up {
            dependable.insert(peer.replica);
        }
    }

    let before = BTreeSet::from_iter(raft.members().voters);
    let mut after = before.clone();
    for change in changes {
        match change {
            Change::Voter(replica) => after.insert(*replica),
            Change::Learner(replica) | Change::Remove(replica) => after.remove(replica),
        };
    }

    let coverage = &mut world.coverage;
    coverage.changes_checked_with_a_voter_down += u64::from(!before.is_subset(&dependable));
    let name = if group == STATE_GROUP {
        coverage.metadata_changes_checked += 1;
        "the metadata log"
    } else {
        coverage.partition_changes_checked += 1;
        "a partition"
    };

    for voters in [&before, &after] {
        assert!(
            2 * voters.intersection(&dependable).count() > voters.len(),
            "a majority of the voters of {name} is live and caught up: {changes:?} needs {voters:?}, and has {dependable:?}"
        );
    }
    assert!(
        after
            .difference(&before)
            .all(|promoted| dependable.contains(promoted)),
        "a new voter of {name} is live and caught up: {changes:?} with {dependable:?}"
    );
}
