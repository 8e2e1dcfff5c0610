//! Compares each partition with its `min.insync.replicas`: whether it is below that now, or would be after one failure.

use chronik_admin::FindingCode;
use chronik_admin::v1::{RaftGroup, Reason};
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::catalog::{Catalog, Topic};
use chronik_core::plan::growth::FAULT_TOLERANT_REPLICAS;

use super::EXAMPLES;
use crate::admin::names::plural;

/// Gives each partition its minimum, and marks those that are below it. `groups` are sorted by id, and `node_default` is
/// `cluster.min_insync_replicas`.
pub(in crate::admin) fn apply_min_insync_replicas(
    groups: &mut [RaftGroup],
    catalog: &Catalog,
    node_default: Option<u32>,
) {
    // The coordinators, which alone write to the internal topics, need only Raft's majority.
    for topic in catalog.topics.values().filter(|topic| !topic.internal) {
        let config = LogConfig::of(topic);
        for partition in &topic.partitions {
            let found = groups.binary_search_by_key(&partition.group.0, |group| group.group_id);
            let Ok(position) = found else {
                continue;
            };

            let group = &mut groups[position];
            let required = config.required_replicas(node_default, partition.replication_factor());
            group.min_insync_replicas = Some(required as u32);
            if count_in_sync(group).is_some_and(|in_sync| in_sync < required) {
                group
                    .problems
                    .push(FindingCode::UnderMinIsr.name().to_owned());
            }
        }
    }
}

/// Returns the number of reachable voters that the leader has in its ISR, if there is a leader.
fn count_in_sync(group: &RaftGroup) -> Option<usize> {
    let find_view = |node: u64| group.views.iter().find(|view| view.node_id == node);
    let leader = find_view(group.leader?)?;
    let in_sync = leader.progress.iter().filter(|peer| {
        let is_voter =
            leader.voters.contains(&peer.node_id) || leader.outgoing.contains(&peer.node_id);
        is_voter && peer.in_sync && find_view(peer.node_id).is_some_and(|view| view.reachable)
    });
    Some(in_sync.count())
}

/// Warns of topics that have enough replicas to survive a node failure, but need all of them for a write.
pub(in crate::admin) fn check_min_insync_replicas(
    catalog: &Catalog,
    node_default: Option<u32>,
) -> Option<Reason> {
    let names: Vec<&str> = catalog
        .topics
        .values()
        .filter(|topic| !topic.internal && needs_every_replica(topic, node_default))
        .map(|topic| &*topic.name)
        .collect();
    let first = names.first()?;

    let topics = plural(names.len(), "topic");
    Some(Reason {
        code: FindingCode::MinIsrTooHigh.name().to_owned(),
        count: names.len() as u64,
        message: format!(
            "{topics} would reject writes with acks=all while one node is down, because min.insync.replicas asks for every replica"
        ),
        hint: format!("chronikctl topic describe {first}"),
        items: names
            .iter()
            .take(EXAMPLES)
            .map(ToString::to_string)
            .collect(),
    })
}

fn needs_every_replica(topic: &Topic, node_default: Option<u32>) -> bool {
    let config = LogConfig::of(topic);
    topic.partitions.iter().any(|partition| {
        let replicas = partition.replication_factor();
        replicas >= FAULT_TOLERANT_REPLICAS
            && config.required_replicas(node_default, replicas) == replicas
    })
}
