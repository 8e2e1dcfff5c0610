//! A registered node and its addresses.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{DEFAULT_LISTENER, Listener, Listeners};
use crate::ids::NodeId;
use crate::wire::Keyed;

/// An operator's mark on a node that keeps its replicas, but leads only what no other node can.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceMark {
    pub node: NodeId,
    /// When it was set, in milliseconds since 1970.
    pub since_ms: i64,
}

/// A node and the addresses advertised to clients and other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub incarnation: u64,
    /// Where other nodes reach it, as `HOST:PORT`.
    pub peer_address: String,
    /// The address of the listener `default`, or of the first named one if that is disabled. Clients get
    /// [`Node::kafka_address`] of their own listener.
    pub kafka_host: String,
    pub kafka_port: u16,
    pub listeners: Listeners,
    pub rack: Option<String>,
}

impl Keyed for Arc<Node> {
    type Key = NodeId;

    fn key(&self) -> NodeId {
        self.id
    }
}

impl Node {
    /// Returns the host and port of this node on a listener; none if it has no such listener.
    pub fn kafka_address(&self, listener: &str) -> Option<(&str, u16)> {
        if listener == DEFAULT_LISTENER {
            // Without a protocol, the listener is disabled.
            self.listeners.default_protocol?;
            return Some((&self.kafka_host, self.kafka_port));
        }

        let named = self
            .listeners
            .named
            .iter()
            .find(|named| named.name == listener)?;
        Some((&named.host, named.port))
    }

    /// Returns all its Kafka listeners, `default` first.
    pub fn kafka_listeners(&self) -> impl Iterator<Item = Listener> {
        let default = self.listeners.default_protocol.map(|protocol| Listener {
            name: DEFAULT_LISTENER.to_owned(),
            host: self.kafka_host.clone(),
            port: self.kafka_port,
            protocol,
        });
        default
            .into_iter()
            .chain(self.listeners.named.iter().cloned())
    }
}
