//! Incoming connections from other nodes: the handshake and the frames they send.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use chronik_admin::LogCode;
use chronik_core::discovery::ForeignNode;
use chronik_core::ids::NodeId;
use chronik_security::tls::{AsyncStream, starts_tls_record};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::server::{Grpc, StreamingService, UnaryService};
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, error, info};

use super::codec::{FrameCodec, Received};
use super::dial::{DESCRIBE_PATH, PATH};
use super::frame::{Condition, Hello, NodeHeartbeat, NodeIdentity, PeerFrame, RequestBody};
use super::limits::{
    CALLS_SERVED, CONNECTION_WINDOW_BYTES, HTTP2_FRAME_BYTES, REJECTION_FLUSH, RESPONSES,
    STREAM_IDLE, STREAM_WINDOW_BYTES,
};
use super::liveness::LivenessSignal;
use super::movable::MovableStream;
use super::security::Certificate;
use super::transport::Shared;
use super::{GroupMessage, LaneId, Origin};
use crate::accept::Activity;
use crate::config::TlsMode;
use crate::telemetry::metrics::{PeerNode, PeerRefusal};
use crate::tls::Trust;

/// The other side of an incoming connection.
struct Caller {
    address: SocketAddr,
    certificate: Certificate,
    activity: Activity,
}

/// Serves one connection, which carries one stream and closes when that stream ends.
pub(super) async fn connection(
    shared: Arc<Shared>,
    tcp: TcpStream,
    address: SocketAddr,
    activity: Activity,
) {
    let Some((stream, trust)) = accept_connection(&shared, tcp, address).await else {
        return;
    };

    // Only a node completes the handshake, and strangers must not evict it.
    let _authenticated = if stream.is_tls() {
        Some(activity.mark_busy())
    } else {
        None
    };
    let security = &shared.options().security;
    let caller = Arc::new(Caller {
        address,
        certificate: Certificate::of(&stream, &security.port),
        activity,
    });
    let (phase, mut phases) = watch::channel(Phase::Connected);
    let (stream, has_moved) = MovableStream::new(stream);
    let mut serving = Box::pin(serve_http(shared.clone(), stream, trust, caller, phase));
    tokio::select! {
        () = &mut serving => return,
        _ = phases.wait_for(|phase| *phase == Phase::Bulk) => {}
    }

    let moved = async move {
        has_moved.store(true, Ordering::Relaxed);
        serving.await;
    };
    security.run_bulk(moved).await;
}

/// Completes the TLS handshake, if there is one.
async fn accept_connection(
    shared: &Shared,
    tcp: TcpStream,
    address: SocketAddr,
) -> Option<(AsyncStream, Trust)> {
    if let Err(error) = tcp.set_nodelay(true) {
        debug!(%error, "cannot set TCP_NODELAY; closing the peer's connection");
        return None;
    }

    let options = shared.options();
    if options.security.port.mode() == TlsMode::Off {
        let mut first = [0; 2];
        let peeked = timeout(options.limits.handshake_timeout, tcp.peek(&mut first));
        peeked.await.ok()?.ok()?;
        // HTTP/2 closes it, with a response that tells the other side.
        if starts_tls_record(&first) {
            let event = "refused a TLS connection, because `peer.tls` is off on this node; give it a certificate and set `peer.tls`";
            shared
                .refusals()
                .warn(PeerRefusal::Connection, address, event);
        }
    }

    options.security.port.accept(tcp, address).await
}

async fn serve_http(
    shared: Arc<Shared>,
    stream: MovableStream,
    mut trust: Trust,
    caller: Arc<Caller>,
    phase: watch::Sender<Phase>,
) {
    let mut phases = phase.subscribe();
    let address = caller.address;
    let hello_timeout = shared.options().limits.handshake_timeout;
    let service = service_fn(move |request| {
        handle_http(shared.clone(), phase.clone(), caller.clone(), request)
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .max_concurrent_streams(1)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => return log_end(ended),
        error = trust.lost() => {
            info!(%address, "closing a peer's connection after the reload: {error}");
            return;
        }
        () = end_of_stream(&mut phases, hello_timeout) => {}
    }
    connection.as_mut().graceful_shutdown();
    if let Ok(ended) = timeout(REJECTION_FLUSH, connection).await {
        log_end(ended);
    }
}

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Connected,
    Streaming,
    /// The stream is a bulk lane, which has a runtime of its own.
    Bulk,
    Ended,
}

