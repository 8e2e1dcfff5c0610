//! Two fake clusters. One is healthy; in the other, node 3 is dead, `orders/1` has no leader, and node 2 lags.
//!
//! Both have the topics `orders` (two partitions), `audit` (not led by its preferred leader) and `scratch`, and the
//! consumer group `billing`.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, PoisonError};

use chronik_admin::v1::{
    ClusterView, Disk, Health as Verdict, Lag, Leader, LeaderChanged, NodeRow, NodeStatus,
    PartitionCounts, PeerLiveness, Progress, RaftGroup, RaftNode, RaftStatus, RaftView, Reason,
};

use super::environment::CLUSTER;

/// Which of the two it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Healthy,
    Degraded,
}

/// The addresses of one node.
#[derive(Clone, Debug)]
pub(super) struct Listeners {
    pub(super) admin: String,
    pub(super) kafka: String,
    /// A listener that never responds.
    pub(super) slow: String,
}

/// A cluster, and what was changed in it.
pub(super) struct FakeCluster {
    pub(super) health: Health,
    pub(super) listeners: Vec<Listeners>,
    /// Whether the Kafka port hides that it is Chronik, as it does for the context `plain`.
    pub(super) poses_as_kafka: AtomicBool,
    changes: Mutex<Vec<String>>,
}

/// A timestamp outside the current year.
pub(super) const FIXED_TIME_MS: u64 = 1_764_331_200_000;
pub(super) const NODES: [u64; 3] = [1, 2, 3];
pub(super) const DEAD: u64 = 3;
const META: u64 = 1;

/// A partition, with its replicas in the order of preference.
pub(super) struct Partition {
    pub(super) topic: &'static str,
    pub(super) number: u32,
    pub(super) group: u64,
    pub(super) replicas: [u64; 3],
    pub(super) leader: u64,
    pub(super) start: i64,
    pub(super) end: i64,
}

pub(super) const PARTITIONS: [Partition; 4] = [
    partition("audit", 0, 1026, [3, 1, 2], 1, 0, 10),
    partition("orders", 0, 1024, [1, 2, 3], 1, 40, 100),
    partition("orders", 1, 1025, [2, 3, 1], 2, 0, 7),
    partition("scratch", 0, 1027, [1, 2, 3], 1, 0, 0),
];

const fn partition(
    topic: &'static str,
    number: u32,
    group: u64,
    replicas: [u64; 3],
    leader: u64,
    start: i64,
    end: i64,
) -> Partition {
    Partition {
        topic,
        number,
        group,
        replicas,
        leader,
        start,
        end,
    }
}

impl FakeCluster {
    pub(super) fn new(health: Health, listeners: Vec<Listeners>) -> FakeCluster {
        FakeCluster {
            health,
            listeners,
            poses_as_kafka: AtomicBool::new(false),
            changes: Mutex::default(),
        }
    }

    /// Restores the initial state.
    pub(super) fn reset(&self) {
        self.lock().clear();
    }

    /// Records a change.
    pub(super) fn change(&self, method: &str) {
        self.lock().push(method.to_owned());
    }

    pub(super) fn changes(&self) -> Vec<String> {
        self.lock().clone()
    }

    pub(super) fn has_changed(&self, method: &str) -> bool {
        self.times(method) > 0
    }

    pub(super) fn times(&self, method: &str) -> usize {
        let changes = self.lock();
        changes.iter().filter(|change| *change == method).count()
    }

    pub(super) fn addresses(&self, of: impl Fn(&Listeners) -> &String) -> Vec<String> {
        let mut addresses: Vec<String> = self
            .listeners
            .iter()
            .map(|listeners| of(listeners).clone())
            .collect();
        if self.is_degraded() {
            addresses.truncate(2);
        }
        addresses
    }

    pub(super) fn is_degraded(&self) -> bool {
        self.health == Health::Degraded
    }

    pub(super) fn is_reachable(&self, node: u64) -> bool {
        !self.is_degraded() || node != DEAD
    }

    pub(super) fn listeners(&self, node: u64) -> &Listeners {
        &self.listeners[node as usize - 1]
    }

    /// Returns the leader, given the recorded changes.
    pub(super) fn leader(&self, partition: &Partition) -> Option<u64> {
        let is_moved = self.has_changed("Raft.StepDown") || self.has_changed("Raft.Transfer");
        match (partition.topic, partition.number) {
            ("orders", 1) if self.is_degraded() => None,
            ("orders", 0) if is_moved => Some(2),
            ("audit", 0) if self.has_changed("ElectLeaders") => Some(3),
            _ => Some(partition.leader),
        }
    }

    fn term(&self, partition: &Partition) -> u64 {
        if self.leader(partition) == Some(partition.leader) {
            7
        } else {
            8
        }
    }

