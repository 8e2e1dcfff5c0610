//! Tests of the zone configs: placement, observers, election order and promotion.

use proptest::prelude::*;

use super::*;
use crate::catalog::zones::{OBSERVER_MAX_LAG, OBSERVER_ZONES};
use crate::catalog::{
    CatalogError, Command, Destination, Ending, NewTopic, Node, Outcome, Precondition,
    Reassignment, ReassignmentPlan, TopicOutcome, topic_config,
};
use crate::feature::FeatureLevel;
use crate::ids::{HistoryId, ReplicaId};
use crate::plan::growth;
use crate::plan::placement::Placer;
use crate::plan::rebalance::{self, Goal};
use crate::plan::recovery::{PlanError, ReplicaLog, Survey, Survivor};
use crate::raft::Members;

const TOPIC: TopicId = TopicId([b't'; 16]);

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// A node for each letter, which is its zone; the first three are the voters of the metadata log.
fn cluster(zones: &str) -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        cluster_id: "c".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: nodes(&[1, 2, 3]),
        seen: Vec::new(),
        feature_level: FeatureLevel::V1,
        security: Default::default(),
    });

    for (id, zone) in (1..).map(NodeId).zip(zones.chars()) {
        let directory = [0; 16];
        catalog.apply(Command::Admit {
            node: id,
            directory,
        });
        catalog.apply(Command::RegisterNode(Node {
            id,
            incarnation: 1,
            peer_address: String::new(),
            kafka_host: String::new(),
            kafka_port: 0,
            listeners: Default::default(),
            rack: Some(zone.to_string()),
        }));
    }

    catalog
}

fn set_default(catalog: &mut Catalog, key: &str, value: &str) -> Outcome {
    catalog.apply(Command::SetTopicDefaults(vec![(
        key.into(),
        Some(value.into()),
    )]))
}

fn set(catalog: &mut Catalog, key: &str, value: &str) -> Outcome {
    let changes = vec![(key.into(), Some(value.into()))];
    catalog.apply(Command::SetConfigs {
        owner: Default::default(),
        topic: TOPIC,
        changes,
    })
}

/// The first byte of the name is the topic's id.
fn create(catalog: &mut Catalog, name: &str, count: usize, factor: usize) {
    let placed = Placer::new(catalog)
        .prefer_zones(None)
        .place(|_| false, count, factor);
    let topic = NewTopic {
        name: name.to_owned(),
        id: TopicId([name.as_bytes()[0]; 16]),
        internal: name.starts_with("__"),
        partitions: placed.unwrap(),
        configs: Vec::new(),
    };

    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![topic],
        max_partitions: u32::MAX,
    });
}

/// Applies one plan, after which nothing is left to do.
fn settle(catalog: &mut Catalog, absences: &[(u64, u64)]) {
    let absences = Absences::from_iter(absences.iter().map(|(node, ms)| (NodeId(*node), *ms)));
    for (topic, changes) in plan(catalog, &absences).changes {
        let command = Command::SetZoning { topic, changes };
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        catalog.apply(command);
    }
    assert_eq!(plan(catalog, &absences).changes, []);
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
}

fn partitions(catalog: &Catalog, name: &str) -> Vec<Partition> {
    Vec::from_iter(catalog.topic(name).unwrap().partitions.iter().cloned())
}

fn zones_of(catalog: &Catalog, nodes: &[NodeId]) -> String {
    nodes
        .iter()
        .filter_map(|node| catalog.zone_of(*node))
        .collect()
}

/// Three voters in zone e, and one observer for each of six partitions on the three nodes of zone w.
fn with_observers() -> Catalog {
    let mut catalog = cluster("eeewww");
    set_default(&mut catalog, OBSERVER_ZONES, "w:1");
    create(&mut catalog, "t", 6, 3);
    settle(&mut catalog, &[]);
    catalog
}

#[test]
fn an_observer_zone_takes_even_shares_of_observers_and_no_voters() {
    let mut catalog = with_observers();
    let placed = partitions(&catalog, "t");
    assert!(
        placed
            .iter()
            .all(|partition| zones_of(&catalog, &partition.replicas) == "eee")
    );
    let observers = Vec::from_iter(
        placed
            .iter()
            .flat_map(|partition| partition.observers.clone()),
    );
    assert_eq!(observers, nodes(&[4, 5, 6, 4, 5, 6]));
    assert_eq!(growth::plan_voters(&catalog, 5, |_| true), None);
    let layout = rebalance::build_layout(&catalog, |_| true);
    assert_eq!(rebalance::plan(&layout, Goal::Balance), Ok(Vec::new()));

    set_default(&mut catalog, OBSERVER_ZONES, "w:0");
    create(&mut catalog, "__offsets", 1, 3);
    settle(&mut catalog, &[]);
    assert_eq!(partitions(&catalog, "__offsets")[0].observers.len(), 1);
    let first = &partitions(&catalog, "t")[0];
    assert_eq!(
        (first.observers.len(), first.removal_count(NodeId(4))),
        (0, 1)
    );
    set(&mut catalog, OBSERVER_ZONES, "w:2");
    settle(&mut catalog, &[]);
    assert!(
        partitions(&catalog, "t")
            .iter()
            .all(|partition| partition.observers.len() == 2)
    );
}

