//! Tests of the catalog's rules and of its encoding round trips.

mod capacity;
mod formats;
mod levels;

use proptest::prelude::*;

use super::*;
use crate::feature::FeatureLevel;
use crate::ids::{ClusterHistory, GroupUid, HistoryId, NodeId, ReplicaId, TopicId};

fn topic(name: &str, partitions: usize) -> NewTopic {
    let mut id = [0; 16];
    id[..name.len().min(16)].copy_from_slice(&name.as_bytes()[..name.len().min(16)]);
    NewTopic {
        name: name.to_owned(),
        id: TopicId(id),
        internal: false,
        partitions: vec![vec![NodeId(1)]; partitions],
        configs: vec![("retention.ms".to_owned(), "1000".to_owned())],
    }
}

#[test]
fn raft_group_ids_are_never_reused() {
    let mut catalog = Catalog::default();
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![topic("orders", 2), topic("pay", 1)],
        max_partitions: u32::MAX,
    });

    let first: Vec<_> = catalog
        .topics
        .values()
        .flat_map(|t| t.partitions.iter().map(|p| p.group))
        .collect();
    let id = catalog.topic("orders").unwrap().id;
    catalog.apply(Command::DeleteTopics(vec![id]));
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![topic("orders", 1)],
        max_partitions: u32::MAX,
    });
    assert_eq!(first, [GroupUid(1024), GroupUid(1025), GroupUid(1026)]);
    assert_eq!(
        catalog.topic("orders").unwrap().partitions[0].group,
        GroupUid(1027)
    );
}

#[test]
fn one_bad_topic_does_not_stop_the_others() {
    let mut catalog = Catalog::default();
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![topic("a.b", 1)],
        max_partitions: u32::MAX,
    });

    let outcome = catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![topic("a_b", 1), topic("c", 1), topic("a.b", 1)],
        max_partitions: u32::MAX,
    });
    let Outcome::Topics(topics) = outcome else {
        panic!("topics were created")
    };

    assert_eq!(
        topics[0],
        TopicOutcome::Rejected(CatalogError::NameCollides("a.b".into()))
    );
    assert!(matches!(&topics[1], TopicOutcome::Created(t) if &*t.name == "c"));
    assert_eq!(
        topics[2],
        TopicOutcome::Rejected(CatalogError::TopicExists("a.b".into()))
    );
}

#[test]
fn a_late_bootstrap_voter_keeps_its_incarnation_unless_it_was_wiped() {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        feature_level: FeatureLevel::V1,
        cluster_id: "c".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: vec![NodeId(1), NodeId(2), NodeId(3)],
        seen: vec![(NodeId(3), [3; 16])],
        security: Default::default(),
    });

    let mut admit = |node, directory| {
        let node = NodeId(node);
        catalog.apply(Command::Admit { node, directory })
    };
    assert_eq!(admit(3, [3; 16]), Outcome::Admitted { incarnation: 1 });
    assert_eq!(admit(3, [4; 16]), Outcome::Admitted { incarnation: 2 });
    assert_eq!(admit(3, [3; 16]), Outcome::Admitted { incarnation: 3 });
    assert_eq!(admit(2, [2; 16]), Outcome::Admitted { incarnation: 2 });
}

#[test]
fn a_reinstated_incarnation_replaces_the_later_one_whose_number_is_not_given_again() {
    let mut catalog = Catalog::default();
    let node = NodeId(2);
    let admit = |directory| Command::Admit { node, directory };
    let reinstate = |incarnation, replaces| Command::Reinstate {
        node,
        incarnation,
        replaces,
    };
    catalog.apply(admit([1; 16]));
    catalog.apply(admit([2; 16]));

    for refused in [reinstate(0, 2), reinstate(3, 2), reinstate(1, 1)] {
        assert!(matches!(catalog.apply(refused), Outcome::Rejected(_)));
    }
    assert_eq!(catalog.apply(reinstate(1, 2)), Outcome::Done);
    assert_eq!(catalog.ending(node, 1), None);
    assert_eq!(catalog.ending(node, 2), Some(Ending::Replaced));

    let admitted = catalog.apply(admit([3; 16]));
    assert_eq!(admitted, Outcome::Admitted { incarnation: 3 });
}

