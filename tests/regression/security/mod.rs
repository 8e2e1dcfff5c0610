//! TLS, authentication, authorization and quotas, and the helpers that the tests of a secured cluster share.

mod acls;
mod admin;
mod ctl;
mod foreign;
mod kafka_tools;
mod listeners;
mod matrix;
mod peer;
mod quotas;
mod rotation;
mod sasl;
mod startup;
mod tool_clients;
mod verbs;

use std::net::SocketAddr;
use std::time::Duration;

use chronik_admin::AdminError;
use chronik_admin::client::{Client, Timeouts};
use chronik_client::{ClientError, Connection};
use chronik_local::{ChronikOptions, Node, Security, SecurityLevel};
use chronik_security::credentials::{Connector, Credentials};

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
