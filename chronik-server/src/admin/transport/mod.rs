//! Connections of the admin listener, HTTP/1 and HTTP/2: bounded in number, lifetime and size, whatever the client
//! does.

mod authorization;
mod cross_site;
mod dispatch;
mod grpc;
mod http;
#[cfg(test)]
mod tests;
mod traces;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use chronik_admin::{AdminError, Code, Method};
use http_body_util::BodyExt;
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tracing::{debug, info};

use super::local_node::LocalNode;
use super::local_security::LocalSecurity;
use super::service::Api;
use crate::accept::{Activity, Busy, Connections, WhenFull};
use crate::config::TlsMode;
use crate::executor::Executor;
use crate::limits;
use crate::telemetry::metrics::{Listener, Metrics};
use authorization::{Client, REQUEST_ID, request_id};
use cross_site::CrossSitePolicy;

type Response = hyper::Response<Body>;

/// State shared by all connections.
#[derive(Clone)]
pub(super) struct State {
    pub(super) local: Arc<LocalNode>,
    pub(super) security: Arc<LocalSecurity>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) api: watch::Receiver<Api>,
    pub(super) executor: Executor,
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
    let is_loopback = listener
        .local_addr()
        .is_ok_and(|address| address.ip().to_canonical().is_loopback());

    // A flood from one host must leave places for the others. On loopback there are no others.
    let share = max_connections - if is_loopback { 0 } else { max_connections / 4 };
    let mut connections = Connections::new(
        Listener::Admin,
        max_connections,
        WhenFull::EvictAny,
        metrics,
    )
    .with_address_cap(state.security.connections_per_address().min(share));

    let policy = CrossSitePolicy::new(is_loopback, &state.local.admin_endpoint().admin_address);
    let (stop, stopping) = watch::channel(false);
    let serve = |tcp, address, activity| {
        serve_connection(
            tcp,
            address,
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
    tcp: TcpStream,
    address: SocketAddr,
    state: State,
    policy: CrossSitePolicy,
    mut stopping: watch::Receiver<bool>,
    activity: Activity,
) {
    // A response is several small packets: disable Nagle's algorithm so that none waits for another's ACK. A failure
    // only adds that delay.
    _ = tcp.set_nodelay(true);
    let port = state.security.admin_port();
    if port.mode() == TlsMode::Require {
        match timeout(limits::ADMIN_HEADER_TIMEOUT, is_http1(&tcp)).await {
            Ok(false) => {}
            Ok(true) => return refuse_plaintext(tcp, &state.metrics).await,
            Err(_) => return,
        }
    }

    let Some((stream, mut trust)) = port.accept(tcp, address).await else {
        return;
    };

    let client = Arc::new(Client::new(
        state.security.clone(),
        policy,
        &stream,
        address.ip(),
    ));

    let service = service_fn(move |request| {
        let state = state.clone();
        let client = client.clone();
        let busy = activity.mark_busy();
        async move {
            let response = respond(state, client, request).await;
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

    let mut connection = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
    let served = async {
        tokio::select! {
            ended = connection.as_mut() => return ended,
            _ = stopping.wait_for(|stopping| *stopping) => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };

    tokio::select! {
        biased;
        error = trust.lost() => info!(%address, %error, "admin connection closed: its certificate is no longer trusted"),
        served = timeout(limits::ADMIN_CONNECTION_LIFETIME, served) => match served {
            Ok(Ok(())) => {}
            Ok(Err(error)) => debug!(%error, "admin connection failed"),
            Err(_) => debug!("admin connection closed at its maximum lifetime"),
        },
    }
}

/// A client that begins with the preface of HTTP/2 could not read a response of HTTP/1; it gets the alert of TLS.
async fn is_http1(tcp: &TcpStream) -> bool {
    let mut first = [0; 3];
    let length = tcp.peek(&mut first).await.unwrap_or(0);
    first[0].is_ascii_uppercase() && !b"PRI".starts_with(&first[..length])
}

async fn refuse_plaintext(mut tcp: TcpStream, metrics: &Metrics) {
    metrics
        .tls
        .handshake_failures
        .at(Listener::Admin)
        .increment();

    let error = AdminError::new(Code::InvalidArgument, "this port requires TLS").hint("use https");
    let body = format!("{}\n", error.to_json());
    let response = format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let send = async {
        tcp.write_all(response.as_bytes()).await?;
        tcp.shutdown().await?;
        // Closing with the request unread would reset the connection and lose the response.
        copy(
            &mut (&mut tcp).take(limits::ADMIN_BODY_BYTES as u64),
            &mut sink(),
        )
        .await
    };
    _ = timeout(limits::ADMIN_DRAIN, send).await;
}

/// Keeps the connection busy for as long as a response streams. Unlike `map_frame`, `map_err` keeps the content length.
fn hold_until_sent(body: Body, busy: Busy) -> Body {
    Body::new(body.map_err(move |error| {
        let _busy = &busy;
        error
    }))
}

/// Finds the method of a request and traces its call. Probes and scrapes are not traced.
async fn respond(state: State, client: Arc<Client>, request: Request<Incoming>) -> Response {
    state.metrics.admin.requests.increment();
    if !client.is_tls() {
        state.metrics.admin.plaintext_requests.increment();
    }

    let headers = request.headers();
    let path = request.uri().path();
    // Probes change nothing, and orchestrators send them without credentials and under any host name.
    if matches!(path, "/healthz" | "/readyz") {
        let is_viewer = path == "/readyz" && client.is_viewer(headers).await;
        return http::serve_page(&state, &request, is_viewer).await;
    }

    let content_type = headers.get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let method = if is_grpc {
        Method::at_grpc(path)
    } else {
        Method::at(path)
    };
    let span = method.map(|method| traces::start_span(method, is_grpc, client.is_tls(), headers));
    let span = span.unwrap_or_default();
    let request_id = request_id(headers);
    let id = request_id.to_str().unwrap_or_default().to_owned();
    let executor = state.executor.clone();
    let dispatched = span.run(Box::pin(async move {
        dispatch(state, &client, method, is_grpc, &id, request).await
    }));

    // The other pages take no time, except `/metrics`, which is rendered on a blocking thread.
    let mut response = if method.is_some() {
        executor.run(dispatched).await
    } else {
        dispatched.await
    };
    response.headers_mut().insert(REQUEST_ID, request_id);
    traces::record_response(&span, is_grpc, &response);
    response
}

/// Authorizes and dispatches a request; gRPC and HTTP/JSON pass through the same check.
async fn dispatch(
    state: State,
    client: &Client,
    method: Option<&'static Method>,
    is_grpc: bool,
    request_id: &str,
    request: Request<Incoming>,
) -> Response {
    let call = match (
        client.authorize(&request, method, request_id).await,
        is_grpc,
    ) {
        (Ok(call), _) => call,
        (Err(error), true) => return Status::from(error).into_http(),
        (Err(error), false) => return http::error_response(&error),
    };

    if let Some(Method { service, rpc, .. }) = method {
        debug!(request = request_id, "admin API call {service}.{rpc}");
    }
    let api = state.api.borrow().clone();
    match (is_grpc, method) {
        (true, Some(method)) => grpc::serve(&api, &call, method, request).await,
        (true, None) => Status::unimplemented("unknown method").into_http(),
        (false, Some(method)) => http::serve_method(&api, &call, method, request).await,
        (false, None) => http::serve_page(&state, &request, call.caller().role.is_some()).await,
    }
}
