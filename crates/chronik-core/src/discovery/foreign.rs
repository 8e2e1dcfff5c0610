//! Decides which nodes of other clusters a node reports as its peers.
//!
//! Nodes of two clusters refuse each other, but the node that dials tries again about once a second. So both sides
//! meet each other again and again while both run, and a node that is no longer met has stopped or was corrected.

use std::time::Duration;

use crate::ids::{ClusterHistory, NodeId};
use crate::time::Time;

/// A few nodes are enough to report a second cluster, and strangers must not make the list grow.
const MAX_NODES: usize = 32;
/// A node that this cluster does not miss is reported only after it has come back for this long.
const MIN_DURATION: Duration = Duration::from_secs(2);

/// A node of another cluster that dials this node as its peer, or that runs where this node dials a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignNode {
    pub node: NodeId,
    /// The address that it advertises.
    pub peer_address: String,
    pub cluster: ClusterHistory,
}

/// The foreign nodes that this node has met recently.
#[derive(Clone, Debug)]
pub struct ForeignNodes<T> {
    /// A node is forgotten if it has not been met for this long.
    timeout: Duration,
    contacts: Vec<Contact<T>>,
}

#[derive(Clone, Debug)]
struct Contact<T> {
    foreign: ForeignNode,
    first_at: T,
    last_at: T,
}

impl<T: Time> ForeignNodes<T> {
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            contacts: Vec::new(),
        }
    }

    pub fn record(&mut self, foreign: ForeignNode, now: T) {
        let timeout = self.timeout;
        self.contacts
            .retain(|contact| now < contact.last_at + timeout);

        for contact in &mut self.contacts {
            if contact.foreign == foreign {
                contact.last_at = contact.last_at.max(now);
                return;
            }
        }
        if self.contacts.len() < MAX_NODES {
            self.contacts.push(Contact {
                foreign,
                first_at: now,
                last_at: now,
            });
        }
    }

    /// The node at this address now belongs to this cluster, or to none.
    pub fn forget(&mut self, node: NodeId, peer_address: &str) {
        self.contacts.retain(|contact| {
            contact.foreign.node != node || contact.foreign.peer_address != peer_address
        });
    }

    /// Returns the nodes to report. `unreachable` are the peers to which this node has no connection: a foreign node
    /// with such an id explains why, and is reported at once.
    pub fn list(&self, unreachable: &[NodeId], now: T) -> Vec<ForeignNode> {
        let mut reported = Vec::new();
        for contact in &self.contacts {
            let is_recent = now < contact.last_at + self.timeout;
            let is_lasting = contact.last_at - contact.first_at >= MIN_DURATION;
            if is_recent && (is_lasting || unreachable.contains(&contact.foreign.node)) {
                reported.push(contact.foreign.clone());
            }
        }
        reported
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::HistoryId;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn foreign(node: u64) -> ForeignNode {
        ForeignNode {
            node: NodeId(node),
            peer_address: format!("host-{node}:9192"),
            cluster: ClusterHistory {
                cluster_id: "other".into(),
                history_id: HistoryId([7; 16]),
            },
        }
    }

    #[test]
    fn a_node_is_reported_while_it_keeps_coming_back_or_stands_in_for_a_peer() {
        // The seconds at which node 4 was met, the unreachable peer, the current second, and whether it is reported.
        let table = [
            (vec![0], 3, 1, false),
            (vec![0, 0, 1], 3, 3, false),
            (vec![0, 60, 120], 3, 120, false),
            (vec![0, 1, 2], 3, 2, true),
            (vec![0, 1, 2], 3, 6, true),
            (vec![0, 1, 2], 3, 7, false),
            (vec![0], 4, 0, true),
            (vec![0], 4, 5, false),
        ];

        for (seconds, unreachable, now, is_reported) in table {
            let mut nodes = ForeignNodes::new(TIMEOUT);
            for second in &seconds {
                nodes.record(foreign(4), Duration::from_secs(*second));
            }
            let reported = nodes.list(&[NodeId(unreachable)], Duration::from_secs(now));
            assert_eq!(!reported.is_empty(), is_reported, "{seconds:?} at {now}");
        }
    }

    #[test]
    fn a_corrected_node_is_forgotten_but_a_namesake_at_another_address_is_not() {
        let unreachable = [NodeId(4)];
        let mut nodes = ForeignNodes::new(TIMEOUT);
        nodes.record(foreign(4), Duration::ZERO);

        nodes.forget(NodeId(4), "elsewhere:9192");
        assert_eq!(nodes.list(&unreachable, Duration::ZERO), [foreign(4)]);
        nodes.forget(NodeId(4), "host-4:9192");
        assert!(nodes.list(&unreachable, Duration::ZERO).is_empty());
    }

    #[test]
    fn a_flood_takes_bounded_memory_and_leaves_no_trace() {
        let mut nodes = ForeignNodes::new(TIMEOUT);
        for node in 0..1000 {
            nodes.record(foreign(node), Duration::ZERO);
        }
        assert_eq!(nodes.contacts.len(), MAX_NODES);

        nodes.record(foreign(2000), TIMEOUT);
        assert_eq!(nodes.contacts.len(), 1);
    }
}
