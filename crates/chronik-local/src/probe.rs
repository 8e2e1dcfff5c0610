//! Single Kafka and HTTP requests to a running node, each on a new connection and with a timeout.
//!
//! The HTTP functions must not be called from an async task: the blocking HTTP client has a runtime of its own.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use chronik_client::{ClientError, Connection};
use chronik_security::credentials::Connector;
use kafka_protocol::messages::ApiVersionsRequest;
use reqwest::blocking::{Client, RequestBuilder};
use reqwest::header::CONTENT_TYPE;

pub use chronik_client::{Metadata, Partition};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Allows for thousands of partitions on a busy machine.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);

/// A port and the credentials for it. A bare address converts into one for plaintext.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: SocketAddr,
    pub connector: Connector,
    /// `HOST:PORT`, if requests are to use a name in place of the address.
    name: Option<String>,
}

impl Endpoint {
    pub fn new(address: SocketAddr, connector: &Connector) -> Self {
        Self {
            address,
            connector: connector.clone(),
            name: None,
        }
    }

    /// An admin port by `HOST:PORT`. TLS verifies that name, and each request resolves it again.
    pub fn named(name: &str, connector: &Connector) -> Option<Self> {
        let address = name.to_socket_addrs().ok()?.next()?;
        Some(Self {
            name: Some(name.to_owned()),
            ..Self::new(address, connector)
        })
    }

    /// Connects to a Kafka port and logs in.
    pub fn connect(&self, timeout: Duration) -> Result<Connection, ClientError> {
        Connection::open_with(self.address, "probe", timeout, &self.connector)
    }

    /// The URL of a path on an admin port.
    pub fn url(&self, path: &str) -> String {
        let scheme = self.connector.credentials().scheme();
        match &self.name {
            Some(name) => format!("{scheme}://{name}{path}"),
            None => format!("{scheme}://{}{path}", self.address),
        }
    }

    /// Like [`http_client`], with the credentials.
    pub fn http_client(&self, timeout: Duration) -> reqwest::Result<Client> {
        self.connector
            .http_client_builder()
            .timeout(timeout)
            .build()
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self::new(address, &Connector::default())
    }
}

impl From<&Endpoint> for Endpoint {
    fn from(endpoint: &Endpoint) -> Self {
        endpoint.clone()
    }
}

/// Whether a Kafka broker responds to an ApiVersions request now. That needs no login, and so no quorum.
pub fn serves_kafka(kafka: impl Into<Endpoint>) -> bool {
    let kafka = kafka.into();
    Endpoint::new(kafka.address, &kafka.connector.without_login())
        .connect(TIMEOUT)
        .and_then(|mut connection| connection.call(0, &ApiVersionsRequest::default(), TIMEOUT))
        .is_ok_and(|response| response.error_code == 0)
}

/// Requests metadata for all topics or the named ones, without auto-creating any.
pub fn metadata(
    kafka: impl Into<Endpoint>,
    topics: Option<&[&str]>,
) -> Result<Metadata, ClientError> {
    chronik_client::metadata(&mut kafka.into().connect(TIMEOUT)?, topics, TIMEOUT)
}

/// Creates a topic and returns the Kafka error code; 0 means success.
pub fn create_topic(
    kafka: impl Into<Endpoint>,
    name: &str,
    partitions: i32,
    replicas: i16,
) -> Result<i16, ClientError> {
    let connection = &mut kafka.into().connect(CREATE_TIMEOUT)?;
    chronik_client::create_topic(connection, name, partitions, replicas, &[], CREATE_TIMEOUT)
}

/// The body of a `GET` when the status is 200; `None` otherwise.
pub fn http_ok(admin: impl Into<Endpoint>, path: &str) -> Option<String> {
    let (status, body) = http(admin, path).ok()?;
    (status == 200).then_some(body)
}

/// Status and body of a `GET`.
pub fn http(admin: impl Into<Endpoint>, path: &str) -> reqwest::Result<(u16, String)> {
    let admin = admin.into();
    send(admin.http_client(TIMEOUT)?.get(admin.url(path)))
}

/// Status and body of a `POST` of some JSON.
pub fn http_post(
    admin: impl Into<Endpoint>,
    path: &str,
    json: &str,
) -> reqwest::Result<(u16, String)> {
    let admin = admin.into();
    let request = admin.http_client(TIMEOUT)?.post(admin.url(path));
    let request = request.header(CONTENT_TYPE, "application/json");
    send(request.body(json.to_owned()))
}

/// Creates an HTTP client that ignores proxy settings.
///
/// A client opens its sockets on a thread of its own, which inherits the caller's network namespace and ends when the
/// client is dropped. A shared client would send every request from the namespace of its first user.
pub fn http_client(timeout: Duration) -> reqwest::Result<Client> {
    Connector::default()
        .http_client_builder()
        .timeout(timeout)
        .build()
}

fn send(request: RequestBuilder) -> reqwest::Result<(u16, String)> {
    let response = request.send()?;
    Ok((response.status().as_u16(), response.text()?))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    fn responding(response: &'static [u8]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 512];
            let _ = stream.read(&mut request).unwrap();
            stream.write_all(response).unwrap();
        });
        address
    }

    #[test]
    fn an_api_versions_response_means_serving() {
        let address = responding(b"\0\0\0\x0a\0\0\0\x01\0\0\0\0\0\0");
        assert!(serves_kafka(address));
    }

    #[test]
    fn an_error_or_another_protocol_means_not_serving() {
        assert!(!serves_kafka(responding(
            b"\0\0\0\x0a\0\0\0\x01\0\x23\0\0\0\0"
        )));
        assert!(!serves_kafka(responding(b"HTTP/1.1 400 Bad Request\r\n")));
    }

    #[test]
    fn http_bodies_are_returned_only_for_200() {
        let ready = responding(b"HTTP/1.1 200 OK\r\n\r\nready\n");
        assert_eq!(http_ok(ready, "/readyz").as_deref(), Some("ready\n"));
        let waiting = responding(b"HTTP/1.1 503 Service Unavailable\r\n\r\nrecovering");
        assert_eq!(http_ok(waiting, "/readyz"), None);
        let accepted = responding(b"HTTP/1.1 202 Accepted\r\n\r\n{}");
        assert_eq!(
            http_post(accepted, "/v1/x", "{}").unwrap(),
            (202, "{}".to_owned())
        );
    }
}
