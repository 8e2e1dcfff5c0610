//! Cluster fixtures: healthy, with a dead node, and in the middle of a rebalance.

use std::time::Duration;

use chronik_admin::v1::{
    ClusterEvent, ClusterView, Disk, GroupLag, GroupLags, Health, LatencyBucket, Leader, NodeRow,
    NodeStatus, Operation, OperationList, PartitionCounts, Progress, RaftGroup, RaftNode,
    RaftStatus, RaftView, Reason, ReassignmentProgress, Sender, Setting, TopicList, TopicSummary,
    TopicUsage, Transaction,
};
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::Rect;

use crate::tui::browser::MessagePage;
use crate::tui::data::{Data, Detail, Member, OffsetRow, Subject, Update};
use crate::tui::message::Message;
use crate::tui::screens::Screen;
use crate::tui::snapshot;
use crate::tui::state::{Effect, Event, Options, State};
use crate::tui::view::{self, Palette};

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

pub(super) fn data(groups: u64, is_healthy: bool) -> Data {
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

    Data {
        at_ms: NOW_MS,
        cluster: ClusterView {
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
        topics: TopicList {
            topics: vec![TopicSummary {
                name: "orders".to_owned(),
                partitions: 4,
                replication_factor: 3,
                usage: Some(TopicUsage {
                    size_bytes: 3 << 30,
                    ..TopicUsage::default()
                }),
                ..TopicSummary::default()
            }],
            ..TopicList::default()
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

pub(super) fn with(data: Data, screen: Screen) -> State {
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
}

impl Scenario {
    pub(super) const ALL: [Scenario; 3] =
        [Scenario::Healthy, Scenario::DeadNode, Scenario::Rebalance];

    pub(super) fn title(self) -> &'static str {
        match self {
            Scenario::Healthy => "healthy",
            Scenario::DeadNode => "a dead node",
            Scenario::Rebalance => "during a rebalance",
        }
    }

    fn data(self) -> Data {
        let mut data = data(6, self != Scenario::DeadNode);
        match self {
            Scenario::Rebalance => join(&mut data),
            _ => data.operations = OperationList::default(),
        }
        data
    }
}

/// Node 4 has joined and is receiving its share of replicas.
fn join(data: &mut Data) {
    let fresh = NodeStatus {
        leaders: 0,
        followers: 0,
        uptime_ms: 42_000,
        ..node(4, true).status.unwrap_or_default()
    };

    data.cluster.nodes.push(NodeRow {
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

/// A screen with a minute of history behind it, on the page that the screen needs.
pub(super) fn page(scenario: Scenario, screen: Screen) -> State {
    const POLLS: u64 = 60;

    let newest = scenario.data();
    // The reassignment rate is measured from the oldest poll on.
    let still = Data {
        at_ms: NOW_MS - POLLS * 1_000,
        operations: OperationList::default(),
        ..newest.clone()
    };
    let mut state = with(still, screen);
    for poll in 1..=POLLS {
        let mut data = newest.clone();
        data.at_ms = NOW_MS - (POLLS - poll) * 1_000;
        for row in &mut data.cluster.nodes {
            let status = row.status.as_mut();
            // A wave, which a sparkline shows.
            let waves: u64 = (1..=poll).map(|past| (past % 20) * 50).sum();
            let records = poll * 400 * row.node_id + waves;
            if let Some(status) = status {
                status.produced_records += records;
                status.produced_bytes += records * 100;
                status.fetched_bytes += records * 200;
                status.resident_bytes += poll << 18;
                status.cpu_ms = records;
                let bucket = |from_us, count| LatencyBucket {
                    from_us,
                    to_us: 2 * from_us,
                    count,
                };
                status.produce_latency = vec![bucket(2_500, records), bucket(5_000, waves / 20)];
                status.fetch_latency = vec![bucket(250, records)];
            }
        }

        let usage = data.topics.topics[0].usage.get_or_insert_default();
        (usage.bytes_in, usage.bytes_out, usage.records_in) =
            (poll * 240_000, poll * 480_000, poll * 2_400);
        for one in data
            .operations
            .operations
            .iter_mut()
            .flat_map(|operation| &mut operation.reassignments)
        {
            let done = one.entries_done.unwrap_or(0) + poll;
            let done = copied(done.saturating_sub(POLLS));
            (one.entries_done, one.bytes_done) = (done.entries_done, done.bytes_done);
        }

        state.update(Event::Tick(data.at_ms));
        state.update(Event::Update(Update::Polled(Box::new(data))));
        state.update(Event::Update(Update::Groups(Ok(consumers(scenario, poll)))));
    }

    let keys = match screen {
        Screen::Node => "1G\n",
        Screen::RaftGroup => "3jj\n",
        Screen::ConsumerGroup => "5j\n",
        Screen::Topic => "4\n",
        Screen::Config => "4e",
        Screen::Messages => "4m",
        _ => "",
    };
    press(&mut state, keys);
    assert_eq!(state.page().screen, screen);

    if let Some(subject) = state.subject() {
        let detail = detail(&subject);
        state.update(Event::Update(Update::Detail(subject, Ok(detail))));
    }

    deliver(
        &mut state,
        (0..3)
            .map(|offset| Message::sample(offset, b"customer-7", br#"{"item":"tea","count":2}"#))
            .collect(),
    );
    state
}

/// One consumer group that catches up, and one that stalls while a node is dead.
fn consumers(scenario: Scenario, poll: u64) -> GroupLags {
    let group = |name: &str, committed: u64, lag: u64| GroupLag {
        group: name.to_owned(),
        state: "Stable".to_owned(),
        members: 1,
        lag,
        lag_ms: Some(lag * 5),
        committed,
        ..GroupLag::default()
    };

    let audit = match scenario {
        Scenario::DeadNode => group("audit", 9_000, 1_200),
        _ => group("audit", 9_000 + poll * 30, 0),
    };
    GroupLags {
        groups: vec![
            audit,
            group("billing", 50_000 + poll * 200, 30_000 - poll * 150),
        ],
        ..GroupLags::default()
    }
}

fn detail(subject: &Subject) -> Detail {
    let row = |partition| OffsetRow {
        topic: "orders".to_owned(),
        partition,
        start: Some(100),
        end: Some(27_000),
        committed: Some(20_000),
        lag: Some(7_000),
        lag_ms: Some(105_000),
        below_start: false,
        member_id: Some("billing-1".to_owned()),
    };

    let setting = |name: &str, value: &str, source: &str| Setting {
        name: name.to_owned(),
        value: value.to_owned(),
        source: source.to_owned(),
        ..Setting::default()
    };

    let mut detail = Detail {
        partitions: (0..3).map(row).collect(),
        ..Detail::default()
    };
    match subject {
        Subject::Topic(_) => {
            detail.settings = vec![
                setting("cleanup.policy", "delete", "default"),
                setting("retention.ms", "86400000", "topic"),
            ];
        }
        Subject::Transactions => {
            let open = |(id, producer_id, age_ms): (&str, i64, u64)| Transaction {
                transactional_id: id.to_owned(),
                state: "Ongoing".to_owned(),
                producer_id,
                coordinator: 1,
                timeout_ms: 900_000,
                age_ms: Some(age_ms),
                ..Transaction::default()
            };
            let rows = [("payments-1", 1_000, 420_000), ("payments-2", 1_001, 80)];
            detail.transactions.transactions = rows.map(open).to_vec();
        }
        Subject::Group(_) => detail.members.push(Member {
            member_id: "billing-1".to_owned(),
            client_id: "billing".to_owned(),
            host: "/10.0.0.7".to_owned(),
            assigned: detail.partitions.iter().map(OffsetRow::name).collect(),
        }),
    }

    detail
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
