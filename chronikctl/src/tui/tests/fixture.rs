//! Cluster fixtures: Chronik that is healthy, has a dead node or rebalances; and Kafka, also for a user without rights.

use std::time::Duration;

use chronik_admin::v1::{
    Acl, AclList, ClientList, ClientRates, ClientRow, ClientTopic, ClusterEvent, ClusterView, Disk,
    Group, GroupLag, GroupMember, GroupOffset, GroupTopicLag, Health, HostPressure, LagVerdict,
    LatencyBucket, Leader, NodeRow, NodeSample, NodeSamples, NodeStatus, Operation, OperationList,
    PartitionCounts, PhaseTime, Progress, Quota, QuotaEntityPart, QuotaList, RaftGroup, RaftNode,
    RaftStatus, RaftView, Reason, ReassignmentProgress, Sender, Setting, Transaction,
    TransactionList, User, UserList,
};
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::Rect;

use crate::cluster::Reading::{Estimated, Measured, Unknown};
use crate::cluster::clients::Counted;
use crate::cluster::groups::Groups;
use crate::cluster::transactions::Producer;
use crate::cluster::{
    self, Admin, Cluster, Node, NodeState, Part, Partition, PastRates, Point, Quorum, QuorumMember,
    Rates, Reassignment, Topic, TopicConfig, Unavailable, Why,
};
use crate::diagnosis::HEALTH_PARTS;
use crate::tui::browser::MessagePage;
use crate::tui::data::{Access, Detail, Past, Subject, Update};
use crate::tui::message::Message;
use crate::tui::rows::traffic;
use crate::tui::screens::Screen;
use crate::tui::snapshot;
use crate::tui::state::{Effect, Event, Options, State};
use crate::tui::view::{self, Palette};

const POLLS: u64 = 60;
pub(super) const NOW_MS: u64 = 1_795_287_340_000;

fn node(id: u64, is_reachable: bool) -> NodeRow {
    let status = NodeStatus {
        node_id: id,
        ready: true,
        version: "0.1.0".to_owned(),
        cpus: 4,
        leaders: 2,
        followers: 4,
        uptime_ms: 3_700_000,
        resident_bytes: 64 << 20,
        produced_records: 9_000_000,
        produced_bytes: 900 << 20,
        fetched_bytes: 1_800 << 20,
        kafka_address: format!("127.0.0.1:909{id}"),
        disk: Some(Disk {
            used_percent: 41,
            available_bytes: 90 << 30,
            path: "/var/lib/chronik".to_owned(),
            ..Disk::default()
        }),
        ..NodeStatus::default()
    };
    NodeRow {
        node_id: id,
        reachable: is_reachable,
        response_time_ms: is_reachable.then_some(0),
        kafka_address: format!("127.0.0.1:909{id}"),
        error: if is_reachable {
            None
        } else {
            Some("it is not connected".to_owned())
        },
        status: is_reachable.then_some(status),
        ..NodeRow::default()
    }
}

/// A Raft group on nodes 1 to 3, the last of which may be unreachable.
fn group(number: u64, leader: Option<u64>, is_healthy: bool) -> RaftGroup {
    let view = |id: u64| {
        let reachable = is_healthy || id != 3;
        let leads = leader == Some(id);
        let progress = (1..=3).map(|peer| Progress {
            node_id: peer,
            matched: number + if is_healthy || peer != 3 { 1_000 } else { 960 },
            lag_entries: if is_healthy || peer != 3 { 0 } else { 40 },
            lag_ms: if is_healthy || peer != 3 { 0 } else { 9_000 },
            in_sync: is_healthy || peer != 3,
            active: is_healthy || peer != 3,
            ..Progress::default()
        });

        let role = match (reachable, leads) {
            (false, _) => "unknown",
            (true, true) => "leader",
            (true, false) => "follower",
        };

        RaftView {
            node_id: id,
            reachable,
            role: role.to_owned(),
            term: reachable.then_some(7),
            leader: if reachable { leader } else { None },
            commit: reachable.then_some(1_000 + number),
            first: reachable.then_some(1),
            last: reachable.then_some(1_000 + number),
            since_ms: reachable.then_some(61_000),
            voters: vec![1, 2, 3],
            progress: if leads {
                progress.collect()
            } else {
                Vec::new()
            },
            ..RaftView::default()
        }
    };

    let mut problems = Vec::new();
    if leader.is_none() {
        problems.push("LEADERLESS".to_owned());
    } else if !is_healthy {
        problems.push("UNDER_REPLICATED".to_owned());
    }

    RaftGroup {
        group_id: 1024 + number,
        name: format!("orders/{number}"),
        problems,
        leader,
        term: Some(7),
        views: (1..=3).map(view).collect(),
        last_election: None,
        min_insync_replicas: None,
        target_voters: Vec::new(),
    }
}

