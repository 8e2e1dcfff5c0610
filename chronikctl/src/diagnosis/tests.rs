//! The general rules, the restart check and the measurements, on constructed Kafka clusters.

use chronik_admin::v1::{Progress, RaftGroup, RaftView, Transaction, TransactionList};

use super::measure::{Metric, Value, measure};
use super::*;
use crate::cluster::Reading::{Measured, Unknown};
use crate::cluster::{
    Admin, Disk, Node, NodeState, Partition, Quorum, QuorumMember, Reassignment, Topic,
    TopicConfig, Unavailable,
};

/// Three brokers that are also the controllers, with one partition that needs two of its three replicas.
fn healthy() -> Cluster {
    let partition = Partition {
        leader: Some(1),
        replicas: vec![1, 2, 3],
        in_sync: vec![1, 2, 3],
        ..Partition::default()
    };
    let topic = Topic {
        name: "orders".to_owned(),
        partitions: vec![partition],
        ..Topic::default()
    };
    let mut cluster = Cluster {
        nodes: [1, 2, 3]
            .map(|id| Node {
                id,
                ..Node::default()
            })
            .into(),
        controller: Measured(1),
        topics: vec![topic],
        reassignments: Measured(Vec::new()),
        loaded_at_ms: HEALTH_PARTS.map(|part| (part, 0)).into(),
        ..Cluster::default()
    };
    set_voters_in_sync(&mut cluster, &[1, 2, 3]);
    set_min_isr(&mut cluster, 2);
    cluster
}

fn partition(cluster: &mut Cluster) -> &mut Partition {
    &mut cluster.topics[0].partitions[0]
}

fn set_min_isr(cluster: &mut Cluster, min_insync_replicas: usize) {
    cluster.topics[0].config = Measured(TopicConfig {
        min_insync_replicas,
        ..TopicConfig::default()
    });
}

fn set_voters_in_sync(cluster: &mut Cluster, in_sync: &[u64]) {
    let voters = [1, 2, 3].map(|id| QuorumMember {
        id,
        is_in_sync: in_sync.contains(&id),
        ..QuorumMember::default()
    });
    cluster.quorum = Measured(Quorum {
        leader: Some(1),
        voters: voters.into(),
        ..Quorum::default()
    });
}

fn lose_node_3(cluster: &mut Cluster) {
    cluster.nodes[2].state = NodeState::Down;
    partition(cluster).in_sync = vec![1, 2];
    set_voters_in_sync(cluster, &[1, 2]);
}

fn deny(cluster: &mut Cluster, part: Part) {
    cluster.loaded_at_ms.remove(&part);
    cluster.unavailable.push(Unavailable {
        part,
        why: Why::Denied,
        message: "denied".to_owned(),
    });
}

fn codes(cluster: &Cluster) -> Vec<String> {
    let findings = diagnose(cluster, &History::default());
    findings.into_iter().map(|finding| finding.code).collect()
}

fn failed_checks(cluster: &Cluster, node: u64) -> Vec<&'static str> {
    let reasons = restart::check(cluster, node).reasons;
    reasons
        .into_iter()
        .map(|reason| reason.check.name())
        .collect()
}

#[test]
fn a_healthy_cluster_has_no_findings_and_can_lose_a_node() {
    let cluster = healthy();
    assert!(codes(&cluster).is_empty());
    assert!(health(&cluster).healthy);
    assert_eq!(restart::check(&cluster, 1).safe, Some(true));
    assert_eq!(measure(&cluster, Metric::Lag).value, Value::Normal);
}

#[test]
fn no_restart_counts_on_a_node_in_maintenance() {
    let mut cluster = healthy();
    cluster.nodes[2].maintenance_ms = Some(0);
    assert_eq!(
        failed_checks(&cluster, 2),
        ["UNDER_MIN_ISR", "WOULD_LOSE_QUORUM"]
    );
    assert!(failed_checks(&cluster, 3).is_empty());
}

