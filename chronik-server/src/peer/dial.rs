//! The outgoing connection to a peer on one lane: connects, keeps it alive and reconnects.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::LogCode;
use chronik_security::tls::{AsyncStream, TlsError, explain, starts_tls_record};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::http::uri::{PathAndQuery, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::{Code, Request, Status, Streaming};
use tower_service::Service;
use tracing::{debug, error, info, warn};

use super::backoff::Backoff;
use super::codec::{FrameCodec, Received};
use super::frame::{Hello, NodeHeartbeat, NodeIdentity, PeerFrame, RequestBody};
use super::limits::{
    BULK_PING, BULK_TIMEOUT, CALL_BYTES, CONTROL_TIMEOUT_FACTOR, FAILED_DIALS, PADDING_BYTES,
    PADDING_INTERVAL, REDIAL_AFTER_REFUSAL, STREAM_WINDOW_BYTES,
};
use super::link::{ConnectFailure, Link};
use super::liveness::{Liveness, LivenessSignal};
use super::resolver::{Resolver, Unresolved};
use super::security::{Certificate, certified_id};
use super::transport::Shared;
use super::{Lane, LaneId};
use crate::tls::{Port, Trust};

/// The gRPC method of a lane.
pub(super) const PATH: &str = "/chronik.peer.v1.Peer/Stream";

/// The gRPC method that needs no hello, and so no node id.
pub(super) const DESCRIBE_PATH: &str = "/chronik.peer.v1.Peer/Describe";
const DESCRIPTION_BYTES: usize = 1 << 20;

/// Frame overhead on top of the body of a call.
const FRAME_OVERHEAD_BYTES: usize = 4096;

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    Unresolved(#[from] Unresolved),
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    #[error("connecting timed out after {0:?}")]
    TimedOut(Duration),
    /// The peer's machine accepted the connection, but the TLS handshake or the hello was not completed.
    #[error("the handshake timed out after {0:?}; one of the two nodes may be overloaded")]
    HandshakeTimedOut(Duration),
    #[error("the connection failed: {0}")]
    Http(#[from] hyper::Error),
    #[error("invalid address: {0}")]
    Address(#[from] hyper::http::uri::InvalidUri),
    #[error("gRPC stream failed: {0}")]
    Stream(Status),
    /// Retrying does not help until an operator fixes the mismatch.
    #[error("{0}")]
    Mismatch(String, Option<LogCode>),
    /// The same for certificates and TLS settings.
    #[error("TLS: {0}")]
    Tls(String),
    /// The peer has refused a frame of this node, or this node a response of the peer.
    #[error("a frame was too large: {0}")]
    Oversized(String),
    #[error("its certificate is refused since the reload: {0}")]
    Untrusted(TlsError),
    #[error("the peer closed the stream")]
    Ended,
    #[error("no heartbeat response for {0:?}")]
    HeartbeatTimeout(Duration),
    /// The peer responded to something small, but not to something that needs a packet of the largest size.
    #[error("no response to a large packet")]
    LargePacketLost,
    #[error("the control connection was closed")]
    ControlLaneClosed,
    #[error("received an unexpected frame")]
    Unexpected,
}

/// Why the node at an address has not described itself. Each variant has the cause for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DescribeError {
    /// Its machine refuses the connection, or its name has no address.
    #[error("{0}")]
    NotRunning(String),
    /// Its machine does not respond.
    #[error("{0}")]
    Unreachable(String),
    /// A node may be running there, but it is paused or slow, or one side refuses the other's certificate.
    #[error("{0}")]
    Inconclusive(String),
}

/// Connects, serves the connection until it ends, and begins again.
pub(super) async fn keep_connected(shared: &Shared, link: &Link, lane: LaneId) {
    let mut backoff = Backoff::new(shared.options().limits.backoff_max);
    let mut log = ConnectionLog::default();
    let mut large_packets_lost: u32 = 0;
    let mut slow_handshakes: u32 = 0;
    loop {
        // Created before the attempt, so that a peer that appears during it is not missed.
        let peer_appeared = link.next_contact();

        if lane == LaneId::CONTROL {
            link.signal(LivenessSignal::Dialing);
        }

        let allowed = shared.options().limits.dial_timeout(slow_handshakes);
        let error = match connect(shared, link, lane, allowed).await {
            Ok(connection) => {
                backoff.reset();
                log.connected(link, lane);
                let ended = serve(shared, link, lane, connection).await;
                log.on_disconnect(link, lane, &ended);
                on_disconnect(shared, link, lane);
                ended
            }
            Err(failed) => {
                log.failed(link, lane, &failed);
                if lane == LaneId::CONTROL {
                    link.signal(LivenessSignal::DialFailed);
                }
                failed
            }
        };

        slow_handshakes = match error {
            DialError::HandshakeTimedOut(_) => slow_handshakes.saturating_add(1),
            _ => 0,
        };
        if lane == LaneId::CONTROL {
            large_packets_lost = match error {
                DialError::LargePacketLost => large_packets_lost.saturating_add(1),
                _ => 0,
            };
            record_failure(shared, link, &error, large_packets_lost);
        }

        let mut delay = backoff.next();
        let is_refused = matches!(&error, DialError::Connect(cause) if cause.kind() == io::ErrorKind::ConnectionRefused);
        if lane == LaneId::CONTROL && is_refused {
            delay = delay.min(REDIAL_AFTER_REFUSAL);
        }

        tokio::select! {
            () = sleep(delay) => {}
            () = peer_appeared => {}
        }
    }
}

/// Remembers for operators why the control lane has no connection. `large_packets_lost` counts the attempts in a row
/// that have failed at a large packet: one alone may be a peer that has stopped at that moment.
fn record_failure(shared: &Shared, link: &Link, error: &DialError, large_packets_lost: u32) {
    let failure = match error {
        DialError::Tls(_) => {
            let failures = &shared.options().metrics.peer.tls_failures;
            failures.at(link.label()).increment();
            Some(ConnectFailure::Tls(error.to_string()))
        }
        DialError::Unresolved(_) => Some(ConnectFailure::Unresolved(error.to_string())),
        DialError::Mismatch(..) => Some(ConnectFailure::Mismatch(error.to_string())),
        _ if large_packets_lost >= FAILED_DIALS => Some(ConnectFailure::LargePacketsLost),
        _ => None,
    };

    let has_changed = link.set_connect_failure(failure.clone());
    if has_changed && failure == Some(ConnectFailure::LargePacketsLost) {
        let peer = link.node().0;
        warn!(
            code = LogCode::LargePacketsLost.name(),
            peer,
            "small packets reach node {peer} and return, but large ones are lost; it counts as unreachable until the MTU of both machines fits the network between them"
        );
    }
}

/// A stream that completed the hello exchange in both directions.
struct Connection {
    incoming: Streaming<Received>,
    socket: Socket,
}

/// The connection below a gRPC client.
struct Socket {
    certificate: Certificate,
    trust: Trust,
    /// Drives HTTP/2; dropping it ends the connection.
    _driver: JoinSet<()>,
}

/// Where a peer is dialed.
struct Target<'a> {
    /// `HOST:PORT`.
    address: &'a str,
    resolved: Vec<SocketAddr>,
    /// Set once its machine has accepted the TCP connection.
    has_accepted: AtomicBool,
    /// Set while a TLS handshake with it is in progress.
    is_in_handshake: AtomicBool,
}

impl Target<'_> {
    async fn resolve<'a>(
        resolver: &Resolver,
        address: &'a str,
        max_wait: Duration,
    ) -> Result<Target<'a>, DialError> {
        Ok(Target {
            address,
            resolved: resolver.resolve(address, max_wait).await?,
            has_accepted: AtomicBool::new(false),
            is_in_handshake: AtomicBool::new(false),
        })
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        TcpStream::connect(&self.resolved[..]).await
    }

    /// Returns when the peer's machine does not accept a TCP connection in time: that of the attempt, or one of those
    /// that are opened here while the attempt lasts. The kernel accepts them however busy the process is.
    async fn await_unreachable(&self, connect_timeout: Duration) {
        sleep(connect_timeout).await;
        if !self.has_accepted.load(Ordering::Relaxed) {
            return;
        }

        while let Ok(Ok(tcp)) = timeout(connect_timeout, self.connect()).await {
            drop(tcp);
            sleep(connect_timeout).await;
        }
    }

    /// Whether the TLS port responds to a small probe, but not to a large one that was sent earlier. Neither needs any
    /// cryptography, so a node that is merely slow responds to both or to none.
    async fn loses_large_packets(&self, max_wait: Duration) -> bool {
        let Ok(Ok(mut large)) = timeout(max_wait, self.send_probes()).await else {
            return false;
        };
        timeout(max_wait, large.read_u8()).await.is_err()
    }

    /// Returns the connection of the large probe, once the small one has got its response.
    async fn send_probes(&self) -> io::Result<TcpStream> {
        let mut large = self.connect().await?;
        large.write_all(&Port::probe(PADDING_BYTES as u16)).await?;

        let mut small = self.connect().await?;
        small.write_all(&Port::probe(0)).await?;
        small.read_u8().await?;
        Ok(large)
    }
}

