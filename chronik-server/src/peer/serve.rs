//! Incoming connections from other nodes: the handshake and the frames they send.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use chronik_core::ids::NodeId;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::server::{Grpc, StreamingService, UnaryService};
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, error};

use super::codec::{FrameCodec, Received};
use super::dial::{DESCRIBE_PATH, PATH};
use super::frame::{Hello, Identity, NodeHeartbeat, PeerFrame, RequestBody};
use super::limits::{
    CALLS_SERVED, CONNECTION_WINDOW_BYTES, HTTP2_FRAME_BYTES, REJECTION_FLUSH, RESPONSES,
    STREAM_IDLE, STREAM_WINDOW_BYTES,
};
use super::liveness::LivenessSignal;
use super::transport::Shared;
use super::{GroupMessage, Lane};
use crate::accept::Activity;
use crate::telemetry::metrics::PeerNode;

/// Serves one connection, which carries one stream and closes when that stream ends.
pub(super) async fn connection(shared: Arc<Shared>, tcp: TcpStream, activity: Activity) {
    if let Err(error) = tcp.set_nodelay(true) {
        debug!(%error, "cannot set TCP_NODELAY; closing the peer's connection");
        return;
    }
    let (phase, mut phases) = watch::channel(Phase::Connected);
    let hello_timeout = shared.options().limits.connect_timeout;
    let service = service_fn(move |request| {
        handle_http(shared.clone(), phase.clone(), activity.clone(), request)
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .max_concurrent_streams(1)
        .serve_connection(TokioIo::new(tcp), service);
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => return log_end(ended),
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
    activity: Activity,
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
                activity,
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
    activity: Activity,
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
        accept_stream(shared, frames, self.activity.clone(), end).boxed()
    }
}

async fn accept_stream(
    shared: Arc<Shared>,
    mut frames: Streaming<Received>,
    activity: Activity,
    end: Option<EndOfStream>,
) -> Result<Response<Responses>, Status> {
    let connect_timeout = shared.options().limits.connect_timeout;
    let first = timeout(connect_timeout, frames.message())
        .await
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the hello frame"))??;
    let Some(Received {
        frame: PeerFrame::Hello(hello),
        ..
    }) = first
    else {
        return Err(Status::invalid_argument("the first frame is not a hello"));
    };
    let identity = shared.identity();
    if let Some(link) = shared.link(hello.identity.node) {
        let foreign = hello.identity.foreign_cluster(&identity);
        link.set_foreign_cluster(foreign.cloned());
    }
    if let Some(mismatch) = hello.mismatch(&identity) {
        error!(
            peer = hello.identity.node.0,
            "rejected a peer's connection: {mismatch}"
        );
        return Err(Status::failed_precondition(mismatch));
    }
    let peer = hello.identity.node;
    let superseded = shared.begin_stream(&hello.identity, hello.lane);
    if let Some(link) = shared.link(peer) {
        link.peer_appeared();
    }
    let member_stream = shared.link(peer).map(|_| activity.mark_busy());
    let (sender, responses) = mpsc::channel(RESPONSES);
    let reply = PeerFrame::Hello(Hello::new(hello.lane, peer, identity));
    let _ = sender.try_send(Ok(reply));
    let mut reader_task = JoinSet::new();
    let reader = StreamReader {
        shared,
        peer,
        lane: hello.lane,
        responses: sender,
        calls: FuturesUnordered::new(),
    };
    reader_task.spawn(async move {
        // The stream ends when this does, also when it is aborted.
        let _end = end;
        let _member_stream = member_stream;
        reader.run(frames, superseded).await;
    });
    Ok(Response::new(Responses {
        responses,
        _reader_task: reader_task,
    }))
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
    peer: NodeId,
    lane: Lane,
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
                    Ok(Err(status)) => {
                        debug!(peer = self.peer.0, lane = ?self.lane, %status, "a peer's stream broke");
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

    fn handle_frame(&mut self, received: Received) -> Result<(), StreamError> {
        match received.frame {
            PeerFrame::Messages(messages) => {
                self.messages(messages, received.bytes);
                Ok(())
            }
            PeerFrame::Ping(heartbeat) => self.handle_ping(&heartbeat),
            PeerFrame::Request { id, payload } => self.handle_request(id, payload),
            PeerFrame::Hello(_) | PeerFrame::Pong(_) | PeerFrame::Response { .. } => Err(
                StreamError::Rejected(Status::invalid_argument("unexpected frame type")),
            ),
        }
    }

    fn messages(&self, messages: Vec<GroupMessage>, bytes: usize) {
        let metrics = &self.shared.options().metrics.peer;
        let label = PeerNode(self.peer.0);
        metrics.received.at(label).add(messages.len() as u64);
        metrics.received_bytes.at(label).add(bytes as u64);
        self.shared.inbox().messages(self.peer, messages);
    }

    fn handle_ping(&self, heartbeat: &NodeHeartbeat) -> Result<(), StreamError> {
        let own = self.shared.identity();
        if let Some(mismatch) = heartbeat.identity.mismatch(&own) {
            error!(
                peer = self.peer.0,
                "rejected a peer's connection: {mismatch}"
            );
            return Err(StreamError::Rejected(Status::failed_precondition(mismatch)));
        }
        if self.lane == Lane::Control
            && !heartbeat.wal_ok
            && let Some(link) = self.shared.link(self.peer)
        {
            link.signal(LivenessSignal::Stalled);
        }
        self.reply(PeerFrame::Pong(self.shared.heartbeat(heartbeat.echo)))
    }

    fn handle_request(&mut self, id: u64, payload: RequestBody) -> Result<(), StreamError> {
        let body = match payload {
            RequestBody::Identity => {
                let outcome = Ok(Identity::to_bytes(&self.shared.identity()));
                return self.reply(PeerFrame::Response { id, outcome });
            }
            RequestBody::Call(body) => body,
        };
        if self.calls.len() >= CALLS_SERVED {
            let outcome = Err("the node has too many requests in progress".to_owned());
            return self.reply(PeerFrame::Response { id, outcome });
        }
        let outcome = self.shared.inbox().call(self.peer, body);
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
