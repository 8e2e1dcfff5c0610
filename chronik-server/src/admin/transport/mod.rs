//! Connections of the admin listener, HTTP/1 and HTTP/2: bounded in number, lifetime and size, whatever the client
//! does.

mod authorization;
mod cross_site;
mod grpc;
mod http;
mod methods;
#[cfg(test)]
mod tests;
mod traces;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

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

use super::local_node::LocalNode;
use super::service::Api;
use crate::accept::{Activity, Busy, Connections, WhenFull};
use crate::limits;
use crate::telemetry::metrics::{Listener, Metrics};
use authorization::{AuthorizedCall, Caller};
use cross_site::CrossSitePolicy;

type Response = hyper::Response<Body>;

/// State shared by all connections.
#[derive(Clone)]
pub(super) struct State {
    pub(super) local: Arc<LocalNode>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) api: watch::Receiver<Api>,
}

/// Serves requests until shutdown, then lets in-flight responses finish. A new connection is always accepted, so that
/// open connections cannot block `/healthz` and `/readyz`.
pub(super) async fn serve(
    listener: TcpListener,
    max_connections: usize,
    state: State,
    shutdown: impl Future<Output = ()>,
) {
    let metrics = state.metrics.clone();
    let mut connections = Connections::new(
        Listener::Admin,
        max_connections,
        WhenFull::EvictAny,
        metrics,
    );
    let is_loopback = listener
        .local_addr()
        .is_ok_and(|address| address.ip().to_canonical().is_loopback());
    let policy = CrossSitePolicy::new(is_loopback, &state.local.admin_endpoint().admin_address);
    let (stop, stopping) = watch::channel(false);
    let serve = |stream, _, activity| {
        serve_connection(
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

async fn serve_connection(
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
            let response = respond(state, &policy, request).await;
            Ok::<_, Infallible>(response.map(|body| hold_until_sent(body, busy)))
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
    let served = async {
        tokio::select! {
            ended = connection.as_mut() => return ended,
            _ = stopping.wait_for(|stopping| *stopping) => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };
    match timeout(limits::ADMIN_CONNECTION_LIFETIME, served).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "admin connection failed"),
        Err(_) => debug!("admin connection closed at its maximum lifetime"),
    }
}

/// Keeps the connection busy for as long as a response streams. Unlike `map_frame`, `map_err` keeps the content length.
fn hold_until_sent(body: Body, busy: Busy) -> Body {
    Body::new(body.map_err(move |error| {
        let _busy = &busy;
        error
    }))
}

/// Finds the method of a request and traces its call. Probes and scrapes are not traced.
async fn respond(state: State, policy: &CrossSitePolicy, request: Request<Incoming>) -> Response {
    let headers = request.headers();
    let content_type = headers.get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let path = request.uri().path();
    let method = match is_grpc {
        true => Method::at_grpc(path),
        false => Method::at(path),
    };
    let span = method.map(|method| traces::start_span(method, is_grpc, headers));
    let span = span.unwrap_or_default();
    let response = span
        .run(dispatch(state, policy, method, is_grpc, request))
        .await;
    traces::record_response(&span, is_grpc, &response);
    response
}

/// Authorizes and dispatches a request; gRPC and HTTP/JSON pass through the same check.
async fn dispatch(
    state: State,
    policy: &CrossSitePolicy,
    method: Option<&Method>,
    is_grpc: bool,
    request: Request<Incoming>,
) -> Response {
    let headers = request.headers();
    let authorize = |method| AuthorizedCall::authorize(Caller::identify(headers), method, headers);
    let call = policy
        .check(&request)
        .and_then(|()| method.map(authorize).transpose());
    let call = match (call, is_grpc) {
        (Ok(call), _) => call,
        (Err(error), true) => return Status::from(error).into_http(),
        (Err(error), false) => return http::error_response(&error),
    };
    let api = state.api.borrow().clone();
    let mut response = match (is_grpc, method) {
        (true, _) => grpc::serve(api, request).await,
        (false, Some(method)) => http::serve_method(&api, method, request).await,
        (false, None) => http::serve_page(&state, &request).await,
    };
    if let Some(call) = call {
        call.add_request_id(&mut response);
    }
    response
}
