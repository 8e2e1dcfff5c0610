//! Settings and placements that leave a cluster healthy now, but will hurt at the next failure.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::FindingCode;

use crate::cluster::{Cluster, Partition, Topic};
use crate::diagnosis::{Finding, MAX_EXAMPLES, Subject};
use crate::output::{operand, plural};

/// What a throttled reassignment sets on brokers and topics. Kafka removes it only when the reassignment is verified.
const THROTTLES: [&str; 4] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

pub(super) fn find_risks(cluster: &Cluster) -> Vec<Finding> {
    let findings = [
        find_too_few_replicas(cluster),
        find_high_min_isr(cluster),
        find_single_racks(cluster),
        find_leftover_throttles(cluster),
    ];
    findings.into_iter().flatten().collect()
}

fn find_too_few_replicas(cluster: &Cluster) -> Option<Finding> {
    // Under Raft, two replicas tolerate no failure either.
    let needed = if cluster.is_chronik { 3 } else { 2 };
    if cluster.nodes.len() < needed {
        return None;
    }

    let description = format!("with fewer than {needed} replicas would not survive a node failure");
    let finding = report_topics(
        cluster,
        FindingCode::LowReplicationFactor,
        &description,
        |topic| {
            let replicas = fewest_replicas(topic)?;
            if replicas >= needed {
                return None;
            }
            Some(plural(replicas as u64, "replica"))
        },
    )?;
    Some(finding.advise("add replicas with `chronikctl partition reassign`"))
}

fn find_high_min_isr(cluster: &Cluster) -> Option<Finding> {
    let description =
        "whose min.insync.replicas leaves no replica to spare for writes with acks=all";
    report_topics(cluster, FindingCode::MinIsrTooHigh, description, |topic| {
        let minimum = topic.config.known()?.min_insync_replicas;
        let replicas = fewest_replicas(topic)?;
        if minimum < 2 || minimum < replicas {
            return None;
        }

        let mut line = format!(
            "min.insync.replicas is {minimum}, with {}",
            plural(replicas as u64, "replica")
        );
        if minimum > replicas && !cluster.is_chronik {
            line.push_str("; older versions of Kafka reject every such write");
        }
        Some(line)
    })
}

fn find_single_racks(cluster: &Cluster) -> Option<Finding> {
    let racks: BTreeSet<&String> = cluster
        .nodes
        .iter()
        .filter_map(|node| node.rack.as_ref())
        .collect();
    if racks.len() < 2 {
        return None;
    }

    let description = "would not survive the loss of a rack";
    let finding = report_topics(
        cluster,
        FindingCode::ZoneLossNotTolerated,
        description,
        |topic| {
            topic.partitions.iter().find_map(|partition| {
                let rack = only_rack(cluster, partition)?;
                Some(format!(
                    "all replicas of partition {} are in rack {rack}",
                    partition.index
                ))
            })
        },
    )?;
    Some(finding.advise("spread the replicas with `chronikctl partition reassign`"))
}

/// Returns the rack that has all of several replicas. That of a broker that is down may be unknown, and matches none.
fn only_rack<'a>(cluster: &'a Cluster, partition: &Partition) -> Option<&'a str> {
    let mut racks = partition
        .replicas
        .iter()
        .map(|id| cluster.node(*id)?.rack.as_deref());
    let first = racks.next()?;
    if partition.replicas.len() > 1 && racks.all(|rack| rack == first) {
        first
    } else {
        None
    }
}

fn find_leftover_throttles(cluster: &Cluster) -> Option<Finding> {
    // Chronik's throttle limits only reassignments, so it is meant to stay.
    if cluster.is_chronik || !cluster.reassignments.known()?.is_empty() {
        return None;
    }

    let mut owners = Vec::new();
    let mut evidence = Vec::new();
    for node in &cluster.nodes {
        if let Some(names) = node.overrides.known().and_then(throttle_names) {
            owners.push(format!("node {}", node.id));
            evidence.push(format!("node {}: {names}", node.id));
        }
    }
    for topic in &cluster.topics {
        if let Some(names) = topic
            .config
            .known()
            .and_then(|config| throttle_names(&config.overrides))
        {
            owners.push(topic.name.clone());
            evidence.push(format!("topic {}: {names}", topic.name));
        }
    }
    if owners.is_empty() {
        return None;
    }

    let message = "replication throttles are set although no partition is being reassigned";
    let finding = Finding::new(FindingCode::LeftoverThrottle, message).affecting(owners.iter()).advise("they slow down replicas that have to catch up; remove each with `chronikctl config set --node ID --reset NAME`, or with --topic");
    Some(finding.with(evidence.into_iter().take(MAX_EXAMPLES)))
}

fn throttle_names(overrides: &BTreeMap<String, String>) -> Option<String> {
    let names: Vec<&str> = THROTTLES
        .into_iter()
        .filter(|name| overrides.contains_key(*name))
        .collect();
    if names.is_empty() {
        return None;
    }
    Some(names.join(", "))
}

/// A reassignment lengthens a partition's replica list for a while, so the shortest list counts.
fn fewest_replicas(topic: &Topic) -> Option<usize> {
    topic
        .partitions
        .iter()
        .map(|partition| partition.replicas.len())
        .min()
}

/// Returns one finding for all topics for which `find_evidence` returns some.
fn report_topics(
    cluster: &Cluster,
    code: FindingCode,
    description: &str,
    find_evidence: impl Fn(&Topic) -> Option<String>,
) -> Option<Finding> {
    let mut names = Vec::new();
    let mut evidence = Vec::new();
    for topic in &cluster.topics {
        if let Some(line) = find_evidence(topic) {
            names.push(topic.name.as_str());
            evidence.push(format!("{}: {line}", topic.name));
        }
    }
    let first = *names.first()?;

    let count = plural(names.len() as u64, "topic");
    let finding = Finding::new(code, format!("{count} {description}"))
        .about(Subject::Topic(first.to_owned()))
        .affecting(names.iter())
        .with(evidence.into_iter().take(MAX_EXAMPLES))
        .next(format!("chronikctl topic describe {}", operand(first)));
    Some(finding)
}
