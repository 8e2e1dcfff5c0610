//! `chronik-client` for tests: a fixed timeout, and a panic instead of an error.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chronik_client::{Connection, InFlight};
use kafka_protocol::protocol::Request;

use crate::support::Broker;

/// Upper bound for any response in a test, even to a join.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Wire(Connection);

impl From<Connection> for Wire {
    fn from(connection: Connection) -> Wire {
        Wire(connection)
    }
}

impl Wire {
    /// Logs in as the administrator, if the broker is secured.
    pub(crate) fn connect(broker: &Broker) -> Wire {
        let endpoint = broker.kafka_endpoint();
        let opened = Connection::open_with(endpoint.address, "wire", TIMEOUT, &endpoint.connector);
        Wire(opened.expect("the broker listens"))
    }

    pub(crate) fn connect_to(address: SocketAddr) -> Wire {
        Wire(Connection::open(address, "wire", TIMEOUT).expect("the broker listens"))
    }

    pub(crate) fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.0.call(version, request, TIMEOUT).expect("a response")
    }

    /// Whether a response arrives; false means that the node closed the connection.
    pub(crate) fn gets_response<R: Request>(&mut self, version: i16, request: &R) -> bool {
        self.0.call(version, request, TIMEOUT).is_ok()
    }

    /// Sends without waiting; responses arrive in the same order.
    pub(crate) fn send<R: Request>(&mut self, version: i16, request: &R) -> InFlight<R> {
        let sent = self.0.send(version, request, Instant::now() + TIMEOUT);
        sent.expect("the broker reads the request")
    }

    pub(crate) fn receive<R: Request>(&mut self, in_flight: InFlight<R>) -> R::Response {
        let response = self.0.receive(in_flight, Instant::now() + TIMEOUT);
        response.expect("a response")
    }
}
