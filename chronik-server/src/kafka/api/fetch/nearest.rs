//! Selects the preferred read replica: the leader redirects a client to a replica in the client's rack.

use chronik_core::catalog::Partition;
use chronik_core::ids::{GroupUid, NodeId};

use crate::broker::View;

/// Returns the node to which the leader `own` redirects a client of this rack; `None` if the client should stay.
pub(super) fn replica(
    view: &View,
    partition: &Partition,
    own: NodeId,
    rack: &str,
) -> Option<NodeId> {
    // Only the leader redirects; otherwise two replicas could send a client back and forth.
    if view.leader(partition.group).node != Some(own) || is_in(view, own, rack) {
        return None;
    }

    let serves = |node: &&NodeId| {
        **node != own && is_in(view, **node, rack) && view.is_in_sync(partition.group, **node)
    };
    let observer = || {
        view.serving_observers(partition)
            .find(|node| is_in(view, *node, rack))
    };

    partition
        .replicas
        .iter()
        .find(serves)
        .copied()
        .or_else(observer)
}

/// Returns the leader to which `own` sends back a client of its own rack that it cannot serve.
pub(super) fn leader(view: &View, group: GroupUid, own: NodeId, rack: &str) -> Option<NodeId> {
    let leader = view.reachable_leader(group).node?;
    if leader != own && is_in(view, own, rack) {
        Some(leader)
    } else {
        None
    }
}

fn is_in(view: &View, node: NodeId, rack: &str) -> bool {
    let known = view.catalog.nodes.get(&node);
    known.is_some_and(|known| known.rack.as_deref() == Some(rack))
}
