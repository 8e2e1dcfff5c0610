//! Tests that no membership change, and no removal of a node, leaves a Raft group without a live majority.

use proptest::prelude::*;

use super::{apply_changes, cluster, view_of};
use crate::catalog::{Catalog, CatalogError, Command};
use crate::ids::NodeId;
use crate::plan::membership::{LeaderView, Step, Target, next_step, plan_voters_without};
use crate::raft::{Change, Members, Peer};

const COMMITTED: u64 = 9;

/// The first voter leads. The dead replicas died a moment ago, so Raft still takes them for active and caught up.
pub(super) fn view_with(voters: &[u64], learners: &[u64], dead: &[u64]) -> LeaderView {
    let mut members = Members::of_voters(voters.to_vec());
    members.learners = learners.to_vec();
    let peers = learners.iter().map(|learner| Peer {
        replica: *learner,
        matched: COMMITTED,
        is_active: true,
    });

    let mut view = view_of(&members, &Vec::from_iter(peers), COMMITTED);
    for progress in &mut view.progress {
        progress.is_available = !dead.contains(&progress.replica);
    }
    view
}

pub(super) fn target_of(voters: &[u64]) -> Target {
    Target {
        voters: voters.to_vec(),
        ..Target::default()
    }
}

fn set_lag_bytes(view: &mut LeaderView, replica: u64, bytes: u64) {
    for progress in &mut view.progress {
        if progress.replica == replica {
            progress.matched = COMMITTED - 1;
            progress.lag_bytes = bytes;
        }
    }
}

#[test]
fn a_dead_voter_is_removed_before_a_live_one() {
    let view = view_with(&[1, 2, 3], &[], &[3]);
    let step = Step::Propose(vec![Change::Remove(3)]);
    assert_eq!(next_step(&view, &target_of(&[1])), Some(step));
}

#[test]
fn a_live_voter_stays_while_the_others_are_no_majority() {
    let view = view_with(&[1, 2, 3], &[], &[3]);
    for voters in [&[1, 3][..], &[2, 3], &[3]] {
        assert_eq!(next_step(&view, &target_of(voters)), None, "{voters:?}");
    }
}

#[test]
fn a_dead_learner_is_not_promoted() {
    let view = view_with(&[1, 2, 3], &[4], &[4]);
    assert_eq!(next_step(&view, &target_of(&[1, 2, 4])), None);
}

#[test]
fn a_replica_that_lacks_one_large_entry_is_not_caught_up() {
    let mut view = view_with(&[1, 2, 3], &[4], &[]);
    set_lag_bytes(&mut view, 4, 8 << 20);
    assert_eq!(next_step(&view, &target_of(&[1, 2, 4])), None);
    set_lag_bytes(&mut view, 4, 1 << 20);
    assert!(next_step(&view, &target_of(&[1, 2, 4])).is_some());

    // The same holds for a voter on which the new majority would depend.
    let mut view = view_with(&[1, 2, 3], &[], &[]);
    set_lag_bytes(&mut view, 3, 8 << 20);
    assert_eq!(next_step(&view, &target_of(&[1, 3])), None);
}

#[test]
fn a_leader_that_leaves_first_promotes_its_replacement_and_then_transfers() {
    let target = target_of(&[2, 3, 4]);
    let step = Step::Propose(vec![Change::Voter(4)]);
    assert_eq!(
        next_step(&view_with(&[1, 2, 3], &[4], &[]), &target),
        Some(step)
    );

    let view = view_with(&[1, 2, 3, 4], &[], &[]);
    assert_eq!(next_step(&view, &target), Some(Step::TransferLeadership));
}

#[test]
fn a_voter_that_stays_as_a_learner_is_demoted() {
    let target = Target {
        learners: vec![3],
        ..target_of(&[1, 2])
    };
    let step = Step::Propose(vec![Change::Learner(3)]);
    assert_eq!(
        next_step(&view_with(&[1, 2, 3], &[], &[]), &target),
        Some(step)
    );
}

proptest! {
    #[test]
    fn every_step_keeps_a_live_majority_and_a_live_target_is_reached(
        from in prop::collection::btree_set(1u64..8, 1..6),
        wanted in prop::collection::btree_set(1u64..8, 1..6),
        dead in prop::collection::vec(1u64..8, 0..3),
    ) {
        let is_live = |replica: u64| !dead.contains(&replica);
        let target = target_of(&Vec::from_iter(wanted.iter().copied()));
        let mut members = Members::of_voters(Vec::from_iter(from.iter().copied()));
        if !members.is_majority(is_live) {
            return Ok(());
        }

        // The leader is a live voter, and one of the target after a transfer.
        members.voters.sort_by_key(|voter| !is_live(*voter));
        for _ in 0..30 {
            match next_step(&view_with(&members.voters, &members.learners, &dead), &target) {
                Some(Step::Propose(changes)) => apply_changes(&mut members, &changes),
                Some(Step::TransferLeadership) => {
                    members.voters.sort_by_key(|voter| (!is_live(*voter), !wanted.contains(voter)));
                }
                None => break,
            }
            prop_assert!(members.is_majority(is_live), "{members:?}");
        }

        let adds_dead = wanted.difference(&from).any(|added| !is_live(*added));
        if !adds_dead && Members::of_voters(target.voters.clone()).is_majority(is_live) {
            members.voters.sort_unstable();
            prop_assert_eq!(members.voters, target.voters);
        }
    }
}

/// The first `voters` nodes vote.
fn cluster_with_voters(nodes: u64, voters: u64) -> Catalog {
    let mut catalog = cluster(nodes, 0);
    catalog.meta_voters = (1..=voters).map(NodeId).collect();
    for node in (1..=nodes).map(NodeId) {
        let directory = [1; 16];
        catalog.apply(Command::Admit { node, directory });
    }
    catalog
}

fn voters_without(catalog: &Catalog, node: u64, dead: &[u64]) -> Result<Vec<u64>, CatalogError> {
    let voters = plan_voters_without(catalog, NodeId(node), |other| !dead.contains(&other.0))?;
    Ok(voters.into_iter().map(|voter| voter.0).collect())
}

#[test]
fn the_vote_of_a_node_that_leaves_goes_to_a_live_node() {
    let mut five = cluster_with_voters(5, 3);
    assert_eq!(voters_without(&five, 5, &[]), Ok(vec![1, 2, 3]));
    assert_eq!(voters_without(&five, 2, &[]), Ok(vec![1, 4, 3]));
    assert_eq!(voters_without(&five, 2, &[4]), Ok(vec![1, 5, 3]));
    assert_eq!(voters_without(&five, 2, &[4, 5]), Ok(vec![1, 3]));

    five.drained.insert(NodeId(4));
    assert_eq!(voters_without(&five, 2, &[]), Ok(vec![1, 5, 3]));
}

#[test]
fn a_node_cannot_leave_if_the_quorum_needs_it() {
    let three = cluster_with_voters(3, 3);
    assert_eq!(voters_without(&three, 3, &[3]), Ok(vec![1, 2]));
    let refusal = CatalogError::NoMajorityWithout {
        node: NodeId(2),
        live: 1,
        needed: 2,
    };
    assert_eq!(voters_without(&three, 2, &[3]), Err(refusal));
    assert!(voters_without(&cluster_with_voters(1, 1), 1, &[]).is_err());
}