#[test]
fn a_dead_broker_is_one_finding_and_hides_no_other_cause() {
    let mut cluster = healthy();
    lose_node_3(&mut cluster);
    assert_eq!(codes(&cluster), ["NODE_UNREACHABLE"]);
    assert!(diagnose(&cluster, &History::default())[0].mentions("UNDER_REPLICATED"));
    assert_eq!(health(&cluster).reasons[0].items, ["3"]);
    assert_eq!(measure(&cluster, Metric::Lag).value, Value::TooHigh);
    assert_eq!(
        failed_checks(&cluster, 2),
        ["UNDER_MIN_ISR", "WOULD_LOSE_QUORUM"]
    );
    assert!(failed_checks(&cluster, 3).is_empty());

    partition(&mut cluster).in_sync = vec![1];
    assert_eq!(
        codes(&cluster),
        ["NODE_UNREACHABLE", "UNDER_MIN_ISR", "UNDER_REPLICATED"]
    );
}

#[test]
fn a_listed_broker_that_does_not_respond_is_neither_dead_nor_counted_on() {
    let mut cluster = healthy();
    cluster.nodes[0].state = NodeState::UnreachableFromHere;
    assert_eq!(codes(&cluster), ["UNREACHABLE_FROM_HERE"]);
    assert_eq!(restart::check(&cluster, 2).safe, Some(false));
    assert!(measure(&cluster, Metric::Leaderless).gap.is_some());

    let status = general::replication_status(&cluster, "orders/0").unwrap();
    assert_eq!(status.groups[0].leader, None);
}

#[test]
fn lost_controllers_are_found_although_the_metadata_looks_healthy() {
    let mut cluster = healthy();
    cluster.quorum = Unknown(Why::Unreachable);
    assert_eq!(codes(&cluster), ["LEADERLESS"]);
    assert!(health(&cluster).quorum_lost);

    // ZooKeeper has no quorum that a broker could describe.
    cluster.quorum = Unknown(Why::NotOffered);
    assert!(health(&cluster).healthy);
    assert_eq!(restart::check(&cluster, 1).safe, Some(true));
}

#[test]
fn a_reassignment_explains_its_new_replica_and_its_throttle() {
    let mut cluster = healthy();
    let throttle = (
        "leader.replication.throttled.rate".to_owned(),
        "1".to_owned(),
    );
    cluster.nodes[0].overrides = Measured([throttle].into());
    assert_eq!(codes(&cluster), ["LEFTOVER_THROTTLE"]);

    partition(&mut cluster).in_sync = vec![1, 2];
    cluster.reassignments = Measured(vec![Reassignment {
        topic: "orders".to_owned(),
        adding: vec![3],
        ..Reassignment::default()
    }]);
    assert_eq!(codes(&cluster), ["REASSIGNING"]);
    assert!(health(&cluster).healthy);
}

#[test]
fn single_points_of_failure_are_warnings() {
    let mut cluster = healthy();
    for (node, rack) in cluster.nodes.iter_mut().zip(["a", "a", "b"]) {
        node.rack = Some(rack.to_owned());
    }
    assert!(codes(&cluster).is_empty());

    partition(&mut cluster).replicas = vec![1, 2];
    assert_eq!(
        codes(&cluster),
        ["MIN_ISR_TOO_HIGH", "ZONE_LOSS_NOT_TOLERATED"]
    );
    assert!(health(&cluster).healthy);

    partition(&mut cluster).replicas = vec![1];
    partition(&mut cluster).in_sync = vec![1];
    set_min_isr(&mut cluster, 1);
    assert_eq!(codes(&cluster), ["LOW_REPLICATION_FACTOR"]);
    assert_eq!(failed_checks(&cluster, 1), ["LAST_REPLICA"]);
}

#[test]
fn chronik_needs_a_majority_where_kafka_needs_only_the_minimum_isr() {
    let mut cluster = healthy();
    set_min_isr(&mut cluster, 1);
    partition(&mut cluster).in_sync = vec![1, 2];
    assert!(failed_checks(&cluster, 2).is_empty());

    cluster.is_chronik = true;
    assert_eq!(failed_checks(&cluster, 2), ["UNKNOWN", "WOULD_LOSE_QUORUM"]);
}

