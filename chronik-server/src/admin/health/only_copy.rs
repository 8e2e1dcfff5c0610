//! Recognises nodes without the cluster's data: a majority that has lost it, and nodes that have another cluster's.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_admin::FindingCode;
use chronik_admin::v1::{NodeRow, Reason};
use chronik_core::ids::NodeId;

use crate::admin::names::node_list;

/// `cluster_id` is that of the queried node. `foreign` lists the peers that it rejects because they belong to another
/// cluster.
pub(in crate::admin) fn find_only_copy(
    cluster_id: &str,
    nodes: &[NodeRow],
    foreign: &BTreeMap<NodeId, Arc<str>>,
) -> Option<Reason> {
    let cluster_of = |row: &NodeRow| match &row.status {
        Some(status) => Some(status.cluster_id.clone()),
        None => foreign.get(&NodeId(row.node_id)).map(ToString::to_string),
    };
    // A configured node that never registered here and belongs elsewhere: this cluster was formed in its absence.
    let unregistered = nodes.iter().filter(|row| row.peer_address.is_empty());
    let mut clusters = unregistered.filter_map(cluster_of);
    let earlier = clusters.find(|id| !id.is_empty() && id != cluster_id);
    let original = earlier.as_deref().unwrap_or(cluster_id);

    let known = nodes
        .iter()
        .filter_map(|row| Some((row.node_id, cluster_of(row)?)));
    let (holders, others): (Vec<_>, Vec<_>) = known.partition(|(_, id)| id == original);
    if original.is_empty() || holders.is_empty() || 2 * others.len() < nodes.len() {
        return None;
    }
    let keep = node_list(holders.iter().map(|(node, _)| node));
    let lost = node_list(others.iter().map(|(node, _)| node));
    let holds = match holders.len() {
        1 => "holds the only copy",
        _ => "hold the only copies",
    };
    let state = match others.iter().find(|(_, id)| !id.is_empty()) {
        Some((_, new)) => format!("formed the new cluster {new} without it"),
        None => "started with an empty data directory".to_owned(),
    };
    Some(Reason {
        code: FindingCode::OnlyCopy.name().to_owned(),
        count: holders.len() as u64,
        message: format!("{keep} {holds} of the data of cluster {original}: {lost} {state}"),
        hint: format!(
            "do not wipe {keep}: back up the data directory, then use `chronik-server recover plan` (docs/runbooks/lost-majority.md)"
        ),
        items: holders.iter().map(|(node, _)| node.to_string()).collect(),
    })
}

/// Reports the members that are unreachable because their data directory belongs to another cluster.
pub(in crate::admin) fn find_other_cluster(
    nodes: &[NodeRow],
    foreign: &BTreeMap<NodeId, Arc<str>>,
) -> Option<Reason> {
    let unreachable = nodes.iter().filter(|row| !row.reachable);
    let found: Vec<(u64, &Arc<str>)> = unreachable
        .filter_map(|row| Some((row.node_id, foreign.get(&NodeId(row.node_id))?)))
        .collect();
    let (first, _) = found.first()?;
    let clauses = found
        .iter()
        .map(|(node, id)| format!("node {node} has the data of another cluster, {id}"));

    Some(Reason {
        code: FindingCode::OtherCluster.name().to_owned(),
        count: found.len() as u64,
        message: clauses.collect::<Vec<_>>().join("; "),
        hint: format!(
            "check `node.data_dir` and the mounts of node {first} (docs/runbooks/cold-start.md)"
        ),
        items: found.iter().map(|(node, _)| node.to_string()).collect(),
    })
}
