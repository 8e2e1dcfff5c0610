//! The one way to build an HTTP client: the constructors of `reqwest` panic, because no default TLS provider is installed.

use std::sync::Arc;

use reqwest::blocking::{Client, ClientBuilder};
use rustls::{ClientConfig, RootCertStore};

use crate::tls::{TlsError, TlsFiles, provider};

/// Starts a blocking client that ignores proxy settings. With `tls` it requests only `https` URLs, also after a redirect,
/// and `TlsFiles::default()` trusts the system's CAs. Without, it reads no file and trusts no `https` server.
pub fn client_builder(tls: Option<&TlsFiles>) -> Result<ClientBuilder, TlsError> {
    let config = match tls {
        Some(files) => Arc::unwrap_or_clone(files.load()?.client_config(&["http/1.1"])?),
        None => without_trust(),
    };
    Ok(builder_with(config).https_only(tls.is_some()))
}

#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
pub(crate) fn builder_with(config: ClientConfig) -> ClientBuilder {
    Client::builder()
        .no_proxy()
        .tls_backend_preconfigured(config)
}

pub(crate) fn without_trust() -> ClientConfig {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}