/// The attempt may take the time `allowed` only while the peer's machine is reachable. So a long attempt outlasts
/// neither a network partition nor the replacement of that machine, which `cluster::bootstrap` relies on.
async fn connect(
    shared: &Shared,
    link: &Link,
    lane: LaneId,
    allowed: Duration,
) -> Result<Connection, DialError> {
    let options = shared.options();
    let port = &options.security.port;
    let connect_timeout = options.limits.connect_timeout;
    let target = Target::resolve(
        shared.resolver(),
        &link.member().peer_address,
        connect_timeout,
    )
    .await?;

    let opening = Box::pin(open(shared, link, lane, &target));
    let result = tokio::select! {
        biased;
        result = attempt(port, &target, allowed, opening) => result,
        () = target.await_unreachable(connect_timeout) => return Err(DialError::TimedOut(connect_timeout)),
    };

    let has_timed_out = matches!(result, Err(DialError::TimedOut(_)));
    if !has_timed_out || !target.has_accepted.load(Ordering::Relaxed) {
        return result;
    }

    // Certificates can fill a packet, so with TLS a wrong MTU may stop a connection before its first padding frame.
    let is_stuck_in_tls = target.is_in_handshake.load(Ordering::Relaxed);
    if is_stuck_in_tls && target.loses_large_packets(connect_timeout).await {
        return Err(DialError::LargePacketLost);
    }
    Err(DialError::HandshakeTimedOut(allowed))
}

