//! Secured nodes, and connections that log in to them.

use std::net::SocketAddr;
use std::time::Duration;

use chronik_admin::AdminError;
use chronik_admin::client::{Client, Timeouts};
use chronik_client::{ClientError, Connection, requests};
use chronik_local::{ChronikOptions, Node, Security, SecurityLevel};
use chronik_security::credentials::{Connector, Credentials};
use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest};

use crate::support::wire::Wire;
use crate::support::{Broker, TestDir, test_dir, tolerant_options};

/// Upper bound for a connection, a login or a response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Options for fully secured nodes, whose certificates are in `certs` below the directory.
pub(crate) fn secured_options(dir: &TestDir) -> (ChronikOptions, Security) {
    let security =
        Security::open(&dir.path().join("certs"), SecurityLevel::Full).expect("certificates");
    let options = tolerant_options(dir).with("group.initial_rebalance_delay", "0ms");
    (options.secured(&security), security)
}

/// Starts one fully secured node, with further settings.
pub(crate) fn secured_broker(
    configure: impl FnOnce(ChronikOptions) -> ChronikOptions,
) -> (Broker, Security) {
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let node = configure(options)
        .start()
        .unwrap_or_else(|refused| panic!("{refused}"));
    (Broker::of(node, dir), security)
}

pub(crate) fn connector(credentials: &Credentials) -> Connector {
    Connector::new(credentials.clone()).expect("usable TLS files")
}

/// Connects to a Kafka listener and logs in. `Wire::from` turns the connection into one that panics.
pub(crate) fn log_in(
    address: SocketAddr,
    credentials: &Credentials,
) -> Result<Connection, ClientError> {
    Connection::open_with(address, "security", TIMEOUT, &connector(credentials))
}

/// Connects to a node's admin port. Credentials are judged with each call.
pub(crate) async fn admin_client(
    node: &Node,
    credentials: &Credentials,
) -> Result<Client, AdminError> {
    let address = node.admin_address().expect("an admin listener").to_string();
    let timeouts = Timeouts {
        connect: TIMEOUT,
        call: TIMEOUT,
    };
    Client::connect_with(&address, timeouts, &connector(credentials)).await
}

/// Whether the connection is open.
pub(crate) fn is_served(wire: &mut Wire) -> bool {
    wire.gets_response(0, &ApiVersionsRequest::default())
}

/// All of partition 0.
pub(crate) fn fetch_request(topic: &str) -> FetchRequest {
    requests::fetch(topic, [(0, 0)], 1 << 20)
}
