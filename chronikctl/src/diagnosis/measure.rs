//! Reduces a cluster to one number that a monitoring system can compare with its thresholds.

use chronik_admin::FindingCode;
use chronik_admin::lag::Status;
use chronik_admin::v1::{Clocks, RaftStatus};
use clap::ValueEnum;
use schemars::JsonSchema;
use serde::Serialize;

use super::META;
use super::general::{check_quorum, partition_states, responds};
use super::groups::find_undecided;
use crate::cluster::{Cluster, Disk, Node, NodeId, NodeState, Part, Why};
use crate::output::{duration_ms, listed, plural};

#[derive(Clone, Copy, Debug, Serialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    /// Raft groups, or on Kafka partitions and the metadata log, with any problem
    Raft,
    /// Leaderless or under-replicated partitions
    Partitions,
    /// The worst verdict on a consumer group; thresholds apply to the largest lag in records
    Groups,
    /// Usage of the fullest disk, in percent
    Disk,
    /// Largest clock skew between two nodes, in milliseconds (Chronik only)
    Clock,
    /// Unreachable nodes
    Nodes,
    /// Raft groups or partitions without a leader
    Leaderless,
    /// Under-replicated Raft groups or partitions
    UnderReplicated,
    /// How long the slowest replica has been behind its leader; for consumers, see groups
    Lag,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Number(u64),
    /// The broker tells no number, but considers it normal.
    Normal,
    /// The broker tells no number, but considers it too high.
    TooHigh,
    Unknown,
}

pub(crate) struct Measurement {
    pub(crate) value: Value,
    pub(crate) message: String,
    /// What should have been measured and was not. The true value may be higher, so the result cannot be OK.
    pub(crate) gap: Option<String>,
    /// The worst verdict on a consumer group, which counts whatever the thresholds are.
    pub(crate) verdict: Option<Status>,
}

impl Metric {
    /// Returns the name as typed on the command line.
    pub(crate) fn name(self) -> String {
        let value = self.to_possible_value().expect("no variant is hidden");
        value.get_name().to_owned()
    }
}

impl Measurement {
    fn new(value: Value, message: impl Into<String>) -> Measurement {
        Measurement {
            value,
            message: message.into(),
            gap: None,
            verdict: None,
        }
    }

    fn without_nodes(mut self, nodes: &[NodeId]) -> Measurement {
        if !nodes.is_empty() {
            self.gap = Some(format!("no data from node {}", listed(nodes)));
        }
        self
    }
}

/// The parts of the model that [`measure`] needs.
pub(crate) fn parts(metric: Metric, has_admin: bool) -> &'static [Part] {
    match metric {
        Metric::Nodes | Metric::Clock => &[Part::Nodes],
        Metric::Groups if has_admin => &[Part::Groups],
        Metric::Groups => &[Part::Groups, Part::HiddenTopics, Part::HiddenGroups],
        Metric::Disk if has_admin => &[Part::Nodes],
        Metric::Disk => &[Part::Nodes, Part::Sizes],
        Metric::Lag if has_admin => &[Part::Nodes, Part::Raft],
        _ if has_admin => &[Part::Nodes, Part::ReplicaLag],
        Metric::Lag => &[
            Part::Nodes,
            Part::HiddenTopics,
            Part::Quorum,
            Part::Reassignments,
            Part::ReplicaLag,
        ],
        _ => &[
            Part::Nodes,
            Part::HiddenTopics,
            Part::Quorum,
            Part::Reassignments,
        ],
    }
}

pub(crate) fn measure(cluster: &Cluster, metric: Metric) -> Measurement {
    let raft = cluster.admin.as_ref().map(|admin| &admin.raft);
    let mut measurement = match (metric, raft) {
        (Metric::Nodes, _) => count_unreachable(cluster),
        (Metric::Disk, _) => find_fullest_disk(cluster),
        (Metric::Groups, _) => find_worst_consumer_lag(cluster),
        (Metric::Clock, _) => Measurement::new(
            Value::Unknown,
            "only Chronik's admin API tells the nodes' clocks",
        ),
        (Metric::Lag, Some(raft)) => find_worst_replica_lag(raft),
        (Metric::Lag, None) => find_replicas_outside_isr(cluster),
        (_, Some(raft)) => count_raft_groups(raft, metric),
        (_, None) => count_partitions(cluster, metric),
    };

    for part in parts(metric, raft.is_some()) {
        let Some(gap) = cluster.why_unavailable(*part) else {
            continue;
        };
        match part {
            // Without these the count can only be too high.
            Part::Reassignments => {}
            Part::Quorum if gap.why == Why::NotOffered => {}
            Part::Quorum if gap.why == Why::Denied && !matches!(metric, Metric::Raft) => {}
            Part::Groups | Part::Sizes | Part::Raft | Part::ReplicaLag if !cluster.has(*part) => {
                return Measurement::new(Value::Unknown, &gap.message);
            }
            _ => _ = measurement.gap.get_or_insert_with(|| gap.message.clone()),
        }
    }
    measurement
}