/// Returns when the stream has ended, or when none came in time.
async fn end_of_stream(phases: &mut watch::Receiver<Phase>, hello_timeout: Duration) {
    let began = phases.wait_for(|phase| *phase != Phase::Connected);
    if timeout(hello_timeout, began).await.is_ok() {
        // The connection owns the sender, so the wait cannot fail before it ends.
        let _ = phases.wait_for(|phase| *phase == Phase::Ended).await;
    }
}

fn log_end(ended: Result<(), hyper::Error>) {
    if let Err(error) = ended {
        debug!(%error, "a peer's connection ended");
    }
}

async fn handle_http(
    shared: Arc<Shared>,
    phase: watch::Sender<Phase>,
    caller: Arc<Caller>,
    request: hyper::Request<Incoming>,
) -> Result<hyper::Response<Body>, Infallible> {
    if request.uri().path() == DESCRIBE_PATH {
        let mut grpc = Grpc::new(FrameCodec).max_decoding_message_size(DESCRIBE_REQUEST_BYTES);
        return Ok(grpc.unary(Describe(shared), request).await);
    }
    if request.uri().path() != PATH {
        let unknown = Status::unimplemented("this port is for the other nodes of the cluster");
        return Ok(unknown.into_http());
    }

    phase.send_replace(Phase::Streaming);
    let end = EndOfStream(phase);
    let mut grpc =
        Grpc::new(FrameCodec).max_decoding_message_size(shared.options().limits.frame_bytes);
    Ok(grpc
        .streaming(
            Handshake {
                shared,
                caller,
                end: Some(end),
            },
            request,
        )
        .await)
}

const DESCRIBE_REQUEST_BYTES: usize = 4096;

/// Responds to a node that knows only this node's address.
struct Describe(Arc<Shared>);

impl UnaryService<Received> for Describe {
    type Response = PeerFrame;
    type Future = std::future::Ready<Result<Response<PeerFrame>, Status>>;

    fn call(&mut self, _: Request<Received>) -> Self::Future {
        let outcome = Ok(self.0.inbox().describe());
        std::future::ready(Ok(Response::new(PeerFrame::Response { id: 0, outcome })))
    }
}

/// Signals on drop that the stream has ended, for any reason.
struct EndOfStream(watch::Sender<Phase>);

impl Drop for EndOfStream {
    fn drop(&mut self) {
        self.0.send_replace(Phase::Ended);
    }
}

/// Reads the hello frame and decides whether to accept the stream.
struct Handshake {
    shared: Arc<Shared>,
    caller: Arc<Caller>,
    end: Option<EndOfStream>,
}

impl StreamingService<Received> for Handshake {
    type Response = PeerFrame;
    type ResponseStream = Responses;
    type Future = BoxFuture<'static, Result<Response<Responses>, Status>>;

    fn call(&mut self, request: Request<Streaming<Received>>) -> Self::Future {
        let shared = self.shared.clone();
        let end = self.end.take();
        let frames = request.into_inner();
        accept_stream(shared, frames, self.caller.clone(), end).boxed()
    }
}

