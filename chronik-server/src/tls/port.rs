//! Handshakes of one port, with the certificates that it has at that moment.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chronik_admin::LogCode;
use chronik_core::throttle::Buckets;
use chronik_security::tls::{AsyncStream, CertificateDer, TlsError, explain, server_name};
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tracing::{debug, warn};

use super::certificates::{Certificates, PortSettings};
use crate::audit::{Audit, Event, Outcome};
use crate::config::TlsMode;
use crate::telemetry::metrics::{Listener, Metrics};

/// Time from the accept to the end of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Handshakes in progress on one port; each may buffer 64 KiB.
const HANDSHAKES: usize = 1024;
/// While all places are taken, a handshake gives its place up after this long, so slow clients cannot keep others out.
const HANDSHAKE_TURN: Duration = Duration::from_millis(500);
/// How long a refused connection is still read: closing it with unread bytes would reset it and lose the alert.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 64 << 10;
/// Warnings about failed handshakes: ten at once, then one in ten seconds.
const WARNINGS_PER_SECOND: f64 = 0.1;
const WARNING_BURST_MS: u32 = 100_000;
/// The type of the record that a TLS client sends first. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// The type of the handshake message in a probe. TLS does not assign it.
const PROBE_MESSAGE: u8 = 0xff;

/// A cheap handle to one port. The default has no TLS.
#[derive(Clone, Default)]
pub struct Port(Option<Arc<SecuredPort>>);

/// Tells a connection when the certificate of its other side is no longer trusted. The default never does.
#[derive(Default)]
pub struct Trust(Option<Box<Presented>>);

struct SecuredPort {
    settings: Arc<PortSettings>,
    current: watch::Receiver<Arc<Certificates>>,
    handshakes: Semaphore,
    /// Where handshakes of the peer port run: on its own thread, those of strangers would delay heartbeats.
    runtime: Option<Handle>,
    warnings: Mutex<Buckets<()>>,
    created_at: Instant,
    audit: Audit,
    metrics: Arc<Metrics>,
}

struct Presented {
    chain: Vec<CertificateDer<'static>>,
    /// Set if this node dialed.
    server: Option<ServerName<'static>>,
    /// Has seen the certificates of the handshake, and no later ones.
    reloads: watch::Receiver<Arc<Certificates>>,
}

impl Port {
    pub(super) fn new(
        settings: Arc<PortSettings>,
        current: watch::Receiver<Arc<Certificates>>,
        audit: Audit,
        metrics: Arc<Metrics>,
    ) -> Port {
        Port(Some(Arc::new(SecuredPort {
            runtime: if settings.kind == Listener::Peer {
                Handle::try_current().ok()
            } else {
                None
            },
            settings,
            current,
            handshakes: Semaphore::new(HANDSHAKES),
            warnings: Mutex::new(Buckets::new(1, WARNING_BURST_MS)),
            created_at: Instant::now(),
            audit,
            metrics,
        })))
    }

    /// `Off` or `Require` for a Kafka listener.
    pub fn mode(&self) -> TlsMode {
        self.0
            .as_ref()
            .map_or(TlsMode::Off, |port| port.settings.mode)
    }

    pub fn dials_tls(&self) -> bool {
        matches!(self.mode(), TlsMode::Prefer | TlsMode::Require)
    }

    /// A TLS record with up to 16,000 bytes of padding, which tests whether packets of that size arrive. A peer port
    /// responds with an alert once it has the whole record, and does not report a failed handshake.
    pub(crate) fn probe(padding_bytes: u16) -> Vec<u8> {
        // The length of a handshake message has three bytes.
        let mut message = vec![PROBE_MESSAGE, 0];
        message.extend(padding_bytes.to_be_bytes());
        message.resize(message.len() + usize::from(padding_bytes), 0);

        // The records of TLS 1.2 and 1.3 both have the version 3.3.
        let mut record = vec![TLS_HANDSHAKE, 3, 3];
        record.extend((message.len() as u16).to_be_bytes());
        record.extend(message);
        record
    }

