//! The Kafka listeners that a node advertises.

use serde::{Deserialize, Serialize};

use super::Node;
use crate::security::named_enum;

/// The name of the listener at [`Node::kafka_host`] and [`Node::kafka_port`].
pub const DEFAULT_LISTENER: &str = "default";

named_enum! {
    SecurityProtocol "security protocol" {
        Plaintext 0 "plaintext",
        Ssl 1 "ssl",
        SaslPlaintext 2 "sasl_plaintext",
        SaslSsl 3 "sasl_ssl",
    }
}

impl SecurityProtocol {
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    pub fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

/// A Kafka listener and its advertised address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listener {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub protocol: SecurityProtocol,
}

/// The Kafka listeners of a node. The default value is the listener `default` in plaintext, and no other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listeners {
    /// None if the listener `default` is disabled.
    pub default_protocol: Option<SecurityProtocol>,
    pub named: Vec<Listener>,
}

impl Default for Listeners {
    fn default() -> Self {
        Listeners {
            default_protocol: Some(SecurityProtocol::Plaintext),
            named: Vec::new(),
        }
    }
}

impl Node {
    /// Returns the host and port of this node on a listener; none if it has no such listener.
    pub fn kafka_address(&self, listener: &str) -> Option<(&str, u16)> {
        if listener == DEFAULT_LISTENER {
            let address = (self.kafka_host.as_str(), self.kafka_port);
            return self.listeners.default_protocol.map(|_| address);
        }
        let found = self.listeners.named.iter().find(|it| it.name == listener);
        found.map(|found| (found.host.as_str(), found.port))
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
