//! Tests of the admin listener over a socket, as an operator's tools use it.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use chronik_core::ids::NodeId;

use crate::admin::{Admin, LocalSecurity, NodeInfo, Readiness};
use crate::audit::{Audit, AuditGuard};
use crate::auth::Auth;
use crate::config::Config;
use crate::executor::{Executor, ThreadPool};
use crate::limits::ADMIN_THREADS;
use crate::telemetry::logging::LogControl;
use crate::telemetry::metrics::Metrics;
use crate::tls::Tls;

/// A running admin listener and the handles that control it.
struct AdminServer {
    address: SocketAddr,
    readiness: watch::Sender<Readiness>,
    metrics: Arc<Metrics>,
    stop: oneshot::Sender<()>,
    served: JoinHandle<()>,
    /// Dropping it closes the audit log.
    audit: Option<AuditGuard>,
    executor: Executor,
    _runtime: ThreadPool,
}

impl AdminServer {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        let (readiness, receiver) = watch::channel(Readiness::starting());
        let metrics = Arc::new(Metrics::default());
        let (stop, stopped) = oneshot::channel();
        let config = Config::default();
        let audit = Audit::start(&config.audit, metrics.clone()).expect("a thread");
        let auth = Auth::new(&config, audit.clone(), metrics.clone()).expect("no files");
        let tls = Tls::load(&config, audit.clone(), metrics.clone()).expect("no files");
        let security = LocalSecurity::new(&config, auth, tls, metrics.clone());
        let (runtime, executor) = ThreadPool::start("admin", ADMIN_THREADS).expect("threads");
        let admin = Admin::new(
            node_info(),
            security,
            metrics.clone(),
            receiver,
            crate::progress::ProgressMonitor::default(),
            LogControl::silent(),
            executor.clone(),
        );

        let shutdown = async move { _ = stopped.await };
        let served =
            tokio::spawn(admin.serve(listener, crate::limits::ADMIN_CONNECTIONS, shutdown));
        Self {
            address,
            readiness,
            metrics,
            stop,
            served,
            audit: Some(audit.close_on_drop()),
            executor,
            _runtime: runtime,
        }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address)
            .await
            .expect("the port is open")
    }

    /// Sends a request and returns the whole response.
    async fn request(&self, request_line: &str) -> String {
        self.request_with(request_line, "", "").await
    }

    async fn request_with(&self, request_line: &str, headers: &str, body: &str) -> String {
        let mut stream = self.connect().await;
        let request = format!(
            "{request_line} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream
            .write_all(request.as_bytes())
            .await
            .expect("the write succeeds");
        read_all(&mut stream).await
    }
}

fn node_info() -> NodeInfo {
    let address = "127.0.0.1:0".to_owned();
    NodeInfo {
        node: NodeId(1),
        kafka_address: address.clone(),
        peer_address: address.clone(),
        admin_address: address,
        kafka_bound: Vec::new(),
        memory_limit: None,
        rack: None,
        data_dir: ".".into(),
        settings: Vec::new(),
    }
}

async fn read_all(stream: &mut TcpStream) -> String {
    let mut response = Vec::new();
    // A reset after the response is just how the server closed the connection, not a failure.
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8(response).expect("text")
}

#[tokio::test]
async fn probes_are_answered_while_admin_requests_wait_for_their_threads() {
    let server = AdminServer::start().await;
    let mut releases = Vec::new();
    for _ in 0..ADMIN_THREADS {
        let (started, has_started) = oneshot::channel();
        let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
        tokio::spawn(server.executor.clone().run(async move {
            _ = started.send(());
            _ = released.recv();
        }));
        has_started.await.expect("the task runs");
        releases.push(release);
    }

    let mut status = Box::pin(server.request("GET /v1/node/clock"));
    let probes = async {
        for _ in 0..20 {
            assert!(
                server
                    .request("GET /healthz")
                    .await
                    .starts_with("HTTP/1.1 200")
            );
        }
    };
    tokio::select! {
        biased;
        response = &mut status => panic!("another thread has served the request: {response}"),
        () = probes => {}
    }

    drop(releases);
    assert!(status.await.starts_with("HTTP/1.1 "));
}

#[tokio::test]
async fn every_route_responds() {
    let server = AdminServer::start().await;
    server.metrics.produce.records.add(7);
    assert!(
        server
            .request("GET /healthz")
            .await
            .starts_with("HTTP/1.1 200 ")
    );
    assert!(server.request("GET /").await.contains("/readyz"));

    let metrics = server.request("GET /metrics").await;
    assert!(metrics.contains("text/plain; version=0.0.4"));
    assert!(metrics.contains("chronik_produce_records_total 7\n"));
    let head = server.request("HEAD /healthz").await;
    assert!(
        head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"),
        "{head}"
    );
}

#[tokio::test]
async fn readiness_follows_the_node() {
    let server = AdminServer::start().await;
    let starting = server.request("GET /readyz").await;
    assert!(starting.starts_with("HTTP/1.1 503 "));
    assert!(starting.contains("\"ready\":false") && starting.contains("the node is starting"));

    server.readiness.send_replace(Readiness::serving());
    assert!(
        server
            .request("GET /readyz")
            .await
            .starts_with("HTTP/1.1 200 ")
    );
}

