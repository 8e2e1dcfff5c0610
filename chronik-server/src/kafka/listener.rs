//! Accepts the clients of all Kafka listeners, with or without TLS, and counts how their connections end.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chronik_security::tls::AsyncStream;
use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use super::connection::{self, ConnectionError};
use super::request_context::Client;
use super::watchdog_link::WatchdogLink;
use super::{KafkaContext, stopped};
use crate::accept::{Activity, Connections, WarningLimit, WhenFull};
use crate::config::{Endpoint, KafkaListener};
use crate::progress::ProgressMonitor;
use crate::telemetry::metrics::{self, Closing};
use crate::tls::{Port, Trust};

/// Maximum time to wait for a client to notice that its connection was closed.
const LINGER: Duration = Duration::from_secs(1);
/// Maximum time that a client gets to read the refusal of its login before the connection is closed.
const REFUSAL_LINGER: Duration = Duration::from_millis(250);
/// Buffer size for discarding requests that arrive after the close.
const DISCARDED_BYTES: usize = 4 << 10;

/// What the connections of one Kafka listener share.
pub struct Listener {
    settings: KafkaListener,
    advertised: Endpoint,
    tls: Port,
    warnings: Mutex<WarningLimit>,
}

impl Listener {
    pub fn new(settings: KafkaListener, bound_port: u16, tls: Port) -> Listener {
        Listener {
            advertised: settings.advertised_address(bound_port),
            settings,
            tls,
            warnings: Mutex::default(),
        }
    }

    pub(super) fn settings(&self) -> &KafkaListener {
        &self.settings
    }

    /// This node's host and port for the listener's clients.
    pub(super) fn advertised(&self) -> (&str, u16) {
        (self.advertised.host(), self.advertised.port())
    }

    fn report_close(&self, client: SocketAddr, reason: &ConnectionError) {
        let listener = &*self.settings.name;
        let protocol = self.settings.protocol;
        let may_warn = || {
            self.warnings
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .may_warn()
        };

        if reason.is_tls_hello() && !protocol.has_tls() && may_warn() {
            warn!(listener, %client, "a client began a TLS handshake, but the listener's protocol is {protocol}; check the client's port and `security.protocol`");
        } else {
            debug!(listener, %client, %reason, "connection closed");
        }
    }
}

/// Accepts and serves connections until `stopping` turns true and the last connection has been drained. The listeners
/// share one cap.
///
/// While a thread of the node is frozen, every connection is closed at once. Its requests might never be answered, and
/// its Metadata responses would name this node as the leader of partitions that others have taken over.
pub async fn serve(
    sockets: Vec<TcpListener>,
    listeners: Vec<Arc<Listener>>,
    kafka: Arc<KafkaContext>,
    watchdog: WatchdogLink,
    threads: ProgressMonitor,
    mut stopping: watch::Receiver<bool>,
) {
    let mut watched = Vec::new();
    for socket in &sockets {
        watched.push(watchdog.hand_over(socket.as_fd()).await);
    }

    let limits = kafka.limits();
    let label = metrics::Listener::Kafka;
    let proxies = listeners
        .iter()
        .map(|listener| listener.settings.trusted_proxies.clone())
        .collect();
    let mut connections = Connections::new(
        label,
        limits.connections,
        WhenFull::EvictIdle,
        kafka.metrics().clone(),
    )
    .with_address_cap(limits.connections_per_address)
    .with_trusted_proxies(proxies);

    let for_connections = stopping.clone();
    let serve = |socket: usize, tcp, address, activity| {
        let threads = threads.clone();
        let handled = handle(
            kafka.clone(),
            listeners[socket].clone(),
            (tcp, address),
            activity,
            watchdog.clone(),
            for_connections.clone(),
        );
        async move {
            tokio::select! {
                biased;
                _ = threads.await_frozen() => {}
                () = handled => {}
            }
        }
    };

    tokio::select! {
        biased;
        () = stopped(&mut stopping) => {}
        () = connections.accept_any(sockets, serve) => {}
    }
    drop(watched);
    connections.drain().await;
}