    /// The server's side of a new connection, in bounded time. A failure is logged and counted here, and returns nothing.
    /// On the peer port, a certificate that is no node's of this cluster is such a failure.
    pub async fn accept(&self, tcp: TcpStream, client: SocketAddr) -> Option<(AsyncStream, Trust)> {
        let Some(port) = self.0.clone() else {
            return Some((AsyncStream::Plain(tcp), Trust::default()));
        };

        let runtime = port.runtime.clone();
        let accept = Box::pin(async move { port.accept(tcp, client).await });
        let Some(runtime) = runtime else {
            return accept.await;
        };

        // The set aborts the task if this future is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(accept, &runtime);
        task.join_next().await?.ok()?
    }

    /// The dialer's side on the peer port: TLS if the mode is `prefer` or `require`. The other side must be this node, or
    /// without an id any node of the cluster. The caller sets the timeout; an error's text says what to do.
    pub async fn connect(
        &self,
        tcp: TcpStream,
        node: Option<u32>,
    ) -> io::Result<(AsyncStream, Trust)> {
        let port = match &self.0 {
            Some(port) if self.dials_tls() => port,
            _ => return Ok((AsyncStream::Plain(tcp), Trust::default())),
        };

        let names = &port.settings.node_names;
        let mut reloads = port.current.clone();
        let set = reloads.borrow_and_update().set.clone();
        let (config, name) = names.client_config(&set, node).map_err(io::Error::other)?;
        let connected =
            Box::pin(TlsConnector::from(config).connect(name, AsyncStream::buffer(tcp))).await;
        let stream = AsyncStream::tls(connected.map_err(|error| match rustls_error(&error) {
            Some(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => io::Error::other(names.explain_missing(node)),
            _ => explain(&error).map_or(error, io::Error::other),
        })?);

        let name = self
            .verify_node(stream.peer_certificates(), node)
            .map_err(io::Error::other)?;
        let name = server_name(&name).map_err(io::Error::other)?;
        let trust = Trust::of(&stream, Some(name), reloads);
        Ok((stream, trust))
    }

    /// Checks that the other side has the certificate of this node, or without an id of any node of the cluster. Returns the
    /// name, or why not. A plaintext connection has none.
    pub fn verify_node(
        &self,
        chain: &[CertificateDer<'_>],
        node: Option<u32>,
    ) -> Result<String, String> {
        let (Some(port), Some(certificate)) = (&self.0, chain.first()) else {
            return Err("the other side presented no certificate".to_owned());
        };
        let names = &port.settings.node_names;
        names
            .find(certificate, node)
            .ok_or_else(|| names.explain_missing(node))
    }
}

impl SecuredPort {
    async fn accept(&self, tcp: TcpStream, client: SocketAddr) -> Option<(AsyncStream, Trust)> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let mut first = [0];
        // A connection that stays silent takes no place, and is no failure: load balancers probe like that.
        if !matches!(timeout_at(deadline, tcp.peek(&mut first)).await, Ok(Ok(1))) {
            return None;
        }
        if first != [TLS_HANDSHAKE] && self.settings.mode != TlsMode::Require {
            return Some((AsyncStream::Plain(tcp), Trust::default()));
        }

        let handshake = timeout_at(deadline, self.shake_hands(tcp)).await;
        let (error, tcp) =
            match handshake.unwrap_or_else(|_| Err((io::ErrorKind::TimedOut.into(), None))) {
                Ok(accepted) if self.may_connect(&accepted.0, client) => return Some(accepted),
                Ok(_) => return None,
                Err(failure) => failure,
            };
        self.report_failure(&error, client);

        let mut tcp = tcp?;
        let linger = async {
            tcp.shutdown().await?;
            copy(&mut (&mut tcp).take(LINGER_BYTES), &mut sink()).await
        };
        _ = timeout(LINGER, linger).await;
        None
    }

    /// A refusal returns the socket, on which the alert was sent.
    async fn shake_hands(
        &self,
        tcp: TcpStream,
    ) -> Result<(AsyncStream, Trust), (io::Error, Option<TcpStream>)> {
        // The messages of a handshake are small and must not wait for each other's ACK.
        _ = tcp.set_nodelay(true);
        let _place = self.handshakes.acquire().await;
        let mut reloads = self.current.clone();
        let acceptor = reloads.borrow_and_update().acceptor.clone();
        let is_in_the_way = async {
            sleep(HANDSHAKE_TURN).await;
            while self.handshakes.available_permits() > 0 {
                sleep(HANDSHAKE_TURN).await;
            }
        };

        let stream = tokio::select! {
            biased;
            accepted = acceptor.accept(AsyncStream::buffer(tcp)).into_fallible() => AsyncStream::tls(accepted.map_err(|(error, tcp)| (error, Some(tcp.into_inner())))?),
            () = is_in_the_way => return Err((io::Error::other("it was slow while others waited"), None)),
        };
        let trust = Trust::of(&stream, None, reloads);
        Ok((stream, trust))
    }

    /// A client's certificate may be from the CA of the nodes, and then passes the handshake of the peer port.
    fn may_connect(&self, stream: &AsyncStream, client: SocketAddr) -> bool {
        let names = &self.settings.node_names;
        let own = stream.peer_certificates().first();
        let may_connect = self.settings.kind != Listener::Peer
            || own.is_some_and(|own| names.find(own, None).is_some());
        if !may_connect {
            self.count_failure();
            self.report_cause(names.explain_missing(None), client, true);
        }
        may_connect
    }

    fn report_failure(&self, error: &io::Error, client: SocketAddr) {
        if self.settings.kind == Listener::Peer && is_probe(error) {
            return;
        }

        self.count_failure();
        let Some(cause) = explain(error) else {
            let listener = &*self.settings.name;
            return debug!(listener, %client, %error, "TLS handshake not completed");
        };
        let is_login = matches!(
            rustls_error(error),
            Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented)
        );
        self.report_cause(cause, client, is_login);
    }