pub(crate) fn measure_clocks(clocks: &Clocks) -> Measurement {
    let (skew_ms, message) = max_clock_skew(clocks);
    Measurement::new(Value::Number(skew_ms), message)
}

/// Returns the largest skew between two clocks, less the measurement uncertainty.
pub(super) fn max_clock_skew(clocks: &Clocks) -> (u64, String) {
    let known = clocks.nodes.iter().filter_map(|clock| {
        let uncertainty = i64::try_from(clock.uncertainty_ms?).unwrap_or(i64::MAX);
        Some((clock.node_id, clock.ahead_ms?, uncertainty))
    });
    let known: Vec<(u64, i64, i64)> = known.collect();
    let pairs = known.iter().flat_map(|first| {
        known.iter().map(move |second| {
            let distance = second.1 - first.1 - first.2 - second.2;
            (distance, first.0, second.0)
        })
    });

    match pairs.max() {
        Some((distance, behind, ahead)) if distance > 0 => (
            distance.unsigned_abs(),
            format!("the clock of node {ahead} is {distance} ms ahead of node {behind}"),
        ),
        _ => (0, "no measurable clock skew".to_owned()),
    }
}

fn count_unreachable(cluster: &Cluster) -> Measurement {
    let count = cluster.nodes.iter().filter(|node| !responds(node)).count();
    let message = format!("{count} of {} nodes are unreachable", cluster.nodes.len());
    Measurement::new(Value::Number(count as u64), message)
}

fn find_fullest_disk(cluster: &Cluster) -> Measurement {
    let mut fullest = None;
    let mut missing = Vec::new();
    for node in &cluster.nodes {
        match disk_usage(cluster, node) {
            Some(used) => fullest = fullest.max(Some((used, node.id))),
            None => missing.push(node.id),
        }
    }

    let Some((used, node)) = fullest else {
        return Measurement::new(Value::Unknown, "no node reported disk usage");
    };
    Measurement::new(Value::Number(used), format!("{used} % used on node {node}"))
        .without_nodes(&missing)
}

/// The usage of a node's fullest disk in percent, if that of all its disks is known.
fn disk_usage(cluster: &Cluster, node: &Node) -> Option<u64> {
    if let Some(row) = cluster.node_row(node.id) {
        return Some(row.status.as_ref()?.disk.as_ref()?.used_percent.into());
    }
    let usages: Option<Vec<u64>> = node.disks.known()?.iter().map(Disk::used_percent).collect();
    usages?.into_iter().max()
}

fn find_worst_consumer_lag(cluster: &Cluster) -> Measurement {
    let groups = &cluster.groups;
    let mut measurement = match groups.rows.iter().max_by_key(|row| row.lag) {
        Some(worst) if worst.lag > 0 => {
            let message = format!(
                "the largest lag is {}, in consumer group {}",
                plural(worst.lag, "record"),
                worst.group
            );
            Measurement::new(Value::Number(worst.lag), message)
        }
        _ => Measurement::new(Value::Number(0), "no consumer group has lag"),
    };

    if let Some(worst) = groups.rows.iter().min_by_key(|row| row.status())
        && let Some(verdict) = &worst.verdict
        && !matches!(worst.status(), Status::Watching | Status::Ok)
    {
        measurement.verdict = Some(worst.status());
        measurement.message = format!(
            "consumer group {} is {}: {}; {}",
            worst.group, verdict.status, verdict.message, measurement.message
        );
    }

    if let Some(row) = find_undecided(cluster) {
        measurement.gap = Some(format!(
            "there is no verdict yet on consumer group {}",
            row.group
        ));
    }
    if let Some(row) = groups.rows.iter().find(|row| row.unknown > 0) {
        measurement.gap = Some(format!(
            "the lag of consumer group {} is not fully known",
            row.group
        ));
    }
    measurement.without_nodes(&groups.unreachable_nodes)
}