#[test]
fn zones_are_in_use_until_the_last_key_and_its_effects_are_gone() {
    for (key, value) in [(OBSERVER_ZONES, "w:1"), (LEADER_ZONES, "e")] {
        let mut catalog = cluster("eeeww");
        create(&mut catalog, "t", 1, 3);
        assert!(!catalog.uses_zones());
        set_default(&mut catalog, key, value);
        settle(&mut catalog, &[]);
        catalog.apply(Command::SetTopicDefaults(vec![(key.into(), None)]));
        assert!(catalog.uses_zones());
        settle(&mut catalog, &[]);
        assert!(!catalog.uses_zones());
        set(&mut catalog, LEADER_ZONES, "e");
        assert!(catalog.uses_zones());
    }
}

#[test]
fn a_topic_cannot_make_an_observer_zone() {
    let mut catalog = with_observers();
    let refused = Outcome::Rejected(CatalogError::NoObserverZone("e".into()));
    assert_eq!(set(&mut catalog, OBSERVER_ZONES, "e:1"), refused);

    for malformed in ["w", ":1", "w:-1", "w:256", "w:1,w:2"] {
        assert!(topic_config::check(OBSERVER_ZONES, malformed).is_err());
    }
}

#[test]
fn only_a_compacted_topic_gives_up_an_absent_observer_and_only_after_its_bound() {
    let mut catalog = with_observers();
    settle(&mut catalog, &[(4, u64::MAX)]);
    assert_eq!(partitions(&catalog, "t")[0].observers, nodes(&[4]));
    set(&mut catalog, "cleanup.policy", "compact");
    set(&mut catalog, "delete.retention.ms", "0");
    set(&mut catalog, OBSERVER_MAX_LAG, "5000");

    let early = plan(&catalog, &Absences::from([(NodeId(4), 4000)]));
    assert_eq!((early.changes.len(), early.expires_in_ms), (0, Some(1000)));
    settle(&mut catalog, &[(4, 5000)]);
    let first = &partitions(&catalog, "t")[0];
    assert_eq!(
        (first.observers.clone(), first.removal_count(NodeId(4))),
        (nodes(&[5]), 1)
    );
}

#[test]
fn an_observer_that_becomes_a_replica_keeps_its_log_whatever_an_old_plan_says() {
    let mut catalog = with_observers();
    let before = partitions(&catalog, "t").remove(0);
    let moved = catalog.apply(Command::Reassign(ReassignmentPlan {
        moves: vec![Reassignment {
            topic: TOPIC,
            partition: 0,
            to: Destination::Nodes(nodes(&[4, 5, 6])),
            expected: Precondition::Anything,
        }],
        ..ReassignmentPlan::default()
    }));
    assert!(matches!(moved, Outcome::Topics(it) if matches!(it[0], TopicOutcome::Reassigned(_))));

    for (replicas, observers) in [
        (before.replicas, Vec::new()),
        (nodes(&[4, 5, 6]), nodes(&[4])),
    ] {
        let changes = vec![Zoning {
            partition: 0,
            replicas,
            is_ranked: false,
            observers,
        }];
        catalog.apply(Command::SetZoning {
            topic: TOPIC,
            changes,
        });
    }

    settle(&mut catalog, &[]);
    let after = partitions(&catalog, "t").remove(0);
    assert_eq!(after.removal_count(NodeId(4)), 0);
    assert_eq!(
        (after.replicas, after.observers),
        (nodes(&[4, 5, 6]), Vec::new())
    );
}