#[test]
fn a_wiped_node_gets_a_new_incarnation_and_the_old_one_is_rejected() {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        feature_level: FeatureLevel::V1,
        cluster_id: "c".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: vec![NodeId(1), NodeId(2)],
        seen: Vec::new(),
        security: Default::default(),
    });

    let node = |incarnation| node(2, incarnation);
    assert_eq!(catalog.apply(Command::RegisterNode(node(1))), Outcome::Done);
    for _ in 0..2 {
        let admit = Command::Admit {
            node: NodeId(2),
            directory: [9; 16],
        };
        let admitted = Outcome::Admitted { incarnation: 2 };
        assert_eq!(
            catalog.apply(admit),
            admitted,
            "asking twice is asking once"
        );
    }

    assert_eq!(
        catalog.apply(Command::RegisterNode(node(1))),
        Outcome::Rejected(CatalogError::StaleIncarnation {
            node: NodeId(2),
            got: 1,
            newest: 2
        })
    );
    assert_eq!(catalog.apply(Command::RegisterNode(node(2))), Outcome::Done);
    assert_eq!(catalog.replica_on(NodeId(2)).incarnation(), 2);
    assert_eq!(catalog.replica_on(NodeId(1)).node(), NodeId(1));
}

#[test]
fn configs_are_checked_with_a_reason() {
    assert_eq!(topic_config::check("retention.ms", "-1"), Ok(()));
    for (key, value, reason) in [
        (
            "cleanup.policy",
            "forget",
            "cleanup.policy=\"forget\" is not supported; supported: delete, compact",
        ),
        (
            "retention.ms",
            "-2",
            "retention.ms=-2 is outside -1..=9223372036854775807",
        ),
        (
            "retention.ms",
            "soon",
            "retention.ms=\"soon\" is not a 64-bit number",
        ),
        ("retention", "1", "unknown topic config \"retention\""),
    ] {
        assert_eq!(
            topic_config::check(key, value).unwrap_err().to_string(),
            reason
        );
    }

    for row in topic_config::KEYS {
        assert_eq!(
            topic_config::check(row.name, row.default),
            Ok(()),
            "{}",
            row.name
        );
    }
}

#[test]
fn a_recreated_replica_has_a_new_id() {
    let mut catalog = four_nodes();
    let at = |catalog: &Catalog| catalog.topic("moved").unwrap().partitions[0].clone();
    let first = catalog.replica_in(&at(&catalog), NodeId(1));
    reassign_to(&mut catalog, &[2, 3, 4]);

    let reassigning = at(&catalog);
    assert_eq!(reassigning.adding(), [NodeId(4)]);
    assert_eq!(reassigning.removing(), [NodeId(1)]);
    assert_eq!(reassigning.all_replicas(), [2, 3, 4, 1].map(NodeId));
    assert_eq!(catalog.replica_in(&reassigning, NodeId(1)), first);

    finish(&mut catalog);
    assert!(!at(&catalog).is_reassigning());
    reassign_to(&mut catalog, &[1, 2, 3]);
    let back = catalog.replica_in(&at(&catalog), NodeId(1));
    assert_ne!(back, first);
    assert_eq!(
        (back.node(), back.incarnation()),
        (NodeId(1), first.incarnation())
    );
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
}

#[test]
fn a_cancelled_reassignment_restores_the_original_replicas() {
    let mut catalog = four_nodes();
    reassign_to(&mut catalog, &[4, 2, 3]);
    begin(&mut catalog, Destination::Cancel);
    let partition = catalog.topic("moved").unwrap().partitions[0].clone();
    assert_eq!(partition.replicas, [1, 2, 3].map(NodeId));
    assert_eq!(partition.removing(), [NodeId(4)]);

    finish(&mut catalog);
    let error = catalog.apply(unmarked(vec![reassignment_to(
        &catalog,
        Destination::Cancel,
    )]));
    assert_eq!(
        error,
        Outcome::Topics(vec![TopicOutcome::Rejected(CatalogError::NotReassigning)])
    );
}

