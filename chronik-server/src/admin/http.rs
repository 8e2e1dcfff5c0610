//! Connections of the admin listener, HTTP/1 and HTTP/2: bounded in number, lifetime and size, whatever the client
//! does.

use std::convert::Infallible;
use std::future::Future;
use std::pin::pin;

use chronik_admin::Method;
use http_body_util::BodyExt;
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tracing::debug;

use super::authorization::{Caller, Passage};
use super::cross_site::CrossSitePolicy;
use super::routes::{self, Answer};
use super::{State, grpc};
use crate::accept::{Activity, Busy, Connections, WhenFull};
use crate::limits;
use crate::telemetry::metrics::Listener;

/// Serves requests until shutdown, then lets in-flight responses finish. A new connection is always accepted, so that
/// open connections cannot block `/healthz` and `/readyz`.
pub async fn serve(
    listener: TcpListener,
    connection_cap: usize,
    state: State,
    shutdown: impl Future<Output = ()>,
) {
    let metrics = state.metrics.clone();
    let mut connections =
        Connections::new(Listener::Admin, connection_cap, WhenFull::EvictAny, metrics);
    let is_loopback = listener
        .local_addr()
        .is_ok_and(|address| address.ip().to_canonical().is_loopback());
    let policy = CrossSitePolicy::new(is_loopback, &state.desk.about.admin_address);
    let (stop, stopping) = watch::channel(false);
    let serve = |stream, _, activity| {
        converse(
            stream,
            state.clone(),
            policy.clone(),
            stopping.clone(),
            activity,
        )
    };
    tokio::select! {
        () = shutdown => {}
        () = connections.accept(listener, serve) => {}
    }
    stop.send_replace(true);
    // Connections that are not done by then are closed with the set.
    let _ = timeout(limits::ADMIN_DRAIN, connections.drain()).await;
}

async fn converse(
    stream: TcpStream,
    state: State,
    policy: CrossSitePolicy,
    mut stopping: watch::Receiver<bool>,
    activity: Activity,
) {
    // A response is several small packets: disable Nagle's algorithm so that none waits for another's ACK. A failure
    // only adds that delay.
    _ = stream.set_nodelay(true);
    let service = service_fn(move |request| {
        let (state, policy, busy) = (state.clone(), policy.clone(), activity.mark_busy());
        async move {
            let answer = respond(state, &policy, request).await;
            Ok::<_, Infallible>(answer.map(|body| hold_until_sent(body, busy)))
        }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::ADMIN_HEADER_TIMEOUT)
        .max_headers(limits::ADMIN_HEADERS)
        .max_buf_size(limits::ADMIN_BUFFER_BYTES);
    builder
        .http2()
        .max_concurrent_streams(limits::ADMIN_STREAMS)
        .max_header_list_size(limits::ADMIN_BUFFER_BYTES as u32);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let conversation = async {
        tokio::select! {
            ended = connection.as_mut() => return ended,
            _ = stopping.wait_for(|stopping| *stopping) => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };
    match timeout(limits::ADMIN_CONNECTION_LIFETIME, conversation).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "admin connection failed"),
        Err(_) => debug!("admin connection lived too long"),
    }
}

/// Keeps the connection busy for as long as a response streams. Unlike `map_frame`, `map_err` keeps the content length.
fn hold_until_sent(body: Body, busy: Busy) -> Body {
    Body::new(body.map_err(move |error| {
        let _busy = &busy;
        error
    }))
}

/// Authorizes and dispatches a request; gRPC and HTTP/JSON pass through the same check.
async fn respond(state: State, policy: &CrossSitePolicy, request: Request<Incoming>) -> Answer {
    let headers = request.headers();
    let content_type = headers.get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let path = request.uri().path();
    let method = match is_grpc {
        true => Method::at_grpc(path),
        false => Method::at(path),
    };
    let open = |method| Passage::open(Caller::of(headers), method, headers);
    let passage = policy
        .check(&request)
        .and_then(|()| method.map(open).transpose());
    let passage = match (passage, is_grpc) {
        (Ok(passage), _) => passage,
        (Err(refusal), true) => return Status::from(refusal).into_http(),
        (Err(refusal), false) => return routes::refuse(&refusal),
    };
    let mut answer = match (is_grpc, method) {
        (true, _) => grpc::answer(state.desk.clone(), request).await,
        (false, Some(method)) => routes::call(&state, method, request).await,
        (false, None) => routes::page(&state, &request).await,
    };
    if let Some(passage) = passage {
        passage.mark(&mut answer);
    }
    answer
}
