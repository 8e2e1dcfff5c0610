//! The Kafka listeners that a node advertises.

use serde::{Deserialize, Serialize};

use crate::security::named_enum;

/// The name of the listener at a node's `kafka_host` and `kafka_port`.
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