#[test]
fn only_one_of_two_conflicting_plans_is_applied() {
    let mut catalog = four_nodes();
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![NewTopic {
            partitions: vec![vec![NodeId(1)]],
            ..topic("alone", 1)
        }],
        max_partitions: u32::MAX,
    });

    let alone = Reassignment {
        topic: catalog.topic("alone").unwrap().id,
        ..planned(&catalog, &[4], &[1])
    };

    // Both plans expect the same assignment; the second also covers a partition that the first does not.
    let first = vec![planned(&catalog, &[4, 2, 3], &[1, 2, 3])];
    let second = vec![alone.clone(), planned(&catalog, &[1, 2, 4], &[1, 2, 3])];
    assert!(matches!(catalog.apply(unmarked(first)), Outcome::Topics(_)));

    let between = catalog.clone();
    let elsewhere = |topic: &str| CatalogError::AssignmentChanged {
        topic: topic.into(),
        partition: 0,
    };
    let moves_already = CatalogError::AlreadyReassigning {
        topic: "moved".into(),
        partition: 0,
    };
    let late = Command::Reassign(ReassignmentPlan {
        moves: second.clone(),
        mark: Some(DrainMark {
            node: NodeId(3),
            is_drained: true,
        }),
        throttle: Some(Some(9)),
    });
    assert_eq!(catalog.apply(late), Outcome::Rejected(moves_already));
    assert_eq!(catalog.topics, between.topics);
    assert_eq!(catalog.drained, between.drained);
    assert_eq!(catalog.throttle, None);

    finish(&mut catalog);
    assert_eq!(
        catalog.apply(unmarked(second)),
        Outcome::Rejected(elsewhere("moved"))
    );
    assert_eq!(catalog.topic("alone"), between.topic("alone"));

    // A reassignment in progress belongs to the operation that requested it last.
    let mut back = reassignment_to(&catalog, Destination::Cancel);
    reassign_to(&mut catalog, &[1, 2, 3]);
    let since = catalog.version;
    reassign_to(&mut catalog, &[1, 2, 4]);
    back.expected = Precondition::Reassigning { since };
    assert_eq!(
        catalog.apply(unmarked(vec![back])),
        Outcome::Rejected(CatalogError::NotReassigning)
    );
}

#[test]
fn a_drained_node_gets_no_replicas_until_it_is_undrained() {
    let mut catalog = four_nodes();
    assert_eq!(catalog.apply(mark(4, true)), Outcome::Topics(Vec::new()));
    let drained = CatalogError::Drained(NodeId(4));
    let to_it = || planned(&four_nodes(), &[4, 2, 3], &[1, 2, 3]);
    assert_eq!(
        catalog.apply(unmarked(vec![to_it()])),
        Outcome::Rejected(drained.clone())
    );

    let new = NewTopic {
        partitions: vec![vec![NodeId(4)]],
        ..topic("new", 1)
    };
    let error = Outcome::Topics(vec![TopicOutcome::Rejected(drained.clone())]);
    assert_eq!(
        catalog.apply(Command::CreateTopics {
            owner: Default::default(),
            topics: vec![new],
            max_partitions: u32::MAX
        }),
        error
    );

    let more = Command::AddPartitions {
        owner: Default::default(),
        max_partitions: u32::MAX,
        topic: catalog.topic("moved").unwrap().id,
        total: 2,
        replicas: vec![vec![NodeId(1), NodeId(4)]],
    };
    assert_eq!(catalog.apply(more), error);
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);

    // A node that registers again after a restart is still drained; one that is refilled is not.
    catalog.apply(Command::RegisterNode(node(4, 1)));
    assert!(catalog.drained.contains(&NodeId(4)));
    let fill = Command::Reassign(ReassignmentPlan {
        moves: vec![to_it()],
        mark: Some(DrainMark {
            node: NodeId(4),
            is_drained: false,
        }),
        ..ReassignmentPlan::default()
    });
    assert!(matches!(catalog.apply(fill), Outcome::Topics(_)));
    assert!(catalog.drained.is_empty());

    // A replica that is moving off a drained node may revert to it.
    catalog.apply(mark(1, true));
    begin(&mut catalog, Destination::Cancel);
    finish(&mut catalog);
    assert_eq!(
        catalog.apply(mark(9, true)),
        Outcome::Rejected(CatalogError::UnknownNode(NodeId(9)))
    );
}

