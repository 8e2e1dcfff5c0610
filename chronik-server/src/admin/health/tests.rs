//! Tests of the health assessment on hand-written cluster states.

use chronik_admin::v1::{Disk, NodeReplica, NodeStatus};

use super::*;

const GROUP: GroupUid = GroupUid(1024);

fn assignments() -> BTreeMap<GroupUid, Assignment> {
    let assignment = Assignment {
        name: "orders/0".to_owned(),
        nodes: [1, 2, 3].map(NodeId).to_vec(),
        adding: Vec::new(),
        removing: Vec::new(),
        observers: Vec::new(),
    };
    BTreeMap::from([(GROUP, assignment)])
}

fn report(node: u64, role: &str, term: u64, leader: Option<u64>) -> NodeReport {
    let progress = |node_id| Progress {
        node_id,
        active: true,
        in_sync: true,
        ..Progress::default()
    };

    let view = RaftView {
        node_id: node,
        reachable: true,
        role: role.to_owned(),
        term: Some(term),
        leader,
        voters: vec![1, 2, 3],
        progress: match role {
            "leader" => [1, 2, 3].map(progress).to_vec(),
            _ => Vec::new(),
        },
        ..RaftView::default()
    };

    NodeReport {
        bucket: None,
        feature_levels: None,
        foreign_peers: Vec::new(),
        is_erasure_overdue: false,
        status: Some(NodeStatus {
            node_id: node,
            ready: true,
            ..NodeStatus::default()
        }),
        replicas: vec![NodeReplica {
            group_id: GROUP.0,
            view: Some(view),
            ..NodeReplica::default()
        }],
    }
}

fn problems(reports: &Reports<'_>) -> Vec<String> {
    assess_groups(&assignments(), reports, None)
        .remove(0)
        .problems
}

fn row(node_id: u64, report: Option<&NodeReport>) -> NodeRow {
    NodeRow {
        node_id,
        reachable: report.is_some(),
        status: report.and_then(|report| report.status.clone()),
        ..NodeRow::default()
    }
}

#[test]
fn three_replicas_in_sync_are_healthy() {
    let one = report(1, "leader", 7, Some(1));
    let two = report(2, "follower", 7, Some(1));
    let three = report(3, "follower", 7, Some(1));
    let reports = Reports::from([
        (NodeId(1), Ok(&one)),
        (NodeId(2), Ok(&two)),
        (NodeId(3), Ok(&three)),
    ]);
    let groups = assess_groups(&assignments(), &reports, None);
    assert_eq!((groups[0].leader, groups[0].term), (Some(1), Some(7)));
    assert!(groups[0].problems.is_empty());

    let rows = [row(1, Some(&one)), row(2, Some(&two)), row(3, Some(&three))];
    assert!(assess_cluster(&HealthRequest::default(), "c", &rows, &groups).healthy);
    let four = HealthRequest {
        expect_nodes: Some(4),
        ..HealthRequest::default()
    };
    assert_eq!(
        assess_cluster(&four, "c", &rows, &groups).reasons[0].code,
        "NODES_MISSING"
    );
}

#[test]
fn the_last_election_is_merged_from_the_nodes_that_observed_it() {
    let observed = |node, term, leader, cause: &str| {
        let mut reports = report(node, "follower", term, Some(leader));
        reports.replicas[0].last_election = Some(LeaderChanged {
            observed_by: node,
            group_id: GROUP.0,
            term,
            leader: Some(leader),
            cause: cause.to_owned(),
            ..LeaderChanged::default()
        });
        reports
    };
    let late = observed(1, 6, 1, "operator");
    let one = observed(2, 7, 3, "");
    let other = observed(3, 7, 3, "suspected");
    let reports = Reports::from([
        (NodeId(1), Ok(&late)),
        (NodeId(2), Ok(&one)),
        (NodeId(3), Ok(&other)),
    ]);
    let group = assess_groups(&assignments(), &reports, None).remove(0);
    let election = group.last_election.unwrap();
    assert_eq!((election.term, election.leader), (7, Some(3)));
    assert_eq!(
        (&*election.group, &*election.cause),
        ("orders/0", "suspected")
    );
}

#[test]
fn an_unreachable_node_keeps_its_row_and_is_reported() {
    let one = report(1, "leader", 7, Some(1));
    let two = report(2, "follower", 7, Some(1));
    let reports = Reports::from([
        (NodeId(1), Ok(&one)),
        (NodeId(2), Ok(&two)),
        (NodeId(3), Err("gone")),
    ]);
    let groups = assess_groups(&assignments(), &reports, None);
    assert_eq!(groups[0].problems, ["UNDER_REPLICATED"]);

    let unreachable = groups[0]
        .views
        .iter()
        .find(|view| view.node_id == 3)
        .unwrap();
    assert_eq!(
        (unreachable.reachable, unreachable.role.as_str()),
        (false, "unknown")
    );
    assert_eq!((unreachable.term, unreachable.commit), (None, None));

    let status = raft_status(groups.clone(), &reports, |_| true);
    assert_eq!(status.nodes[2].leaders, None, "it is unknown");
    let rows = [row(1, Some(&one)), row(2, Some(&two)), row(3, None)];
    let health = assess_cluster(&HealthRequest::default(), "c", &rows, &groups);
    let codes: Vec<&str> = health
        .reasons
        .iter()
        .map(|reason| reason.code.as_str())
        .collect();
    assert_eq!(codes, ["NODE_UNREACHABLE", "UNDER_REPLICATED"]);
    assert_eq!(health.reasons[0].message, "node 3 is unreachable");
    assert_eq!(health.reasons[1].message, "1 partition is under-replicated");
}