/// A Chronik cluster with one topic, and an operation that moves its third partition.
pub(super) fn data(partitions: u64, is_healthy: bool) -> Cluster {
    model(admin(partitions, is_healthy), NOW_MS)
}

pub(super) fn operations(cluster: &mut Cluster) -> &mut OperationList {
    &mut cluster
        .admin
        .as_mut()
        .expect("a Chronik cluster")
        .operations
}

/// The model that goes with these responses of the admin API.
fn model(admin: Admin, at_ms: u64) -> Cluster {
    let partitions: Vec<Partition> = (0..).zip(&admin.raft.groups).map(model_partition).collect();
    let nodes: Vec<Node> = admin
        .view
        .nodes
        .iter()
        .map(|row| model_node(row, &partitions))
        .collect();
    let voters = nodes.iter().take(3).map(|node| QuorumMember {
        id: node.id,
        is_in_sync: node.state == NodeState::Up,
        ..QuorumMember::default()
    });
    let moving = admin.operations.operations.iter().map(|_| Reassignment {
        topic: "orders".to_owned(),
        partition: 2,
        ..Reassignment::default()
    });

    let orders = Topic {
        name: "orders".to_owned(),
        partitions,
        config: Measured(TopicConfig {
            overrides: [("retention.ms".to_owned(), "86400000".to_owned())].into(),
            min_insync_replicas: 2,
            ..TopicConfig::default()
        }),
        size_bytes: Measured(3 << 30),
        ..Topic::default()
    };
    let parts = HEALTH_PARTS.into_iter().chain([
        Part::Groups,
        Part::Offsets,
        Part::Rates,
        Part::Raft,
        Part::Transactions,
    ]);

    Cluster {
        id: "c-1".to_owned(),
        at_ms,
        is_chronik: true,
        controller: Measured(1),
        quorum: Measured(Quorum {
            leader: Some(1),
            voters: voters.collect(),
            ..Quorum::default()
        }),
        nodes,
        topics: vec![orders],
        reassignments: Measured(moving.collect()),
        loaded_at_ms: parts.map(|part| (part, at_ms)).collect(),
        admin: Some(admin),
        ..Cluster::default()
    }
}

/// The first partition is hot.
fn model_partition((index, group): (i32, &RaftGroup)) -> Partition {
    let mut partition = Partition {
        index,
        leader: group.leader,
        replicas: vec![1, 2, 3],
        ..Partition::default()
    };
    if group.leader.is_some() {
        partition.in_sync = if group.problems.is_empty() {
            vec![1, 2, 3]
        } else {
            vec![1, 2]
        };
        partition.start_offset = Measured(100);
        partition.end_offset = Measured(27_000);
        partition.size_bytes = Measured(170 << 20);
        partition.records_per_second = Measured(if index == 0 { 1_400.0 } else { 200.0 });
    }
    partition
}

fn model_node(row: &NodeRow, partitions: &[Partition]) -> Node {
    let led = partitions
        .iter()
        .filter(|partition| partition.leader == Some(row.node_id));
    let node = Node {
        id: row.node_id,
        address: Some(row.kafka_address.clone()),
        error: row.error.clone(),
        leaders: Measured(led.clone().count() as u64),
        replicas: Measured(partitions.len() as u64),
        ..Node::default()
    };
    if !row.reachable {
        return Node {
            state: NodeState::Down,
            ..node
        };
    }

    let disk = cluster::Disk {
        path: "/var/lib/data".to_owned(),
        total_bytes: Measured(100 << 30),
        available_bytes: Measured(59 << 30),
        ..cluster::Disk::default()
    };
    Node {
        size_bytes: Measured(1 << 30),
        disks: Measured(vec![disk]),
        records_per_second: led.map(|partition| partition.records_per_second).sum(),
        ..node
    }
}

