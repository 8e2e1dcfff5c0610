//! The commands by which nodes found, join and leave the cluster, and the checks of the nodes in an assignment.

use std::sync::Arc;

use super::incarnations::UNKNOWN_DIRECTORY;
use super::{Catalog, CatalogError, Ending, MaintenanceMark, Node};
use crate::ids::NodeId;

/// Sets the cluster's id and its first voters. Every new leader of an empty log proposes this, and only the first wins.
pub(super) fn bootstrap(
    catalog: &mut Catalog,
    cluster_id: String,
    voters: Vec<NodeId>,
    seen: &[(NodeId, [u8; 16])],
) -> Result<(), CatalogError> {
    if !catalog.cluster_id.is_empty() {
        return Err(CatalogError::AlreadyBootstrapped(
            catalog.cluster_id.clone(),
        ));
    }

    for voter in &voters {
        let directory = match seen.iter().find(|(node, _)| node == voter) {
            Some((_, directory)) => *directory,
            None => UNKNOWN_DIRECTORY,
        };
        catalog.incarnations.begin(*voter, 1, directory);
    }

    catalog.cluster_id = cluster_id.into();
    catalog.meta_voters = voters;
    Ok(())
}

pub(super) fn register_node(catalog: &mut Catalog, node: Node) -> Result<(), CatalogError> {
    let newest = catalog.incarnation(node.id);
    if node.incarnation != newest || catalog.incarnations.is_removed(node.id) {
        return Err(CatalogError::StaleIncarnation {
            node: node.id,
            got: node.incarnation,
            newest,
        });
    }

    catalog.nodes.insert(node.id, Arc::new(node));
    Ok(())
}

/// Makes an incarnation whose data directory has come back the current one. The leaders then add its replicas again
/// and remove those of the incarnation that it `replaces`, as they do for a wiped node.
pub(super) fn reinstate(
    catalog: &mut Catalog,
    node: NodeId,
    incarnation: u64,
    replaces: u64,
) -> Result<(), CatalogError> {
    let newest = catalog.incarnation(node);
    let was_replaced =
        incarnation > 0 && catalog.ending(node, incarnation) == Some(Ending::Replaced);
    if !was_replaced || newest != replaces {
        return Err(CatalogError::StaleIncarnation {
            node,
            got: incarnation,
            newest,
        });
    }

    catalog
        .incarnations
        .begin(node, incarnation, UNKNOWN_DIRECTORY);
    Ok(())
}

/// Checks that a node is registered and has no replica of any partition.
pub(super) fn check_node_is_empty(catalog: &Catalog, node: NodeId) -> Result<(), CatalogError> {
    if !catalog.nodes.contains_key(&node) {
        return Err(CatalogError::UnknownNode(node));
    }

    let partitions = catalog
        .topics
        .values()
        .flat_map(|topic| &topic.partitions)
        .filter(|partition| partition.is_hosted_on(node))
        .count();
    if partitions > 0 {
        return Err(CatalogError::NodeHasReplicas { node, partitions });
    }
    Ok(())
}

/// Removes a node permanently. The other nodes close their connections to it when they apply this, so it must have lost
/// its vote in the metadata group before.
pub(super) fn remove_node(catalog: &mut Catalog, node: NodeId) -> Result<(), CatalogError> {
    check_node_is_empty(catalog, node)?;
    if catalog.meta_voters.contains(&node) {
        return Err(CatalogError::NodeIsVoter(node));
    }

    catalog.nodes.remove(&node);
    catalog.versions.remove(&node);
    catalog.drained.remove(&node);
    catalog.maintenance.retain(|mark| mark.node != node);
    catalog.incarnations.end(node);
    Ok(())
}

/// A node that is in maintenance already keeps its time, so that repeating the command does not hide a forgotten mark.
pub(super) fn set_maintenance(
    catalog: &mut Catalog,
    node: NodeId,
    since_ms: Option<i64>,
) -> Result<(), CatalogError> {
    if !catalog.nodes.contains_key(&node) {
        return Err(CatalogError::UnknownNode(node));
    }

    match since_ms {
        Some(_) if catalog.is_in_maintenance(node) => {}
        Some(since_ms) => catalog.maintenance.push(MaintenanceMark { node, since_ms }),
        None => catalog.maintenance.retain(|mark| mark.node != node),
    }
    Ok(())
}

/// Sets the target voters; the leader of the metadata group changes the membership one step at a time.
pub(super) fn set_meta_voters(
    catalog: &mut Catalog,
    present: &[NodeId],
    wanted: Vec<NodeId>,
) -> Result<(), CatalogError> {
    if catalog.meta_voters != present {
        return Err(CatalogError::VotersChanged);
    }

    // A bootstrap voter that has never registered may keep its vote.
    let mut checked = wanted.clone();
    checked.retain(|voter| catalog.nodes.contains_key(voter) || !present.contains(voter));
    check_assignment(catalog, &checked)?;

    catalog.meta_voters = wanted;
    Ok(())
}

/// Checks that the replicas are one or more distinct, registered nodes.
pub(super) fn check_assignment(catalog: &Catalog, replicas: &[NodeId]) -> Result<(), CatalogError> {
    if replicas.is_empty() {
        return Err(CatalogError::Placement);
    }

    for (position, node) in replicas.iter().enumerate() {
        if !catalog.nodes.contains_key(node) || replicas[..position].contains(node) {
            return Err(CatalogError::Placement);
        }
    }
    Ok(())
}

/// Checks that these nodes may get a new replica.
pub(super) fn check_not_drained<'a>(
    catalog: &Catalog,
    nodes: impl IntoIterator<Item = &'a NodeId>,
) -> Result<(), CatalogError> {
    for node in nodes {
        if catalog.drained.contains(node) {
            return Err(CatalogError::Drained(*node));
        }
    }
    Ok(())
}
