//! The Kafka listeners that a node advertises.

use super::{Catalog, Node};
use crate::feature::Feature;
use crate::security::named_enum;
use crate::wire::{Reader, WireError, Writer, read_all};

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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub protocol: SecurityProtocol,
}

/// The default value is what a node has below feature level 3: the listener `default` in plaintext, and no other.
#[derive(Clone, Debug, PartialEq, Eq)]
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

impl Listeners {
    pub(super) fn write(&self, out: &mut Writer) {
        out.option(self.default_protocol, |out, protocol| protocol.write(out));
        out.count(self.named.len());
        for listener in &self.named {
            out.text(&listener.name).text(&listener.host);
            listener.protocol.write(out.u16(listener.port));
        }
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Listeners, WireError> {
        Ok(Listeners {
            default_protocol: input.option(SecurityProtocol::read)?,
            named: read_all(input, 11, |input| {
                Ok(Listener {
                    name: input.text()?,
                    host: input.text()?,
                    port: input.u16()?,
                    protocol: SecurityProtocol::read(input)?,
                })
            })?,
        })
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

impl Catalog {
    /// Returns what a node with these listeners registers at the cluster's feature level.
    pub fn registrable_listeners(&self, listeners: &Listeners) -> Listeners {
        match self.require(Feature::NamedListeners) {
            Ok(()) => listeners.clone(),
            Err(_) => Listeners::default(),
        }
    }
}
