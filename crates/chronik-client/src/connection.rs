//! The blocking and the async connection to one broker; no other code opens a Kafka connection.
//!
//! After an error a connection must be dropped: the late response to the failed request may still arrive on it.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use kafka_protocol::protocol::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::codec::{Codec, InFlight, LENGTH_BYTES, response_buffer};
use crate::error::ClientError;

/// A blocking connection. It uses no other thread, so its socket is in the caller's network namespace.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    codec: Codec,
}

/// A connection for tokio, with one request in flight.
#[derive(Debug)]
pub struct AsyncConnection {
    stream: tokio::net::TcpStream,
    codec: Codec,
}

impl Connection {
    pub fn open(
        address: SocketAddr,
        client_id: &'static str,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let stream = TcpStream::connect_timeout(&address, timeout).map_err(ClientError::NotSent)?;
        stream.set_nodelay(true).map_err(ClientError::NotSent)?;
        let codec = Codec::new(client_id);
        Ok(Self { stream, codec })
    }

    /// Sends a request and waits for its response; the timeout covers both.
    pub fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let deadline = Instant::now() + timeout;
        let in_flight = self.send(version, request, deadline)?;
        self.receive(in_flight, deadline)
    }

    /// Sends a request without waiting for its response.
    pub fn send<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        deadline: Instant,
    ) -> Result<InFlight<R>, ClientError> {
        let (frame, in_flight) = self.codec.encode(version, request)?;
        self.write_all(&frame, deadline)?;
        Ok(in_flight)
    }

    /// Waits for the response to the oldest request in flight.
    pub fn receive<R: Request>(
        &mut self,
        in_flight: InFlight<R>,
        deadline: Instant,
    ) -> Result<R::Response, ClientError> {
        let mut length = [0; LENGTH_BYTES];
        self.read_exact(&mut length, deadline)?;
        let mut frame = response_buffer(length)?;
        self.read_exact(&mut frame, deadline)?;
        in_flight.decode_response(frame)
    }

    fn write_all(&mut self, frame: &[u8], deadline: Instant) -> Result<(), ClientError> {
        let mut written = 0;
        while written < frame.len() {
            let step = time_left(deadline)
                .and_then(|left| self.stream.set_write_timeout(Some(left)))
                .and_then(|()| self.stream.write(&frame[written..]));
            match step {
                Ok(0) => return Err(classify(written > 0, io::ErrorKind::WriteZero.into())),
                Ok(count) => written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(classify(written > 0, error)),
            }
        }
        Ok(())
    }

    fn read_exact(&mut self, buffer: &mut [u8], deadline: Instant) -> Result<(), ClientError> {
        let mut filled = 0;
        while filled < buffer.len() {
            let step = time_left(deadline)
                .and_then(|left| self.stream.set_read_timeout(Some(left)))
                .and_then(|()| self.stream.read(&mut buffer[filled..]));
            match step {
                Ok(0) => return Err(classify(true, io::ErrorKind::UnexpectedEof.into())),
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(classify(true, error)),
            }
        }
        Ok(())
    }
}

impl AsyncConnection {
    /// Connects to `host:port`.
    pub async fn open(
        address: &str,
        client_id: &'static str,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let timed_out = |_| {
            let cause = format!("no connection within {timeout:?}");
            Err(io::Error::new(io::ErrorKind::TimedOut, cause))
        };
        let connect = tokio::time::timeout(timeout, tokio::net::TcpStream::connect(address));
        let stream = connect.await.unwrap_or_else(timed_out);
        let stream = stream.map_err(ClientError::NotSent)?;
        stream.set_nodelay(true).map_err(ClientError::NotSent)?;
        let codec = Codec::new(client_id);
        Ok(Self { stream, codec })
    }

    /// Sends a request and waits for its response; the timeout covers both. Every I/O error counts as an unknown
    /// outcome.
    pub async fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let (frame, in_flight) = self.codec.encode(version, request)?;
        let response = tokio::time::timeout(timeout, self.exchange(&frame)).await;
        in_flight.decode_response(response.map_err(|_| ClientError::Timeout)??)
    }

    async fn exchange(&mut self, request: &[u8]) -> Result<Vec<u8>, ClientError> {
        let lost = ClientError::Disconnected;
        self.stream.write_all(request).await.map_err(lost)?;
        let mut length = [0; LENGTH_BYTES];
        self.stream.read_exact(&mut length).await.map_err(lost)?;
        let mut frame = response_buffer(length)?;
        self.stream.read_exact(&mut frame).await.map_err(lost)?;
        Ok(frame)
    }
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    Ok(left)
}

