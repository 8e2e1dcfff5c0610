//! Tests that plans are balanced and reach their goal.

mod growth;
mod handovers;
mod majorities;
mod reassignments;

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;

use super::membership::{self, LeaderView, Progress, Step, Target};
use super::placement;
use crate::catalog::{Catalog, Node};
use crate::election::election_priority;
use crate::ids::{GroupUid, NodeId};
use crate::raft::{Change, Members, Peer};

pub(super) fn cluster(nodes: u64, racks: u64) -> Catalog {
    let mut catalog = Catalog::default();
    for id in 1..=nodes {
        let node = Node {
            id: NodeId(id),
            incarnation: 1,
            peer_address: format!("node-{id}:9192"),
            kafka_host: format!("node-{id}"),
            kafka_port: 9092,
            listeners: Default::default(),
            rack: (racks > 0).then(|| format!("rack-{}", id % racks)),
        };
        catalog.nodes.insert(node.id, Arc::new(node));
    }

    catalog
}

fn all_reachable(_: &NodeId) -> bool {
    false
}

/// Returns how many groups each node leads when the nodes in `dead` are down and the others campaign in priority order.
fn leaders_without(dead: &[NodeId], placed: &[Vec<NodeId>]) -> Vec<usize> {
    let mut leads = BTreeMap::new();
    for (number, replicas) in (0..).zip(placed) {
        let group = GroupUid(GroupUid::FIRST_PARTITION.0 + number);
        let mut order = election_priority(group, replicas).into_iter();
        let next = order.find(|node| !dead.contains(node));
        *leads.entry(next.expect("a survivor")).or_insert(0) += 1;
    }
    leads.into_values().collect()
}

#[test]
fn survivors_share_the_leaderships_of_dead_nodes() {
    let three = placement::place(&cluster(3, 0), all_reachable, 1500, 3).unwrap();
    assert_eq!(leaders_without(&[], &three), [500, 500, 500]);
    for dead in [1, 2, 3].map(NodeId) {
        let leads = leaders_without(&[dead], &three);
        assert!(
            leads.iter().all(|leads| leads.abs_diff(750) <= 5),
            "{leads:?}"
        );
    }

    let five = placement::place(&cluster(5, 0), all_reachable, 1500, 5).unwrap();
    let leads = leaders_without(&[NodeId(1), NodeId(4)], &five);
    assert!(
        leads.iter().all(|leads| leads.abs_diff(500) <= 10),
        "{leads:?}"
    );
}

proptest! {
    #[test]
    fn replicas_and_leaders_are_spread(nodes in 1u64..8, partitions in 1usize..60, factor in 1usize..6) {
        let catalog = cluster(nodes, 0);
        let placed = placement::place(&catalog, all_reachable, partitions, factor);
        prop_assert_eq!(placed.is_some(), factor as u64 <= nodes);
        let mut leads = BTreeMap::new();
        let mut holds = BTreeMap::new();
        for replicas in placed.into_iter().flatten() {
            *leads.entry(replicas[0]).or_insert(0) += 1;
            let mut distinct = replicas.clone();
            distinct.sort_unstable();
            distinct.dedup();
            prop_assert_eq!(distinct.len(), factor);
            replicas.iter().for_each(|node| *holds.entry(*node).or_insert(0) += 1);
        }
        for counts in [leads, holds] {
            let (least, most) = (counts.values().min(), counts.values().max());
            prop_assert!(most.unwrap_or(&0) - least.unwrap_or(&0) <= 2, "{:?}", counts);
        }
    }

    #[test]
    fn drained_nodes_get_nothing(nodes in 2u64..8, drained in 1u64..8, factor in 1usize..6) {
        let mut catalog = cluster(nodes, 2);
        catalog.drained.insert(NodeId(drained));
        let rest = nodes - u64::from(drained <= nodes);
        let placed = placement::place(&catalog, all_reachable, 9, factor);
        prop_assert_eq!(placed.is_some(), factor as u64 <= rest);
        prop_assert!(placed.into_iter().flatten().flatten().all(|node| node != NodeId(drained)));
    }

    #[test]
    fn racks_are_shared_only_if_there_are_too_few(partitions in 1usize..30) {
        let catalog = cluster(6, 3);
        for replicas in placement::place(&catalog, all_reachable, partitions, 3).expect("there are enough nodes") {
            let mut racks: Vec<u64> = replicas.iter().map(|node| node.0 % 3).collect();
            racks.sort_unstable();
            prop_assert_eq!(racks, [0, 1, 2]);
        }
    }

    #[test]
    fn every_membership_plan_reaches_its_target(
        from in prop::collection::btree_set(1u64..9, 1..5),
        wanted in prop::collection::btree_set(1u64..9, 1..5),
    ) {
        let wanted: Vec<u64> = wanted.into_iter().collect();
        let mut members = Members::of_voters(from.into_iter().collect());
        for _ in 0..20 {
            let all = members.voters.iter().chain(&members.learners);
            let peers: Vec<Peer> = all.map(|replica| Peer { replica: *replica, matched: 9, is_active: true }).collect();
            let Some(changes) = next_changes(&members, &wanted, &peers, 9) else { break };
            apply_changes(&mut members, &changes);
            prop_assert!(!members.voters.is_empty());
        }
        members.voters.sort_unstable();
        prop_assert_eq!(members.voters, wanted);
        prop_assert_eq!(members.learners, Vec::<u64>::new());
    }
}

