//! The one way to build an HTTP client: the constructors of `reqwest` panic, because no default TLS provider is installed.

use std::sync::Arc;

use reqwest::blocking::{Client, ClientBuilder};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::tls::{TlsError, TlsFiles, provider};

/// Starts a blocking client that ignores proxy settings. With `tls` it requests only `https` URLs, also after a redirect,
/// and `TlsFiles::default()` trusts the system's CAs. Without, it reads no file and trusts no `https` server.
pub fn client_builder(tls: Option<&TlsFiles>) -> Result<ClientBuilder, TlsError> {
    Ok(builder_with(trusting(tls)?).https_only(tls.is_some()))
}

/// The same for an asynchronous client, which also requests `http` URLs: cloud metadata services have no TLS.
#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
pub fn async_client_builder(tls: Option<&TlsFiles>) -> Result<reqwest::ClientBuilder, TlsError> {
    let builder = reqwest::Client::builder().no_proxy();
    Ok(builder.tls_backend_preconfigured(trusting(tls)?))
}

fn trusting(tls: Option<&TlsFiles>) -> Result<ClientConfig, TlsError> {
    Ok(match tls {
        Some(files) => Arc::unwrap_or_clone(files.load()?.client_config(&["http/1.1"])?),
        None => without_trust(),
    })
}

/// Starts a client that accepts any certificate. Only for health probes, which send no secret.
pub fn unverified_client_builder() -> ClientBuilder {
    let mut config = without_trust();
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(AnyServer));
    builder_with(config)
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

#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
