//! Growth of the metadata log and the internal topics, and the holds of automatic rebalancing.

use std::time::Duration;

use super::{changes_towards, cluster, view_of};
use crate::catalog::{
    Catalog, Command, Destination, NewTopic, Precondition, Reassignment, ReassignmentPlan,
};
use crate::ids::{NodeId, TopicId};
use crate::plan::growth;
use crate::plan::hold::Holds;
use crate::plan::membership::Target;
use crate::raft::{Change, Members, Peer};

const TOPIC: TopicId = TopicId([7; 16]);

/// Node 1 is the only voter.
fn grown_to(nodes: u64) -> Catalog {
    let mut catalog = cluster(nodes, 0);
    catalog.meta_voters = vec![NodeId(1)];
    catalog
}

fn create_internal_topic(catalog: &mut Catalog) {
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![NewTopic {
            name: "__offsets".to_owned(),
            id: TOPIC,
            internal: true,
            partitions: vec![vec![NodeId(1)]],
            configs: Vec::new(),
        }],
        max_partitions: u32::MAX,
    });
}

fn start(catalog: &mut Catalog, to: Destination) {
    let moves = vec![Reassignment {
        topic: TOPIC,
        partition: 0,
        to,
        expected: Precondition::Anything,
    }];
    catalog.apply(Command::Reassign(ReassignmentPlan {
        moves,
        ..ReassignmentPlan::default()
    }));
}

fn finish(catalog: &mut Catalog) {
    let reassigned_at = catalog.version;
    catalog.apply(Command::FinishReassignment {
        topic: TOPIC,
        partition: 0,
        reassigned_at,
    });
}

fn on(nodes: &[u64]) -> Destination {
    Destination::Nodes(nodes.iter().copied().map(NodeId).collect())
}

#[test]
fn replicas_grow_to_odd_numbers_on_reachable_nodes() {
    // Nodes, reachable nodes, the configured limit, and the resulting replicas.
    for (nodes, alive, max, expected) in [
        (2, 2, 3, None),
        (3, 2, 3, None),
        (3, 3, 3, Some(3)),
        (5, 5, 3, Some(3)),
        (5, 4, 5, Some(3)),
        (6, 6, 5, Some(5)),
    ] {
        let mut catalog = grown_to(nodes);
        create_internal_topic(&mut catalog);
        let is_alive = |node: NodeId| node.0 <= alive;
        let voters = growth::plan_voters(&catalog, max, is_alive);
        assert_eq!(voters.map(|voters| voters.len()), expected);
        let changes = growth::plan_internal_topics(&catalog, max, is_alive);
        assert_eq!(changes.first().map(|change| change.to.len()), expected);
        assert_eq!(growth::is_needed(&catalog, max), nodes > 2);
    }
}

#[test]
fn growth_that_an_operator_undid_is_not_repeated() {
    for is_cancelled in [true, false] {
        let mut catalog = grown_to(3);
        create_internal_topic(&mut catalog);
        start(&mut catalog, on(&[1, 2, 3]));
        let partition = &catalog.topics["__offsets"].partitions[0];
        assert_eq!(partition.replication_factor(), 1);

        if !is_cancelled {
            finish(&mut catalog);
        }
        start(
            &mut catalog,
            if is_cancelled {
                Destination::Cancel
            } else {
                on(&[2])
            },
        );
        finish(&mut catalog);
        assert_eq!(growth::plan_internal_topics(&catalog, 3, |_| true), vec![]);
    }
}

#[test]
fn a_placement_is_held_until_it_expires_or_the_nodes_change() {
    let hours = |count: u64| Duration::from_secs(count * 3600);
    let mut catalog = grown_to(3);
    let mut holds = Holds::new(hours(24), &catalog);
    let mut is_held_at = |hour, catalog: &Catalog| {
        holds.observe(hours(hour), catalog);
        holds.is_held(&catalog.topics["__offsets"].partitions[0])
    };
    create_internal_topic(&mut catalog);
    assert!(is_held_at(0, &catalog) && is_held_at(23, &catalog));
    assert!(!is_held_at(24, &catalog));

    start(&mut catalog, on(&[2]));
    finish(&mut catalog);
    assert!(is_held_at(30, &catalog) && is_held_at(53, &catalog));
    catalog.drained.insert(NodeId(3));
    assert!(!is_held_at(53, &catalog));
}