#[test]
fn a_partition_that_was_never_reassigned_cannot_be_rolled_back() {
    let mut catalog = four_nodes();
    let rollback = reassignment_to(&catalog, Destination::Rollback);
    let error = CatalogError::NoPreviousAssignment {
        topic: "moved".into(),
        partition: 0,
    };
    assert_eq!(
        catalog.apply(unmarked(vec![rollback])),
        Outcome::Topics(vec![TopicOutcome::Rejected(error)])
    );
}

#[test]
fn a_rollback_restores_the_last_stable_assignment() {
    let mut catalog = four_nodes();
    reassign_to(&mut catalog, &[4, 2, 3]);

    // The reassignment is redirected while in progress, so the partition never reached the first target.
    reassign_to(&mut catalog, &[1, 4, 3]);
    let mut given_up = catalog.clone();
    begin(&mut given_up, Destination::Cancel);
    assert_eq!(replicas(&given_up), [1, 2, 3]);
    assert_eq!(partition(&given_up).removing(), [NodeId(4)]);

    finish(&mut catalog);
    let since = partition(&catalog).reassigned_at;
    let back = Reassignment {
        expected: Precondition::Reassigning { since },
        ..reassignment_to(&catalog, Destination::Rollback)
    };
    let arrived = catalog.clone();
    assert!(matches!(
        catalog.apply(unmarked(vec![back.clone()])),
        Outcome::Topics(_)
    ));
    assert_eq!(replicas(&catalog), [1, 2, 3]);

    finish(&mut catalog);
    // A revert is an ordinary reassignment and can itself be reverted.
    begin(&mut catalog, Destination::Rollback);
    assert_eq!(replicas(&catalog), [1, 4, 3]);
    assert_eq!(
        catalog.apply(unmarked(vec![back.clone()])),
        Outcome::Rejected(CatalogError::NotReassigning)
    );

    // It does not revert to a drained or removed node.
    let mut drained = arrived.clone();
    drained.apply(mark(2, true));
    assert_eq!(
        drained.apply(unmarked(vec![back.clone()])),
        Outcome::Rejected(CatalogError::Drained(NodeId(2)))
    );

    let mut left = arrived;
    left.meta_voters.retain(|voter| *voter != NodeId(2));
    left.apply(Command::RemoveNode(NodeId(2)));
    assert_eq!(
        left.apply(unmarked(vec![back])),
        Outcome::Rejected(CatalogError::Placement)
    );
}

#[test]
fn a_rebuild_removes_one_replica_at_a_time_and_adds_a_new_one_in_its_place() {
    let mut catalog = four_nodes();
    let topic = catalog.topic("moved").unwrap().id;
    let rebuild = |node| Command::RebuildReplica {
        topic,
        partition: 0,
        replica: ReplicaId::new(NodeId(node), 1),
    };
    assert_eq!(Command::decode(&rebuild(2).encode()), Ok(rebuild(2)));
    catalog.apply(rebuild(2));
    catalog.apply(rebuild(3));
    assert_eq!(replicas(&catalog), [1, 3]);
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
    let mut superseded = catalog.clone();
    reassign_to(&mut superseded, &[1, 3, 4]);
    finish(&mut superseded);
    assert!(!partition(&superseded).is_reassigning());

    finish(&mut catalog);
    assert_eq!(partition(&catalog).removal_count(NodeId(2)), 1);
    assert_eq!(partition(&catalog).adding(), [NodeId(2)]);
    finish(&mut catalog);
    // A second copy of the proposal names the replica that is gone.
    catalog.apply(rebuild(2));
    assert_eq!(replicas(&catalog), [1, 2, 3]);
    assert!(!partition(&catalog).is_reassigning() && catalog.rebuilds.is_empty());
}