/// The view of the first voter as the leader. All nodes are alive, and the voters that are not among `peers` have
/// every entry.
fn view_of(members: &Members, peers: &[Peer], committed: u64) -> LeaderView {
    let voters = members.voters.iter().map(|voter| Peer {
        replica: *voter,
        matched: committed,
        is_active: true,
    });
    let unlisted = voters.filter(|voter| peers.iter().all(|peer| peer.replica != voter.replica));
    let progress = unlisted.chain(peers.iter().copied()).map(|peer| Progress {
        replica: peer.replica,
        is_available: true,
        is_active: peer.is_active,
        matched: peer.matched,
        lag_bytes: 0,
        is_throttled: false,
    });

    LeaderView {
        leader: members.voters[0],
        members: members.clone(),
        committed,
        progress: progress.collect(),
    }
}

fn next_changes(
    members: &Members,
    wanted: &[u64],
    peers: &[Peer],
    committed: u64,
) -> Option<Vec<Change>> {
    let target = Target {
        voters: wanted.to_vec(),
        ..Target::default()
    };
    changes_towards(view_of(members, peers, committed), &target)
}

/// Returns the next changes, which the leader's successor proposes if the leader has to leave.
fn changes_towards(mut view: LeaderView, target: &Target) -> Option<Vec<Change>> {
    match membership::next_step(&view, target)? {
        Step::Propose(changes) => Some(changes),
        Step::TransferLeadership => {
            view.leader = target.voters[0];
            changes_towards(view, target)
        }
    }
}

/// Applies all changes at once, skipping the joint configuration.
fn apply_changes(members: &mut Members, changes: &[Change]) {
    for change in changes {
        let (Change::Voter(replica) | Change::Learner(replica) | Change::Remove(replica)) = *change;
        members.voters.retain(|other| *other != replica);
        members.learners.retain(|other| *other != replica);
        match change {
            Change::Voter(_) => members.voters.push(replica),
            Change::Learner(_) => members.learners.push(replica),
            Change::Remove(_) => {}
        }
    }
}

#[test]
fn a_paused_reassignment_keeps_its_members_and_replaces_a_wiped_one() {
    let mut members = Members::of_voters(vec![1, 2, 3]);
    members.learners = vec![4];
    assert_eq!(
        membership::current_targets(&members, |replica| replica),
        (vec![1, 2, 3], vec![4])
    );

    // Node 2 was wiped, and its new replica is already a learner.
    members.learners.push(102);
    let present = |replica| if replica == 2 { 102 } else { replica };
    let wanted = (vec![1, 102, 3], vec![4]);
    assert_eq!(membership::current_targets(&members, present), wanted);

    let target = Target {
        voters: wanted.0,
        learners: wanted.1,
        grows_from_one: false,
    };
    let peers = [4, 102].map(|replica| Peer {
        replica,
        matched: 9,
        is_active: true,
    });
    assert_eq!(
        membership::next_step(&view_of(&members, &peers, 9), &target),
        Some(Step::Propose(vec![Change::Voter(102), Change::Remove(2)]))
    );
}

#[test]
fn an_absent_node_gets_replicas_only_if_there_are_too_few_others() {
    let mut founded = cluster(2, 0);
    founded.meta_voters = vec![NodeId(1), NodeId(2), NodeId(3)];
    let is_dead = |node: &NodeId| *node == NodeId(3);
    let place = |partitions, factor| {
        let placed = placement::place(&founded, all_reachable, partitions, factor);
        let without = placement::place(&cluster(3, 0), is_dead, partitions, factor);
        assert_eq!(placed, without, "never seen and dead are the same");
        placed
    };

    for replicas in place(4, 3).expect("three voters are configured") {
        assert_ne!(replicas[0], NodeId(3));
        assert_eq!(replicas[2], NodeId(3));
    }

    for replicas in place(4, 2).expect("two nodes are registered") {
        assert!(!replicas.contains(&NodeId(3)));
    }
    assert_eq!(place(1, 4), None);
}

#[test]
fn a_lagging_learner_is_not_promoted() {
    let mut members = Members::of_voters(vec![1, 2, 3]);
    members.learners = vec![4];
    let lagging = Peer {
        replica: 4,
        matched: 10,
        is_active: true,
    };
    assert_eq!(next_changes(&members, &[1, 2, 4], &[lagging], 1000), None);

    let caught_up = Peer {
        matched: 1000,
        ..lagging
    };
    assert_eq!(
        next_changes(&members, &[1, 2, 4], &[caught_up], 1000),
        Some(vec![Change::Voter(4), Change::Remove(3)])
    );
}

#[test]
fn a_learner_that_never_responded_is_not_promoted_however_short_the_log_is() {
    let mut members = Members::of_voters(vec![1, 2, 3]);
    members.learners = vec![4];
    let silent = Peer {
        replica: 4,
        matched: 0,
        is_active: true,
    };
    let wanted = [1, 2, 4];
    let next = |peer: Peer| next_changes(&members, &wanted, &[peer], 5);
    assert_eq!(next(silent), None);

    let answers = Peer {
        matched: 1,
        ..silent
    };
    let swap = vec![Change::Voter(4), Change::Remove(3)];
    assert_eq!(next(answers), Some(swap));
}

#[test]
fn the_topics_of_one_request_get_different_leaders() {
    let catalog = cluster(3, 0);
    let mut placer = placement::Placer::new(&catalog);
    let leaders = [(); 3].map(|()| placer.place(all_reachable, 1, 3).unwrap()[0][0]);
    assert!(leaders[0] != leaders[1] && leaders[1] != leaders[2] && leaders[0] != leaders[2]);
}
