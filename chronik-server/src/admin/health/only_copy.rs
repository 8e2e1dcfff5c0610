//! Recognises nodes without the cluster's data: a majority that has lost it, and nodes that have another cluster's.

use chronik_admin::FindingCode;
use chronik_admin::v1::{ForeignPeer, NodeRow, Reason};
use chronik_core::catalog::Catalog;
use chronik_core::discovery::ForeignNode;
use chronik_core::ids::{ClusterHistory, HistoryId};
use uuid::Uuid;

use super::{EXAMPLES, Reports};
use crate::admin::names::node_list;

pub(in crate::admin) fn foreign_node_to_proto(foreign: &ForeignNode) -> ForeignPeer {
    ForeignPeer {
        node_id: foreign.node.0,
        peer_address: foreign.peer_address.clone(),
        cluster_id: foreign.cluster.cluster_id.to_string(),
        history_id: foreign.cluster.history_id.to_string(),
    }
}

/// `catalog` is that of the queried node. Every member reports the nodes of other clusters that it has met, so the
/// result does not depend on which of them is queried.
pub(in crate::admin) fn check_other_clusters(
    catalog: &Catalog,
    nodes: &[NodeRow],
    reports: &Reports<'_>,
    has_metadata_leader: bool,
) -> Option<Reason> {
    let mut foreign: Vec<&ForeignPeer> = Vec::new();
    for report in reports.values().flatten() {
        for peer in &report.foreign_peers {
            if !foreign.contains(&peer) {
                foreign.push(peer);
            }
        }
    }
    foreign.sort_by_key(|peer| peer.node_id);

    find_only_copy(catalog, nodes, &foreign, has_metadata_leader)
        .or_else(|| find_other_cluster(nodes, &foreign))
}

fn find_only_copy(
    catalog: &Catalog,
    nodes: &[NodeRow],
    foreign: &[&ForeignPeer],
    has_metadata_leader: bool,
) -> Option<Reason> {
    let own = catalog.cluster_history();
    let cluster_of = |row: &NodeRow| match &row.status {
        Some(status) => Some(parse_cluster(&status.cluster_id, &status.history_id)),
        None => foreign
            .iter()
            .find(|peer| peer.node_id == row.node_id)
            .map(|peer| parse_cluster(&peer.cluster_id, &peer.history_id)),
    };

    // A configured node that never registered here and belongs elsewhere: this cluster was formed in its absence.
    let unregistered = nodes.iter().filter(|row| row.peer_address.is_empty());
    let mut clusters = unregistered.filter_map(cluster_of);
    let earlier = clusters.find(|cluster| !cluster.cluster_id.is_empty() && *cluster != own);

    // A cluster with a quorum needs no recovery, however many nodes it has lost. A promoted zone is such a cluster.
    if earlier.is_none() && has_metadata_leader {
        return None;
    }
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
        None => "started with an empty data directory, or with an older copy".to_owned(),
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
fn parse_cluster(cluster_id: &str, history_id: &str) -> ClusterHistory {
    let history_id = Uuid::parse_str(history_id).unwrap_or_default();
    ClusterHistory {
        cluster_id: cluster_id.into(),
        history_id: HistoryId(history_id.into_bytes()),
    }
}

/// Reports the members that are unreachable because their data directory belongs to another cluster, and the other
/// nodes of such a cluster that dial this one or that it dials.
fn find_other_cluster(nodes: &[NodeRow], foreign: &[&ForeignPeer]) -> Option<Reason> {
    if foreign.is_empty() {
        return None;
    }

    let mut members = Vec::new();
    let mut clauses = Vec::new();
    for peer in foreign {
        let node = peer.node_id;
        let cluster = parse_cluster(&peer.cluster_id, &peer.history_id);
        if nodes
            .iter()
            .any(|row| row.node_id == node && !row.reachable)
        {
            members.push(node);
            clauses.push(format!(
                "node {node} has the data of another cluster, {cluster}"
            ));
        } else {
            clauses.push(format!(
                "node {node} at {} is a peer of this cluster, but belongs to another one, {cluster}",
                peer.peer_address
            ));
        }
    }
    clauses.truncate(EXAMPLES);

    let hint = if foreign.len() == 1
        && let Some(member) = members.first()
    {
        format!(
            "check `node.data_dir` and the mounts of node {member} (docs/runbooks/cold-start.md)"
        )
    } else {
        "wipe no node yet: both clusters may have accepted writes; compare their topics, then stop the one that was formed by accident, or correct the addresses if they are unrelated (docs/discovery.md#two-clusters)".to_owned()
    };
    Some(Reason {
        code: FindingCode::OtherCluster.name().to_owned(),
        count: foreign.len() as u64,
        message: clauses.join("; "),
        hint,
        items: members.iter().map(ToString::to_string).collect(),
    })
}
