//! Recognises a cluster in which a majority of the nodes has lost its data, and names the nodes that still have it.

use std::collections::BTreeMap;
use std::sync::Arc;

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
        code: "ONLY_COPY".to_owned(),
        count: holders.len() as u64,
        message: format!("{keep} {holds} of the data of cluster {original}: {lost} {state}"),
        hint: format!(
            "do not wipe {keep}: back up the data directory, then use `chronik-server recover plan` (docs/recovery.md)"
        ),
        items: holders.iter().map(|(node, _)| node.to_string()).collect(),
    })
}