/// Leaves what Apache Kafka would tell.
fn convert_to_kafka(cluster: &mut Cluster) {
    cluster.admin = None;
    cluster.is_chronik = false;
    cluster.topics[0].rates.bytes_in = Estimated(240_000.0);
    cluster.topics[0].rates.bytes_out = Unknown(Why::NotOffered);
    withhold(
        cluster,
        Part::Raft,
        Why::NotOffered,
        "only Chronik's admin API has Raft groups",
    );
}

/// Leaves what a user sees who may only describe topics.
fn deny(cluster: &mut Cluster) {
    for (part, right) in [
        (Part::Quorum, "Describe on the cluster"),
        (Part::Sizes, "Describe on the cluster"),
        (Part::Reassignments, "Describe on the cluster"),
        (Part::Configs, "DescribeConfigs on topics"),
        (Part::Groups, "Describe on groups"),
        (Part::Transactions, "Describe on transactional ids"),
    ] {
        withhold(
            cluster,
            part,
            Why::Denied,
            &format!("this user lacks the right {right}"),
        );
    }

    cluster.controller = Unknown(Why::Denied);
    cluster.quorum = Unknown(Why::Denied);
    cluster.transactions = Unknown(Why::Denied);
    cluster.groups = Groups::default();
    for node in &mut cluster.nodes {
        node.disks = Unknown(Why::Denied);
        node.size_bytes = Unknown(Why::Denied);
    }

    let topic = &mut cluster.topics[0];
    topic.config = Unknown(Why::Denied);
    topic.size_bytes = Unknown(Why::Denied);
    topic.rates.bytes_in = Unknown(Why::Denied);
    for partition in &mut topic.partitions {
        partition.size_bytes = Unknown(Why::Denied);
    }
}

fn withhold(cluster: &mut Cluster, part: Part, why: Why, message: &str) {
    cluster.loaded_at_ms.remove(&part);
    cluster.unavailable.push(Unavailable {
        part,
        why,
        message: message.to_owned(),
    });
}

fn admin(groups: u64, is_healthy: bool) -> Admin {
    let reasons = if is_healthy {
        Vec::new()
    } else {
        vec![
            Reason {
                code: "NODE_UNREACHABLE".to_owned(),
                message: "node 3 is unreachable".to_owned(),
                items: vec!["3".to_owned()],
                count: 1,
                ..Reason::default()
            },
            Reason {
                code: "LEADERLESS".to_owned(),
                message: "1 partition has no leader".to_owned(),
                items: vec!["orders/1".to_owned()],
                count: 1,
                ..Reason::default()
            },
        ]
    };

    let leader = |number: u64| match (is_healthy, number) {
        (false, 1) => None,
        _ => Some(number % 2 + 1),
    };
    let status = |id: u64| RaftNode {
        node_id: id,
        reachable: is_healthy || id != 3,
        leaders: (is_healthy || id != 3).then_some(2),
        ..RaftNode::default()
    };

    Admin {
        view: ClusterView {
            cluster_id: "c-1".to_owned(),
            metadata_leader: Some(Leader {
                node_id: Some(1),
                term: 5,
            }),
            nodes: vec![node(1, true), node(2, true), node(3, is_healthy)],
            health: Some(Health {
                healthy: is_healthy,
                reasons,
                ..Health::default()
            }),
            partition_counts: Some(PartitionCounts {
                offline: u64::from(!is_healthy),
                ..PartitionCounts::default()
            }),
            ..ClusterView::default()
        },
        raft: RaftStatus {
            total_groups: groups,
            nodes: (1..=3).map(status).collect(),
            groups: (0..groups)
                .map(|number| group(number, leader(number), is_healthy))
                .collect(),
            ..RaftStatus::default()
        },
        operations: OperationList {
            operations: vec![Operation {
                operation_id: 77,
                partitions: 1,
                reassignments: vec![ReassignmentProgress {
                    group: "orders/2".to_owned(),
                    from: vec![1, 2, 3],
                    to: vec![4, 2, 3],
                    waiting_for: "node 4 is unreachable".to_owned(),
                    ..copied(420)
                }],
                ..Operation::default()
            }],
            ..OperationList::default()
        },
        ..Admin::default()
    }
}

