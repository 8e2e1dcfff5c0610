//! Election priority after a leader fails: an order that all nodes of a Raft group compute without communicating.

use crate::ids::{GroupUid, NodeId};

/// The golden ratio as a part of 2^64: its multiples are spread more evenly than random numbers.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;

/// Returns the nodes of a Raft group in election priority order. The preferred leader comes first; the order of the
/// others varies from group to group, so that the surviving nodes get about equal shares of a dead node's leaderships.
pub fn election_priority(group: GroupUid, preference: &[NodeId]) -> Vec<NodeId> {
    let Some((preferred, others)) = preference.split_first() else {
        return Vec::new();
    };

    // Their order in the catalog may follow a pattern of its own.
    let mut others = others.to_vec();
    others.sort_unstable();
    let mut order = vec![*preferred];
    let mut point = group.0.wrapping_mul(GOLDEN);
    while !others.is_empty() {
        // The point is a fraction of the way through the remaining nodes; its remainder selects the next one.
        let scaled = u128::from(point) * others.len() as u128;
        order.push(others.remove((scaled >> 64) as usize));
        point = scaled as u64;
    }

    order
}

/// Returns a node's position in a priority order; a node that is not listed comes last.
pub(super) fn position_in(order: &[NodeId], node: NodeId) -> usize {
    let position = order.iter().position(|other| *other == node);
    position.unwrap_or(usize::MAX)
}