#[test]
fn a_pause_ends_with_its_operation() {
    let mut catalog = four_nodes();
    let pause = |operation, is_paused| Command::PauseReassignments {
        operation,
        is_paused,
    };
    let nothing = Outcome::Rejected(CatalogError::NoOperation(99));
    assert_eq!(catalog.apply(pause(99, true)), nothing);

    reassign_to(&mut catalog, &[4, 2, 3]);
    let id = catalog.version;
    assert_eq!(catalog.apply(pause(id, true)), Outcome::Done);
    assert_eq!(catalog.apply(pause(id, true)), Outcome::Done);
    assert!(catalog.is_paused(&partition(&catalog)));
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);

    let mut resumed = catalog.clone();
    assert_eq!(resumed.apply(pause(id, false)), Outcome::Done);
    assert!(!resumed.is_paused(&partition(&resumed)));

    // However the operation ends, its pause ends too.
    let mut finished = catalog.clone();
    finish(&mut finished);
    let mut deleted = catalog.clone();
    let topic = deleted.topic("moved").unwrap().id;
    deleted.apply(Command::DeleteTopics(vec![topic]));
    begin(&mut catalog, Destination::Cancel);

    for ended in [finished, deleted, catalog] {
        assert!(ended.paused.is_empty());
        assert_eq!(
            ended.clone().apply(pause(id, false)),
            Outcome::Rejected(CatalogError::NoOperation(id))
        );
    }
}

#[test]
fn a_throttle_is_set_alone_or_with_a_plan() {
    let mut catalog = four_nodes();
    let set = |limit, expected| Command::SetThrottle { limit, expected };
    catalog.apply(set(Some(1 << 20), None));
    assert_eq!(catalog.throttle, Some(1 << 20));

    // A caller that expects no limit has a stale view and is rejected.
    let error = Outcome::Rejected(CatalogError::ThrottleChanged);
    assert_eq!(catalog.apply(set(Some(7), Some(None))), error);
    assert_eq!(catalog.throttle, Some(1 << 20));
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);

    let plan = |throttle| {
        Command::Reassign(ReassignmentPlan {
            throttle,
            ..ReassignmentPlan::default()
        })
    };
    catalog.apply(plan(None));
    assert_eq!(catalog.throttle, Some(1 << 20));
    catalog.apply(plan(Some(None)));
    assert_eq!(catalog.throttle, None);
}

#[test]
fn a_node_without_replicas_can_be_removed_and_rejoins_with_a_new_incarnation() {
    let mut catalog = four_nodes();
    let still_holds = CatalogError::NodeHasReplicas {
        node: NodeId(1),
        partitions: 1,
    };
    assert_eq!(
        catalog.apply(Command::RemoveNode(NodeId(1))),
        Outcome::Rejected(still_holds)
    );

    reassign_to(&mut catalog, &[4, 2, 3]);
    finish(&mut catalog);
    assert_eq!(
        catalog.apply(Command::RemoveNode(NodeId(1))),
        Outcome::Rejected(CatalogError::NodeIsVoter(NodeId(1)))
    );

    // Another node replaces it as a voter first.
    catalog.apply(Command::SetMetaVoters {
        present: catalog.meta_voters.clone(),
        wanted: [4, 2, 3].map(NodeId).to_vec(),
    });
    assert_eq!(catalog.apply(Command::RemoveNode(NodeId(1))), Outcome::Done);

    let back = Command::RegisterNode(node(1, 1));
    assert!(matches!(
        catalog.apply(back),
        Outcome::Rejected(CatalogError::StaleIncarnation { .. })
    ));

    catalog.apply(Command::Admit {
        node: NodeId(1),
        directory: [9; 16],
    });
    assert_eq!(
        catalog.apply(Command::RegisterNode(node(1, 2))),
        Outcome::Done
    );
    assert_eq!(catalog.meta_learners().collect::<Vec<_>>(), [NodeId(1)]);
}