#[test]
fn the_kafka_port_of_chronik_cannot_show_that_a_restart_is_safe() {
    let mut cluster = healthy();
    cluster.is_chronik = true;
    assert_eq!(restart::check(&cluster, 1).safe, None);
}

#[test]
fn a_reassignment_on_kafka_counts_on_its_new_replica_and_not_on_a_node_in_maintenance() {
    let mut cluster = healthy();
    partition(&mut cluster).in_sync = vec![1, 2];
    cluster.reassignments = Measured(vec![Reassignment {
        topic: "orders".to_owned(),
        adding: vec![3],
        removing: vec![2],
        ..Reassignment::default()
    }]);
    let moves = [chronik_admin::v1::Reassignment {
        group: "orders/0".to_owned(),
        from: vec![1, 2],
        to: vec![1, 3],
    }];
    assert_eq!(restart::check_reassignments(&cluster, &moves), []);

    cluster.nodes[2].maintenance_ms = Some(0);
    let reasons = restart::check_reassignments(&cluster, &moves);
    assert_eq!(reasons[0].check.name(), "MAINTENANCE");
}

#[test]
fn what_cannot_be_read_is_neither_safe_nor_zero() {
    let denials: [fn(&mut Cluster); 3] = [
        |cluster| cluster.topics[0].config = Unknown(Why::Denied),
        |cluster| cluster.quorum = Unknown(Why::Denied),
        |cluster| deny(cluster, Part::HiddenTopics),
    ];
    for denial in denials {
        let mut cluster = healthy();
        denial(&mut cluster);
        assert_eq!(restart::check(&cluster, 1).safe, None);
    }

    let mut cluster = healthy();
    deny(&mut cluster, Part::HiddenTopics);
    assert!(measure(&cluster, Metric::Groups).gap.is_some());

    deny(&mut cluster, Part::Groups);
    assert!(!is_complete(&cluster));
    for metric in [Metric::Groups, Metric::Disk, Metric::Clock] {
        assert_eq!(
            measure(&cluster, metric).value,
            Value::Unknown,
            "{metric:?}"
        );
    }
}

#[test]
fn every_log_directory_is_checked() {
    let mut cluster = healthy();
    let mut disks = [50, 15, 5].map(|available| Disk {
        total_bytes: Measured(100),
        available_bytes: Measured(available),
        ..Disk::default()
    });
    disks[0].is_offline = true;
    cluster.nodes[1].disks = Measured(disks.into());

    assert_eq!(
        codes(&cluster),
        ["LOG_DIR_OFFLINE", "DISK_FULL", "DISK_USAGE_HIGH"]
    );
    assert_eq!(measure(&cluster, Metric::Disk).value, Value::Number(95));
}

#[test]
fn a_long_transaction_hangs_only_after_its_own_timeout() {
    for (timeout_ms, findings) in [(900_000, 0), (60_000, 1)] {
        let transaction = Transaction {
            timeout_ms,
            age_ms: Some(600_000),
            ..Transaction::default()
        };
        let mut cluster = healthy();
        cluster.transactions = Measured(TransactionList {
            transactions: vec![transaction],
            ..TransactionList::default()
        });
        assert_eq!(codes(&cluster).len(), findings);
    }
}

#[test]
fn replica_lag_is_measured_in_time_and_not_in_entries() {
    let progress = [(5_000, 3), (1, 8_000)].map(|(lag_entries, lag_ms)| Progress {
        lag_entries,
        lag_ms,
        ..Progress::default()
    });
    let view = RaftView {
        progress: progress.into(),
        ..RaftView::default()
    };
    let mut admin = Admin::default();
    admin.raft.groups.push(RaftGroup {
        views: vec![view],
        ..RaftGroup::default()
    });

    let cluster = Cluster {
        admin: Some(admin),
        ..Cluster::default()
    };
    assert_eq!(measure(&cluster, Metric::Lag).value, Value::Number(8_000));
}
