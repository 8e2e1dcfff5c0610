//! Growth of the metadata log and the internal topics, and the holds of automatic rebalancing.

use std::time::Duration;

use super::cluster;
use crate::catalog::{
    Catalog, Command, Destination, NewTopic, Precondition, Reassignment, ReassignmentPlan,
};
use crate::ids::{NodeId, TopicId};
use crate::plan::growth;
use crate::plan::hold::Holds;

const TOPIC: TopicId = TopicId([7; 16]);

/// Node 1 is the only voter.
fn grown_to(nodes: u64) -> Catalog {
    let mut catalog = cluster(nodes, 0);
    catalog.meta_voters = vec![NodeId(1)];
    catalog
}

fn create_internal_topic(catalog: &mut Catalog) {
    catalog.apply(Command::CreateTopics {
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
        assert_eq!(growth::default_factor(&catalog) as u64, nodes.min(3));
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
    let restarted = Holds::new(hours(24), &catalog);
    assert!(restarted.is_held(&catalog.topics["__offsets"].partitions[0]));
    catalog.drained.insert(NodeId(3));
    assert!(!is_held_at(53, &catalog));
}
