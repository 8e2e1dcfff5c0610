//! Replica placement and preferred leaders for new partitions.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::{Catalog, Load};
use crate::ids::NodeId;

/// Places `partitions` with `factor` replicas each, the preferred leader first. Leaders and replicas are spread evenly
/// over the nodes, counting existing partitions, and replicas of one partition over as many racks as possible.
/// Unreachable nodes, and bootstrap voters that were never seen, get replicas only if there are too few other nodes,
/// and lead nothing: they discover their replicas when they come up. Drained nodes and those of observer zones get nothing.
/// Returns none if there are fewer nodes than replicas.
pub fn place(
    catalog: &Catalog,
    is_unreachable: impl Fn(&NodeId) -> bool,
    partitions: usize,
    factor: usize,
) -> Option<Vec<Vec<NodeId>>> {
    Placer::new(catalog).place(is_unreachable, partitions, factor)
}

/// Places the topics of one request: it starts from the catalog's load, and each placed topic adds to the load for the
/// next.
pub struct Placer<'catalog> {
    catalog: &'catalog Catalog,
    loads: BTreeMap<NodeId, Load>,
    /// Each node's position in the preferred zones of the topic that is placed; empty without a preference.
    zone_ranks: BTreeMap<NodeId, usize>,
}

impl<'catalog> Placer<'catalog> {
    pub fn new(catalog: &'catalog Catalog) -> Self {
        let nodes = eligible_nodes(catalog);
        let loads = nodes.map(|node| (*node, catalog.load(*node))).collect();
        Placer {
            catalog,
            loads,
            zone_ranks: BTreeMap::new(),
        }
    }

    /// Makes the next topic's leaders follow `leader.zones`: this value of its own, or else the cluster's.
    pub fn prefer_zones(&mut self, own: Option<&str>) -> &mut Self {
        let zones = self.catalog.leader_zones(own);
        self.zone_ranks.clear();
        if !zones.is_empty() {
            for &node in self.loads.keys() {
                self.zone_ranks
                    .insert(node, self.catalog.zone_rank(&zones, node));
            }
        }

        self
    }

    /// As [`place`].
    pub fn place(
        &mut self,
        is_unreachable: impl Fn(&NodeId) -> bool,
        partitions: usize,
        factor: usize,
    ) -> Option<Vec<Vec<NodeId>>> {
        if factor == 0 || self.loads.len() < factor || self.catalog.nodes.is_empty() {
            return None;
        }

        let place_one = |_| {
            let replicas = choose(
                self.catalog,
                &is_unreachable,
                &self.loads,
                &self.zone_ranks,
                factor,
            );
            count(&mut self.loads, &replicas);
            replicas
        };
        Some((0..partitions).map(place_one).collect())
    }
}

/// The replication factor for a new topic. A Raft majority of two replicas is both of them, so they tolerate no
/// failure, where Kafka's tolerate one: two become three if there are enough nodes.
pub fn fault_tolerant_factor(catalog: &Catalog, requested: u32) -> u32 {
    match requested {
        2 if eligible_nodes(catalog).collect::<BTreeSet<_>>().len() >= 3 => 3,
        _ => requested,
    }
}

/// The nodes that may get replicas, some of them twice.
fn eligible_nodes(catalog: &Catalog) -> impl Iterator<Item = &NodeId> {
    let nodes = catalog.nodes.keys().chain(&catalog.meta_voters);
    nodes.filter(|node| catalog.takes_voters(**node))
}

fn choose(
    catalog: &Catalog,
    is_unreachable: impl Fn(&NodeId) -> bool,
    loads: &BTreeMap<NodeId, Load>,
    zone_ranks: &BTreeMap<NodeId, usize>,
    factor: usize,
) -> Vec<NodeId> {
    let is_absent = |node: &NodeId| !catalog.nodes.contains_key(node) || is_unreachable(node);
    let leader = loads.iter().min_by_key(|(node, load)| {
        (
            is_absent(node),
            catalog.is_in_maintenance(**node),
            zone_ranks.get(*node),
            **load,
            **node,
        )
    });
    let mut replicas = vec![*leader.expect("there are nodes").0];
    let rack = |node: &NodeId| {
        catalog
            .nodes
            .get(node)
            .and_then(|node| node.rack.as_deref())
    };

    while replicas.len() < factor {
        let free = loads.iter().filter(|(node, _)| !replicas.contains(node));
        let next = free.min_by_key(|(node, load)| {
            let shared = replicas
                .iter()
                .filter(|other| rack(node).is_some() && rack(other) == rack(node))
                .count();
            // The preferred zones get the first voters, and the spread over zones decides on the others.
            let rank = if shared == 0 {
                zone_ranks.get(*node)
            } else {
                None
            };
            (is_absent(node), shared, rank, load.holds, **node)
        });
        replicas.push(*next.expect("there are as many nodes as replicas").0);
    }

    replicas
}

fn count(loads: &mut BTreeMap<NodeId, Load>, replicas: &[NodeId]) {
    for (position, node) in replicas.iter().enumerate() {
        if let Some(load) = loads.get_mut(node) {
            load.holds += 1;
            load.leads += usize::from(position == 0);
        }
    }
}
