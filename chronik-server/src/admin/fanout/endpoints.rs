//! Caches the other nodes' admin addresses, fetched while they are reachable, for when this node can no longer reach
//! them but others can.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use chronik_core::ids::NodeId;

use crate::shard::event::NodeLiveness;

/// The admin addresses that nodes reported. The lock is held for a single table access.
#[derive(Debug, Default)]
pub(super) struct AdminEndpoints {
    known: Mutex<BTreeMap<NodeId, Endpoint>>,
}

#[derive(Clone, Debug)]
struct Endpoint {
    address: String,
    fetched_at: Instant,
}

impl AdminEndpoints {
    pub(super) fn get(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node).map(|known| known.address.clone())
    }

    /// Whether a node joined or came back since its address was last fetched.
    pub(super) fn is_stale(&self, peer: &NodeLiveness) -> bool {
        let known = self.lock().get(&peer.node).map(|known| known.fetched_at);
        peer.is_alive && known.is_none_or(|at| at.elapsed() > peer.since)
    }

    pub(super) fn insert(&self, node: NodeId, address: String) {
        let fetched_at = Instant::now();
        self.lock().insert(
            node,
            Endpoint {
                address,
                fetched_at,
            },
        );
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Endpoint>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_address_is_fetched_again_only_after_the_node_comes_back() {
        let endpoints = AdminEndpoints::default();
        let node = NodeId(2);
        let is_stale = |is_alive, since| {
            endpoints.is_stale(&NodeLiveness {
                node,
                is_alive,
                since,
            })
        };

        let long = Duration::from_secs(3600);
        assert!(is_stale(true, long));
        endpoints.insert(node, "10.0.0.2:9292".to_owned());
        assert!(!is_stale(true, long));

        // The node went down and may come back on another address; until then the last address is kept.
        assert!(!is_stale(false, Duration::ZERO));
        assert!(is_stale(true, Duration::ZERO));
        assert_eq!(endpoints.get(node).as_deref(), Some("10.0.0.2:9292"));
    }
}
