//! The commands by which nodes found, join and leave the cluster, and the checks of the nodes in an assignment.

use std::sync::Arc;

use super::incarnations::UNKNOWN_DIRECTORY;
use super::{Catalog, CatalogError, Node};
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

/// Removes a node permanently. If it is a voter of the metadata group, another node replaces it.
pub(super) fn remove_node(catalog: &mut Catalog, node: NodeId) -> Result<(), CatalogError> {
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

    catalog.nodes.remove(&node);
    catalog.versions.remove(&node);
    catalog.drained.remove(&node);
    catalog.incarnations.end(node);

    if let Some(position) = catalog.meta_voters.iter().position(|voter| *voter == node) {
        let successor = catalog.nodes.keys().copied().find(|other| {
            !catalog.meta_voters.contains(other) && !catalog.is_in_observer_zone(*other)
        });
        if let Some(successor) = successor {
            catalog.meta_voters[position] = successor;
        } else {
            catalog.meta_voters.remove(position);
        }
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
    check_assignment(catalog, &wanted)?;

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
