//! The incarnations of nodes. A node begins a new one whenever it joins with an empty data directory.
//!
//! The incarnation is part of a replica id, so Raft never mistakes a wiped node for the member that once voted or
//! acknowledged entries.
//!
//! A directory may have been empty only because its volume was not mounted. If the real one comes back with replicas
//! that the cluster cannot do without, its incarnation is *reinstated*. That is safe because those replicas still have
//! everything that they ever promised: to Raft they are members that were removed and are added again.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::Recoveries;
use crate::ids::NodeId;

/// Stands for a data directory whose id is not known, such as that of a bootstrap voter which was not seen beforehand.
pub(super) const UNKNOWN_DIRECTORY: [u8; 16] = [0; 16];

/// The latest incarnation of each node that was ever a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Incarnations {
    #[serde(with = "crate::wire::as_sequence")]
    latest: OrdMap<NodeId, Incarnation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Incarnation {
    number: u64,
    /// The highest number that the node has had, which is above `number` after a reinstatement. None is given twice.
    highest: u64,
    /// The id of its data directory.
    directory: [u8; 16],
    /// The node was removed: it can rejoin only with an empty data directory.
    has_ended: bool,
}

/// How an incarnation of a node ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The node was decommissioned.
    Removed,
    /// The node joined again with an empty data directory, or an earlier incarnation was reinstated.
    Replaced,
    /// A recovery declared the node lost.
    Barred,
}

impl Incarnations {
    /// Returns the latest incarnation of a node, or 1 for an unknown node.
    pub(super) fn current(&self, node: NodeId) -> u64 {
        self.latest.get(&node).map_or(1, |latest| latest.number)
    }

    /// Returns each of these nodes with its latest incarnation.
    pub(super) fn current_of(&self, nodes: &[NodeId]) -> Vec<(NodeId, u64)> {
        nodes
            .iter()
            .map(|node| (*node, self.current(*node)))
            .collect()
    }

    /// Returns the highest incarnation of any node, or 0 if there is no node.
    pub(super) fn highest(&self) -> u64 {
        self.latest
            .values()
            .map(|latest| latest.highest)
            .max()
            .unwrap_or(0)
    }

    /// Whether the node has had more than one data directory, or may have had.
    pub(super) fn has_had_several(&self, node: NodeId) -> bool {
        self.latest
            .get(&node)
            .is_some_and(|latest| latest.highest > 1)
    }

    pub(super) fn is_removed(&self, node: NodeId) -> bool {
        self.latest
            .get(&node)
            .is_some_and(|latest| latest.has_ended)
    }

    /// Returns the nodes that were admitted and have not been removed since.
    pub(super) fn admitted_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.latest
            .iter()
            .filter(|(_, latest)| !latest.has_ended)
            .map(|(node, _)| *node)
    }

    pub(super) fn ending(
        &self,
        node: NodeId,
        incarnation: u64,
        recoveries: &Recoveries,
    ) -> Option<Ending> {
        if recoveries.is_barred(node, incarnation) {
            return Some(Ending::Barred);
        }

        let latest = self.latest.get(&node)?;
        if incarnation > latest.highest {
            // This copy of the catalog has not applied the admission yet.
            None
        } else if latest.has_ended {
            Some(Ending::Removed)
        } else if incarnation == latest.number {
            None
        } else {
            Some(Ending::Replaced)
        }
    }

    /// Starts a new incarnation for a node with an empty data directory, and returns it. A repeated request with the same
    /// directory gets the same incarnation, unless a recovery has barred that one in the meantime.
    pub(super) fn admit(
        &mut self,
        node: NodeId,
        directory: [u8; 16],
        recoveries: &Recoveries,
    ) -> u64 {
        let number = match self.latest.get(&node) {
            Some(latest)
                if latest.directory == directory && !recoveries.is_barred(node, latest.number) =>
            {
                latest.number
            }
            Some(latest) => latest.highest.max(recoveries.barred_up_to()) + 1,
            None => recoveries.barred_up_to() + 1,
        };
        debug_assert!(
            !recoveries.is_barred(node, number),
            "node {node} was admitted with a barred incarnation"
        );

        self.begin(node, number, directory);
        number
    }

    /// Makes this the latest incarnation of the node.
    pub(super) fn begin(&mut self, node: NodeId, number: u64, directory: [u8; 16]) {
        let earlier = self.latest.get(&node).map_or(0, |latest| latest.highest);
        let incarnation = Incarnation {
            number,
            highest: number.max(earlier),
            directory,
            has_ended: false,
        };
        self.latest.insert(node, incarnation);
    }

    /// Ends the latest incarnation of a node that is removed from the cluster.
    pub(super) fn end(&mut self, node: NodeId) {
        if let Some(latest) = self.latest.get_mut(&node) {
            latest.has_ended = true;
        }
    }
}
