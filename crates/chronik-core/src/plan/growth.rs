//! Decides how the metadata log and the internal topics gain replicas as nodes join.
//!
//! They grow from one replica to three, and on to five if so configured, never to an even number: a Raft majority of two
//! is both, so two replicas stop twice as often as one.

use std::collections::BTreeSet;

use super::rebalance::{self, Change, Goal};
use crate::catalog::{Catalog, Partition, Topic};
use crate::ids::NodeId;

/// The smallest number of replicas that survives the loss of one without stopping.
pub const FAULT_TOLERANT_REPLICAS: usize = 3;

/// The replication factor of a new topic if neither the topic nor the configuration has one.
pub fn default_factor(catalog: &Catalog) -> usize {
    match eligible_nodes(catalog).count() {
        // A cluster that works without its second node must not come to depend on it.
        2 if catalog.meta_voters.len() == 1 => 1,
        nodes => nodes.clamp(1, FAULT_TOLERANT_REPLICAS),
    }
}

/// How many replicas the metadata log and the internal topics should have at least; `max` is the configured limit.
pub fn target_replicas(catalog: &Catalog, max: usize) -> usize {
    round_down_to_odd(eligible_nodes(catalog).count().min(max))
}

/// The nodes that may get replicas.
pub(super) fn eligible_nodes(catalog: &Catalog) -> impl Iterator<Item = NodeId> {
    let members = catalog.members();
    members.filter(|node| catalog.takes_voters(*node))
}

/// Whether anything is below its target, even if too few nodes are reachable to change that now.
pub fn is_needed(catalog: &Catalog, max: usize) -> bool {
    let target = target_replicas(catalog, max);
    let mut internal = catalog.topics.values().filter(|topic| topic.internal);
    catalog.meta_voters.len() < target
        || internal.any(|topic| {
            topic
                .partitions
                .iter()
                .any(|partition| should_grow(topic, partition, target))
        })
}

/// Returns the new voters of the metadata log, if it can grow now. Nodes in a rack without a voter come first.
pub fn plan_voters(
    catalog: &Catalog,
    max: usize,
    is_alive: impl Fn(NodeId) -> bool,
) -> Option<Vec<NodeId>> {
    let rack = |node: &NodeId| {
        catalog
            .nodes
            .get(node)
            .and_then(|node| node.rack.as_deref())
    };

    let mut voters = catalog.meta_voters.clone();
    // Growth waits until every bootstrap voter has registered.
    if voters.is_empty() || !voters.iter().all(|voter| catalog.nodes.contains_key(voter)) {
        return None;
    }

    let target = target_replicas(catalog, max);
    while voters.len() < target {
        let racks: BTreeSet<&str> = voters.iter().filter_map(rack).collect();
        let free = catalog.nodes.keys().filter(|node| {
            !voters.contains(node) && catalog.takes_voters(**node) && is_alive(**node)
        });
        match free.min_by_key(|node| rack(node).is_some_and(|rack| racks.contains(rack))) {
            Some(node) => voters.push(*node),
            None => break,
        }
    }

    voters.truncate(round_down_to_odd(voters.len()));
    if voters.len() > catalog.meta_voters.len() {
        Some(voters)
    } else {
        None
    }
}

/// Returns the reassignments that grow the internal topics as far as the reachable nodes allow.
pub fn plan_internal_topics(
    catalog: &Catalog,
    max: usize,
    is_alive: impl Fn(NodeId) -> bool,
) -> Vec<Change> {
    let mut layout = rebalance::build_layout(catalog, |node| {
        is_alive(node) && !catalog.drained.contains(&node)
    });
    let target = round_down_to_odd(layout.nodes.len().min(max));
    rebalance::restrict_layout(&mut layout, catalog, |topic, partition| {
        should_grow(topic, partition, target)
    });
    rebalance::plan(&layout, Goal::ReplicationFactor(target)).unwrap_or_default()
}

/// A partition stays as it is if an operator has removed replicas from it, or has cancelled its growth.
fn should_grow(topic: &Topic, partition: &Partition, target: usize) -> bool {
    let replicas = &partition.replicas;
    let previous = &partition.stable_replicas;
    let is_pinned =
        || previous.len() > replicas.len() || previous == replicas || was_shrunk(partition);
    topic.internal && replicas.len() < target && !partition.is_reassigning() && !is_pinned()
}

/// Every move overwrites the previous replicas. But a partition that has been on three nodes has had its chance to grow.
fn was_shrunk(partition: &Partition) -> bool {
    let former = partition.removal_counts.iter().map(|(node, _)| node);
    let all: BTreeSet<&NodeId> = former.chain(&partition.replicas).collect();
    partition.replicas.len() < FAULT_TOLERANT_REPLICAS && all.len() >= FAULT_TOLERANT_REPLICAS
}

fn round_down_to_odd(count: usize) -> usize {
    count.saturating_sub(1) | 1
}