/// Under load a healthy follower always lacks some entries, so what counts is how long it has lacked them.
fn find_worst_replica_lag(raft: &RaftStatus) -> Measurement {
    let replicas = raft.groups.iter().flat_map(|group| {
        let progress = group.views.iter().flat_map(|view| &view.progress);
        progress.map(move |peer| (group, peer))
    });
    let behind = replicas.filter(|(_, peer)| peer.lag_entries > 0);

    let mut measurement = match behind.max_by_key(|(_, peer)| peer.lag_ms) {
        Some((group, peer)) => {
            let time = duration_ms(peer.lag_ms);
            let message = format!(
                "node {} is {time} ({} entries) behind on {}",
                peer.node_id, peer.lag_entries, group.name
            );
            Measurement::new(Value::Number(peer.lag_ms), message)
        }
        None => Measurement::new(Value::Number(0), "no replica lag"),
    };
    if let Some(group) = raft.groups.iter().find(|group| group.leader.is_none()) {
        measurement.gap = Some(format!("{} has no leader to compare with", group.name));
    }
    measurement
}

/// The Kafka protocol has no replica lag in time, but a leader drops a replica from the ISR when it lags for too long.
fn find_replicas_outside_isr(cluster: &Cluster) -> Measurement {
    let Some(first) = partition_states(cluster).find(|state| !state.missing.is_empty()) else {
        return Measurement::new(Value::Normal, "every replica is in the ISR")
            .without_nodes(&silent_nodes(cluster));
    };

    let count = partition_states(cluster)
        .map(|state| state.missing.len() as u64)
        .sum();
    let example = first.describe_replica(cluster, first.missing[0]);
    let message = format!(
        "{} out of the ISR for an unknown time; on {first}, {example}",
        plural(count, "replica")
    );
    Measurement::new(Value::TooHigh, message)
}

fn count_raft_groups(raft: &RaftStatus, metric: Metric) -> Measurement {
    let affected = raft.groups.iter().filter(|group| {
        group
            .problems
            .iter()
            .any(|problem| is_counted(metric, FindingCode::from_name(problem)))
    });

    if matches!(metric, Metric::Partitions) {
        let count = affected.filter(|group| group.name != META).count();
        describe_count(
            metric,
            count,
            raft.total_groups.saturating_sub(1),
            "partitions",
        )
    } else {
        describe_count(metric, affected.count(), raft.total_groups, "Raft groups")
    }
}

fn count_partitions(cluster: &Cluster, metric: Metric) -> Measurement {
    let mut total = cluster.partitions().count() as u64;
    let mut count = partition_states(cluster)
        .filter(|state| state.problems.iter().any(|code| is_counted(metric, *code)))
        .count();

    let mut noun = "partitions";
    if matches!(metric, Metric::Raft) {
        noun = "partitions, including the metadata log,";
        total += 1;
        count += usize::from(check_quorum(cluster).is_some());
    }
    describe_count(metric, count, total, noun).without_nodes(&silent_nodes(cluster))
}

/// The brokers that the metadata lists although they do not respond, so that it may be out of date.
fn silent_nodes(cluster: &Cluster) -> Vec<NodeId> {
    let silent = cluster
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::UnreachableFromHere);
    silent.map(|node| node.id).collect()
}

fn is_counted(metric: Metric, problem: FindingCode) -> bool {
    match metric {
        Metric::Leaderless => problem == FindingCode::Leaderless,
        // A partition without a leader replicates nothing.
        Metric::Partitions | Metric::UnderReplicated => {
            matches!(
                problem,
                FindingCode::Leaderless | FindingCode::UnderReplicated
            )
        }
        _ => true,
    }
}

fn describe_count(metric: Metric, count: usize, total: u64, noun: &str) -> Measurement {
    let predicate = match metric {
        Metric::Leaderless => "are leaderless",
        Metric::UnderReplicated => "are under-replicated",
        Metric::Partitions => "are leaderless or under-replicated",
        _ => "have a problem",
    };
    Measurement::new(
        Value::Number(count as u64),
        format!("{count} of {total} {noun} {predicate}"),
    )
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::NodeClock;

    use super::*;

    #[test]
    fn clock_skew_excludes_the_measurement_uncertainty() {
        let clock = |node_id, ahead_ms, uncertainty_ms| NodeClock {
            node_id,
            ahead_ms: Some(ahead_ms),
            uncertainty_ms: Some(uncertainty_ms),
            ..NodeClock::default()
        };

        let clocks = |nodes| Clocks {
            nodes,
            ..Clocks::default()
        };
        let unreachable = NodeClock {
            node_id: 3,
            ..NodeClock::default()
        };
        let skew = max_clock_skew(&clocks(vec![
            clock(1, 0, 0),
            clock(2, -700, 20),
            unreachable,
        ]));
        let expected = "the clock of node 1 is 680 ms ahead of node 2";
        assert_eq!(skew, (680, expected.to_owned()));
        let near = super::max_clock_skew(&clocks(vec![clock(1, 0, 0), clock(2, 15, 20)]));
        assert_eq!(near.0, 0);
    }
}
