//! Decides which partitions automatic rebalancing must leave alone.
//!
//! A partition that was created or reassigned is held until the hold time has passed or the set of nodes changes. That
//! keeps an operator's choice, and stops the rebalancer from moving a partition back and forth. Every node tracks this in
//! memory; after a restart, the hold of every partition that was ever reassigned starts again.

use std::collections::VecDeque;
use std::time::Duration;

use crate::catalog::{Catalog, Partition};
use crate::ids::{GroupUid, NodeId};

/// A hold may last longer than configured by this fraction.
const SAMPLES: u32 = 16;

/// The partitions that are held, as far as one node has observed the catalog.
#[derive(Clone, Debug)]
pub struct Holds {
    duration: Duration,
    nodes: Vec<NodeId>,
    /// What was created or reassigned up to here is no longer held.
    released: Position,
    /// Later positions and when they were observed, oldest first.
    samples: VecDeque<(Duration, Position)>,
}

/// A point in the history of the catalog.
#[derive(Clone, Copy, Debug)]
struct Position {
    version: u64,
    next_group: GroupUid,
}

impl Holds {
    /// Starts from a catalog that is current.
    pub fn new(duration: Duration, catalog: &Catalog) -> Holds {
        Holds {
            duration,
            nodes: eligible_nodes(catalog),
            released: Position {
                version: 0,
                next_group: catalog.next_group(),
            },
            samples: VecDeque::new(),
        }
    }

    /// Records the catalog at the time `now`, which is measured from any fixed point.
    pub fn observe(&mut self, now: Duration, catalog: &Catalog) {
        let position = Position {
            version: catalog.version,
            next_group: catalog.next_group(),
        };
        let nodes = eligible_nodes(catalog);
        if nodes != self.nodes {
            self.nodes = nodes;
            self.released = position;
            self.samples.clear();
        }
        let newest = self.samples.back();
        if newest.is_none_or(|(at, _)| now >= *at + self.duration / SAMPLES) {
            self.samples.push_back((now, position));
        }
        let duration = self.duration;
        while let Some((_, expired)) = self.samples.pop_front_if(|(at, _)| now >= *at + duration) {
            self.released = expired;
        }
    }

    pub fn is_held(&self, partition: &Partition) -> bool {
        partition.reassigned_at > self.released.version
            || partition.group >= self.released.next_group
    }
}

fn eligible_nodes(catalog: &Catalog) -> Vec<NodeId> {
    let members = catalog.members();
    let mut nodes: Vec<NodeId> = members
        .filter(|node| !catalog.drained.contains(node))
        .collect();
    nodes.sort_unstable();
    nodes
}
