//! Golden tests of human-readable output, for a cluster with one dead node, one leaderless Raft group, one lagging
//! replica and some reassignments.

use chronik_admin::v1::{
    ClusterView, Disk, Health, Leader, NodeRow, NodeStatus, Operation, OperationList,
    PlacementPlan, Progress, RaftGroup, RaftNode, RaftStatus, RaftView, Reason, Reassignment,
    ReassignmentCheck, ReassignmentProgress, Sender, SnapshotFile, SnapshotList, SnapshotNode,
    Verification,
};

use crate::commands::rebalance;
use crate::exit::Verdict;
use crate::output::{Printer, Report, Rows};
use crate::views;

fn printed(report: &Report) -> String {
    let printer = Printer {
        headers: true,
        ..Printer::default()
    };
    printer.render(report).unwrap()
}

#[test]
fn status_with_a_dead_node() {
    let alive = |node_id: u64, leaders| NodeRow {
        node_id,
        reachable: true,
        status: Some(NodeStatus {
            node_id,
            ready: true,
            leaders,
            followers: 2,
            kafka_address: format!("127.0.0.1:909{}", node_id + 1),
            resident_bytes: 20 << 20,
            uptime_ms: 65_000,
            disk: Some(Disk {
                used_percent: 40,
                available_bytes: 7 << 30,
                ..Disk::default()
            }),
            ..NodeStatus::default()
        }),
        ..NodeRow::default()
    };

    let dead = NodeRow {
        node_id: 3,
        error: Some("it is not connected".to_owned()),
        unreachable_ms: Some(12_300),
        kafka_address: "127.0.0.1:9094".to_owned(),
        ..NodeRow::default()
    };

    let view = ClusterView {
        cluster_id: "c-1".to_owned(),
        queried_node: 1,
        metadata_leader: Some(Leader {
            node_id: Some(2),
            term: 5,
        }),
        nodes: vec![alive(1, 4), alive(2, 12), dead],
        topics: 1,
        partitions: 3,
        health: Some(Health {
            reasons: vec![Reason {
                code: "NODE_UNREACHABLE".to_owned(),
                count: 1,
                message: "node 3 is unreachable".to_owned(),
                hint: "check the process and the log of node 3".to_owned(),
                items: vec!["3".to_owned()],
            }],
            ..Health::default()
        }),
        ..ClusterView::default()
    };

    let expected = "\
cluster c-1
UNHEALTHY   nodes 2/3   1 topic, 3 partitions   metadata led by node 2 in term 5   (via node 1)
leaders 4/12/- (skew 8)   no replica lag

NODE  STATE                  LEADERS  FOLLOWERS  LEADERLESS  DISK                    MEMORY    UPTIME  KAFKA
   1  ready                        4          2           0  40 % used, 7.0 GiB free  20.0 MiB  1m05s   127.0.0.1:9092
   2  ready                       12          2           0  40 % used, 7.0 GiB free  20.0 MiB  1m05s   127.0.0.1:9093
   3  UNREACHABLE for 12.3s        -          -           -  -                       -         -       127.0.0.1:9094

! NODE_UNREACHABLE  node 3 is unreachable  ->  check the process and the log of node 3
";

    assert_eq!(
        squeezed(&printed(&views::status::render(&view))),
        squeezed(expected)
    );
}