    pub(super) fn status(&self, node: u64) -> NodeStatus {
        let listeners = self.listeners(node);
        let leads = PARTITIONS.iter().filter(|it| self.leader(it) == Some(node));
        let leaders = leads.count() as u64 + u64::from(node == 2);
        let peers = NODES.into_iter().filter(|other| *other != node);
        let peers = peers.map(|other| PeerLiveness {
            node_id: other,
            alive: self.is_reachable(other),
            since_ms: Some(12_300),
            cause: None,
        });

        NodeStatus {
            node_id: node,
            incarnation: 1,
            version: "0.1.0".to_owned(),
            cluster_id: CLUSTER.to_owned(),
            history_id: "fake-history".to_owned(),
            catalog_version: 30,
            ready: true,
            uptime_ms: 65_000,
            kafka_address: listeners.kafka.clone(),
            peer_address: format!("10.0.0.{node}:9192"),
            admin_address: listeners.admin.clone(),
            leaders,
            followers: 5 - leaders,
            leaderless: u64::from(self.is_degraded()),
            disk: Some(Disk {
                path: format!("/data/{node}"),
                total_bytes: 10 << 30,
                available_bytes: 7 << 30,
                used_percent: 30,
            }),
            resident_bytes: 20 << 20,
            log_level: "info".to_owned(),
            peers: peers.collect(),
            now_ms: FIXED_TIME_MS,
            produced_records: 117,
            produced_bytes: 11_700,
            fetched_bytes: 5_000,
            ..NodeStatus::default()
        }
    }

    fn row(&self, node: u64) -> NodeRow {
        let row = NodeRow {
            node_id: node,
            kafka_address: self.listeners(node).kafka.clone(),
            peer_address: format!("10.0.0.{node}:9192"),
            drained: node == 2 && self.has_changed("drained 2"),
            ..NodeRow::default()
        };
        if self.is_reachable(node) {
            NodeRow {
                reachable: true,
                response_time_ms: Some(0),
                status: Some(self.status(node)),
                ..row
            }
        } else {
            NodeRow {
                error: Some("it is not connected".to_owned()),
                unreachable_ms: Some(12_300),
                ..row
            }
        }
    }

    /// Returns the cluster's members.
    pub(super) fn members(&self) -> Vec<u64> {
        let is_gone = |node: &u64| *node == 3 && self.has_changed("Placement.RemoveNode");
        NODES.into_iter().filter(|node| !is_gone(node)).collect()
    }

    pub(super) fn view(&self) -> ClusterView {
        let nodes = self.members().into_iter().map(|node| self.row(node));
        let worst_lag = self.is_degraded().then(|| Lag {
            group: "orders/0".to_owned(),
            node_id: 2,
            entries: 10,
            ms: 7_000,
        });

        ClusterView {
            cluster_id: CLUSTER.to_owned(),
            history_id: "fake-history".to_owned(),
            queried_node: 1,
            catalog_version: 30,
            metadata_leader: Some(Leader {
                node_id: Some(2),
                term: 5,
            }),
            nodes: nodes.collect(),
            topics: 3,
            partitions: 4,
            health: Some(self.verdict()),
            worst_lag,
            partition_counts: Some(PartitionCounts {
                offline: u64::from(self.health == Health::Degraded),
                under_replicated: 3 * u64::from(self.health == Health::Degraded),
                ..PartitionCounts::default()
            }),
        }
    }

    pub(super) fn verdict(&self) -> Verdict {
        let reason = |code: &str, count, message: &str, hint: &str, items: &[&str]| Reason {
            code: code.to_owned(),
            count,
            message: message.to_owned(),
            hint: hint.to_owned(),
            items: items.iter().map(ToString::to_string).collect(),
        };

        let reasons = match self.health {
            Health::Healthy => Vec::new(),
            Health::Degraded => vec![
                reason(
                    "NODE_UNREACHABLE",
                    1,
                    "node 3 is unreachable",
                    "check the process and the log of node 3",
                    &["3"],
                ),
                reason(
                    "LEADERLESS",
                    1,
                    "1 partition has no leader and cannot accept writes",
                    "chronikctl raft status",
                    &["orders/1"],
                ),
            ],
        };

        Verdict {
            warnings: Vec::new(),
            bucket_snapshot_age_ms: None,
            quorum_lost: false,
            healthy: reasons.is_empty(),
            nodes_expected: 3,
            nodes_reachable: NODES
                .into_iter()
                .filter(|node| self.is_reachable(*node))
                .count() as u32,
            groups: 5,
            reasons,
            cluster_id: CLUSTER.to_owned(),
        }
    }

    /// Returns every Raft group as all its nodes see it.
    pub(super) fn groups(&self) -> Vec<RaftGroup> {
        let meta = Partition {
            topic: "meta",
            number: 0,
            group: META,
            replicas: [1, 2, 3],
            leader: 2,
            start: 0,
            end: 30,
        };
        let mut groups = vec![self.group(&meta, 5)];
        let partitions = PARTITIONS.iter().filter(|it| !self.is_gone(it.topic));
        groups.extend(partitions.map(|it| self.group(it, self.term(it))));
        groups.sort_by_key(|group| group.group_id);
        groups
    }

