//! Finds single points of failure in a cluster that has enough nodes to avoid them.

use chronik_admin::FindingCode;
use chronik_admin::v1::{Health, Reason};
use chronik_core::catalog::{Catalog, Topic};
use chronik_core::plan::growth::{self, FAULT_TOLERANT_REPLICAS};

use super::EXAMPLES;
use crate::admin::names::{META, plural};

/// One replica of the cluster's own state makes it unhealthy; too few replicas of any other topic are a warning.
pub(in crate::admin) fn check_replication(catalog: &Catalog, health: &mut Health) {
    check_unfinished_removal(catalog, health);
    if growth::target_replicas(catalog, FAULT_TOLERANT_REPLICAS) < FAULT_TOLERANT_REPLICAS {
        return;
    }
    let topics = catalog.topics.values();
    let low = topics.filter(|topic| fewest_replicas(topic) < FAULT_TOLERANT_REPLICAS);
    let (single, low): (Vec<_>, Vec<_>) =
        low.partition(|topic| topic.internal && fewest_replicas(topic) == 1);

    let meta = if catalog.meta_voters.len() == 1 {
        Some(META)
    } else {
        None
    };
    let names: Vec<&str> = meta
        .into_iter()
        .chain(single.iter().map(|topic| &*topic.name))
        .collect();
    if !names.is_empty() {
        let is_growing = |topic: &Topic| {
            topic
                .partitions
                .iter()
                .any(|partition| partition.is_reassigning())
        };

        let hint = match single.first() {
            Some(topic) if is_growing(topic) => "chronikctl rebalance status".to_owned(),
            Some(topic) => raise_command(&topic.name),
            None => format!("chronikctl raft status {META}"),
        };
        let message = "the metadata log or an internal topic has one replica, so one node's failure can stop the cluster; it grows once three nodes are reachable, unless an operator has reduced it";
        health.healthy = false;
        health.reasons.push(reason(
            FindingCode::SingleReplica,
            &names,
            message.to_owned(),
            hint,
        ));
    }

    if let Some(first) = low.first() {
        let names: Vec<&str> = low.iter().map(|topic| &*topic.name).collect();
        let topics = plural(names.len(), "topic");
        let message = format!(
            "{topics} with fewer than {FAULT_TOLERANT_REPLICAS} replicas would not survive a node failure"
        );
        let has_user_topic = low.iter().any(|topic| !topic.internal);
        let hint = raise_command(if has_user_topic { "--all" } else { &first.name });
        health.warnings.push(reason(
            FindingCode::LowReplicationFactor,
            &names,
            message,
            hint,
        ));
    }
}

/// A decommission that has timed out may still take the vote from its node, which stays a drained member.
fn check_unfinished_removal(catalog: &Catalog, health: &mut Health) {
    if catalog.meta_voters.len() != 2 {
        return;
    }
    let mut learners = catalog.meta_learners();
    let Some(node) = learners.find(|node| catalog.drained.contains(node)) else {
        return;
    };

    let message = format!(
        "the metadata log has two voters and would not survive the failure of either, while the drained node {node} has no vote; undrain that node, or finish its decommission"
    );
    let hint = format!("chronikctl node undrain {node}");
    health
        .warnings
        .push(reason(FindingCode::TwoReplicas, &[META], message, hint));
}

fn fewest_replicas(topic: &Topic) -> usize {
    let factors = topic
        .partitions
        .iter()
        .map(|partition| partition.replication_factor());
    factors.min().unwrap_or(usize::MAX)
}

fn raise_command(topics: &str) -> String {
    format!("chronikctl topic set-replication-factor {topics} --replicas {FAULT_TOLERANT_REPLICAS}")
}

fn reason(code: FindingCode, names: &[&str], message: String, hint: String) -> Reason {
    Reason {
        code: code.name().to_owned(),
        count: names.len() as u64,
        message,
        hint,
        items: names
            .iter()
            .take(EXAMPLES)
            .map(|name| (*name).to_owned())
            .collect(),
    }
}
