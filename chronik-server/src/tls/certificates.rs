//! What each port demands of its TLS files, and the files once they are loaded.

use std::sync::Arc;

use chronik_security::tls::{ClientAuth, TlsError, TlsFiles, TlsSet};
use tokio_rustls::TlsAcceptor;

use super::node_names::NodeNames;
use crate::config::{ADMIN_PORT, Config, PEER_PORT, TlsMode};
use crate::telemetry::metrics::Listener;

/// A port that has TLS.
pub(super) struct PortSettings {
    pub(super) name: Arc<str>,
    pub(super) kind: Listener,
    pub(super) mode: TlsMode,
    pub(super) files: TlsFiles,
    pub(super) node_names: NodeNames,
    client_auth: ClientAuth,
    /// The advertised host. Nodes verify the name of the node instead.
    host: Option<String>,
    /// Set if the peer port has these files. Elsewhere `ca` may be only that of the clients, so the chain is not checked.
    node: Option<u32>,
}

/// The content of a port's files at one moment.
pub(super) struct Certificates {
    pub(super) set: Arc<TlsSet>,
    pub(super) acceptor: TlsAcceptor,
}

impl PortSettings {
    pub(super) fn of_all(config: &Config) -> Vec<PortSettings> {
        let peer_files = config.peer_tls_files();
        let port = |name: &str, kind, mode, files: TlsFiles, client_auth, host: Option<&str>| {
            PortSettings {
                name: name.into(),
                kind,
                mode,
                node_names: NodeNames::of(config),
                client_auth,
                host: host.map(str::to_owned),
                node: (peer_files.as_ref() == Some(&files)).then_some(config.node.id),
                files,
            }
        };

        let mut ports = Vec::new();
        if let Some(files) = peer_files.clone() {
            ports.push(port(
                PEER_PORT,
                Listener::Peer,
                config.peer_tls(),
                files,
                ClientAuth::Required,
                None,
            ));
        }

        if let Some(files) = config.admin_tls_files() {
            let client_auth = match files.ca {
                Some(_) => ClientAuth::Optional,
                None => ClientAuth::None,
            };
            let address = config.advertised_admin_address(0);
            ports.push(port(
                ADMIN_PORT,
                Listener::Admin,
                config.admin_tls(),
                files,
                client_auth,
                Some(address.host()),
            ));
        }

        for listener in config.kafka_listeners() {
            let address = listener.advertised_address(0);
            if let Some(files) = listener.tls {
                let host = Some(address.host());
                ports.push(port(
                    &listener.name,
                    Listener::Kafka,
                    TlsMode::Require,
                    files,
                    listener.client_auth,
                    host,
                ));
            }
        }

        ports
    }

    /// Reads the files and checks them. It blocks.
    pub(super) fn load(&self) -> Result<Certificates, TlsError> {
        let set = self.files.load()?;
        set.check_server(self.host.as_deref().as_slice())?;
        if let Some(node) = self.node {
            set.check_node(&self.node_names.name_of(node))?;
        }

        let alpn: &[&str] = match self.kind {
            Listener::Admin => &["h2", "http/1.1"],
            Listener::Kafka | Listener::Peer => &[],
        };
        Ok(Certificates {
            acceptor: set.server_config(self.client_auth, alpn)?.into(),
            set: Arc::new(set),
        })
    }
}