#[tokio::test]
async fn errors_are_json_with_a_hint() {
    let server = AdminServer::start().await;
    let missing = server.request("GET /nothing").await;
    assert!(missing.starts_with("HTTP/1.1 404 "));
    for part in [
        "\"code\":\"NOT_FOUND\"",
        "\"hint\":",
        "\"message\":",
        "\"retryable\":false",
    ] {
        assert!(missing.contains(part), "{part}: {missing}");
    }

    let posted = server.request("POST /metrics").await;
    assert!(posted.starts_with("HTTP/1.1 405 ") && posted.contains("allow: GET, HEAD"));
}

#[tokio::test]
async fn oversized_headers_are_rejected() {
    let server = AdminServer::start().await;
    let path = "a".repeat(crate::limits::ADMIN_BUFFER_BYTES);
    let response = server.request(&format!("GET /{path}")).await;
    assert!(
        response.is_empty() || response.starts_with("HTTP/1.1 4"),
        "{response}"
    );
}

#[tokio::test]
async fn a_connection_beyond_the_cap_closes_the_one_idle_longest() {
    let server = AdminServer::start().await;
    let mut held = Vec::new();
    for _ in 0..crate::limits::ADMIN_CONNECTIONS {
        let mut stream = server.connect().await;
        // A response proves that this connection has its permit.
        stream
            .write_all(b"GET /healthz HTTP/1.1\r\nhost: node\r\n\r\n")
            .await
            .expect("the write succeeds");
        let mut first = [0; 12];
        stream.read_exact(&mut first).await.expect("a response");
        held.push(stream);
    }

    assert!(
        server
            .request("GET /healthz")
            .await
            .starts_with("HTTP/1.1 200 ")
    );

    read_all(&mut held[0]).await;
    held[1]
        .write_all(b"GET /readyz HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n")
        .await
        .expect("the write succeeds");
    assert!(read_all(&mut held[1]).await.contains("HTTP/1.1 503 "));
}

#[tokio::test(start_paused = true)]
async fn incomplete_headers_time_out() {
    let server = AdminServer::start().await;
    let mut stream = server.connect().await;
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\n")
        .await
        .expect("the write succeeds");

    let response = read_all(&mut stream).await;
    assert!(
        response.is_empty() || response.starts_with("HTTP/1.1 408 "),
        "{response}"
    );
}

#[tokio::test]
async fn the_listener_closes_at_shutdown() {
    let server = AdminServer::start().await;
    assert!(server.request("GET /").await.starts_with("HTTP/1.1 200 "));
    server.stop.send(()).expect("the server is running");
    server.served.await.expect("no panic");
    TcpStream::connect(server.address)
        .await
        .expect_err("closed");
}

#[tokio::test]
async fn a_starting_node_serves_only_requests_about_itself() {
    let server = AdminServer::start().await;
    let status = server.request("GET /v1/node/status").await;
    assert!(status.starts_with("HTTP/1.1 200 "), "{status}");
    assert!(status.contains("\"ready\":false"), "{status}");

    for (path, code) in [
        ("config", 200),
        ("system?node_id=1", 200),
        ("system?node_id=2", 503),
    ] {
        let response = server.request(&format!("GET /v1/node/{path}")).await;
        assert!(
            response.starts_with(&format!("HTTP/1.1 {code} ")),
            "{response}"
        );
    }

    let cluster = server.request("GET /v1/cluster/view").await;
    assert!(cluster.starts_with("HTTP/1.1 503 "), "{cluster}");
    assert!(cluster.contains("\"code\":\"NOT_READY\"") && cluster.contains("\"retryable\":true"));
}

#[tokio::test]
async fn invalid_requests_are_rejected_with_a_hint() {
    let server = AdminServer::start().await;
    let unknown = server.request("GET /v1/raft/status?colour=blue").await;
    assert!(unknown.starts_with("HTTP/1.1 400 "), "{unknown}");
    assert!(unknown.contains("/openapi.json"));
    let read = server.request("GET /v1/raft/step-down").await;
    assert!(
        read.starts_with("HTTP/1.1 405 ") && read.contains("allow: POST"),
        "{read}"
    );
}

#[tokio::test]
async fn the_openapi_document_is_served() {
    let server = AdminServer::start().await;
    let document = server.request("GET /openapi.json").await;
    assert!(document.contains("\"openapi\":\"3.1.0\"") && document.contains("/v1/raft/status"));
}

#[tokio::test]
async fn credentials_are_refused_in_plain_text_and_never_quoted() {
    let server = AdminServer::start().await;
    let header = "authorization: Bearer hunter2\r\n";
    let refused = server.request_with("GET /v1/node/status", header, "").await;
    assert!(
        refused.starts_with("HTTP/1.1 401 ") && !refused.contains("hunter2"),
        "{refused}"
    );

    let body = r#"{"iterations":"hunter2"}"#;
    let invalid = server
        .request_with("POST /v1/security/users/set", "", body)
        .await;
    assert!(
        invalid.starts_with("HTTP/1.1 400 ") && !invalid.contains("hunter2"),
        "{invalid}"
    );
}

#[tokio::test]
async fn a_change_that_cannot_be_audited_is_refused() {
    let mut server = AdminServer::start().await;
    let change = async |server: &AdminServer, body| {
        server
            .request_with("POST /v1/node/log-level", "", body)
            .await
    };
    assert!(
        change(&server, r#"{"level":"warn"}"#)
            .await
            .starts_with("HTTP/1.1 200 ")
    );

    server.audit = None;
    assert!(
        change(&server, r#"{"level":"error"}"#)
            .await
            .starts_with("HTTP/1.1 429 ")
    );
    let unchanged = change(&server, r#"{"level":"error","dry_run":true}"#).await;
    assert!(unchanged.contains(r#""previous":"warn""#), "{unchanged}");
}
