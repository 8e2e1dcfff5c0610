//! The one way to build an HTTP client: the constructors of `reqwest` panic, because no default TLS provider is installed.

use std::sync::Arc;

use reqwest::blocking::{Client, ClientBuilder};
use rustls::{ClientConfig, RootCertStore};

use crate::tls::{TlsError, TlsFiles, provider};

/// Starts a blocking client that ignores proxy settings. With `tls` it requests only `https` URLs, also after a redirect,
/// and `TlsFiles::default()` trusts the system's CAs. Without, it reads no file and trusts no `https` server.
#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
pub fn client_builder(tls: Option<&TlsFiles>) -> Result<ClientBuilder, TlsError> {
    let config = match tls {
        Some(files) => Arc::unwrap_or_clone(files.load()?.client_config(&["http/1.1"])?),
        None => ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::new(error.to_string()))?
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth(),
    };
    let builder = Client::builder().no_proxy().https_only(tls.is_some());
    Ok(builder.tls_backend_preconfigured(config))
}
