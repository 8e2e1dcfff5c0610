//! The Kafka protocol as a source of the model.

pub(crate) mod configs;
pub(crate) mod inflow;
pub(crate) mod lookup;
pub(super) mod metadata;
pub(super) mod offsets;
pub(super) mod past;
pub(crate) mod replication;
pub(super) mod sizes;

use super::NodeId;

/// The protocol says -1 for no broker.
fn node_id(broker: i32) -> Option<NodeId> {
    NodeId::try_from(broker).ok()
}

pub(super) fn node_ids(brokers: impl IntoIterator<Item = i32>) -> Vec<NodeId> {
    brokers.into_iter().filter_map(node_id).collect()
}