async fn handle(
    kafka: Arc<KafkaContext>,
    listener: Arc<Listener>,
    (tcp, address): (TcpStream, SocketAddr),
    activity: Activity,
    watchdog: WatchdogLink,
    mut stopping: watch::Receiver<bool>,
) {
    let _watched = watchdog.hand_over(tcp.as_fd()).await;
    let metrics = &kafka.metrics().kafka;
    if let Err(error) = tcp.set_nodelay(true) {
        debug!(client = %address, %error, "cannot set TCP_NODELAY; closing the connection");
        return;
    }

    metrics.accepted.increment();
    let open = metrics.connections.raise();
    let accept = async {
        if !kafka.quota_usage().admit_connection(address.ip()).await {
            return Err(Closing::ConnectionRate);
        }
        let accepted = listener.tls.accept(tcp, address).await;
        accepted.ok_or(Closing::Handshake)
    };

    let accepted = tokio::select! {
        biased;
        accepted = accept => accepted,
        () = stopped(&mut stopping) => Err(Closing::Stopping),
    };
    let (mut stream, trust) = match accepted {
        Ok(accepted) => accepted,
        Err(closing) => return metrics.closed.at(closing).increment(),
    };
    let served = serve_stream(
        &kafka,
        &listener,
        (&mut stream, trust),
        address,
        activity,
        stopping,
    )
    .await;

    drop(open);
    let closing = served
        .as_ref()
        .map_or_else(ConnectionError::closing, |closing| *closing);
    metrics.closed.at(closing).increment();
    if let Err(reason) = &served {
        listener.report_close(address, reason);
    }

    if matches!(served, Err(ConnectionError::LoginRefused(_))) {
        // A client that receives the refusal and the close together may report only the close, as kafka-python does,
        // and its user never learns that the password is wrong. So let the client close first.
        _ = timeout(REFUSAL_LINGER, stream.read(&mut [0])).await;
    }

    let has_sent_responses = matches!(served, Ok(_) | Err(ConnectionError::LoginRefused(_)));
    if has_sent_responses && closing != Closing::Client {
        close_gracefully(stream).await;
    } else if stream.is_tls() {
        // Sends close_notify, if the socket takes it at once.
        _ = stream.shutdown().now_or_never();
    }
}

async fn serve_stream(
    kafka: &Arc<KafkaContext>,
    listener: &Arc<Listener>,
    (stream, mut trust): (&mut AsyncStream, Trust),
    address: SocketAddr,
    activity: Activity,
    stopping: watch::Receiver<bool>,
) -> Result<Closing, ConnectionError> {
    // With SASL, a certificate only admits the client to the login.
    let certificates = if listener.settings.protocol.has_sasl() {
        &[]
    } else {
        stream.peer_certificates()
    };
    let identity =
        kafka
            .auth()
            .identify(listener.settings.name.clone(), address.ip(), certificates);
    let client = Client {
        address,
        listener: listener.clone(),
        identity: identity.map_err(|error| ConnectionError::LoginRefused(error.to_string()))?,
        connected_at: Instant::now(),
        meter: kafka.traffic().new_meter(kafka.metrics().clone()),
    };

    let kafka = kafka.clone();
    match stream {
        AsyncStream::Plain(tcp) => {
            connection::serve(kafka, tcp.split(), client, activity, stopping).await
        }
        // The halves share a lock, which is never contended: one task polls both.
        AsyncStream::Tls(tls) => tokio::select! {
            biased;
            error = trust.lost() => Err(ConnectionError::Untrusted(error)),
            served = connection::serve(kafka, tokio::io::split(tls), client, activity, stopping) => served,
        },
    }
}

/// Closes a connection so that the client receives all its responses. Closing with unread requests sends a TCP reset,
/// which discards what the client has not read yet.
async fn close_gracefully(mut stream: AsyncStream) {
    let mut unread = [0; DISCARDED_BYTES];
    let discard = async {
        if stream.shutdown().await.is_ok() {
            while matches!(stream.read(&mut unread).await, Ok(1..)) {}
        }
    };
    // A client that keeps sending after that gets a reset.
    _ = timeout(LINGER, discard).await;
}