/// A reassignment that has copied this many of a thousand entries of one MiB each.
pub(super) fn copied(entries_done: u64) -> ReassignmentProgress {
    ReassignmentProgress {
        entries_total: Some(1_000),
        entries_done: Some(entries_done),
        bytes_total: Some(1_000 << 20),
        bytes_done: Some(entries_done << 20),
        ..ReassignmentProgress::default()
    }
}

/// A dashboard that has not had a response yet.
pub(super) fn started(screen: Screen) -> State {
    let options = Options {
        context: "local".to_owned(),
        program: "chronikctl".to_owned(),
        other_contexts: vec!["prod".to_owned()],
        ..Options::default()
    };
    let mut state = State::new(options, screen, Duration::from_secs(1));
    state.update(Event::Tick(NOW_MS));
    state
}

pub(super) fn with(data: Cluster, screen: Screen) -> State {
    let mut state = started(screen);
    state.update(Event::Update(Update::Polled(Box::new(data))));
    let event = |at_ms: u64, kind: &str, group: Option<&str>, message: &str| ClusterEvent {
        at_ms,
        kind: kind.to_owned(),
        message: message.to_owned(),
        group: group.map(str::to_owned),
        ..ClusterEvent::default()
    };

    state.update(Event::Update(Update::Events(vec![
        event(
            NOW_MS - 5_000,
            "NODE_UNREACHABLE",
            None,
            "node 3 is unreachable",
        ),
        event(
            NOW_MS - 4_000,
            "LEADER_CHANGED",
            Some("orders/1"),
            "orders/1: leader changed from node 3 to node 2 in term 7",
        ),
    ])));
    state
}

pub(super) fn press(state: &mut State, keys: &str) -> Vec<Effect> {
    let key = |letter: char| match letter {
        '\n' => KeyCode::Enter,
        '\x1b' => KeyCode::Esc,
        '\t' => KeyCode::Tab,
        '\x08' => KeyCode::Backspace,
        letter => KeyCode::Char(letter),
    };

    let events = keys
        .chars()
        .map(|letter| KeyEvent::new(key(letter), KeyModifiers::NONE));
    let effects = events.map(|key| state.update(Event::Key(key)));
    effects.collect::<Vec<_>>().concat()
}

pub(super) fn frame(state: &State, width: u16, height: u16) -> Buffer {
    let area = Rect::new(0, 0, width, height);
    let mut buffer = Buffer::empty(area);
    view::render(&mut buffer, state, Palette { is_coloured: true });
    buffer
}

pub(super) fn text(state: &State) -> String {
    snapshot::text(&frame(state, 120, 40))
}

/// The cluster scenario of a golden frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    Healthy,
    DeadNode,
    Rebalance,
    Kafka,
    Denied,
}

impl Scenario {
    pub(super) const ALL: [Scenario; 5] = [
        Scenario::Healthy,
        Scenario::DeadNode,
        Scenario::Rebalance,
        Scenario::Kafka,
        Scenario::Denied,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            Scenario::Healthy => "healthy",
            Scenario::DeadNode => "a dead node",
            Scenario::Rebalance => "during a rebalance",
            Scenario::Kafka => "Apache Kafka with a stalled group",
            Scenario::Denied => "Apache Kafka, for a user who may only describe topics",
        }
    }

    /// The cluster at one of the polls of the last minute.
    fn poll(self, poll: u64) -> Cluster {
        let mut admin = admin(6, self != Scenario::DeadNode);
        match self {
            Scenario::Rebalance => join(&mut admin),
            _ => admin.operations = OperationList::default(),
        }
        advance(&mut admin, poll);

        let mut cluster = model(admin, NOW_MS - (POLLS - poll) * 1_000);
        cluster.groups = consumers(self, poll);
        cluster.transactions = Measured(transactions());
        cluster.topics[0].rates = Rates {
            records_in: Measured((2_400 + poll % 20 * 50) as f64),
            bytes_in: Measured(240_000.0),
            bytes_out: Measured(480_000.0),
        };

        if matches!(self, Scenario::Kafka | Scenario::Denied) {
            convert_to_kafka(&mut cluster);
        }
        if self == Scenario::Denied {
            deny(&mut cluster);
        }
        cluster
    }
}