#[test]
fn raft_groups_with_problems() {
    let view = |node_id, role: &str, term, leader| RaftView {
        node_id,
        reachable: true,
        role: role.to_owned(),
        term: Some(term),
        leader,
        commit: Some(90),
        last: Some(100),
        since_ms: Some(1500),
        ..RaftView::default()
    };

    let unreachable = RaftView {
        node_id: 3,
        role: "unknown".to_owned(),
        ..RaftView::default()
    };
    let progress = |node_id, lag_entries, lag_ms, in_sync| Progress {
        node_id,
        lag_entries,
        lag_ms,
        in_sync,
        ..Progress::default()
    };

    let leader = RaftView {
        progress: vec![progress(1, 0, 0, true), progress(2, 10, 7_000, false)],
        ..view(1, "leader", 4, Some(1))
    };
    let group = |name: &str, problems: &[&str], leader, views| RaftGroup {
        name: name.to_owned(),
        problems: problems.iter().map(ToString::to_string).collect(),
        leader,
        term: Some(4),
        views,
        ..RaftGroup::default()
    };

    let lagging = vec![leader, view(2, "follower", 4, Some(1)), unreachable.clone()];
    let leaderless = vec![
        view(1, "candidate", 5, None),
        view(2, "follower", 4, None),
        unreachable,
    ];
    let status = RaftStatus {
        queried_node: 1,
        total_groups: 9,
        healthy_groups: 7,
        nodes: vec![
            RaftNode {
                node_id: 1,
                reachable: true,
                ..RaftNode::default()
            },
            RaftNode {
                node_id: 3,
                ..RaftNode::default()
            },
        ],
        groups: vec![
            group(
                "orders/0",
                &["UNDER_REPLICATED", "LAGGING"],
                Some(1),
                lagging,
            ),
            group("orders/1", &["LEADERLESS"], None, leaderless),
        ],
        ..RaftStatus::default()
    };

    let expected = "\
7/9 Raft groups healthy   nodes 1/2   (via node 1)

RAFT GROUP  NODE  ROLE         TERM  LEADER  COMMIT  LAST  LAG  LAG TIME  SINCE  PROBLEMS
orders/0       1  leader          4       1      90   100    0  -         1.5s   UNDER_REPLICATED LAGGING
orders/0       2  follower        4       1      90   100   10  7.0s      1.5s   UNDER_REPLICATED LAGGING
orders/0       3  UNREACHABLE     -       -       -     -    -  -         -      UNDER_REPLICATED LAGGING
orders/1       1  candidate       5       -      90   100    -  -         1.5s   LEADERLESS
orders/1       2  follower        4       -      90   100    -  -         1.5s   LEADERLESS
orders/1       3  UNREACHABLE     -       -       -     -    -  -         -      LEADERLESS
";
    assert_eq!(printed(&views::raft::render(&status)), expected);

    let healthy = RaftStatus {
        healthy_groups: 9,
        groups: Vec::new(),
        ..status
    };
    let text = printed(&views::raft::render(&healthy));
    assert!(text.contains("NODE  STATE        LEADERS"), "{text}");
}

#[test]
fn throttled_and_paused_operations() {
    let reassignment = |group: &str, bytes_done: u64, waiting_for: &str| ReassignmentProgress {
        group: group.to_owned(),
        from: vec![1, 2, 3],
        to: vec![4, 2, 3],
        adding: vec![4],
        bytes_total: Some(100 << 20),
        bytes_done: Some(bytes_done << 20),
        waiting_for: waiting_for.to_owned(),
        ..ReassignmentProgress::default()
    };

    let slow = Operation {
        operation_id: 77,
        partitions: 5,
        done: 3,
        bytes_total: 200 << 20,
        bytes_done: 50 << 20,
        bytes_per_second: 1 << 20,
        remaining_ms: Some(150_000),
        reassignments: vec![
            reassignment("orders/2", 50, "the throttle of node 2"),
            reassignment("orders/5", 0, ""),
        ],
        ..Operation::default()
    };

    let paused = Operation {
        operation_id: 81,
        partitions: 1,
        bytes_total: 100 << 20,
        paused: true,
        reassignments: vec![reassignment("pay/0", 0, "operation 81 is paused")],
        ..Operation::default()
    };

    let sender = |node_id, bytes_per_second| Sender {
        node_id,
        bytes_per_second,
    };
    let list = OperationList {
        operations: vec![slow, paused],
        throttle_bytes_per_second: Some(1 << 20),
        senders: vec![sender(2, 1 << 20), sender(3, 0)],
        ..OperationList::default()
    };

    let expected = "\
throttle: 1.0 MiB/s from each node   node 2 sends 1.0 MiB/s   node 3 sends 0 B/s
operation 77: in progress, 3/5 partitions, 50.0 MiB of 200 MiB copied at 1.0 MiB/s, 2m30s left
operation 81: PAUSED, 0/1 partition, 0 B of 100 MiB copied

OPERATION  PARTITION  FROM   TO     ADDING  COPIED            WAITING FOR
       77  orders/2   1,2,3  4,2,3  4       50.0 MiB/100 MiB  the throttle of node 2
       77  orders/5   1,2,3  4,2,3  4       0 B/100 MiB       -
       81  pay/0      1,2,3  4,2,3  4       0 B/100 MiB       operation 81 is paused
";
    assert_eq!(printed(&views::operations::render(&list)), expected);
}

