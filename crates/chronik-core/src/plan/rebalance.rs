//! Describes the catalog to the planner of reassignments, which `chronikctl` also runs for other brokers.

pub use chronik_analysis::placement::{Assignment, Change, DiskSpace, Goal, Layout, plan};

use crate::catalog::zones::LEADER_ZONES;
use crate::catalog::{Catalog, Partition, Topic};
use crate::ids::NodeId;

/// Builds the layout with the nodes that may receive replicas. Those of observer zones never may. A partition's id is
/// that of its Raft group.
pub fn build_layout(catalog: &Catalog, is_eligible: impl Fn(NodeId) -> bool) -> Layout {
    let mut layout = Layout::default();
    for node in catalog.nodes.values() {
        if is_eligible(node.id) && !catalog.is_in_observer_zone(node.id) {
            layout.nodes.insert(node.id.0, node.rack.clone());
        } else {
            layout.other_racks.insert(node.id.0, node.rack.clone());
        }
    }

    for (at, topic) in catalog.topics.values().enumerate() {
        let zones = catalog.leader_zones(topic.config(LEADER_ZONES));
        if !zones.is_empty() {
            for &node in catalog.nodes.keys() {
                layout
                    .zone_ranks
                    .insert((at, node.0), catalog.zone_rank(&zones, node));
            }
        }

        for partition in &topic.partitions {
            layout.partitions.push(Assignment {
                id: partition.group.0,
                topic: at,
                replicas: partition.replicas.iter().map(|node| node.0).collect(),
                is_reassigning: partition.is_reassigning(),
                ..Assignment::default()
            });
        }
    }
    layout
}

/// Fixes all partitions but the selected ones. `catalog` is the one that the layout was built from.
pub fn restrict_layout(
    layout: &mut Layout,
    catalog: &Catalog,
    is_selected: impl Fn(&Topic, &Partition) -> bool,
) {
    let partitions = catalog.topics.values().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(move |partition| (topic, partition))
    });
    for (assignment, (topic, partition)) in layout.partitions.iter_mut().zip(partitions) {
        assignment.is_fixed = !is_selected(topic, partition);
    }
}