fn classify(has_written: bool, error: io::Error) -> ClientError {
    match error.kind() {
        _ if !has_written => ClientError::NotSent(error),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => ClientError::Timeout,
        _ => ClientError::Disconnected(error),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use kafka_protocol::messages::ApiVersionsRequest;

    use super::*;

    /// Timeout for responses that do arrive.
    const LONG: Duration = Duration::from_secs(30);
    /// Timeout for responses that never arrive.
    const SHORT: Duration = Duration::from_millis(200);

    /// A broker that replies with these bytes, and then closes the connection or keeps it open.
    fn broker(response: &'static [u8], stays_open: bool) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 512];
            let _ = stream.read(&mut request).unwrap();
            stream.write_all(response).unwrap();
            while stays_open && stream.read(&mut request).is_ok_and(|count| count > 0) {}
        });
        address
    }

    /// Calls a new broker with each kind of connection, and returns the error codes.
    async fn call_both(broker: impl Fn() -> SocketAddr) -> [Result<i16, ClientError>; 2] {
        let request = ApiVersionsRequest::default();
        let blocking = Connection::open(broker(), "test", LONG)
            .and_then(|mut connection| connection.call(0, &request, LONG));
        let on_tokio = match AsyncConnection::open(&broker().to_string(), "test", LONG).await {
            Ok(mut connection) => connection.call(0, &request, LONG).await,
            Err(error) => Err(error),
        };
        [blocking, on_tokio].map(|response| Ok(response?.error_code))
    }

    #[tokio::test]
    async fn a_rejection_is_a_response() {
        for result in call_both(|| broker(b"\0\0\0\x0a\0\0\0\x01\0\x23\0\0\0\0", true)).await {
            assert_eq!(result.unwrap(), 35);
        }
    }

    #[tokio::test]
    async fn a_disconnect_and_a_closed_port_are_distinguished() {
        for result in call_both(|| broker(b"\0\0", false)).await {
            assert!(matches!(result, Err(ClientError::Disconnected(_))));
        }
        let closed = || {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            listener.local_addr().unwrap()
        };
        for result in call_both(closed).await {
            assert!(matches!(result, Err(ClientError::NotSent(_))));
        }
    }

    #[test]
    fn a_timeout_leaves_the_outcome_unknown_only_after_the_first_byte() {
        let request = ApiVersionsRequest::default();
        let mut connection = Connection::open(broker(b"", true), "test", LONG).unwrap();
        let unsent = connection.call(0, &request, Duration::ZERO);
        assert!(matches!(unsent, Err(ClientError::NotSent(_))));
        let in_flight = connection.send(0, &request, Instant::now() + LONG).unwrap();
        let unknown = connection.receive(in_flight, Instant::now() + SHORT);
        assert!(matches!(unknown, Err(ClientError::Timeout)));
    }

    #[tokio::test]
    async fn a_wrong_correlation_id_or_length_is_invalid() {
        let responses: [&[u8]; 3] = [
            b"\0\0\0\x0a\0\0\0\x09\0\0\0\0\0\0",
            b"\xff\xff\xff\xff",
            b"HTTP/1.1 400 Bad Request\r\n",
        ];
        for response in responses {
            for result in call_both(|| broker(response, true)).await {
                assert!(matches!(result, Err(ClientError::InvalidResponse(_))));
            }
        }
    }
}