/// Node 4 has joined and is receiving its share of replicas.
fn join(data: &mut Admin) {
    let fresh = NodeStatus {
        leaders: 0,
        followers: 0,
        uptime_ms: 42_000,
        ..node(4, true).status.unwrap_or_default()
    };

    data.view.nodes.push(NodeRow {
        status: Some(fresh),
        ..node(4, true)
    });
    data.raft.nodes.push(RaftNode {
        node_id: 4,
        reachable: true,
        leaders: Some(0),
        ..RaftNode::default()
    });

    for group in data.raft.groups.iter_mut().skip(2).step_by(3) {
        let leader = group.views.iter_mut().find(|view| view.role == "leader");
        leader.expect("a leader").progress.push(Progress {
            node_id: 4,
            lag_entries: 580,
            lag_ms: 61_000,
            active: true,
            ..Progress::default()
        });

        group.views.push(RaftView {
            node_id: 4,
            reachable: true,
            role: "learner".to_owned(),
            term: Some(7),
            leader: group.leader,
            commit: Some(420),
            first: Some(1),
            last: Some(420),
            since_ms: Some(3_000),
            ..RaftView::default()
        });
    }

    let one = |group: &str, entries_done: u64, waiting_for: &str| ReassignmentProgress {
        group: group.to_owned(),
        from: vec![1, 2, 3],
        to: vec![4, 2, 3],
        adding: vec![4],
        removing: vec![1],
        waiting_for: waiting_for.to_owned(),
        ..copied(entries_done)
    };

    data.operations.operations[0] = Operation {
        operation_id: 77,
        partitions: 5,
        done: 3,
        reassignments: vec![
            one("orders/2", 420, "the throttle of node 2"),
            one("orders/5", 0, "its turn on node 2"),
        ],
        ..Operation::default()
    };
    data.operations.throttle_bytes_per_second = Some(1 << 20);
    data.operations.senders = vec![Sender {
        node_id: 2,
        bytes_per_second: (1 << 20) - 4_000,
    }];
}

/// Moves the counters and the reassignments to where they are at a poll.
fn advance(admin: &mut Admin, poll: u64) {
    // A wave, which the charts show.
    let waves: u64 = (1..=poll).map(|past| (past % 20) * 50).sum();
    let bucket = |from_us, count| LatencyBucket {
        from_us,
        to_us: 2 * from_us,
        count,
    };
    for status in admin.view.nodes.iter_mut().flat_map(|row| &mut row.status) {
        let records = poll * 400 * status.node_id + waves;
        status.uptime_ms += poll * 1_000;
        status.produced_records += records;
        status.produced_bytes += records * 100;
        status.fetched_bytes += records * 200;
        status.resident_bytes += poll << 18;
        status.cpu_ms = records;
        status.produce_latency = vec![bucket(2_500, records), bucket(5_000, waves / 20)];
        status.fetch_latency = vec![bucket(250, records)];
    }

    let operations = admin.operations.operations.iter_mut();
    for reassignment in operations.flat_map(|operation| &mut operation.reassignments) {
        let done = copied((reassignment.entries_done.unwrap_or(0) + poll).saturating_sub(POLLS));
        reassignment.entries_done = done.entries_done;
        reassignment.bytes_done = done.bytes_done;
    }
}

