//! Findings about the leaders and in-sync replicas of partitions.

use std::collections::BTreeMap;
use std::fmt;

use chronik_admin::{Code, FindingCode};

use super::is_down;
use crate::cluster::{Cluster, History, NodeId, Partition, Reassignment, Topic};
use crate::diagnosis::{ELECTIONS_WITHIN_MS, Finding, MANY_ELECTIONS, MAX_EXAMPLES, Subject};
use crate::exit::Failure;
use crate::output::{listed, operand, plural};

/// A partition with its problems. It is displayed as its name.
pub(crate) struct PartitionState<'a> {
    pub(crate) topic: &'a Topic,
    pub(crate) partition: &'a Partition,
    pub(crate) reassignment: Option<&'a Reassignment>,
    /// The replicas that should be in sync and are not. One that a reassignment is adding need not be yet.
    pub(crate) missing: Vec<NodeId>,
    pub(crate) problems: Vec<FindingCode>,
}

pub(crate) fn partition_states(cluster: &Cluster) -> impl Iterator<Item = PartitionState<'_>> {
    let mut reassignments = BTreeMap::new();
    for reassignment in cluster.reassignments.known().into_iter().flatten() {
        reassignments.insert(
            (reassignment.topic.as_str(), reassignment.partition),
            reassignment,
        );
    }

    cluster.partitions().map(move |(topic, partition)| {
        let reassignment = reassignments.get(&(topic.name.as_str(), partition.index));
        PartitionState::new(cluster, topic, partition, reassignment.copied())
    })
}

/// Returns the topic of a name such as `orders/3`.
pub(crate) fn topic_of(name: &str) -> Result<&str, Failure> {
    match name.split_once('/') {
        Some((topic, _)) => Ok(topic),
        None => Err(Failure::usage(format!(
            "{name:?} is not a partition; write TOPIC/PARTITION or meta"
        ))),
    }
}

pub(crate) fn find_partition<'a>(
    cluster: &'a Cluster,
    name: &str,
) -> Result<PartitionState<'a>, Failure> {
    let found = partition_states(cluster).find(|state| state.to_string() == name);
    found.ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no partition {name}"))
            .hint("chronikctl partition list")
    })
}

impl<'a> PartitionState<'a> {
    fn new(
        cluster: &Cluster,
        topic: &'a Topic,
        partition: &'a Partition,
        reassignment: Option<&'a Reassignment>,
    ) -> PartitionState<'a> {
        let mut in_sync = 0;
        let mut missing = Vec::new();
        for node in &partition.replicas {
            // Kafka leaves the last replica in the ISR when its broker dies.
            if partition.in_sync.contains(node) && !is_down(cluster, *node) {
                in_sync += 1;
            } else if reassignment.is_none_or(|reassignment| !reassignment.adding.contains(node)) {
                missing.push(*node);
            }
        }

        let mut problems = Vec::new();
        if partition.leader.is_none() {
            problems.push(FindingCode::Leaderless);
        } else if !missing.is_empty() {
            if topic
                .config
                .known()
                .is_some_and(|config| in_sync < config.min_insync_replicas)
            {
                problems.push(FindingCode::UnderMinIsr);
            }
            problems.push(FindingCode::UnderReplicated);
        }

        PartitionState {
            topic,
            partition,
            reassignment,
            missing,
            problems,
        }
    }

    /// Whether brokers that are down account for all that is wrong with the partition.
    pub(super) fn lacks_only_down_nodes(&self, cluster: &Cluster) -> bool {
        !self.missing.is_empty() && self.missing.iter().all(|node| is_down(cluster, *node))
    }

    /// Says why one of the missing replicas is not in sync.
    pub(crate) fn describe_replica(&self, cluster: &Cluster, node: NodeId) -> String {
        if is_down(cluster, node) {
            return format!("node {node} is down");
        }

        let lag = self.partition.lagging.iter().find(|lag| lag.node == node);
        match lag.and_then(|lag| lag.entries.get()) {
            Some(records) => format!(
                "node {node} is out of the ISR and {} behind",
                plural(records, "record")
            ),
            None => format!("node {node} is out of the ISR"),
        }
    }

    fn describe(&self, cluster: &Cluster, code: FindingCode) -> String {
        let mut facts = vec![format!("replicas {}", listed(&self.partition.replicas))];
        facts.extend(
            self.missing
                .iter()
                .map(|node| self.describe_replica(cluster, *node)),
        );
        if code == FindingCode::UnderMinIsr
            && let Some(config) = self.topic.config.known()
        {
            facts.push(format!(
                "min.insync.replicas is {}",
                config.min_insync_replicas
            ));
        }
        format!("{self}: {}", facts.join("; "))
    }
}

impl fmt::Display for PartitionState<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.topic.name, self.partition.index)
    }
}

/// Returns one finding for each kind of problem, however many partitions have it.
pub(super) fn report_problems(cluster: &Cluster, states: &[PartitionState<'_>]) -> Vec<Finding> {
    let descriptions = [
        (FindingCode::Leaderless, "without a leader"),
        (
            FindingCode::UnderMinIsr,
            "below min.insync.replicas, rejecting writes with acks=all",
        ),
        (FindingCode::UnderReplicated, "under-replicated"),
    ];

    let mut findings = Vec::new();
    for (code, description) in descriptions {
        let affected: Vec<_> = states
            .iter()
            .filter(|state| state.problems.contains(&code))
            .collect();
        let Some(first) = affected.first().map(ToString::to_string) else {
            continue;
        };

        let count = plural(affected.len() as u64, "partition");
        let examples = affected.iter().take(MAX_EXAMPLES);
        let finding = Finding::new(code, format!("{count} {description}"))
            .affecting(affected.iter())
            .with(examples.map(|state| state.describe(cluster, code)))
            .next(format!("chronikctl explain partition {}", operand(&first)))
            .about(Subject::Partition(first));
        findings.push(finding);
    }
    findings
}

pub(super) fn report_reassignments<'a>(
    states: impl Iterator<Item = PartitionState<'a>>,
) -> Option<Finding> {
    let mut lines = Vec::new();
    for state in states {
        if let Some(reassignment) = state.reassignment {
            let adding = listed(&reassignment.adding);
            let removing = listed(&reassignment.removing);
            lines.push(format!("{state}: adding [{adding}], removing [{removing}]"));
        }
    }
    if lines.is_empty() {
        return None;
    }

    let message = format!(
        "{} being reassigned",
        plural(lines.len() as u64, "partition")
    );
    let finding =
        Finding::new(FindingCode::Reassigning, message).with(lines.into_iter().take(MAX_EXAMPLES));
    Some(finding.next("chronikctl partition list --only reassigning"))
}

/// Finds the partition whose leader has changed most often while we watched, if that was too often.
pub(super) fn check_elections(cluster: &Cluster, history: &History) -> Option<Finding> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let since_ms = cluster.at_ms.saturating_sub(ELECTIONS_WITHIN_MS);
    for event in history.events().filter(|event| event.at_ms >= since_ms) {
        if event.kind == "LEADER_CHANGED"
            && let Some(partition) = event.group.as_deref()
        {
            *counts.entry(partition).or_default() += 1;
        }
    }

    let (partition, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    if count < MANY_ELECTIONS {
        return None;
    }

    let message = format!("{partition} changed leader {count} times within ten minutes");
    let finding = Finding::new(FindingCode::ElectionStorm, message)
        .about(Subject::Partition(partition.to_owned()))
        .advise("look for a broker that keeps restarting, pausing or losing its connection to the controller")
        .next(format!("chronikctl explain partition {}", operand(partition)));
    Some(finding)
}
