//! The cluster behind the proxy: the port that stands for each broker, and the way to the real one.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Mutex, OnceLock};

use chronik_client::text;
use chronik_security::credentials::Connector;
use chronik_security::tls::AsyncStream;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use tokio::sync::mpsc;

use crate::failure::Failure;
use crate::limits::{CONNECT_TIMEOUT, MAX_BROKERS};
use crate::request::printable;
use crate::rewrite::Endpoint;
use crate::shared::lock;
use crate::{Config, ConnectorSource};

/// The client id of the proxy's own requests.
pub(crate) const CLIENT_ID: &str = "chronik-chaos-proxy";
/// Has the cluster id, and every broker since Kafka 1.0 supports it.
pub(crate) const METADATA_VERSION: i16 = 4;

/// A bound port, whose connections wait in the kernel until the proxy accepts them.
pub(crate) struct Listener {
    pub(crate) socket: TcpListener,
    /// `None` for the bootstrap port.
    pub(crate) broker: Option<i32>,
}

pub(crate) struct Brokers {
    bootstrap: Vec<String>,
    connector: ConnectorSource,
    sasl_passthrough: bool,
    cluster_id: OnceLock<String>,
    listen: SocketAddr,
    advertised_host: String,
    routes: Mutex<BTreeMap<i32, Route>>,
    new_listeners: mpsc::Sender<Listener>,
}

struct Route {
    real_address: String,
    proxy_port: u16,
}

/// Asks for the brokers and the cluster id only.
pub(crate) fn cluster_request() -> MetadataRequest {
    MetadataRequest::default().with_topics(Some(Vec::new()))
}

impl Brokers {
    pub(crate) fn new(config: &Config, new_listeners: mpsc::Sender<Listener>) -> Self {
        Self {
            bootstrap: config.bootstrap.clone(),
            connector: config.connector.clone(),
            sasl_passthrough: config.sasl_passthrough,
            cluster_id: config
                .cluster_id
                .clone()
                .map(OnceLock::from)
                .unwrap_or_default(),
            listen: config.listen,
            advertised_host: config.advertised_host(),
            routes: Mutex::default(),
            new_listeners,
        }
    }

    pub(crate) fn is_sasl_passthrough(&self) -> bool {
        self.sasl_passthrough
    }

    /// Binds the bootstrap port, and returns its address for clients.
    pub(crate) fn bind_bootstrap(&self) -> io::Result<String> {
        let port = self.bind(self.listen.port(), None)?;
        Ok(join_address(&self.advertised_host, port.into()))
    }

    pub(crate) fn proxy_addresses(&self) -> BTreeMap<i32, String> {
        lock(&self.routes)
            .iter()
            .map(|(id, route)| {
                (
                    *id,
                    join_address(&self.advertised_host, route.proxy_port.into()),
                )
            })
            .collect()
    }

    /// Remembers a broker's real address and replaces it with the proxy's. A new broker's port is bound here, before any
    /// client can hear of it.
    pub(crate) fn redirect(&self, endpoint: Endpoint<'_>) -> Result<(), Failure> {
        let id = endpoint.id;
        let mut routes = lock(&self.routes);
        let proxy_port = match routes.get(&id) {
            Some(route) => route.proxy_port,
            None if routes.len() >= MAX_BROKERS => {
                return Err(Failure::Problem(format!(
                    "the cluster names more than {MAX_BROKERS} brokers, which is the proxy's limit"
                )));
            }
            None => self.bind_broker(id).map_err(|error| {
                Failure::Problem(format!("cannot open a port for broker {id}: {error}"))
            })?,
        };

        let real_address = join_address(&printable(endpoint.host), *endpoint.port);
        routes.insert(
            id,
            Route {
                real_address,
                proxy_port,
            },
        );
        *endpoint.host = text(&self.advertised_host);
        *endpoint.port = proxy_port.into();
        Ok(())
    }

    fn bind_broker(&self, id: i32) -> io::Result<u16> {
        if self.listen.port() == 0 {
            return self.bind(0, Some(id));
        }

        for port in (self.listen.port()..=u16::MAX).skip(1) {
            match self.bind(port, Some(id)) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    fn bind(&self, port: u16, broker: Option<i32>) -> io::Result<u16> {
        let socket = TcpListener::bind((self.listen.ip(), port))?;
        socket.set_nonblocking(true)?;
        let port = socket.local_addr()?.port();
        self.new_listeners
            .try_send(Listener { socket, broker })
            .map_err(|_| io::Error::other("the proxy is stopping"))?;
        Ok(port)
    }

    /// Refuses a broker of another cluster, such as one that has taken over an address.
    pub(crate) fn check_cluster(
        &self,
        address: &str,
        metadata: &MetadataResponse,
    ) -> Result<(), Failure> {
        let found = printable(metadata.cluster_id.as_deref().unwrap_or("(none)"));
        let expected = self.cluster_id.get_or_init(|| found.clone());
        if found != *expected {
            return Err(Failure::Problem(format!(
                "the broker at {address} belongs to cluster {found}, not to {expected}; check the bootstrap and the advertised addresses"
            )));
        }
        Ok(())
    }

    /// Reads the current credentials, which may run a command that prints a token.
    pub(crate) async fn load_connector(&self) -> Result<Connector, Failure> {
        let source = self.connector.clone();
        let loaded = tokio::task::spawn_blocking(move || source()).await;
        let connector = loaded
            .map_err(|_| Failure::Closed)?
            .map_err(Failure::Problem)?;
        Ok(if self.sasl_passthrough {
            connector.without_login()
        } else {
            connector
        })
    }

    /// Connects to this broker, or to any for the bootstrap port. Also returns the address.
    pub(crate) async fn connect(
        &self,
        broker: Option<i32>,
    ) -> Result<(AsyncStream, String), Failure> {
        let connector = self.load_connector().await?;
        let mut failure = Failure::Closed;
        for address in self.real_addresses(broker) {
            match connector
                .connect_async(&address, &[], CONNECT_TIMEOUT)
                .await
            {
                Ok(stream) => return Ok((stream, address)),
                Err(error) => {
                    failure = Failure::Problem(format!(
                        "cannot connect to the broker at {address}: {error}"
                    ))
                }
            }
        }
        Err(failure)
    }

    fn real_addresses(&self, broker: Option<i32>) -> Vec<String> {
        let routes = lock(&self.routes);
        match broker {
            Some(id) => Vec::from_iter(routes.get(&id).map(|route| route.real_address.clone())),
            None => {
                let learned = routes.values().map(|route| &route.real_address);
                self.bootstrap.iter().chain(learned).cloned().collect()
            }
        }
    }
}

fn join_address(host: &str, port: i32) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}