/// A screen with a minute of history behind it, on the page that the screen needs.
pub(super) fn page(scenario: Scenario, screen: Screen) -> State {
    let mut state = with(scenario.poll(0), screen);
    if scenario == Scenario::Kafka {
        let points = (1..=4).rev().map(|minutes| Point {
            at_ms: NOW_MS - minutes * 60_000,
            value: 500.0 * minutes as f64,
        });
        let total: Vec<Point> = points.collect();
        let topics = [("orders".to_owned(), total.clone())].into();
        state.update(Event::Update(Update::Past(Past::Rates(PastRates {
            total,
            topics,
        }))));
    }
    for poll in 1..=POLLS {
        state.update(Event::Update(Update::Polled(Box::new(scenario.poll(poll)))));
    }

    let keys = match screen {
        Screen::Node => "5j\n",
        Screen::Properties => "5Ge",
        Screen::Partition => "6jj\n",
        Screen::ConsumerGroup => "3:group billing\n",
        Screen::Topic => "2\n",
        Screen::Config => "2e",
        Screen::Messages => "2m",
        _ => "",
    };
    press(&mut state, keys);

    if let Some(request) = traffic::create_request(&state)
        && state.cluster().admin.is_some()
    {
        let mut cluster = scenario.poll(POLLS);
        cluster.clients = Measured(Box::new(Counted {
            request,
            list: clients(),
        }));
        cluster.loaded_at_ms.insert(Part::Clients, cluster.at_ms);
        state.update(Event::Update(Update::Polled(Box::new(cluster))));
    }
    if let Some(subject) = state.subject() {
        let outcome = match scenario {
            Scenario::Denied => Err("authorization failed".to_owned()),
            _ => Ok(detail(&subject)),
        };
        state.update(Event::Update(Update::Detail(subject, outcome)));
    }

    deliver(
        &mut state,
        (0..3)
            .map(|offset| Message::sample(offset, b"customer-7", br#"{"item":"tea","count":2}"#))
            .collect(),
    );
    state
}

/// A producer that is throttled, and a consumer.
fn clients() -> ClientList {
    let produced = ClientRates {
        bytes_in: 240_000.0,
        records_in: 2_400.0,
        batches_in: 60.0,
        ..ClientRates::default()
    };
    let mut producer = client("checkout", produced);
    producer.throttled_share = 0.25;
    producer.topics[0].last_write_ago_ms = Some(12);

    let fetched = ClientRates {
        bytes_out: 120_000.0,
        ..ClientRates::default()
    };
    ClientList {
        clients: vec![producer, client("billing-1", fetched)],
        ..ClientList::default()
    }
}

fn client(client_id: &str, rates: ClientRates) -> ClientRow {
    ClientRow {
        principal: Some("User:alice".to_owned()),
        client_id: Some(client_id.to_owned()),
        host: Some("10.0.0.7".to_owned()),
        software: vec!["librdkafka 2.6.1".to_owned()],
        connections: 3,
        per_second: Some(rates),
        requests_per_second: 60.0,
        topics: vec![ClientTopic {
            topic: "orders".to_owned(),
            per_second: Some(rates),
            last_write_ago_ms: None,
        }],
        ..ClientRow::default()
    }
}

/// One consumer group that keeps up, and one that catches up or stalls.
fn consumers(scenario: Scenario, poll: u64) -> Groups {
    let audit = consumer_group("audit", 0, "OK", "caught up");
    let billing = match scenario {
        Scenario::DeadNode | Scenario::Kafka => consumer_group(
            "billing",
            300 + poll * 150,
            "STALLED",
            "orders/0 has had no commit for 1m00s",
        ),
        _ => consumer_group("billing", 9_900 - poll * 30, "OK", "catching up"),
    };

    let mut groups = Groups::default();
    for (row, details) in [audit, billing] {
        groups.details.insert(row.group.clone(), details);
        groups.rows.push(row);
    }
    groups
}

/// A group whose two members read three partitions.
fn consumer_group(name: &str, lag: u64, status: &str, message: &str) -> (GroupLag, Group) {
    let is_problem = status != "OK";
    let row = GroupLag {
        group: name.to_owned(),
        state: "Stable".to_owned(),
        members: 2,
        partitions: 3,
        coordinator: 1,
        lag,
        lag_ms: Some(lag * 5),
        topics: vec![GroupTopicLag {
            topic: "orders".to_owned(),
            lag: Some(lag),
            lag_ms: Some(lag * 5),
        }],
        verdict: Some(LagVerdict {
            status: status.to_owned(),
            is_problem,
            message: message.to_owned(),
            produced_per_second: Some(150.0),
            consumed_per_second: Some(if is_problem { 0.0 } else { 180.0 }),
            ..LagVerdict::default()
        }),
        ..GroupLag::default()
    };

    let members = (1..=2).map(|number| GroupMember {
        member_id: format!("{name}-{number}-4f2a"),
        client_id: format!("{name}-{number}"),
        client_host: format!("/10.0.0.{number}"),
        ..GroupMember::default()
    });
    let offsets = (0..3).map(|partition| GroupOffset {
        topic: "orders".to_owned(),
        partition,
        committed: 27_000 - lag as i64 / 3,
        end: Some(27_000),
        lag: Some(lag / 3),
        lag_ms: row.lag_ms,
        member: Some(partition % 2),
        status: status.to_owned(),
        ..GroupOffset::default()
    });
    let details = Group {
        group: name.to_owned(),
        members: members.collect(),
        offsets: offsets.collect(),
        ..Group::default()
    };
    (row, details)
}

fn transactions() -> TransactionList {
    let rows = [("payments-1", 1_000, 420_000), ("payments-2", 1_001, 80)];
    let transactions = rows.map(|(id, producer_id, age_ms)| Transaction {
        transactional_id: id.to_owned(),
        state: "Ongoing".to_owned(),
        producer_id,
        coordinator: 1,
        timeout_ms: 900_000,
        age_ms: Some(age_ms),
        ..Transaction::default()
    });
    TransactionList {
        transactions: transactions.into(),
        ..TransactionList::default()
    }
}

/// The samples of a node that has received 1,000 bytes a second for this long.
pub(super) fn samples(node_id: u64, seconds: u64) -> NodeSamples {
    let samples = (0..=seconds).step_by(10).map(|second| {
        let phases = [
            ("produce total", 3_400),
            ("produce check", 90),
            ("produce fsync", 3_100),
        ];
        let phases = phases.map(|(phase, mean_us)| PhaseTime {
            phase: phase.to_owned(),
            count: second,
            total_us: second * mean_us,
        });
        NodeSample {
            uptime_ms: 3_700_000 + second * 1_000,
            produced_bytes: second * 1_000,
            connections: 12,
            phases: phases.into(),
            pressure: Some(HostPressure {
                cpu_us: second * 40_000,
                io_us: second * 310_000,
                memory_us: 0,
            }),
            ..NodeSample::default()
        }
    });
    NodeSamples {
        node_id,
        cpus: 4,
        samples: samples.collect(),
    }
}

fn detail(subject: &Subject) -> Detail {
    let setting = |name: &str, value: &str, source: &str| Setting {
        name: name.to_owned(),
        value: value.to_owned(),
        source: source.to_owned(),
        ..Setting::default()
    };

    match subject {
        Subject::Settings(_) => Detail::Settings(vec![
            setting("cleanup.policy", "delete", "default"),
            setting("retention.ms", "86400000", "topic"),
        ]),
        Subject::Producers(_) => Detail::Producers(vec![Producer {
            topic: "orders".to_owned(),
            producer_id: 1_000,
            last_timestamp_ms: NOW_MS as i64 - 1_200,
            ..Producer::default()
        }]),
        Subject::Node(id) => Detail::Node(samples(*id, 60)),
        Subject::Access => Detail::Access(access()),
    }
}

fn access() -> Access {
    let rules = [
        ("alice", "allow", "read"),
        ("alice", "allow", "describe"),
        ("bob", "deny", "write"),
    ];
    let acls = rules.map(|(user, permission, operation)| Acl {
        principal: format!("User:{user}"),
        host: "*".to_owned(),
        resource_type: "topic".to_owned(),
        pattern_type: "prefixed".to_owned(),
        resource_name: "orders".to_owned(),
        operation: operation.to_owned(),
        permission: permission.to_owned(),
    });
    let alice = User {
        name: "alice".to_owned(),
        role: Some("viewer".to_owned()),
        ..User::default()
    };
    let quota = Quota {
        entity: vec![QuotaEntityPart {
            entity_type: "user".to_owned(),
            name: Some("alice".to_owned()),
        }],
        values: [("consumer_byte_rate".to_owned(), 1_048_576.0)].into(),
    };

    Access {
        acls: Ok(AclList {
            acls: acls.into(),
            ..AclList::default()
        }),
        users: Ok(UserList { users: vec![alice] }),
        quotas: Ok(QuotaList {
            quotas: vec![quota],
        }),
    }
}

/// Responds to the message browser's request, if it is open.
pub(super) fn deliver(state: &mut State, messages: Vec<Message>) -> Vec<Effect> {
    let Some(browser) = &state.browser else {
        return Vec::new();
    };
    let page = MessagePage {
        messages,
        ..MessagePage::default()
    };
    state.update(Event::Messages(browser.query().generation, Ok(page)))
}