#[test]
fn plan_verification() {
    let wanted = |group: &str, to: &[u64]| Reassignment {
        group: group.to_owned(),
        from: vec![1, 2, 3],
        to: to.to_vec(),
    };
    let plan = PlacementPlan {
        catalog_version: 70,
        reassignments: vec![wanted("a/0", &[4, 2, 3]), wanted("a/1", &[1, 4, 3])],
        ..PlacementPlan::default()
    };
    let check = |reassignment: &Reassignment, present: &[u64], state: &str, message: &str| {
        ReassignmentCheck {
            group: reassignment.group.clone(),
            from: reassignment.from.clone(),
            to: reassignment.to.clone(),
            current: present.to_vec(),
            state: state.to_owned(),
            message: message.to_owned(),
            ..ReassignmentCheck::default()
        }
    };
    let found = Verification {
        catalog_version: 90,
        reassignments: vec![
            check(
                &plan.reassignments[0],
                &[4, 2, 3],
                "done",
                "matches the plan",
            ),
            check(&plan.reassignments[1], &[1, 2, 3], "pending", "not started"),
        ],
        ..Verification::default()
    };
    let verified = rebalance::verify::render(&found);
    assert_eq!(verified.verdict, Verdict::No);
    let expected = "\
1/2 reassignments done, 1 pending, 0 differ

PARTITION  STATE    FROM   TO     CURRENT  DETAIL
a/0        done     1,2,3  4,2,3  4,2,3    matches the plan
a/1        pending  1,2,3  1,4,3  1,2,3    not started
";
    assert_eq!(printed(&verified), expected);
}

#[test]
fn snapshot_list_has_a_row_for_an_unreachable_node() {
    let file = |id: u64, state: &str, group: Option<&str>, groups| SnapshotFile {
        snapshot_id: id,
        state: state.to_owned(),
        error: if state == "failed" {
            Some("the disk is full".to_owned())
        } else {
            None
        },
        group: group.map(str::to_owned),
        cause: "operator".to_owned(),
        bytes: 2048,
        sha256: "c0ffee".to_owned(),
        groups,
        groups_total: 10,
        index: 77,
        term: 4,
    };

    let node = |node_id, snapshots: Vec<SnapshotFile>| SnapshotNode {
        node_id,
        reachable: !snapshots.is_empty(),
        error: None,
        snapshots,
    };

    let list = SnapshotList {
        nodes: vec![
            node(
                1,
                vec![
                    file(1000, "complete", None, 10),
                    file(2000, "creating", None, 3),
                ],
            ),
            node(
                2,
                vec![
                    file(1500, "complete", Some("orders/0"), 1),
                    file(2500, "failed", None, 0),
                ],
            ),
            node(3, Vec::new()),
        ],
        ..SnapshotList::default()
    };
    let report = views::snapshots::render(&list, 62_000);
    let expected = "\
SNAPSHOT STATE SCOPE TRIGGER AGE RAFT GROUPS INDEX TERM SIZE
1/1000 complete node operator 1m01s 10 77 4 2.0 KiB
1/2000 creating 3/10 node operator 1m00s - - - -
2/1500 complete orders/0 operator 1m00s 1 77 4 2.0 KiB
2/2500 FAILED: the disk is full node operator 59.5s - - - -
3/- UNREACHABLE - - - - - - -";

    assert_eq!(
        squeezed(&printed(&report)),
        expected.lines().collect::<Vec<_>>()
    );
    assert_eq!(report.warnings.len(), 1);

    let Rows::Custom(rows) = &report.rows else {
        panic!("{report:?}");
    };
    assert_eq!(rows.len(), 4);
}

/// Collapses column padding, which depends on the widest cell; only the cells and their order matter here.
fn squeezed(text: &str) -> Vec<String> {
    text.lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect()
}
