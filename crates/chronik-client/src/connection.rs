//! The blocking and the async connection to one broker; no other code opens a Kafka connection.
//!
//! After an error a connection must be dropped: the late response to the failed request may still arrive on it.
//!
//! A SASL session that nears its end is renewed before the next request that has none in flight before it.

use std::fmt::Display;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chronik_security::credentials::Connector;
use chronik_security::tls::{self, AsyncStream, Stream};
use kafka_protocol::protocol::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::codec::{Codec, InFlight, LENGTH_BYTES, response_buffer};
use crate::error::ClientError;
use crate::login::Login;

/// A blocking connection. It uses no other thread, so its socket is in the caller's network namespace.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    codec: Codec,
    connector: Connector,
    /// When to log in again.
    renewal: Option<Instant>,
    /// The response to the latest request was read.
    is_idle: bool,
}

/// A connection for tokio, with one request in flight.
#[derive(Debug)]
pub struct AsyncConnection {
    stream: AsyncStream,
    codec: Codec,
    connector: Connector,
    /// When to log in again.
    renewal: Option<Instant>,
}

impl Connection {
    /// Connects in plaintext.
    pub fn open(
        address: SocketAddr,
        client_id: &str,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        Self::open_with(address, client_id, timeout, &Connector::default())
    }

    /// Connects to `HOST:PORT` and logs in; the timeout covers both.
    pub fn open_with(
        address: impl Display,
        client_id: &str,
        timeout: Duration,
        connector: &Connector,
    ) -> Result<Self, ClientError> {
        let deadline = Instant::now() + timeout;
        let mut connection = Self {
            stream: connector.connect(&address.to_string(), timeout)?,
            codec: Codec::new(client_id),
            connector: connector.clone(),
            renewal: None,
            is_idle: true,
        };

        connection
            .log_in(deadline)
            .map_err(ClientError::during_login)?;
        Ok(connection)
    }

    /// Sets the credentials with which this connection logs in again before its session expires.
    pub fn replace_connector(&mut self, connector: Connector) {
        self.connector = connector;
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
        if self.is_idle && self.renewal.take_if(|at| *at <= Instant::now()).is_some() {
            self.log_in(deadline).map_err(ClientError::during_login)?;
        }
        let (frame, in_flight) = self.codec.encode(version, request)?;
        self.is_idle = false;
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
        self.is_idle = self.codec.is_latest(&in_flight);
        in_flight.decode_response(frame)
    }

    fn log_in(&mut self, deadline: Instant) -> Result<(), ClientError> {
        let Some(sasl) = &self.connector.credentials().sasl else {
            return Ok(());
        };

        let mut login = Login::start(sasl, self.connector.sasl_extensions())?;
        let in_flight = self.send(Login::VERSION, &login.handshake(), deadline)?;
        login.accept_handshake(&self.receive(in_flight, deadline)?)?;
        while let Some(request) = login.next_request() {
            let in_flight = self.send(Login::VERSION, &request, deadline)?;
            login.accept(&self.receive(in_flight, deadline)?)?;
        }

        self.renewal = login.renewal();
        Ok(())
    }

    fn write_all(&mut self, frame: &[u8], deadline: Instant) -> Result<(), ClientError> {
        self.stream.set_deadline(deadline);
        let mut written = 0;
        while written < frame.len() {
            match self.stream.write(&frame[written..]) {
                Ok(0) => return Err(classify(written > 0, io::ErrorKind::WriteZero.into())),
                Ok(count) => written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(classify(written > 0, error)),
            }
        }

        self.stream.flush().map_err(|error| classify(true, error))
    }

    fn read_exact(&mut self, buffer: &mut [u8], deadline: Instant) -> Result<(), ClientError> {
        self.stream.set_deadline(deadline);
        self.stream
            .read_exact(buffer)
            .map_err(|error| classify(true, error))
    }
}

impl AsyncConnection {
    /// Connects to `HOST:PORT` in plaintext.
    pub async fn open(
        address: &str,
        client_id: &str,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        Self::open_with(address, client_id, timeout, &Connector::default()).await
    }

    /// Connects to `HOST:PORT` and logs in; the timeout applies to each of the two.
    pub async fn open_with(
        address: &str,
        client_id: &str,
        timeout: Duration,
        connector: &Connector,
    ) -> Result<Self, ClientError> {
        let mut connection = Self {
            stream: connector.connect_async(address, &[], timeout).await?,
            codec: Codec::new(client_id),
            connector: connector.clone(),
            renewal: None,
        };
        connection.log_in(timeout).await?;
        Ok(connection)
    }

