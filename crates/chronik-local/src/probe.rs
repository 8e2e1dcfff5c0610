//! Single Kafka and HTTP requests to a running node, each on a new connection and with a timeout.
//!
//! The HTTP functions must not be called from an async task: the blocking HTTP client has a runtime of its own.

use std::net::SocketAddr;
use std::time::Duration;

use chronik_client::{ClientError, Connection};
use kafka_protocol::messages::ApiVersionsRequest;
use reqwest::blocking::{Client, RequestBuilder};
use reqwest::header::CONTENT_TYPE;

pub use chronik_client::{Metadata, Partition};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Allows for thousands of partitions on a busy machine.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a Kafka broker responds to an ApiVersions request now.
pub fn serves_kafka(address: SocketAddr) -> bool {
    connect(address)
        .and_then(|mut connection| connection.call(0, &ApiVersionsRequest::default(), TIMEOUT))
        .is_ok_and(|response| response.error_code == 0)
}

/// Requests metadata for all topics or the named ones, without auto-creating any.
pub fn metadata(address: SocketAddr, topics: Option<&[&str]>) -> Result<Metadata, ClientError> {
    chronik_client::metadata(&mut connect(address)?, topics, TIMEOUT)
}

/// Creates a topic and returns the Kafka error code; 0 means success.
pub fn create_topic(
    address: SocketAddr,
    name: &str,
    partitions: i32,
    replicas: i16,
) -> Result<i16, ClientError> {
    let connection = &mut connect(address)?;
    chronik_client::create_topic(connection, name, partitions, replicas, &[], CREATE_TIMEOUT)
}

/// The body of a `GET` when the status is 200; `None` otherwise.
pub fn http_ok(address: SocketAddr, path: &str) -> Option<String> {
    let (status, body) = http(address, path).ok()?;
    (status == 200).then_some(body)
}

/// Status and body of a `GET`.
pub fn http(address: SocketAddr, path: &str) -> reqwest::Result<(u16, String)> {
    send(http_client(TIMEOUT)?.get(format!("http://{address}{path}")))
}

/// Status and body of a `POST` of some JSON.
pub fn http_post(address: SocketAddr, path: &str, json: &str) -> reqwest::Result<(u16, String)> {
    let request = http_client(TIMEOUT)?.post(format!("http://{address}{path}"));
    let request = request.header(CONTENT_TYPE, "application/json");
    send(request.body(json.to_owned()))
}

/// Creates an HTTP client that ignores proxy settings.
///
/// A client opens its sockets on a thread of its own, which inherits the caller's network namespace and ends when the
/// client is dropped. A shared client would send every request from the namespace of its first user.
pub fn http_client(timeout: Duration) -> reqwest::Result<Client> {
    let builder = chronik_security::http::client_builder(None).expect("plain HTTP needs no file");
    builder.timeout(timeout).build()
}

fn send(request: RequestBuilder) -> reqwest::Result<(u16, String)> {
    let response = request.send()?;
    Ok((response.status().as_u16(), response.text()?))
}

fn connect(address: SocketAddr) -> Result<Connection, ClientError> {
    Connection::open(address, "probe", TIMEOUT)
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
