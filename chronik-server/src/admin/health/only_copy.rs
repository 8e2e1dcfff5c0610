//! Recognises nodes without the cluster's data: a majority that has lost it, and nodes that have another cluster's.

use std::collections::BTreeMap;

use chronik_admin::FindingCode;
use chronik_admin::v1::{NodeRow, NodeStatus, Reason};
use chronik_core::catalog::Catalog;
use chronik_core::ids::{ClusterHistory, HistoryId, NodeId};
use uuid::Uuid;

use crate::admin::names::node_list;

/// `catalog` is that of the queried node. `foreign` lists the peers that it rejects because they belong to another
/// cluster.
pub(in crate::admin) fn find_only_copy(
    catalog: &Catalog,
    nodes: &[NodeRow],
    foreign: &BTreeMap<NodeId, ClusterHistory>,
) -> Option<Reason> {
    let own = catalog.cluster_history();
    let cluster_of = |row: &NodeRow| match &row.status {
        Some(status) => Some(reported_cluster(status)),
        None => foreign.get(&NodeId(row.node_id)).cloned(),
    };

    // A configured node that never registered here and belongs elsewhere: this cluster was formed in its absence.
    let unregistered = nodes.iter().filter(|row| row.peer_address.is_empty());
    let mut clusters = unregistered.filter_map(cluster_of);
    let earlier = clusters.find(|cluster| !cluster.cluster_id.is_empty() && *cluster != own);
    let original = earlier.unwrap_or(own);

    let known = nodes
        .iter()
        .filter_map(|row| Some((row.node_id, cluster_of(row)?)));
    let (holders, others): (Vec<_>, Vec<_>) = known.partition(|(_, id)| *id == original);
    if original.cluster_id.is_empty() || holders.is_empty() || 2 * others.len() < nodes.len() {
        return None;
    }
    let keep = node_list(holders.iter().map(|(node, _)| node));
    let lost = node_list(others.iter().map(|(node, _)| node));
    let holds = match holders.len() {
        1 => "holds the only copy",
        _ => "hold the only copies",
    };
    let other = others.iter().find(|(_, id)| !id.cluster_id.is_empty());

    // Either side may be the one to keep: an operator who has bootstrapped by accident puts the old volumes back.
    if let Some((_, other)) = other
        && other.cluster_id == original.cluster_id
    {
        return Some(Reason {
            code: FindingCode::OtherCluster.name().to_owned(),
            count: others.len() as u64,
            message: format!("the nodes come from two bootstraps: {keep} from {original}, and {lost} from {other}"),
            hint: "wipe and recover no node yet: either side may be the accidental one; compare their topics, then give the nodes of that side their own volumes back (docs/runbooks/cold-start.md)".to_owned(),
            items: others.iter().map(|(node, _)| node.to_string()).collect(),
        });
    }

    let state = match other {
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

/// Both ids are empty for a node that belongs to no cluster.
fn reported_cluster(status: &NodeStatus) -> ClusterHistory {
    let history_id = Uuid::parse_str(&status.history_id).unwrap_or_default();
    ClusterHistory {
        cluster_id: status.cluster_id.as_str().into(),
        history_id: HistoryId(history_id.into_bytes()),
    }
}

/// Reports the members that are unreachable because their data directory belongs to another cluster.
pub(in crate::admin) fn find_other_cluster(
    nodes: &[NodeRow],
    foreign: &BTreeMap<NodeId, ClusterHistory>,
) -> Option<Reason> {
    let unreachable = nodes.iter().filter(|row| !row.reachable);
    let found: Vec<(u64, &ClusterHistory)> = unreachable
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
