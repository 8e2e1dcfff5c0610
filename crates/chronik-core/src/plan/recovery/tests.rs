//! Tests of recovery plans, and of the catalogs that they lead to.

use proptest::prelude::*;

use super::*;
use crate::catalog::{Command, Ending, NewTopic, Outcome, Partition, TopicOutcome};
use crate::ids::{HistoryId, TopicId};
use crate::raft::{Lag, Settings, Stored, eraftpb};

const FIVE: [u64; 5] = [1, 2, 3, 4, 5];
/// The replicas of the partitions of the one topic.
const PLACEMENT: [&[u64]; 3] = [&[1, 2, 3], &FIVE, &[4]];

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn create_topic(catalog: &mut Catalog, name: &str) {
    let topic = NewTopic {
        name: name.to_owned(),
        id: TopicId([name.len() as u8; 16]),
        internal: false,
        partitions: PLACEMENT.map(nodes).to_vec(),
        configs: Vec::new(),
    };
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![topic],
        max_partitions: 100,
    });
}

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        cluster_id: "green".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: nodes(&FIVE),
        seen: Vec::new(),
        feature_level: crate::feature::FeatureLevel::V1,
        security: Default::default(),
    });
    create_topic(&mut catalog, "t");
    catalog
}

fn log(node: u64, voters: &[u64], (last_term, last_index): (u64, u64)) -> ReplicaLog {
    let replica = |node: &u64| ReplicaId::new(NodeId(*node), 1);
    ReplicaLog {
        replica: replica(&node),
        term: last_term,
        last_term,
        last_index,
        end_offset: last_index as i64 * 10,
        members: Members::of_voters(voters.iter().map(|voter| replica(voter).0).collect()),
        pending_voters: Vec::new(),
        is_damaged: false,
        is_outdated: false,
        is_incomplete: false,
    }
}

fn survivor(node: u64, end: (u64, u64)) -> Survivor {
    let hosted = (1024..).zip(PLACEMENT);
    let hosted = hosted.filter(|(_, voters)| voters.contains(&node));
    Survivor {
        directory: [node as u8; 16],
        catalog: catalog(),
        metadata: log(node, &FIVE, end),
        partitions: hosted
            .map(|(uid, voters)| (GroupUid(uid), log(node, voters, end)))
            .collect(),
    }
}

fn survey(survivors: Vec<Survivor>) -> Survey {
    Survey {
        promoted_zone: None,
        plan_id: 7,
        at_ms: 1,
        survivors,
    }
}

/// Node 1 has the longer logs, node 2 those of the later term.
fn two_of_five() -> Survey {
    survey(vec![survivor(1, (2, 90)), survivor(2, (3, 50))])
}

fn partition<'a>(catalog: &'a Catalog, topic: &str, number: usize) -> &'a Partition {
    &catalog.topic(topic).unwrap().partitions[number]
}

#[test]
fn the_latest_term_wins_a_majority_is_left_alone_and_the_rest_begins_empty() {
    let plan = two_of_five().plan().unwrap();
    assert_eq!(plan.metadata_source, NodeId(2));
    assert_eq!(plan.snapshot.members.voters.len(), 2);
    assert!(plan.snapshot.trim.index > 90 && plan.snapshot.trim.term > 1000);
    let [kept, empty] = &plan.partitions[..] else {
        panic!("{:?}", plan.partitions);
    };
    assert_eq!((&*kept.name, kept.end_offset), ("t/1", 500));
    assert_eq!(kept.recovery.replica.node(), NodeId(2));
    assert_eq!((&*empty.name, empty.recovery.keeps_log), ("t/2", false));

    let catalog = &plan.catalog;
    assert_eq!(&Catalog::decode(&plan.snapshot.state).unwrap(), catalog);
    let removals =
        |number| FIVE.map(|id| partition(catalog, "t", number).removal_count(NodeId(id)));
    assert_eq!((removals(0), removals(1)), ([0; 5], [1, 0, 1, 1, 1]));
    let moved = partition(catalog, "t", 2);
    let node = empty.recovery.replica.node();
    assert_eq!(moved.replicas, [node]);
    assert_eq!(moved.initial_voters, [catalog.replica_in(moved, node)]);
}

#[test]
fn lost_incarnations_stay_barred_and_their_successors_are_not() {
    let mut catalog = two_of_five().plan().unwrap().catalog;
    let lost = NodeId(3);
    create_topic(&mut catalog, "later");
    assert_eq!(partition(&catalog, "later", 1).initial_voters.len(), 2);

    let admit = Command::Admit {
        node: lost,
        directory: [9; 16],
    };
    let Outcome::Admitted { incarnation } = catalog.apply(admit) else {
        panic!("not admitted");
    };

    assert_eq!(catalog.ending(lost, incarnation), None);
    assert_eq!(catalog.ending(NodeId(1), 1), None);

    // The lost majority may have admitted incarnation 2.
    for old in [1, 2] {
        assert_eq!(catalog.ending(lost, old), Some(Ending::Barred));
    }

    let ids = catalog.apply(Command::TakeProducerIds { count: 1 });
    assert!(matches!(ids, Outcome::ProducerIds { first } if first > 1000));
}