async fn accept_stream(
    shared: Arc<Shared>,
    mut frames: Streaming<Received>,
    caller: Arc<Caller>,
    end: Option<EndOfStream>,
) -> Result<Response<Responses>, Status> {
    let handshake_timeout = shared.options().limits.handshake_timeout;
    let first = timeout(handshake_timeout, frames.message())
        .await
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the hello frame"))??;
    let Some(Received {
        frame: PeerFrame::Hello(hello),
        ..
    }) = first
    else {
        return Err(Status::invalid_argument("the first frame is not a hello"));
    };

    let peer = hello.identity.node;
    let address = caller.address;
    // Before anything is changed or revealed.
    if let Err(cause) = caller.certificate.check(peer) {
        let event = format!("refused a connection that claims to be node {peer}: {cause}");
        shared
            .refusals()
            .warn(PeerRefusal::Connection, address, &event);
        let reason = format!("the other side does not accept this certificate for node {peer}");
        return Err(Status::permission_denied(reason));
    }

    let identity = shared.identity();
    track_foreign_node(&shared, &hello, &identity);
    if let Some(mismatch) = hello.mismatch(&identity) {
        let code = hello.identity.mismatch_code(&identity);
        return Err(reject_mismatch(&shared, peer, address, mismatch, code));
    }

    let superseded = shared.begin_stream(&hello);
    if let Some(link) = shared.link(peer) {
        link.peer_appeared();
    }

    let member_stream = shared.link(peer).map(|_| caller.activity.mark_busy());
    let security = &shared.options().security;
    let track = security.track_plaintext.as_ref();
    let plaintext = if caller.certificate.is_missing() {
        track.map(|track| track(address.ip()))
    } else {
        None
    };
    let runtime = if hello.lane == LaneId::CONTROL {
        None
    } else {
        security.bulk_runtime.clone()
    };
    if let (Some(_), Some(EndOfStream(phase))) = (&runtime, &end) {
        phase.send_replace(Phase::Bulk);
    }

    let (sender, responses) = mpsc::channel(RESPONSES);
    let reply = PeerFrame::Hello(Hello::new(
        hello.lane,
        peer,
        identity,
        &shared.options().peer_address,
    ));
    let _ = sender.try_send(Ok(reply));
    let mut reader_task = JoinSet::new();
    let reader = StreamReader {
        shared,
        peer: hello.identity,
        address,
        lane: hello.lane,
        responses: sender,
        calls: FuturesUnordered::new(),
    };

    let read = async move {
        // The stream ends when this does, also when it is aborted.
        let _held = (end, member_stream, plaintext);
        reader.run(frames, superseded).await;
    };
    reader_task.spawn_on(read, &runtime.unwrap_or_else(Handle::current));
    Ok(Response::new(Responses {
        responses,
        _reader_task: reader_task,
    }))
}

/// Remembers a sender that belongs to another cluster, and forgets one that no longer does.
fn track_foreign_node(shared: &Shared, hello: &Hello, own: &NodeIdentity) {
    let node = hello.identity.node;
    let Some(cluster) = hello.identity.foreign_cluster(own) else {
        return shared.foreign().forget(node, &hello.peer_address);
    };

    // A sender that expects another node here has only an outdated address.
    if hello.to == own.node {
        shared.foreign().record(ForeignNode {
            node,
            peer_address: hello.peer_address.clone(),
            cluster: cluster.clone(),
        });
    }
}

fn reject_mismatch(
    shared: &Shared,
    peer: NodeId,
    address: SocketAddr,
    mismatch: String,
    code: Option<LogCode>,
) -> Status {
    let code = code.map(LogCode::name);
    if shared
        .refusals()
        .count(PeerRefusal::Connection, address, &mismatch)
    {
        error!(code, peer = peer.0, %address, "rejected a peer's connection: {mismatch}");
    }

    // The other node logs the rejection under the same code.
    let details = code.unwrap_or_default().into();
    Status::with_details(tonic::Code::FailedPrecondition, mismatch, details)
}

/// The response half of a stream; dropping it stops the reader.
struct Responses {
    responses: mpsc::Receiver<Result<PeerFrame, Status>>,
    _reader_task: JoinSet<()>,
}

impl Stream for Responses {
    type Item = Result<PeerFrame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.responses.poll_recv(context)
    }
}

/// Reads one stream. Requests are handled here too, so that a stream is one task.
struct StreamReader {
    shared: Arc<Shared>,
    /// As of its last heartbeat.
    peer: NodeIdentity,
    address: SocketAddr,
    lane: LaneId,
    responses: mpsc::Sender<Result<PeerFrame, Status>>,
    calls: FuturesUnordered<BoxFuture<'static, PeerFrame>>,
}

/// The peer reads responses too slowly, or violated the protocol.
enum StreamError {
    SlowReader,
    Rejected(Status),
}

impl StreamReader {
    async fn run(mut self, mut frames: Streaming<Received>, mut superseded: oneshot::Receiver<()>) {
        loop {
            let outcome = tokio::select! {
                received = timeout(STREAM_IDLE, frames.message()) => match received {
                    Ok(Ok(Some(received))) => self.handle_frame(received),
                    Ok(Ok(None)) | Err(_) => return,
                    Ok(Err(status)) if status.code() == tonic::Code::OutOfRange => {
                        Err(self.reject_oversized_frame(&status))
                    }
                    Ok(Err(status)) => {
                        debug!(peer = self.peer.node.0, lane = ?self.lane, %status, "a peer's stream broke");
                        return;
                    }
                },
                Some(response) = self.calls.next(), if !self.calls.is_empty() => self.reply(response),
                _ = &mut superseded => return,
            };
            match outcome {
                Ok(()) => {}
                Err(StreamError::SlowReader) => return,
                Err(StreamError::Rejected(status)) => {
                    // If the queue is full, closing the stream is signal enough.
                    let _ = self.responses.try_send(Err(status));
                    return;
                }
            }
        }
    }

