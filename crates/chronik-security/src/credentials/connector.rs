//! Opens connections with a set of credentials.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use reqwest::header::{AUTHORIZATION, HeaderValue};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::Credentials;
use crate::http;
use crate::tls::{AsyncStream, Fingerprint, Stream, TlsError, TlsFiles, explain, server_name};

/// Credentials with their files loaded; cheap to clone. The default is plaintext.
///
/// Each connection uses the files as they are then, so a tool outlives the replacement of its certificate or CA.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    credentials: Arc<Credentials>,
    /// The last files that were usable.
    loaded: Option<Arc<Mutex<Loaded>>>,
    authorization: Option<HeaderValue>,
    sasl_extensions: Arc<Vec<(String, String)>>,
}

#[derive(Clone, Debug)]
struct Loaded {
    fingerprint: Fingerprint,
    config: Arc<ClientConfig>,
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
    /// Fails if the TLS files or the token are not usable.
    pub fn new(credentials: Credentials) -> Result<Self, TlsError> {
        let loaded = credentials.tls.as_ref().map(load).transpose()?;
        let mut authorization = None;
        if let Some(text) = credentials.authorization() {
            let mut value = HeaderValue::from_str(text.expose()).map_err(|_| {
                TlsError::new("the token contains a control character; it must be one line")
            })?;
            value.set_sensitive(true);
            authorization = Some(value);
        }

        Ok(Self {
            credentials: Arc::new(credentials),
            loaded: loaded.map(|loaded| Arc::new(Mutex::new(loaded))),
            authorization,
            sasl_extensions: Arc::default(),
        })
    }

    /// Sets the names and values that accompany an OAUTHBEARER token.
    #[must_use]
    pub fn with_sasl_extensions(mut self, extensions: Vec<(String, String)>) -> Self {
        self.sasl_extensions = Arc::new(extensions);
        self
    }

    pub fn sasl_extensions(&self) -> &[(String, String)] {
        &self.sasl_extensions
    }

    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// [`Credentials::authorization`] as a header value that is never printed.
    pub fn authorization(&self) -> Option<&HeaderValue> {
        self.authorization.as_ref()
    }

    /// The same TLS settings without the password or token.
    pub fn without_login(&self) -> Self {
        Self {
            credentials: Arc::new(Credentials {
                tls: self.credentials.tls.clone(),
                sasl: None,
            }),
            loaded: self.loaded.clone(),
            authorization: None,
            sasl_extensions: Arc::default(),
        }
    }

    /// Starts a blocking HTTP client for the admin port. It keeps the files as they are now.
    pub fn http_client_builder(&self) -> reqwest::blocking::ClientBuilder {
        let config = self.tls_config(&["http/1.1"]);
        let is_tls = config.is_some();
        let headers = self
            .authorization
            .iter()
            .map(|value| (AUTHORIZATION, value.clone()));
        http::builder_with(config.unwrap_or_else(http::without_trust))
            .https_only(is_tls)
            .default_headers(headers.collect())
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
            let stream = TlsConnector::from(config)
                .connect(name, AsyncStream::buffer(tcp))
                .await;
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
        let Some(config) = self.tls_config(alpn) else {
            return Ok(None);
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Ok(Some((Arc::new(config), server_name(host)?)))
    }

    fn tls_config(&self, alpn: &[&str]) -> Option<ClientConfig> {
        let files = self.credentials.tls.as_ref()?;
        let shared = self.loaded.as_ref()?;
        let mut loaded = lock(shared).clone();
        // Between the replacement of a key and of its certificate the files do not load; the old ones still work.
        if files.fingerprint() != loaded.fingerprint
            && let Ok(newer) = load(files)
        {
            *lock(shared) = newer.clone();
            loaded = newer;
        }

        let mut config = Arc::unwrap_or_clone(loaded.config);
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        Some(config)
    }
}

fn load(files: &TlsFiles) -> Result<Loaded, TlsError> {
    let set = files.load()?;
    Ok(Loaded {
        fingerprint: set.fingerprint(),
        config: set.client_config(&[])?,
    })
}

fn lock(loaded: &Mutex<Loaded>) -> MutexGuard<'_, Loaded> {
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
