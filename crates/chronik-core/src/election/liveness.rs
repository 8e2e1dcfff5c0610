//! The state of the other nodes, as reported by the failure detector and by the nodes themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::NodeId;
use crate::raft::PeerHealth;
use crate::time::Time;

/// Which other nodes are alive, suspected, or ineligible to lead. A node that was never seen is none of these.
pub struct Liveness<T> {
    /// Live nodes, and since when they are alive.
    alive: BTreeMap<NodeId, T>,
    suspected: BTreeMap<NodeId, Suspicion<T>>,
    /// The last seen boot id of each node.
    boots: BTreeMap<NodeId, u64>,
    failover_pending: BTreeMap<NodeId, T>,
    /// Nodes whose disk is full or that are shutting down.
    ineligible: BTreeSet<NodeId>,
}

struct Suspicion<T> {
    since: T,
    is_stalled: bool,
}

impl<T: Time> Liveness<T> {
    pub(super) fn new() -> Self {
        Liveness {
            alive: BTreeMap::new(),
            suspected: BTreeMap::new(),
            boots: BTreeMap::new(),
            failover_pending: BTreeMap::new(),
            ineligible: BTreeSet::new(),
        }
    }

    pub fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains_key(&node)
    }

    /// A node counts as lost once it has been unreachable for `max_lag`.
    pub fn health(&self, node: NodeId, now: T, max_lag: Duration) -> PeerHealth {
        match self.suspected.get(&node) {
            None if self.is_alive(node) => PeerHealth::Alive,
            None => PeerHealth::Unknown,
            Some(suspicion) if suspicion.is_stalled => PeerHealth::Stalled,
            Some(suspicion) if now < suspicion.since + max_lag => PeerHealth::Down,
            Some(_) => PeerHealth::Lost,
        }
    }

    /// Returns every node ever seen, whether it is alive, and since when it is in that state.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, bool, T)> {
        let alive = self.alive.iter().map(|(node, since)| (*node, true, *since));
        let suspected = self.suspected.iter();
        alive.chain(suspected.map(|(node, suspicion)| (*node, false, suspicion.since)))
    }

    /// Returns the nodes that no client can reach, and since when.
    pub fn unreachable(&self) -> BTreeMap<NodeId, T> {
        self.suspected
            .iter()
            .filter(|(_, suspicion)| !suspicion.is_stalled)
            .map(|(node, suspicion)| (*node, suspicion.since))
            .collect()
    }

    /// Returns the nodes that just failed or may have failed, and until when clients wait for the failover.
    pub fn failover_pending(&self) -> BTreeMap<NodeId, T> {
        self.failover_pending.clone()
    }

    pub(super) fn alive_since(&self, node: NodeId) -> Option<T> {
        self.alive.get(&node).copied()
    }

    pub(super) fn is_suspected(&self, node: NodeId) -> bool {
        self.suspected.contains_key(&node)
    }

    pub(super) fn is_stalled(&self, node: NodeId) -> bool {
        let suspicion = self.suspected.get(&node);
        suspicion.is_some_and(|suspicion| suspicion.is_stalled)
    }

    pub(super) fn is_eligible(&self, node: NodeId) -> bool {
        !self.ineligible.contains(&node)
    }

    /// Returns whether the node's process has restarted since it was last alive.
    pub(super) fn mark_alive(&mut self, node: NodeId, boot: u64, now: T) -> bool {
        let previous = self.boots.insert(node, boot);
        let has_restarted = previous.is_some_and(|previous| previous != boot);
        self.alive.insert(node, now);
        self.suspected.remove(&node);
        if !has_restarted {
            self.failover_pending.remove(&node);
        }
        has_restarted
    }

    pub(super) fn mark_suspected(&mut self, node: NodeId, is_stalled: bool, since: T) {
        self.alive.remove(&node);
        self.suspected.insert(node, Suspicion { since, is_stalled });
    }

    pub(super) fn expect_failover(&mut self, node: NodeId, until: T) {
        self.failover_pending.insert(node, until);
    }

    pub(super) fn set_eligible(&mut self, node: NodeId, is_eligible: bool) {
        if is_eligible {
            self.ineligible.remove(&node);
        } else {
            self.ineligible.insert(node);
        };
    }
}