#[test]
fn a_node_that_the_survivors_never_knew_is_barred_and_a_new_one_is_not() {
    let mut catalog = two_of_five().plan().unwrap().catalog;
    let node = NodeId(6);
    let lagging = catalog.clone();
    assert_eq!(catalog.ending(node, 1), Some(Ending::Barred));

    let directory = [9; 16];
    let Outcome::Admitted { incarnation } = catalog.apply(Command::Admit { node, directory })
    else {
        panic!("not admitted");
    };

    for catalog in [catalog, lagging] {
        assert_eq!(catalog.ending(node, 1), Some(Ending::Barred));
        assert_eq!(catalog.ending(node, incarnation), None);
    }
}

#[test]
fn an_intact_replica_wins_a_tie_and_a_longer_damaged_one_is_reported() {
    let kept = |last_index| {
        let mut damaged = survivor(2, (2, last_index));
        damaged
            .partitions
            .values_mut()
            .for_each(|log| log.is_damaged = true);
        let plan = survey(vec![survivor(1, (2, 9)), damaged]).plan().unwrap();
        let partition = &plan.partitions[0];
        (partition.recovery.replica.node().0, partition.is_damaged)
    };
    assert_eq!([kept(9), kept(10)], [(1, false), (2, true)]);
}

#[test]
fn an_older_copy_is_a_survivor_but_makes_no_majority() {
    let mut survey = two_of_five();
    survey.survivors.push(survivor(3, (2, 10)));
    assert_eq!(survey.plan().unwrap_err(), PlanError::HasMajority);

    survey.survivors[2].mark_outdated();
    let plan = Survey::decode(&survey.encode()).unwrap().plan().unwrap();
    assert_eq!(plan.lost_nodes(), [NodeId(4), NodeId(5)]);
}

#[test]
fn a_membership_change_that_is_only_in_the_log_needs_its_majority_too() {
    let [one, two, four] = [1, 2, 4].map(|node| ReplicaId::new(NodeId(node), 1).0);
    let mut change = eraftpb::ConfChangeV2::default();
    change.changes.push(eraftpb::ConfChangeSingle {
        node_id: four,
        ..Default::default()
    });

    let entry = eraftpb::Entry {
        entry_type: eraftpb::EntryType::EntryConfChangeV2,
        term: 1,
        index: 2,
        data: protobuf::Message::write_to_bytes(&change).unwrap().into(),
        ..Default::default()
    };

    for applies_entries in [false, true] {
        let log_of = |replica| {
            let mut stored = Stored::new(log(1, &[1, 2, 3], (1, 1)).members.voters);
            if applies_entries {
                stored.unapplied_entry(&entry);
            } else {
                stored.entry(&entry);
            }

            let settings = Settings {
                uid: GroupUid(1024),
                replica,
                boot: 0,
                election_ticks: 2,
                heartbeat_ticks: 1,
                applies_entries,
                lag: Lag {
                    max_ticks: 1,
                    rejoin_ticks: 1,
                },
            };
            ReplicaLog::of(&RaftGroup::new(&settings, stored), 0)
        };
        assert!(!has_majority(&[one, two].map(log_of)));
        let promoted = log(4, &[1, 2, 3], (1, 1));
        assert!(has_majority(&[log_of(one), log_of(two), promoted]));
    }
}

#[test]
fn unsuitable_survivors_are_refused() {
    let error = |survivors| survey(survivors).plan().unwrap_err();
    let one = |node| survivor(node, (2, 9));
    assert_eq!(error(vec![]), PlanError::NoSurvivor);
    assert_eq!(error(vec![one(1), one(2), one(3)]), PlanError::HasMajority);
    assert_eq!(error(vec![one(1), one(1)]), PlanError::Duplicate(NodeId(1)));

    let mut foreign = one(2);
    foreign.catalog.cluster_id = "blue".into();
    let refused = error(vec![one(1), foreign]);
    assert!(matches!(refused, PlanError::OtherCluster { .. }));

    let mut newer = survivor(2, (2, 10));
    newer.catalog.apply(Command::Admit {
        node: NodeId(1),
        directory: [9; 16],
    });
    let refused = error(vec![one(1), newer]);
    assert_eq!(refused, PlanError::FormerIncarnation(NodeId(1)));
}

#[test]
fn a_joint_membership_needs_both_majorities() {
    let mut logs = [1, 2].map(|node| log(node, &[1, 2, 3], (2, 9)));
    assert!(has_majority(&logs));
    for one in &mut logs {
        one.members.voters_outgoing = log(1, &[1, 3, 4], (2, 9)).members.voters;
    }
    assert!(!has_majority(&logs));
}