    pub(super) fn is_gone(&self, topic: &str) -> bool {
        topic == "scratch" && self.has_changed("DeleteTopics")
    }

    /// Returns a partition's intended voters, given the recorded changes.
    pub(super) fn voters(&self, partition: &Partition) -> Vec<u64> {
        let mut voters = partition.replicas.to_vec();
        let has_left = self.has_changed("Placement.RemoveNode");
        if has_left || partition.topic == "orders" && self.has_changed("remove 3") {
            voters.retain(|voter| *voter != 3);
        }
        voters
    }

    fn group(&self, partition: &Partition, term: u64) -> RaftGroup {
        let leader = self.leader(partition);
        let voters = self.voters(partition);
        let lags = |node: u64| self.is_degraded() && partition.group == 1024 && node == 2;
        let last = partition.end.unsigned_abs();
        let progress = |node: u64| {
            let lag_entries = if lags(node) { 10 } else { 0 };
            Progress {
                node_id: node,
                incarnation: 1,
                matched: last - lag_entries,
                lag_entries,
                lag_ms: if lags(node) { 7_000 } else { 0 },
                active: self.is_reachable(node),
                in_sync: self.is_reachable(node) && !lags(node),
            }
        };

        let view = |node: u64| {
            if !self.is_reachable(node) {
                return RaftView {
                    node_id: node,
                    role: "unknown".to_owned(),
                    ..RaftView::default()
                };
            }

            let role = match (leader, voters.contains(&node)) {
                (_, false) => "absent",
                (Some(leader), _) if leader == node => "leader",
                (None, _) if node == 1 => "candidate",
                _ => "follower",
            };

            let progress = match role {
                "leader" => voters.iter().map(|voter| progress(*voter)).collect(),
                _ => Vec::new(),
            };
            RaftView {
                node_id: node,
                reachable: true,
                role: role.to_owned(),
                term: Some(term),
                leader,
                commit: Some(last),
                applied: Some(last),
                persisted: Some(last),
                first: Some(partition.start.unsigned_abs() + 1),
                last: Some(last),
                term_start: (role == "leader").then_some(last),
                since_ms: Some(1_500),
                voters: voters.clone(),
                progress,
                ..RaftView::default()
            }
        };

        let name = match partition.group {
            META => "meta".to_owned(),
            _ => format!("{}/{}", partition.topic, partition.number),
        };
        RaftGroup {
            group_id: partition.group,
            min_insync_replicas: None,
            target_voters: Vec::new(),
            problems: self.problems(partition, leader),
            leader,
            term: Some(term),
            last_election: leader.map(|leader| LeaderChanged {
                at_ms: FIXED_TIME_MS,
                observed_by: leader,
                group_id: partition.group,
                group: name.clone(),
                term,
                leader: Some(leader),
                leaderless_ms: Some(310),
                cause: "suspected".to_owned(),
                cause_node: Some(DEAD),
            }),
            name,
            views: partition.replicas.iter().map(|node| view(*node)).collect(),
        }
    }

    fn problems(&self, partition: &Partition, leader: Option<u64>) -> Vec<String> {
        let problems: &[&str] = match (self.health, leader) {
            (Health::Healthy, _) => &[],
            (Health::Degraded, None) => &["LEADERLESS"],
            (Health::Degraded, Some(_)) if partition.group == 1024 => {
                &["UNDER_REPLICATED", "LAGGING"]
            }
            (Health::Degraded, Some(_)) => &["UNDER_REPLICATED"],
        };
        problems.iter().map(ToString::to_string).collect()
    }

    pub(super) fn raft_status(&self) -> RaftStatus {
        let groups = self.groups();
        let healthy = groups.iter().filter(|group| group.problems.is_empty());
        let node = |node: u64| {
            let answers = self.is_reachable(node);
            let status = answers.then(|| self.status(node));
            RaftNode {
                node_id: node,
                reachable: answers,
                error: (!answers).then(|| "it is not connected".to_owned()),
                leaders: status.as_ref().map(|status| status.leaders),
                followers: status.as_ref().map(|status| status.followers),
                leaderless: status.as_ref().map(|status| status.leaderless),
            }
        };

        RaftStatus {
            cluster_id: CLUSTER.to_owned(),
            queried_node: 1,
            total_groups: groups.len() as u64,
            healthy_groups: healthy.count() as u64,
            nodes: NODES.into_iter().map(node).collect(),
            groups,
        }
    }

    /// Returns the names of the existing topics.
    pub(super) fn topics(&self) -> BTreeSet<&'static str> {
        let names = PARTITIONS.iter().map(|partition| partition.topic);
        names.filter(|topic| !self.is_gone(topic)).collect()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
