//! TLS settings from PEM files: loading, checks, and the configurations of both sides.
//!
//! Every configuration uses `ring`, offers TLS 1.3 and 1.2, and accepts no early data.

mod client_verifier;
mod explain;
mod files;
mod set;
mod stream;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;

pub use explain::{EXPECTS_TLS, explain, names_refusal, starts_tls_record};
pub use files::{Fingerprint, InlinePem, TlsError, TlsFiles};
pub(crate) use files::{parse_pem, read_pem};
pub use rustls::pki_types::CertificateDer;
pub use set::{ClientAuth, TlsSet};
pub use stream::{AsyncStream, Stream};

/// The DNS name in the certificate of a node; without an id, in the certificate that all nodes share.
pub fn node_name(id: Option<u32>, cluster: &str) -> String {
    match id {
        Some(id) => format!("node-{id}.{cluster}.chronik"),
        None => format!("node.{cluster}.chronik"),
    }
}

/// Whether a certificate lists exactly this DNS name. A handshake also accepts a wildcard, which must not make a node.
pub fn has_exact_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    webpki::EndEntityCert::try_from(certificate).is_ok_and(|certificate| {
        let mut names = certificate.valid_dns_names();
        names.any(|listed| listed.eq_ignore_ascii_case(name))
    })
}

/// The name to verify for a host name or an IP address, which may be in brackets.
pub fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| TlsError::new(format!("{host:?} is neither a DNS name nor an IP address")))
}

#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but it is our only provider"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