    /// Sends a request and waits for its response; the timeout covers both. Every I/O error counts as an unknown
    /// outcome.
    pub async fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        mut timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let now = Instant::now();
        if self.renewal.is_some_and(|at| at <= now) {
            self.log_in(timeout).await?;
            timeout = timeout.saturating_sub(now.elapsed());
        }
        let response = tokio::time::timeout(timeout, self.exchange(version, request)).await;
        response.unwrap_or(Err(ClientError::Timeout))
    }

    async fn log_in(&mut self, timeout: Duration) -> Result<(), ClientError> {
        let Some(sasl) = &self.connector.credentials().sasl else {
            return Ok(());
        };

        let mut login = Login::start(sasl, self.connector.sasl_extensions())?;
        // Boxed, so that it does not add to the future of every call.
        let exchanges = Box::pin(async move {
            let response = self.exchange(Login::VERSION, &login.handshake()).await?;
            login.accept_handshake(&response)?;
            while let Some(request) = login.next_request() {
                let response = self.exchange(Login::VERSION, &request).await?;
                login.accept(&response)?;
            }
            self.renewal = login.renewal();
            Ok(())
        });
        let outcome = tokio::time::timeout(timeout, exchanges).await;
        outcome
            .unwrap_or(Err(ClientError::Timeout))
            .map_err(ClientError::during_login)
    }

    async fn exchange<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let (request, in_flight) = self.codec.encode(version, request)?;
        let lost = |error| classify(true, error);
        self.stream.write_all(&request).await.map_err(lost)?;
        self.stream.flush().await.map_err(lost)?;
        let mut length = [0; LENGTH_BYTES];
        self.stream.read_exact(&mut length).await.map_err(lost)?;
        let mut frame = response_buffer(length)?;
        self.stream.read_exact(&mut frame).await.map_err(lost)?;
        in_flight.decode_response(frame)
    }
}

fn classify(has_written: bool, error: io::Error) -> ClientError {
    if let Some(explanation) = tls::explain(&error) {
        return ClientError::Tls(explanation);
    }
    match error.kind() {
        _ if !has_written => ClientError::NotSent(error),
        io::ErrorKind::TimedOut => ClientError::Timeout,
        // Without the advice to programmers that TLS adds.
        kind @ io::ErrorKind::UnexpectedEof => ClientError::Disconnected(kind.into()),
        _ => ClientError::Disconnected(error),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use bytes::Bytes;
    use chronik_security::credentials::{Credentials, Sasl};
    use chronik_security::scram::{ClientFirst, Hash, Record};
    use kafka_protocol::messages::{
        ApiVersionsRequest, RequestHeader, SaslAuthenticateRequest, SaslAuthenticateResponse,
        SaslHandshakeRequest,
    };
    use kafka_protocol::protocol::{Decodable, Encodable};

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

    /// A broker with the password "right" and sessions of a millisecond. The error code of its ApiVersions responses is
    /// the number of logins so far.
    fn scram_broker() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut length = [0; LENGTH_BYTES];
            let mut exchange = None;
            let mut logins = 0;
            while stream.read_exact(&mut length).is_ok() {
                let mut frame = response_buffer(length).unwrap();
                stream.read_exact(&mut frame).unwrap();
                let mut frame = Bytes::from(frame);
                let header = RequestHeader::decode(&mut frame, 1).unwrap();
                let mut response = header.correlation_id.to_be_bytes().to_vec();
                match header.request_api_key {
                    SaslHandshakeRequest::KEY => response.extend([0; 6]),
                    ApiVersionsRequest::KEY => response.extend([0, logins, 0, 0, 0, 0]),
                    _ => {
                        let message = SaslAuthenticateRequest::decode(&mut frame, 1)
                            .unwrap()
                            .auth_bytes;
                        let reply = match exchange.take() {
                            None => {
                                let record =
                                    Record::from_password(Hash::Sha256, &"right".into(), 4096)
                                        .unwrap();
                                let (server, reply) =
                                    ClientFirst::parse(&message).unwrap().challenge(record);
                                exchange = Some(server);
                                Ok(reply)
                            }
                            Some(server) => server.finish(&message).inspect(|_| logins += 1),
                        };

                        let body = SaslAuthenticateResponse::default()
                            .with_error_code(if reply.is_ok() { 0 } else { 58 })
                            .with_auth_bytes(reply.unwrap_or_default().into())
                            .with_session_lifetime_ms(1);
                        body.encode(&mut response, 1).unwrap();
                    }
                }

                let length = (response.len() as u32).to_be_bytes();
                stream
                    .write_all(&[&length[..], &response].concat())
                    .unwrap();
            }
        });
        address
    }

    /// 85 % of one millisecond is rounded down to none, so a renewal is always due.
    #[tokio::test]
    async fn a_session_is_renewed_when_nothing_is_in_flight() {
        let with_password = |password: &str| {
            let sasl = Some(Sasl::scram("alice", password.into()));
            Connector::new(Credentials { tls: None, sasl }).unwrap()
        };
        let refused = Connection::open_with(scram_broker(), "test", LONG, &with_password("wrong"));
        assert!(matches!(refused, Err(ClientError::Authentication(_))));

        let request = ApiVersionsRequest::default();
        let right = with_password("right");
        let mut blocking = Connection::open_with(scram_broker(), "test", LONG, &right).unwrap();
        let deadline = Instant::now() + LONG;
        for in_flight in [(); 2].map(|()| blocking.send(0, &request, deadline).unwrap()) {
            assert_eq!(blocking.receive(in_flight, deadline).unwrap().error_code, 2);
        }

        assert_eq!(blocking.call(0, &request, LONG).unwrap().error_code, 3);
        let address = scram_broker().to_string();
        let mut on_tokio = AsyncConnection::open_with(&address, "test", LONG, &right)
            .await
            .unwrap();
        assert_eq!(
            on_tokio.call(0, &request, LONG).await.unwrap().error_code,
            2
        );
    }

    #[tokio::test]
    async fn a_tls_alert_is_recognised() {
        for result in call_both(|| broker(b"\x15\x03\x03\0\x02\x02\x32", true)).await {
            assert!(matches!(result, Err(ClientError::Tls(_))));
        }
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
