//! Serves `/metrics` on a thread of its own.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::shared::Shared;

const MAX_CONNECTIONS: usize = 64;
const MAX_REQUEST_BYTES: usize = 16 << 10;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Returns the address that was bound. The exporter runs until the process exits.
pub(crate) fn start_exporter(address: SocketAddr, shared: Arc<Shared>) -> io::Result<SocketAddr> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listener = runtime.block_on(TcpListener::bind(address))?;
    let bound = listener.local_addr()?;

    thread::Builder::new()
        .name("canary-exporter".to_owned())
        .spawn(move || runtime.block_on(accept_connections(listener, shared)))?;
    Ok(bound)
}

async fn accept_connections(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };

        // The oldest connection gives way, so that idle clients cannot lock Prometheus out.
        if connections.len() == MAX_CONNECTIONS
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        connections.push_back(tokio::spawn(serve_connection(stream, Arc::clone(&shared))));
    }
}

async fn serve_connection(stream: TcpStream, shared: Arc<Shared>) {
    let service = service_fn(move |request: Request<Incoming>| {
        ready(Ok::<_, Infallible>(build_response(
            request.uri().path(),
            &shared,
        )))
    });
    // A failed scrape is for the client to report.
    let _ = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_REQUEST_BYTES)
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

fn build_response(path: &str, shared: &Shared) -> Response<String> {
    if path != "/metrics" {
        let mut response = Response::new("the canary serves only /metrics\n".to_owned());
        *response.status_mut() = StatusCode::NOT_FOUND;
        return response;
    }

    let led_partitions = shared.topology().count_led_partitions();
    let mut text = String::new();
    shared
        .metrics()
        .encode(&mut text, &led_partitions)
        .expect("writing to a string cannot fail");

    let mut response = Response::new(text);
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; version=0.0.4"),
    );
    response
}