/// Bounds an attempt to connect, the TLS handshake included, and finds out whether it failed for lack of TLS.
async fn attempt<T>(
    port: &Port,
    target: &Target<'_>,
    deadline: Duration,
    connect: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    let explained = async {
        let error = match connect.await {
            Ok(connected) => return Ok(connected),
            Err(error) => error,
        };
        let is_unexplained = matches!(error, DialError::Http(_) | DialError::Stream(_));
        if is_unexplained && !port.dials_tls() && expects_tls(target).await.unwrap_or(false) {
            let cause = "the other side requires TLS, but this node dials in plaintext; give it a certificate and set `peer.tls` to `prefer` or `require`";
            return Err(DialError::Tls(cause.to_owned()));
        }
        Err(error)
    };
    let result = timeout(deadline, explained).await;
    result.unwrap_or(Err(DialError::TimedOut(deadline)))
}

/// Sends a few bytes of plaintext and reads the response. A port that requires TLS responds with an alert, which the
/// HTTP/2 library does not show.
async fn expects_tls(target: &Target<'_>) -> io::Result<bool> {
    let mut tcp = target.connect().await?;
    tcp.write_all(b"PRI * HTTP/2.0\r\n").await?;
    Ok(starts_tls_record(&tcp.read_u16().await?.to_be_bytes()))
}