#[test]
fn a_recovery_that_is_committed_twice_takes_effect_once() {
    for (number, logs) in [(0, vec![log(1, &[1, 2, 3], (2, 9))]), (2, Vec::new())] {
        let mut catalog = catalog();
        let topic = catalog.topic("t").unwrap().clone();
        let plan = plan_partition(&catalog, (&topic, number), logs, &[NodeId(1)], 0).unwrap();
        let command = Command::RecoverPartitions {
            at_ms: 1,
            partitions: vec![plan.recovery],
        };
        assert_eq!(Command::decode(&command.encode()).unwrap(), command);
        assert!(matches!(catalog.apply(command.clone()), Outcome::Topics(_)));
        let once = (catalog.topics.clone(), catalog.recoveries.clone());
        assert!(matches!(catalog.apply(command), Outcome::Rejected(_)));
        assert_eq!((catalog.topics, catalog.recoveries), once);
    }
}

#[test]
fn of_equally_long_logs_a_complete_one_is_kept_from_feature_level_2_on() {
    use crate::feature::FeatureLevel;

    // The level, the last index of the incomplete replica on node 2, and the node whose log is kept.
    for (level, last_index, kept) in [
        (FeatureLevel::V2, 9, 1),
        (FeatureLevel::V2, 10, 2),
        (FeatureLevel::V1, 9, 2),
    ] {
        let mut catalog = catalog();
        catalog.feature_level = level;
        let topic = catalog.topic("t").unwrap().clone();
        let incomplete = ReplicaLog {
            is_incomplete: true,
            ..log(2, &FIVE, (2, last_index))
        };

        let logs = vec![log(1, &FIVE, (2, 9)), incomplete];
        let plan = plan_partition(&catalog, (&topic, 1), logs, &nodes(&[1, 2]), 0).unwrap();
        assert_eq!(plan.recovery.replica.node(), NodeId(kept), "{level:?}");
    }
}

#[test]
fn a_survey_remembers_which_replicas_are_incomplete() {
    let mut survey = two_of_five();
    for log in survey.survivors[0].partitions.values_mut() {
        log.is_incomplete = true;
    }

    let decoded = Survey::decode(&survey.encode()).unwrap();
    assert_eq!(
        decoded.survivors[0].partitions,
        survey.survivors[0].partitions
    );
}

#[test]
fn different_plans_have_different_snapshot_positions() {
    let other = Survey {
        plan_id: 8,
        ..two_of_five()
    };
    let position = |survey: Survey| survey.plan().unwrap().snapshot.trim.index;
    assert_ne!(position(two_of_five()), position(other));
}

#[test]
fn a_discarded_leader_cannot_finish_a_reassignment_that_removes_the_kept_replica() {
    let mut catalog = catalog();
    let mut topic = (**catalog.topic("t").unwrap()).clone();
    let id = topic.id;
    let reassigned_at = catalog.version;
    let moving = &mut topic.partitions[0];
    moving.original_replicas = std::mem::replace(&mut moving.replicas, nodes(&[2, 3, 4]));
    moving.reassigned_at = reassigned_at;

    let logs = vec![log(1, &[1, 2, 3], (2, 9))];
    let plan = plan_partition(&catalog, (&topic, 0), logs, &[NodeId(1)], 0).unwrap();
    catalog.topics.replace(topic);
    catalog.paused.insert(reassigned_at);
    catalog.apply(Command::RecoverPartitions {
        at_ms: 1,
        partitions: vec![plan.recovery],
    });

    let finished = catalog.apply(Command::FinishReassignment {
        topic: id,
        partition: 0,
        reassigned_at,
    });
    let rejected = TopicOutcome::Rejected(CatalogError::NotReassigning);
    assert_eq!(finished, Outcome::Topics(vec![rejected]));
    assert_eq!(partition(&catalog, "t", 0).removal_count(NodeId(1)), 0);
    assert!(catalog.paused.is_empty());
}

proptest! {
    #[test]
    fn a_damaged_survey_is_decoded_without_a_panic(at: prop::sample::Index, byte: u8, cut: prop::sample::Index) {
        let mut survey = two_of_five();
        survey.survivors[0].catalog = survey.plan().unwrap().catalog;
        survey.survivors[0].metadata.pending_voters = vec![vec![1, 2], Vec::new()];
        survey.survivors[0].metadata.is_damaged = true;
        let mut bytes = survey.encode().to_vec();
        prop_assert_eq!(Survey::decode(&bytes), Ok(survey));
        prop_assert!(Survey::decode(&bytes[..cut.index(bytes.len())]).is_err());
        let at = at.index(bytes.len());
        bytes[at] = byte;
        _ = Survey::decode(&bytes);
    }
}