#[test]
fn changing_the_metadata_voters_requires_the_current_voters() {
    let mut catalog = four_nodes();
    let set = |present: &[u64], wanted: &[u64]| Command::SetMetaVoters {
        present: present.iter().copied().map(NodeId).collect(),
        wanted: wanted.iter().copied().map(NodeId).collect(),
    };
    let promote = set(&[1, 2, 3], &[1, 2, 3, 4]);
    assert_eq!(Command::decode(&promote.encode()).unwrap(), promote);
    assert_eq!(catalog.apply(promote.clone()), Outcome::Done);
    assert_eq!(catalog.meta_learners().count(), 0);
    assert_eq!(
        catalog.apply(promote),
        Outcome::Rejected(CatalogError::VotersChanged)
    );
    assert_eq!(catalog.apply(set(&[1, 2, 3, 4], &[2, 3, 4])), Outcome::Done);
    assert_eq!(catalog.meta_learners().collect::<Vec<_>>(), [NodeId(1)]);

    for senseless in [&[][..], &[2, 2], &[2, 9]] {
        let error = Outcome::Rejected(CatalogError::Placement);
        assert_eq!(catalog.apply(set(&[2, 3, 4], senseless)), error);
    }
}

/// Nodes 1 to 3 bootstrapped the cluster and hold its only partition.
fn four_nodes() -> Catalog {
    let mut catalog = Catalog::default();
    let voters = [1, 2, 3].map(NodeId).to_vec();
    catalog.apply(Command::Bootstrap {
        feature_level: FeatureLevel::V1,
        cluster_id: "c".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: voters.clone(),
        seen: Vec::new(),
        security: Default::default(),
    });
    catalog.apply(Command::Admit {
        node: NodeId(4),
        directory: [4; 16],
    });
    (1..=4).for_each(|id| _ = catalog.apply(Command::RegisterNode(node(id, 1))));
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![NewTopic {
            partitions: vec![voters],
            ..topic("moved", 1)
        }],
        max_partitions: u32::MAX,
    });
    catalog
}

pub(super) fn node(id: u64, incarnation: u64) -> Node {
    Node {
        id: NodeId(id),
        incarnation,
        peer_address: format!("node-{id}:9192"),
        kafka_host: format!("node-{id}"),
        kafka_port: 9092,
        listeners: Default::default(),
        rack: None,
    }
}

fn wanted(catalog: &Catalog, replicas: &[u64]) -> Reassignment {
    let nodes = replicas.iter().copied().map(NodeId).collect();
    reassignment_to(catalog, Destination::Nodes(nodes))
}

fn reassignment_to(catalog: &Catalog, to: Destination) -> Reassignment {
    Reassignment {
        topic: catalog.topic("moved").unwrap().id,
        partition: 0,
        to,
        expected: Precondition::Anything,
    }
}

/// A planned reassignment that expects the given current assignment.
fn planned(catalog: &Catalog, replicas: &[u64], from: &[u64]) -> Reassignment {
    Reassignment {
        expected: Precondition::At(from.iter().copied().map(NodeId).collect()),
        ..wanted(catalog, replicas)
    }
}

fn unmarked(moves: Vec<Reassignment>) -> Command {
    Command::Reassign(ReassignmentPlan {
        moves,
        ..ReassignmentPlan::default()
    })
}

fn mark(node: u64, is_drained: bool) -> Command {
    Command::Reassign(ReassignmentPlan {
        mark: Some(DrainMark {
            node: NodeId(node),
            is_drained,
        }),
        ..ReassignmentPlan::default()
    })
}