    fn count_failure(&self) {
        let failures = &self.metrics.tls.handshake_failures;
        failures.at(self.settings.kind).increment();
    }

    /// `is_login` if the client's certificate was refused.
    fn report_cause(&self, cause: String, client: SocketAddr, is_login: bool) {
        let listener = &*self.settings.name;
        if self.may_warn() {
            warn!(code = LogCode::TlsHandshakeFailed.name(), listener, %client, "TLS handshake failed: {cause}");
        } else {
            debug!(listener, %client, "TLS handshake failed: {cause}");
        }

        if is_login {
            self.metrics.auth.failed_logins.increment();
            let event = Event::new("login", "").by("", "certificate");
            let event = event.via(listener, client.ip().to_canonical());
            self.audit.record(event.detail(cause), Outcome::LoginFailed);
        }
    }

    fn may_warn(&self) -> bool {
        let now_ms = self.created_at.elapsed().as_millis() as u64;
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = warnings.throttle_ms(&(), WARNINGS_PER_SECOND, now_ms) == 0;
        if is_due {
            warnings.charge(&(), WARNINGS_PER_SECOND, 1.0, now_ms);
        }
        is_due
    }
}

fn rustls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether a handshake has failed because the other side sent a [`Port::probe`].
fn is_probe(error: &io::Error) -> bool {
    matches!(
        rustls_error(error),
        Some(rustls::Error::InappropriateHandshakeMessage { got_type, .. }) if u8::from(*got_type) == PROBE_MESSAGE
    )
}

impl Trust {
    fn of(
        stream: &AsyncStream,
        server: Option<ServerName<'static>>,
        reloads: watch::Receiver<Arc<Certificates>>,
    ) -> Trust {
        let chain = stream.peer_certificates().to_vec();
        if chain.is_empty() {
            return Trust(None);
        }

        Trust(Some(Box::new(Presented {
            chain,
            server,
            reloads,
        })))
    }

    /// Completes, with the reason, when the certificate does not verify after a reload; then close the connection. It never
    /// completes for a connection without a certificate. It may be cancelled and called again.
    pub async fn lost(&mut self) -> TlsError {
        if let Some(presented) = &mut self.0 {
            while presented.reloads.changed().await.is_ok() {
                let set = presented.reloads.borrow_and_update().set.clone();
                let verified = match &presented.server {
                    Some(name) => set.verify_server(&presented.chain, name),
                    None => set.verify_client(&presented.chain),
                };
                if let Err(error) = verified {
                    return error;
                }
            }
        }
        pending().await
    }
}