    /// The sender will send the same message again, so this does not heal by itself. Both nodes log it as an error.
    fn reject_oversized_frame(&self, cause: &Status) -> StreamError {
        let peer = self.peer.node.0;
        let limit = self.shared.options().limits.frame_bytes;
        let event = format!(
            "node {peer} sent a frame that exceeds the limit of {limit} bytes; the replica that needs it cannot catch up. Please report this as a bug"
        );

        let refusals = self.shared.refusals();
        if refusals.count(PeerRefusal::OversizedFrame, self.address, &event) {
            error!(peer, address = %self.address, cause = cause.message(), "{event}");
        }
        StreamError::Rejected(Status::out_of_range(event))
    }

    fn handle_frame(&mut self, received: Received) -> Result<(), StreamError> {
        match received.frame {
            PeerFrame::Messages(messages) => {
                self.messages(messages, received.bytes);
                Ok(())
            }
            PeerFrame::Ping(heartbeat) => self.handle_ping(heartbeat),
            PeerFrame::Padding => self.reply(PeerFrame::Padding),
            PeerFrame::Request { id, payload } => self.handle_request(id, payload),
            PeerFrame::Hello(_) | PeerFrame::Pong(_) | PeerFrame::Response { .. } => Err(
                StreamError::Rejected(Status::invalid_argument("unexpected frame type")),
            ),
        }
    }

    /// Decided for each frame, because both sides may join a cluster while the stream is open.
    fn origin(&self) -> Origin {
        Origin {
            node: self.peer.node,
            incarnation: self.peer.incarnation,
            address: self.address,
            is_member: self.shared.member_link(&self.peer).is_some(),
        }
    }

    fn messages(&self, messages: Vec<GroupMessage>, bytes: usize) {
        let metrics = &self.shared.options().metrics.peer;
        let label = PeerNode(self.peer.node.0);
        metrics.received.at(label).add(messages.len() as u64);
        metrics.received_bytes.at(label).add(bytes as u64);
        self.shared.inbox().messages(self.origin(), messages);
    }

    fn handle_ping(&mut self, heartbeat: NodeHeartbeat) -> Result<(), StreamError> {
        let own = self.shared.identity();
        if let Some(mismatch) = heartbeat.identity.mismatch(&own) {
            let code = heartbeat.identity.mismatch_code(&own);
            let status =
                reject_mismatch(&self.shared, self.peer.node, self.address, mismatch, code);
            return Err(StreamError::Rejected(status));
        }

        // The id stays that of the hello, which was checked against the certificate.
        self.peer.cluster.clone_from(&heartbeat.identity.cluster);
        self.peer.incarnation = heartbeat.identity.incarnation;
        self.peer
            .bootstrap_directories
            .clone_from(&heartbeat.identity.bootstrap_directories);
        if self.lane == LaneId::CONTROL
            && heartbeat.condition != Condition::Healthy
            && let Some(link) = self.shared.member_link(&self.peer)
        {
            let condition = self.shared.assess_heartbeat(&link, &heartbeat);
            link.signal(LivenessSignal::Reported(condition));
        }

        self.reply(PeerFrame::Pong(self.shared.heartbeat(heartbeat.echo)))
    }

    fn handle_request(&mut self, id: u64, payload: RequestBody) -> Result<(), StreamError> {
        let body = match payload {
            RequestBody::Identity => {
                let outcome = Ok(NodeIdentity::to_bytes(&self.shared.identity()));
                return self.reply(PeerFrame::Response { id, outcome });
            }
            RequestBody::Call(body) => body,
        };

        if self.calls.len() >= CALLS_SERVED {
            let outcome = Err("the node has too many requests in progress".to_owned());
            return self.reply(PeerFrame::Response { id, outcome });
        }

        let outcome = self.shared.inbox().call(self.origin(), body);
        self.calls.push(into_response_frame(id, outcome).boxed());
        Ok(())
    }

    fn reply(&self, frame: PeerFrame) -> Result<(), StreamError> {
        self.responses
            .try_send(Ok(frame))
            .map_err(|_| StreamError::SlowReader)
    }
}

async fn into_response_frame(
    id: u64,
    outcome: impl Future<Output = Result<Bytes, String>>,
) -> PeerFrame {
    PeerFrame::Response {
        id,
        outcome: outcome.await,
    }
}