fn reassign_to(catalog: &mut Catalog, replicas: &[u64]) {
    let nodes = replicas.iter().copied().map(NodeId).collect();
    begin(catalog, Destination::Nodes(nodes));
}

fn partition(catalog: &Catalog) -> Partition {
    catalog.topic("moved").unwrap().partitions[0].clone()
}

fn replicas(catalog: &Catalog) -> Vec<u64> {
    let replicas = partition(catalog).replicas;
    replicas.iter().map(|node| node.0).collect()
}

fn begin(catalog: &mut Catalog, to: Destination) {
    let moved = catalog.apply(unmarked(vec![reassignment_to(catalog, to)]));
    let Outcome::Topics(outcomes) = moved else {
        panic!("{moved:?}")
    };
    assert!(matches!(outcomes[..], [TopicOutcome::Reassigned(_)]));
}

fn finish(catalog: &mut Catalog) {
    let topic = catalog.topic("moved").unwrap();
    let command = Command::FinishReassignment {
        topic: topic.id,
        partition: 0,
        reassigned_at: topic.partitions[0].reassigned_at,
    };
    catalog.apply(command);
}

proptest! {
    #[test]
    fn a_catalog_survives_the_round_trip(names in prop::collection::btree_set("[a-z]{1,9}", 0..9), count in 1usize..5) {
        let mut catalog = Catalog::default();
        catalog.apply(Command::Bootstrap { feature_level: FeatureLevel::V1, cluster_id: "c".to_owned(), history_id: HistoryId([7; 16]), voters: vec![NodeId(1), NodeId(2)], seen: Vec::new(), security: Default::default() });
        catalog.apply(Command::Admit { node: NodeId(2), directory: [7; 16] });
        let create = Command::CreateTopics { owner: Default::default(), topics: names.iter().map(|name| topic(name, count)).collect(), max_partitions: u32::MAX };
        prop_assert_eq!(&Command::decode(&create.encode()).unwrap(), &create);
        catalog.apply(create);
        catalog.apply(Command::TakeProducerIds { count: 7 });
        for command in [
            Command::Reassign(ReassignmentPlan {
                moves: vec![
                    Reassignment { topic: TopicId([1; 16]), partition: 3, to: Destination::Nodes(vec![NodeId(4)]), expected: Precondition::Anything },
                    Reassignment { topic: TopicId([1; 16]), partition: 0, to: Destination::Cancel, expected: Precondition::Reassigning { since: 7 } },
                    Reassignment { topic: TopicId([1; 16]), partition: 1, to: Destination::Rollback, expected: Precondition::At(vec![NodeId(2)]) },
                ],
                mark: Some(DrainMark { node: NodeId(4), is_drained: true }),
                throttle: Some(Some(77)),
            }),
            Command::SetThrottle { limit: None, expected: Some(Some(9)) },
            Command::SetThrottle { limit: Some(7), expected: None },
            Command::PauseReassignments { operation: 7, is_paused: true },
            unmarked(Vec::new()),
            Command::FinishReassignment { topic: TopicId([1; 16]), partition: 3, reassigned_at: 9 },
            Command::RemoveNode(NodeId(4)),
            Command::Bootstrap { feature_level: FeatureLevel::V1, cluster_id: "d".to_owned(), history_id: HistoryId([7; 16]), voters: vec![NodeId(3)], seen: vec![(NodeId(3), [3; 16])], security: Default::default() },
        ] {
            prop_assert_eq!(&Command::decode(&command.encode()).unwrap(), &command);
            catalog.apply(command);
        }
        prop_assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Command::decode(&bytes);
        let _ = Catalog::decode(&bytes);
    }
}