/// Asks the node at an address to describe itself, on a connection of its own.
pub(super) async fn describe(
    resolver: &Resolver,
    port: &Port,
    address: &str,
    deadline: Duration,
) -> Result<(Bytes, Certificate), DescribeError> {
    let target = Target::resolve(resolver, address, deadline).await;
    let target = target.map_err(classify_unaccepted)?;

    let request = Box::pin(request_description(port, &target));
    let error = match attempt(port, &target, deadline, request).await {
        Ok(response) => return Ok(response),
        Err(error) => error,
    };
    if !target.has_accepted.load(Ordering::Relaxed) {
        return Err(classify_unaccepted(error));
    }

    let cause = match error {
        DialError::Stream(status) if status.code() == Code::Unimplemented => {
            "this is not the peer port of a node".to_owned()
        }
        DialError::TimedOut(_) => DialError::HandshakeTimedOut(deadline).to_string(),
        error => error.to_string(),
    };
    Err(DescribeError::Inconclusive(cause))
}

/// Classifies the failure of an attempt in which no TCP connection was accepted.
fn classify_unaccepted(error: DialError) -> DescribeError {
    let cause = error.to_string();
    match error {
        DialError::Unresolved(name) if name.is_pending() => DescribeError::Inconclusive(cause),
        DialError::Unresolved(_) => DescribeError::NotRunning(cause),
        DialError::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            DescribeError::NotRunning(cause)
        }
        _ => DescribeError::Unreachable(cause),
    }
}

async fn request_description(
    port: &Port,
    target: &Target<'_>,
) -> Result<(Bytes, Certificate), DialError> {
    let (mut client, socket) = open_client(port, target, None, DESCRIPTION_BYTES).await?;
    let request = Request::new(PeerFrame::Request {
        id: 0,
        payload: RequestBody::Identity,
    });
    let path = PathAndQuery::from_static(DESCRIBE_PATH);
    let response = client.unary(request, path, FrameCodec).await;
    match response.map_err(DialError::Stream)?.into_inner().frame {
        PeerFrame::Response {
            outcome: Ok(description),
            ..
        } => Ok((description, socket.certificate)),
        _ => Err(DialError::Unexpected),
    }
}

/// With TLS, the other side must be this node, or without an id any node of the cluster.
async fn open_client(
    port: &Port,
    target: &Target<'_>,
    node: Option<u32>,
    max_frame_bytes: usize,
) -> Result<(Grpc<Requests>, Socket), DialError> {
    let tcp = target.connect().await.map_err(DialError::Connect)?;
    tcp.set_nodelay(true).map_err(DialError::Connect)?;
    target.has_accepted.store(true, Ordering::Relaxed);

    target
        .is_in_handshake
        .store(port.dials_tls(), Ordering::Relaxed);
    let (mut stream, trust) = port.connect(tcp, node).await.map_err(classify_handshake)?;
    if let AsyncStream::Tls(tls) = &mut stream {
        // In TLS 1.3 the verdict on this side's certificate follows the handshake: an alert, or the HTTP/2 settings.
        tls.fill_buf().await.map_err(classify_handshake)?;
    }
    target.is_in_handshake.store(false, Ordering::Relaxed);

    let certificate = Certificate::of(&stream, port);
    let (requests, connection) = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(STREAM_WINDOW_BYTES)
        .handshake(TokioIo::new(stream))
        .await?;
    let mut driver = JoinSet::new();
    driver.spawn(async {
        if let Err(error) = connection.await {
            debug!(%error, "a connection to a peer ended");
        }
    });

    let origin: Uri = format!("http://{}", target.address).parse()?;
    let mut client =
        Grpc::with_origin(Requests(requests), origin).max_decoding_message_size(max_frame_bytes);
    client.ready().await?;

    let socket = Socket {
        certificate,
        trust,
        _driver: driver,
    };
    Ok((client, socket))
}

async fn open(
    shared: &Shared,
    link: &Link,
    lane: LaneId,
    target: &Target<'_>,
) -> Result<Connection, DialError> {
    let port = &shared.options().security.port;
    let node = Some(certified_id(link.node()).map_err(|why| DialError::Mismatch(why, None))?);
    let (mut client, socket) =
        open_client(port, target, node, CALL_BYTES + FRAME_OVERHEAD_BYTES).await?;
    let metrics = &shared.options().metrics;
    let hello = Hello::new(
        lane,
        link.node(),
        shared.identity(),
        &shared.options().peer_address,
    );
    let outgoing = link.outbox(lane).connect(hello, link.label(), metrics);
    let response = client
        .streaming(
            Request::new(outgoing),
            PathAndQuery::from_static(PATH),
            FrameCodec,
        )
        .await
        .map_err(classify_status)?;
    let mut incoming = response.into_inner();
    let first = incoming.message().await.map_err(classify_status)?;
    let Some(Received {
        frame: PeerFrame::Hello(hello),
        ..
    }) = first
    else {
        return Err(DialError::Unexpected);
    };
    if let Some(mismatch) = hello.mismatch(&shared.identity()) {
        let code = hello.identity.mismatch_code(&shared.identity());
        return Err(DialError::Mismatch(mismatch, code));
    }

    link.set_dialed_boot(hello.identity.boot);
    Ok(Connection { incoming, socket })
}