#[test]
fn a_partition_with_an_unreachable_leader_is_leaderless() {
    let two = report(2, "follower", 7, Some(1));
    let reports = Reports::from([
        (NodeId(1), Err("gone")),
        (NodeId(2), Ok(&two)),
        (NodeId(3), Err("gone")),
    ]);
    assert_eq!(problems(&reports), ["LEADERLESS"]);
}

#[test]
fn two_leaders_are_a_problem_only_in_the_same_term() {
    let one = report(1, "leader", 7, Some(1));
    let two = report(2, "leader", 7, Some(2));
    let three = report(3, "follower", 8, Some(2));
    let reports = Reports::from([
        (NodeId(1), Ok(&one)),
        (NodeId(2), Ok(&two)),
        (NodeId(3), Ok(&three)),
    ]);
    assert_eq!(problems(&reports), ["TWO_LEADERS"]);

    let newer = report(2, "leader", 8, Some(2));
    let reports = Reports::from([
        (NodeId(1), Ok(&one)),
        (NodeId(2), Ok(&newer)),
        (NodeId(3), Ok(&three)),
    ]);
    let group = assess_groups(&assignments(), &reports, None).remove(0);
    assert_eq!((group.leader, group.problems.len()), (Some(2), 0));
}

#[test]
fn a_full_disk_and_a_lagging_replica_are_reasons() {
    let mut one = report(1, "leader", 7, Some(1));
    let view = one.replicas[0].view.as_mut().unwrap();
    view.progress[2].lag_entries = 50;
    view.progress[2].lag_ms = 9_000;
    one.status.as_mut().unwrap().disk = Some(Disk {
        used_percent: 91,
        ..Disk::default()
    });

    let two = report(2, "follower", 7, Some(1));
    let three = report(3, "follower", 7, Some(1));
    let reports = Reports::from([
        (NodeId(1), Ok(&one)),
        (NodeId(2), Ok(&two)),
        (NodeId(3), Ok(&three)),
    ]);
    assert_eq!(problems(&reports), ["LAGGING"]);
    assert!(
        assess_groups(&assignments(), &reports, Some(50))[0]
            .problems
            .is_empty()
    );

    let rows = [row(1, Some(&one)), row(2, Some(&two)), row(3, Some(&three))];
    let health = assess_cluster(&HealthRequest::default(), "c", &rows, &[]);
    assert_eq!(health.reasons[0].code, "DISK_FULL");
    assert_eq!(health.reasons[0].items, ["1"]);
}

#[test]
fn a_reassignment_is_not_a_problem_and_hides_none() {
    let mut assignments = assignments();
    let reassigning = assignments.get_mut(&GROUP).unwrap();
    reassigning.nodes = [4, 2, 3].map(NodeId).to_vec();
    (reassigning.adding, reassigning.removing) = (vec![NodeId(4)], vec![NodeId(1)]);

    let mut one = report(1, "leader", 7, Some(1));
    let others = [2, 3].map(|node| report(node, "follower", 7, Some(1)));
    let learner = report(4, "learner", 7, Some(1));

    // Node 4 has been catching up for hours.
    let catching_up = Progress {
        node_id: 4,
        lag_ms: 7_200_000,
        lag_entries: 1_000_000,
        ..Progress::default()
    };

    let view = one.replicas[0].view.as_mut().unwrap();
    view.progress.push(catching_up);
    let problems = |first: &NodeReport, second: Result<(), &'static str>| {
        let reports = Reports::from([
            (NodeId(1), Ok(first)),
            (NodeId(2), second.map(|()| &others[0])),
            (NodeId(3), Ok(&others[1])),
            (NodeId(4), Ok(&learner)),
        ]);
        assess_groups(&assignments, &reports, Some(10))
            .remove(0)
            .problems
    };
    assert_eq!(problems(&one, Ok(())), Vec::<String>::new());
    assert_eq!(problems(&one, Err("gone")), ["UNDER_REPLICATED"]);

    // The departing replica counts until it is no longer a voter.
    let view = one.replicas[0].view.as_mut().unwrap();
    view.progress[0].in_sync = false;
    assert_eq!(problems(&one, Ok(())), ["UNDER_REPLICATED"]);

    let view = one.replicas[0].view.as_mut().unwrap();
    view.voters = vec![2, 3, 4];
    view.progress[3] = Progress {
        lag_ms: 0,
        lag_entries: 0,
        in_sync: true,
        ..view.progress[3]
    };
    assert_eq!(problems(&one, Ok(())), Vec::<String>::new());
}

#[test]
fn a_lost_metadata_quorum_is_named() {
    let mut assignments = assignments();
    assignments.insert(GroupUid::META, assignments[&GROUP].clone());
    let three = report(3, "candidate", 7, None);
    let reports = Reports::from([
        (NodeId(1), Err("gone")),
        (NodeId(2), Err("gone")),
        (NodeId(3), Ok(&three)),
    ]);
    let groups = assess_groups(&assignments, &reports, None);
    let rows = [row(1, None), row(2, None), row(3, Some(&three))];
    let health = assess_cluster(&HealthRequest::default(), "c", &rows, &groups);
    assert!(health.quorum_lost);
    let reasons = health.reasons;
    assert_eq!(
        reasons[0].message,
        "no quorum: nodes 1 and 2 are unreachable"
    );
    assert!(
        reasons[1]
            .message
            .starts_with("1 partition and the metadata log have no")
    );
}
