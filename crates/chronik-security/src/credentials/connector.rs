//! Opens connections with a set of credentials.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::Credentials;
use crate::tls::{AsyncStream, Stream, TlsError, TlsSet, explain, server_name};

/// Credentials with their files loaded; cheap to clone. The default is plaintext.
///
/// Each connection uses the files as they are then, so a tool outlives the replacement of its certificate or CA.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    credentials: Arc<Credentials>,
    /// The last files that were usable.
    loaded: Option<Arc<Mutex<Arc<TlsSet>>>>,
}

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The server did not accept the connection, closed it or was too slow. A later attempt may succeed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// One side refused the other. A setting or a certificate must change.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl Connector {
    /// Fails if the TLS files are not usable.
    pub fn new(credentials: Credentials) -> Result<Self, TlsError> {
        let mut loaded = None;
        if let Some(files) = &credentials.tls {
            let set = files.load()?;
            set.client_config(&[])?;
            loaded = Some(Arc::new(Mutex::new(Arc::new(set))));
        }
        let credentials = Arc::new(credentials);
        Ok(Self {
            credentials,
            loaded,
        })
    }

    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Connects to `HOST:PORT`, with a TLS handshake that verifies `HOST`. It uses no other thread.
    ///
    /// In TLS 1.3 a refusal of the client's certificate arrives with the first read; [`explain`] recognises it.
    pub fn connect(&self, address: &str, timeout: Duration) -> Result<Stream, ConnectError> {
        let tls = self.tls_settings(address, &[])?;
        let deadline = Instant::now() + timeout;
        let mut tcp = Err(io::Error::new(
            io::ErrorKind::NotFound,
            "the host has no address",
        ));
        for resolved in address.to_socket_addrs()? {
            let left = deadline.saturating_duration_since(Instant::now());
            tcp = TcpStream::connect_timeout(&resolved, left.max(Duration::from_millis(1)));
            if tcp.is_ok() {
                break;
            }
        }
        let tcp = tcp?;
        // A request is one small packet, so Nagle's algorithm must not delay it.
        tcp.set_nodelay(true)?;
        let mut stream = Stream::plain(tcp, deadline);
        if let Some((config, name)) = tls {
            stream.start_tls(config, name).map_err(handshake_error)?;
        }
        Ok(stream)
    }

    /// Like [`Self::connect`], for tokio, offering these application protocols.
    pub async fn connect_async(
        &self,
        address: &str,
        alpn: &[&str],
        timeout: Duration,
    ) -> Result<AsyncStream, ConnectError> {
        let tls = self.tls_settings(address, alpn)?;
        // Boxed: the state of a handshake is too large for the callers' futures.
        let connect = Box::pin(async {
            let tcp = tokio::net::TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            let Some((config, name)) = tls else {
                return Ok(AsyncStream::Plain(tcp));
            };
            let stream = TlsConnector::from(config).connect(name, tcp).await;
            stream.map(AsyncStream::tls).map_err(handshake_error)
        });
        tokio::time::timeout(timeout, connect)
            .await
            .unwrap_or_else(|_| {
                let cause = format!("no connection within {timeout:?}");
                Err(io::Error::new(io::ErrorKind::TimedOut, cause).into())
            })
    }

    fn tls_settings(
        &self,
        address: &str,
        alpn: &[&str],
    ) -> Result<Option<(Arc<ClientConfig>, ServerName<'static>)>, TlsError> {
        let (Some(files), Some(loaded)) = (&self.credentials.tls, &self.loaded) else {
            return Ok(None);
        };
        let mut set = lock(loaded).clone();
        // Between the replacement of a key and of its certificate the files do not load; the old ones still work.
        if files.fingerprint() != set.fingerprint()
            && let Ok(newer) = files.load()
        {
            set = Arc::new(newer);
            *lock(loaded) = set.clone();
        }
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Ok(Some((set.client_config(alpn)?, server_name(host)?)))
    }
}

fn lock(loaded: &Mutex<Arc<TlsSet>>) -> MutexGuard<'_, Arc<TlsSet>> {
    loaded.lock().unwrap_or_else(PoisonError::into_inner)
}

fn handshake_error(error: io::Error) -> ConnectError {
    if let Some(explanation) = explain(&error) {
        return TlsError::new(explanation).into();
    }
    // A plaintext Kafka port closes the connection, but so does a node that stops.
    let cause = match error.kind() {
        io::ErrorKind::TimedOut => "the TLS handshake timed out",
        _ => {
            "the server closed the connection during the TLS handshake; check that the port speaks TLS"
        }
    };
    io::Error::new(error.kind(), cause).into()
}