#[test]
fn a_restart_holds_a_created_partition_again() {
    let mut catalog = grown_to(3);
    create_internal_topic(&mut catalog);
    let holds = Holds::new(Duration::from_secs(60), &catalog);
    assert!(holds.is_held(&catalog.topics["__offsets"].partitions[0]));
}

#[test]
fn the_moves_of_a_drain_stay_held() {
    let mut catalog = grown_to(3);
    create_internal_topic(&mut catalog);
    let mut holds = Holds::new(Duration::from_secs(60), &catalog);
    start(&mut catalog, on(&[2]));
    catalog.drained.insert(NodeId(1));
    holds.observe(Duration::ZERO, &catalog);
    assert!(holds.is_held(&catalog.topics["__offsets"].partitions[0]));
}

#[test]
fn a_cancellation_counts_until_its_hold_expires() {
    let hold = Duration::from_secs(60);
    let mut catalog = grown_to(3);
    create_internal_topic(&mut catalog);
    let mut holds = Holds::new(hold, &catalog);
    start(&mut catalog, on(&[2]));
    assert!(!holds.has_cancellation(&catalog));

    start(&mut catalog, Destination::Cancel);
    finish(&mut catalog);
    for now in [Duration::ZERO, hold] {
        holds.observe(now, &catalog);
        assert_eq!(holds.has_cancellation(&catalog), now < hold);
    }
}

#[test]
fn a_moved_partition_grows_unless_it_was_shrunk_before() {
    let shrunk: &[&[u64]] = &[&[1, 2, 3], &[1], &[2]];
    let only_moved: &[&[u64]] = &[&[2], &[1]];
    for (assignments, grows) in [(shrunk, false), (only_moved, true)] {
        let mut catalog = grown_to(3);
        create_internal_topic(&mut catalog);
        for nodes in assignments {
            start(&mut catalog, on(nodes));
            finish(&mut catalog);
        }
        assert_eq!(
            growth::plan_internal_topics(&catalog, 3, |_| true).len(),
            usize::from(grows)
        );
    }
}

#[test]
fn the_default_factor_ignores_drained_nodes_and_a_lone_second_node() {
    for (nodes, factor) in [(1, 1), (2, 1), (3, 3), (4, 3)] {
        assert_eq!(growth::default_factor(&grown_to(nodes)), factor);
    }
    let mut catalog = grown_to(3);
    catalog.meta_voters = vec![NodeId(1), NodeId(2), NodeId(3)];
    catalog.drained.insert(NodeId(3));
    assert_eq!(growth::default_factor(&catalog), 2);
}

#[test]
fn one_voter_becomes_three_in_one_step() {
    let peer = |replica| Peer {
        replica,
        matched: 9,
        is_active: true,
    };
    let next = |learners: &[u64], wanted: &[u64], peers: &[Peer]| {
        let mut members = Members::of_voters(vec![1]);
        members.learners = learners.to_vec();
        let target = Target {
            voters: wanted.to_vec(),
            learners: Vec::new(),
            grows_from_one: true,
        };
        changes_towards(view_of(&members, peers, 9), &target)
    };
    assert_eq!(
        next(&[2], &[1, 2, 3], &[peer(2)]),
        Some(vec![Change::Learner(3)])
    );
    assert_eq!(next(&[2, 3], &[1, 2, 3], &[peer(2)]), None);

    let both = Some(vec![Change::Voter(2), Change::Voter(3)]);
    assert_eq!(next(&[2, 3], &[1, 2, 3], &[peer(2), peer(3)]), both);
    assert_eq!(next(&[2, 3], &[2, 3, 4], &[peer(2), peer(3)]), both);

    // The metadata log after a recovery, with the first replacement node.
    assert_eq!(
        next(&[2], &[1, 2], &[peer(2)]),
        Some(vec![Change::Voter(2)])
    );
}