/// Sends pings and handles responses until the connection fails.
///
/// Heartbeats and votes are small, and get through a network that drops large packets, as one with a wrong MTU does. A
/// node there would win elections and never commit. Padding on the control lane makes such a node unreachable instead.
async fn serve(
    shared: &Shared,
    link: &Link,
    lane: LaneId,
    mut connection: Connection,
) -> DialError {
    let (ping, _) = heartbeat_timing(shared, link, lane);
    let mut control_closed = link.subscribe_control_closed();
    let mut pings = interval(ping);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut last_response = Instant::now();
    let mut padding_due = Instant::now();
    let mut has_response = false;
    loop {
        tokio::select! {
            received = connection.incoming.message() => {
                match received.map(|received| received.map(|received| received.frame)) {
                    Ok(Some(PeerFrame::Pong(heartbeat))) => {
                        last_response = Instant::now();
                        if lane == LaneId::CONTROL && !has_response {
                            link.set_connect_failure(None);
                        }
                        has_response = true;
                        if let Err(mismatch) = handle_pong(shared, link, lane, &heartbeat) {
                            return mismatch;
                        }
                    }
                    Ok(Some(PeerFrame::Response { id, outcome })) => link.calls().complete(id, outcome),
                    Ok(Some(PeerFrame::Padding)) => {}
                    Ok(Some(_)) => return DialError::Unexpected,
                    Ok(None) => return DialError::Ended,
                    Err(status) => return classify_status(status),
                }
            }
            _ = pings.tick() => {
                // The peer's zone may become known after it has connected.
                let (_, response_timeout) = heartbeat_timing(shared, link, lane);
                if last_response.elapsed() >= response_timeout {
                    // The hello got its response, and only the padding came between it and the first ping.
                    if lane == LaneId::CONTROL && !has_response {
                        return DialError::LargePacketLost;
                    }
                    return DialError::HeartbeatTimeout(response_timeout);
                }

                if lane == LaneId::CONTROL && Instant::now() >= padding_due {
                    padding_due = Instant::now() + PADDING_INTERVAL;
                    link.outbox(lane).push_urgent(PeerFrame::Padding);
                }
                link.outbox(lane).push_urgent(PeerFrame::Ping(shared.heartbeat(shared.now_us())));
            }
            error = connection.socket.trust.lost() => return DialError::Untrusted(error),
            _ = control_closed.changed(), if lane != LaneId::CONTROL => return DialError::ControlLaneClosed,
        }
    }
}

/// Returns the ping interval, and the timeout after which a silent connection is closed.
fn heartbeat_timing(shared: &Shared, link: &Link, lane: LaneId) -> (Duration, Duration) {
    match lane.kind() {
        Lane::Control => (
            shared.options().heartbeat_interval,
            shared.failure_timeout(link.node()) * CONTROL_TIMEOUT_FACTOR,
        ),
        Lane::Bulk => (BULK_PING, BULK_TIMEOUT),
    }
}

