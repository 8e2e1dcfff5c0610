//! Decides which partitions automatic rebalancing must leave alone.
//!
//! A partition that was created or reassigned is held until the hold time has passed or the set of nodes changes. That
//! keeps an operator's choice, and stops the rebalancer from moving a partition back and forth. Every node tracks this in
//! memory; after a restart, the hold of every partition starts again.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::growth;
use crate::catalog::{Catalog, Partition};
use crate::ids::{GroupUid, NodeId};

/// A hold may last longer than configured by this fraction.
const SAMPLES: u32 = 16;

/// The partitions that are held, as far as one node has observed the catalog.
#[derive(Clone, Debug)]
pub struct Holds {
    duration: Duration,
    nodes: BTreeSet<NodeId>,
    /// The catalog version at the latest observation.
    version: u64,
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
            nodes: growth::eligible_nodes(catalog).collect(),
            version: catalog.version,
            released: Position {
                version: 0,
                next_group: GroupUid(0),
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
        let nodes: BTreeSet<NodeId> = growth::eligible_nodes(catalog).collect();
        if nodes != self.nodes {
            self.nodes = nodes;
            // The moves of a drain arrive with its mark. They stay held, or the drain could not be rolled back.
            self.released = Position {
                version: self.version,
                ..position
            };
            self.samples.clear();
        }

        self.version = catalog.version;
        let newest = self.samples.back();
        if newest.is_none_or(|(at, _)| now >= *at + self.duration / SAMPLES) {
            self.samples.push_back((now, position));
        }

        let duration = self.duration;
        while let Some((_, expired)) = self.samples.pop_front_if(|(at, _)| now >= *at + duration) {
            self.released = expired;
        }
    }

    /// Changes whenever the catalog or the set of held partitions does.
    pub fn state(&self) -> (u64, u64, GroupUid) {
        (
            self.version,
            self.released.version,
            self.released.next_group,
        )
    }

    pub fn is_held(&self, partition: &Partition) -> bool {
        partition.reassigned_at > self.released.version
            || partition.group >= self.released.next_group
    }

    /// Whether an operator has cancelled an operation within the hold time. Rebalancing then stops altogether, or it would
    /// move other partitions instead.
    pub fn has_cancellation(&self, catalog: &Catalog) -> bool {
        let mut partitions = catalog.topics.values().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| {
            partition.stable_replicas == partition.replicas && self.is_held(partition)
        })
    }
}
