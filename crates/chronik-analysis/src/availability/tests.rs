//! Both sides of each rule: the removal that is refused, and the similar one that must pass.

use super::*;

const ONE_OF_TWO: Option<Risk> = Some(Risk::NoMajority { left: 1, needed: 2 });

fn raft(voters: &[u64], caught_up: &[u64]) -> ReplicaSet {
    ReplicaSet {
        has_leader: true,
        voters: voters.to_vec(),
        caught_up: caught_up.to_vec(),
        min_insync_replicas: Some(majority_of(voters.len())),
        ..ReplicaSet::default()
    }
}

fn kafka(replicas: &[u64], isr: &[u64], minimum: Option<usize>) -> ReplicaSet {
    ReplicaSet {
        replication: Replication::Isr,
        min_insync_replicas: minimum,
        ..raft(replicas, isr)
    }
}

fn in_maintenance(nodes: &[u64]) -> Absences {
    Absences {
        in_maintenance: nodes.iter().copied().collect(),
        ..Absences::default()
    }
}

fn stop(set: &ReplicaSet, marked: &[u64], node: u64) -> Option<Risk> {
    find_risk(set, &in_maintenance(marked), Removal::Node(node))
}

fn reassign(set: &ReplicaSet, marked: &[u64], target: &[u64]) -> Option<Risk> {
    find_risk(set, &in_maintenance(marked), Removal::Reassignment(target))
}

#[test]
fn a_replica_is_caught_up_only_if_this_leader_has_observed_it() {
    let is_caught_up = |matched, lag_ms| {
        let position = Position {
            matched,
            term_start: 100,
            lag: Duration::from_millis(lag_ms),
            is_in_isr: true,
        };
        position.is_caught_up()
    };

    assert!(!is_caught_up(0, 0), "it has not responded");
    assert!(!is_caught_up(99, 0), "it lacks entries of unknown age");
    assert!(is_caught_up(100, 300), "the newest entries are in flight");
    assert!(!is_caught_up(100, 6_000));
}

#[test]
fn a_node_may_stop_while_the_others_are_a_caught_up_majority() {
    let healthy = raft(&[1, 2, 3], &[1, 2, 3]);
    assert_eq!(stop(&healthy, &[], 2), None);
    assert_eq!(stop(&healthy, &[3], 2), ONE_OF_TWO);
    assert_eq!(stop(&healthy, &[3], 3), None);
    assert_eq!(stop(&healthy, &[3], 4), None);

    let mut degraded = raft(&[1, 2, 3], &[1, 2]);
    assert_eq!(stop(&degraded, &[], 2), ONE_OF_TWO);
    assert_eq!(stop(&degraded, &[], 3), None);
    degraded.has_leader = false;
    assert_eq!(stop(&degraded, &[], 3), Some(Risk::Leaderless));
    assert_eq!(stop(&raft(&[2], &[2]), &[], 2), Some(Risk::LastReplica));
}

#[test]
fn a_replica_that_lacks_older_records_cannot_stand_in_for_another() {
    let set = ReplicaSet {
        incomplete: vec![1],
        ..raft(&[1, 2, 3], &[1, 2, 3])
    };
    assert_eq!(stop(&set, &[], 2), ONE_OF_TWO);
    assert_eq!(stop(&set, &[], 1), None);

    let none_of_one = Some(Risk::NoMajority { left: 0, needed: 1 });
    assert_eq!(reassign(&set, &[], &[1]), none_of_one);
    assert_eq!(reassign(&set, &[], &[2]), None);
    assert_eq!(reassign(&set, &[], &[4, 2, 3]), None);
}

#[test]
fn a_node_may_not_stop_if_the_minimum_isr_needs_it() {
    let mut five = raft(&[1, 2, 3, 4, 5], &[1, 2, 3, 4]);
    assert_eq!(stop(&five, &[], 2), None);
    five.min_insync_replicas = Some(4);
    assert!(matches!(
        stop(&five, &[], 2),
        Some(Risk::UnderMinIsr { .. })
    ));
    assert_eq!(stop(&five, &[], 5), None);

    assert!(!five.needs_every_voter());
    five.min_insync_replicas = Some(5);
    assert!(five.needs_every_voter());
}

#[test]
fn a_node_may_not_stop_if_a_running_reassignment_needs_it() {
    let mut moving = raft(&[1, 2, 3], &[1, 2]);
    moving.target = vec![1, 3, 4];
    assert!(matches!(
        stop(&moving, &[], 4),
        Some(Risk::NoTargetMajority { .. })
    ));
    moving.target = vec![1, 2, 4];
    assert_eq!(stop(&moving, &[], 4), None);

    let mut joint = raft(&[1, 2, 4], &[1, 2, 4]);
    joint.outgoing = vec![1, 2, 3];
    assert_eq!(stop(&joint, &[], 2), ONE_OF_TWO);
    assert_eq!(stop(&joint, &[], 3), None);
}

#[test]
fn no_partition_comes_to_depend_on_a_replica_that_is_behind_or_in_maintenance() {
    let healthy = raft(&[1, 2, 3], &[1, 2, 3]);
    assert_eq!(reassign(&healthy, &[], &[1, 3]), None);
    assert_eq!(reassign(&healthy, &[3], &[1, 3]), ONE_OF_TWO);
    assert_eq!(reassign(&healthy, &[3], &[1, 4, 3]), None);
    assert_eq!(reassign(&healthy, &[3], &[1]), None);
    assert_eq!(
        reassign(&healthy, &[4], &[1, 2, 4]),
        Some(Risk::AssignedInMaintenance(4))
    );

    let degraded = raft(&[1, 2, 3], &[1, 2]);
    assert_eq!(reassign(&degraded, &[], &[1, 3]), ONE_OF_TWO);
    assert_eq!(reassign(&degraded, &[], &[1, 2]), None);
}

#[test]
fn a_partition_that_is_short_of_replicas_can_be_repaired_but_not_reduced() {
    let single = raft(&[3], &[3]);
    assert_eq!(reassign(&single, &[3], &[3, 1]), None);

    let mut degraded = raft(&[1, 2, 3], &[1, 3]);
    assert_eq!(reassign(&degraded, &[3], &[1, 3]), ONE_OF_TWO);
    degraded.has_leader = false;
    degraded.caught_up.clear();
    assert_eq!(reassign(&degraded, &[], &[1, 2]), None);
    assert_eq!(reassign(&degraded, &[3], &[1, 3]), ONE_OF_TWO);
}

#[test]
fn kafka_needs_only_its_minimum_isr() {
    let degraded = kafka(&[1, 2, 3], &[1, 2], Some(1));
    assert_eq!(stop(&degraded, &[], 2), None);
    assert_eq!(stop(&degraded, &[1], 2), Some(Risk::LastReplica));
    assert_eq!(stop(&degraded, &[1, 2], 3), None);

    let pair = kafka(&[1, 2], &[1, 2], Some(2));
    assert!(matches!(
        reassign(&pair, &[], &[1]),
        Some(Risk::UnderMinIsr { .. })
    ));
    assert_eq!(reassign(&pair, &[2], &[3, 2]), None);
    assert_eq!(
        reassign(&pair, &[2], &[2, 1]),
        Some(Risk::AssignedInMaintenance(2))
    );

    let unknown = kafka(&[1, 2], &[1, 2], None);
    assert_eq!(reassign(&unknown, &[], &[1, 3]), None);
    assert_eq!(reassign(&unknown, &[], &[1]), Some(Risk::UnknownMinIsr));
}