#[test]
fn the_election_order_follows_the_zones_and_rebalancing_keeps_it() {
    let mut catalog = cluster("abcabc");
    set_default(&mut catalog, LEADER_ZONES, "b,c");
    create(&mut catalog, "t", 12, 3);
    for (own, order) in [(None, "bca"), (Some("a,c,b"), "acb")] {
        if let Some(own) = own {
            set(&mut catalog, LEADER_ZONES, own);
        }
        settle(&mut catalog, &[]);
        let is_in_order = |partition: &Partition| {
            partition.is_ranked && zones_of(&catalog, &partition.replicas) == order
        };
        assert!(partitions(&catalog, "t").iter().all(is_in_order));
        let changes = rebalance::plan(&rebalance::build_layout(&catalog, |_| true), Goal::Leaders);
        assert_eq!(changes, Ok(Vec::new()));
    }

    set(&mut catalog, LEADER_ZONES, "");
    settle(&mut catalog, &[]);
    assert!(
        partitions(&catalog, "t")
            .iter()
            .all(|partition| !partition.is_ranked)
    );
}

#[test]
fn voters_in_two_zones_never_tolerate_the_loss_of_either() {
    let mut catalog = cluster("abcabcab");
    for (voters, critical) in [
        (&[1, 4, 7][..], None),
        (&[1, 2, 3], None),
        (&[1, 2, 3, 4, 5], None),
        (&[1, 2, 5], Some("b")),
        (&[1, 2, 4, 5], Some("a")),
        (&[1, 2, 3, 4, 7], Some("a")),
    ] {
        assert_eq!(find_critical_zone(&catalog, &nodes(voters)), critical);
    }

    create(&mut catalog, "t", 20, 5);
    let is_safe =
        |partition: &Partition| find_critical_zone(&catalog, &partition.replicas).is_none();
    assert!(partitions(&catalog, "t").iter().all(is_safe));
}

#[test]
fn a_promoted_zone_continues_from_its_observers_without_the_lost_nodes() {
    let catalog = with_observers();
    let before = partitions(&catalog, "t");
    let survivor = |node: NodeId| {
        let replica = |node: u64| ReplicaId::new(NodeId(node), 1);
        let log = ReplicaLog {
            replica: replica(node.0),
            term: 2,
            last_term: 2,
            last_index: 9,
            end_offset: 7,
            members: Members::of_voters(Vec::from([1, 2, 3].map(|id| replica(id).0))),
            pending_voters: Vec::new(),
            is_damaged: false,
            is_outdated: false,
            is_incomplete: false,
        };

        let observed = before
            .iter()
            .filter(|partition| partition.observers.contains(&node));
        Survivor {
            directory: [0; 16],
            catalog: catalog.clone(),
            partitions: observed
                .map(|partition| (partition.group, log.clone()))
                .collect(),
            metadata: log,
        }
    };

    let survey = |zone: &str| Survey {
        plan_id: 1,
        at_ms: 1,
        survivors: nodes(&[4, 5, 6]).into_iter().map(survivor).collect(),
        promoted_zone: Some(zone.to_owned()),
    };

    assert_eq!(
        survey("e").plan().err(),
        Some(PlanError::NoObserverZone("e".to_owned()))
    );
    assert_eq!(Survey::decode(&survey("w").encode()), Ok(survey("w")));

    let plan = survey("w").plan().unwrap();
    assert!(
        plan.partitions
            .iter()
            .all(|partition| partition.recovery.keeps_log && partition.end_offset == 7)
    );

    let mut promoted = plan.catalog;
    assert_eq!(promoted.meta_voters, nodes(&[4, 5, 6]));
    assert_eq!(plan.snapshot.members.voters.len(), 3);
    for lost in nodes(&[1, 2, 3]) {
        assert_eq!(promoted.ending(lost, 1), Some(Ending::Barred));
        assert!(!promoted.takes_voters(lost));
    }

    settle(&mut promoted, &[]);
    for (before, after) in before.iter().zip(partitions(&promoted, "t")) {
        assert_eq!(zones_of(&promoted, &after.replicas), "www");
        assert_eq!(after.replicas[..1], before.observers);
        assert_eq!(after.removal_count(after.replicas[0]), 0);
        assert!(after.observers.is_empty() && !after.is_reassigning());
    }
}

proptest! {
    #[test]
    fn any_value_of_the_keys_gives_a_plan_that_settles(
        observers in "([abw]:[0-4],? ?){0,3}|\\PC{0,8}",
        leaders in "[abw, ]{0,6}",
    ) {
        let mut catalog = cluster("ababwww");
        create(&mut catalog, "t", 5, 3);
        if topic_config::check(OBSERVER_ZONES, &observers).is_ok() {
            set_default(&mut catalog, OBSERVER_ZONES, &observers);
        }
        set_default(&mut catalog, LEADER_ZONES, &leaders);
        settle(&mut catalog, &[(5, 0)]);
        for partition in partitions(&catalog, "t") {
            prop_assert!(partition.observers.iter().all(|node| !partition.replicas.contains(node)));
        }
    }
}