fn handle_pong(
    shared: &Shared,
    link: &Link,
    lane: LaneId,
    heartbeat: &NodeHeartbeat,
) -> Result<(), DialError> {
    check_identity(&heartbeat.identity, link, shared).map_err(|why| {
        DialError::Mismatch(why, heartbeat.identity.mismatch_code(&shared.identity()))
    })?;
    if lane == LaneId::CONTROL {
        let round_trip_us = shared.now_us().saturating_sub(heartbeat.echo);
        let round_trips = shared.options().metrics.peer.round_trip.at(link.label());
        let round_trip = Duration::from_micros(round_trip_us);
        round_trips.observe(round_trip);

        if let Some(report) = heartbeat.report
            && let Some(sent_at) = Instant::now().checked_sub(round_trip)
        {
            shared.inbox().peer_report(link.node(), report, sent_at);
        }

        link.signal(LivenessSignal::Responded);
        link.signal(LivenessSignal::NodeHeartbeat {
            boot: heartbeat.identity.boot,
            condition: shared.assess_heartbeat(link, heartbeat),
        });
    }

    Ok(())
}

fn check_identity(remote: &NodeIdentity, link: &Link, shared: &Shared) -> Result<(), String> {
    if remote.node != link.node() {
        return Err(format!(
            "node {} was expected at {}, but node {} listens there; check `cluster.peers`",
            link.node(),
            link.member().peer_address,
            remote.node
        ));
    }
    remote.mismatch(&shared.identity()).map_or(Ok(()), Err)
}

/// Drops everything in flight and notifies the components that depend on it.
fn on_disconnect(shared: &Shared, link: &Link, lane: LaneId) {
    link.outbox(lane).disconnect();
    link.drop_queued(lane, shared);
    if lane == LaneId::CONTROL {
        link.signal(LivenessSignal::Broken);
        link.notify_control_closed();
    }
    let reconnects = shared.options().metrics.peer.disconnects.at(link.label());
    reconnects.increment();
    shared.inbox().liveness(Liveness::Unreachable(link.node()));
}

fn classify_handshake(error: io::Error) -> DialError {
    match explain(&error) {
        Some(cause) => DialError::Tls(cause),
        // The port has explained it already.
        None if error.kind() == io::ErrorKind::Other => DialError::Tls(error.to_string()),
        None => DialError::Connect(error),
    }
}

fn classify_status(status: Status) -> DialError {
    match status.code() {
        Code::FailedPrecondition => {
            let code = str::from_utf8(status.details())
                .ok()
                .and_then(LogCode::from_name);
            DialError::Mismatch(status.message().to_owned(), code)
        }
        Code::PermissionDenied => DialError::Tls(status.message().to_owned()),
        Code::OutOfRange => DialError::Oversized(status.message().to_owned()),
        _ => DialError::Stream(status),
    }
}

/// Logs a failure once instead of at every attempt.
#[derive(Default)]
struct ConnectionLog {
    is_failing: bool,
    mismatch: String,
}

impl ConnectionLog {
    fn connected(&mut self, link: &Link, lane: LaneId) {
        *self = Self::default();
        info!(peer = link.node().0, address = %link.member().peer_address, ?lane, "connected to peer");
    }

    /// The failure detector decides whether a broken connection matters.
    fn on_disconnect(&mut self, link: &Link, lane: LaneId, error: &DialError) {
        match error {
            DialError::Mismatch(..) => self.failed(link, lane, error),
            DialError::Oversized(_) => error!(
                peer = link.node().0,
                ?lane,
                "connection to peer lost: {error}"
            ),
            _ => info!(
                peer = link.node().0,
                ?lane,
                "connection to peer lost: {error}"
            ),
        }
    }

    fn failed(&mut self, link: &Link, lane: LaneId, error: &DialError) {
        let peer = link.node().0;
        let address = &link.member().peer_address;
        match error {
            DialError::Mismatch(text, _) | DialError::Tls(text) if *text != self.mismatch => {
                self.mismatch.clone_from(text);
                let code = match error {
                    DialError::Mismatch(_, Some(code)) => Some(code.name()),
                    _ => None,
                };
                error!(code, peer, %address, "cannot connect to peer: {error}");
            }
            error if lane == LaneId::CONTROL && !self.is_failing => {
                info!(peer, %address, "peer is unreachable: {error}; retrying");
            }
            error => debug!(peer, %address, ?lane, "peer is unreachable: {error}"),
        }

        self.is_failing = true;
    }
}

/// The sending half of an HTTP/2 connection as a service that a gRPC client can use.
struct Requests(SendRequest<Body>);

impl Service<hyper::Request<Body>> for Requests {
    type Response = hyper::Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: hyper::Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}