#[test]
fn a_restored_cluster_starts_on_one_node_and_regains_its_replicas() {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        feature_level: FeatureLevel::V1,
        cluster_id: "old".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: vec![NodeId(1), NodeId(2), NodeId(3)],
        seen: Vec::new(),
        security: Default::default(),
    });

    let mut orders = topic("orders", 0);
    orders.partitions = vec![
        vec![NodeId(3), NodeId(1), NodeId(2)],
        vec![NodeId(4), NodeId(5)],
        vec![NodeId(2), NodeId(3)],
    ];
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![orders],
        max_partitions: u32::MAX,
    });
    let Outcome::ProducerIds { first: last_before } =
        catalog.apply(Command::TakeProducerIds { count: 1 })
    else {
        panic!("ids were taken")
    };

    let nodes = [NodeId(1), NodeId(2), NodeId(3)];
    let mut restored = catalog.restore_cluster(
        &ClusterHistory {
            cluster_id: "new".into(),
            history_id: HistoryId([8; 16]),
        },
        NodeId(1),
        &nodes,
    );
    assert_eq!(Catalog::decode(&restored.encode()).unwrap(), restored);
    assert_eq!(
        (
            &*restored.cluster_id,
            restored.version,
            restored.nodes.len()
        ),
        ("new", catalog.version + 1, 0)
    );
    assert_eq!(restored.meta_voters, nodes);

    let partitions = &restored.topic("orders").unwrap().partitions;
    assert!(partitions.iter().all(|partition| {
        partition.initial_voters == [ReplicaId::new(NodeId(1), 1)]
            && partition.all_replicas().contains(&NodeId(1))
    }));
    assert_eq!(partitions[0].replicas, [NodeId(3), NodeId(1), NodeId(2)]);
    assert!(!partitions[0].is_reassigning());
    assert_eq!(partitions[1].replicas.len(), 2);
    assert_eq!(partitions[2].removing(), [NodeId(1)]);

    // Every node joins with incarnation 1, and the first node with incarnation 2 if it was wiped.
    let mut admit = |node| {
        let directory = [7; 16];
        let node = NodeId(node);
        restored.apply(Command::Admit { node, directory })
    };
    assert_eq!(admit(2), Outcome::Admitted { incarnation: 1 });
    assert_eq!(admit(1), Outcome::Admitted { incarnation: 2 });

    let Outcome::ProducerIds { first } = restored.apply(Command::TakeProducerIds { count: 1 })
    else {
        panic!("ids were taken")
    };
    assert!(first > last_before + 1000);
}

#[test]
fn the_partition_cap_of_the_command_decides_and_spares_internal_topics() {
    let mut catalog = Catalog::default();
    let mut rejections = |command: Command| {
        let Outcome::Topics(outcomes) = catalog.apply(Command::decode(&command.encode()).unwrap())
        else {
            panic!("topics were changed");
        };
        outcomes
            .into_iter()
            .map(|outcome| match outcome {
                TopicOutcome::Rejected(error) => Some(error),
                _ => None,
            })
            .collect::<Vec<_>>()
    };

    let too_many = |present, added| {
        Some(CatalogError::TooManyPartitions {
            present,
            added,
            max: 5,
        })
    };

    let internal = NewTopic {
        internal: true,
        ..topic("internal", 9)
    };
    let topics = vec![topic("a", 3), topic("bb", 3), internal, topic("ccc", 2)];
    let extend = |max_partitions| Command::AddPartitions {
        owner: Default::default(),
        topic: topic("a", 0).id,
        total: 4,
        replicas: vec![vec![NodeId(1)]],
        max_partitions,
    };

    assert_eq!(
        rejections(Command::CreateTopics {
            owner: Default::default(),
            topics,
            max_partitions: 5
        }),
        [None, too_many(3, 3), None, None]
    );
    assert_eq!(rejections(extend(5)), [too_many(5, 1)]);
    assert_eq!(rejections(extend(6)), [None]);

    rejections(Command::DeleteTopics(vec![topic("a", 0).id]));
    assert_eq!(
        catalog
            .check_partition_cap(&Owner::Cluster, false, 4, 5)
            .err(),
        too_many(2, 4)
    );
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
}
