//! Turns a failure of TLS into a sentence with a next step, for either side of the connection.

use std::error::Error;
use std::io;

use rustls::InvalidMessage::{InvalidContentType, UnknownProtocolVersion};
use rustls::{AlertDescription, CertificateError};

use super::client_verifier::Refusal;
use crate::certificate::format_time;

/// The explanation for a plaintext client whose first response [`starts_tls_record`].
pub const EXPECTS_TLS: &str =
    "the port expects TLS, but this client uses plaintext; give the client the cluster's CA";

/// Whether the first bytes of a connection are a TLS alert or handshake. No Kafka, HTTP or HTTP/2 message starts so.
pub fn starts_tls_record(bytes: &[u8]) -> bool {
    matches!(bytes, [0x15 | 0x16, 0x03, ..])
}

/// Explains an error that TLS caused, however deeply it is wrapped. `None` for others, such as a closed connection.
pub fn explain(mut error: &(dyn Error + 'static)) -> Option<String> {
    loop {
        if let Some(error) = error.downcast_ref::<rustls::Error>() {
            return Some(explain_rustls(error));
        }
        // The source of an I/O error skips the error that it wraps.
        error = match error.downcast_ref::<io::Error>() {
            Some(error) => error.get_ref()?,
            None => error.source()?,
        };
    }
}

/// Whether a message contains an explanation from this module, by which one side has refused the other.
pub fn names_refusal(message: &str) -> bool {
    ["the other side", "the two sides", EXPECTS_TLS]
        .iter()
        .any(|part| message.contains(part))
}

pub(super) fn explain_rustls(error: &rustls::Error) -> String {
    use rustls::Error::*;
    match error {
        InvalidCertificate(cause) => format!("the other side's certificate {}", explain_certificate(cause)),
        AlertReceived(alert) => format!("the other side {}", explain_alert(*alert)),
        NoCertificatesPresented => {
            "the other side presented no certificate, but one is required; give it one from `chronikctl cert`".to_owned()
        }
        InvalidMessage(InvalidContentType | UnknownProtocolVersion) => {
            "the other side does not speak TLS; use TLS on both sides or on neither, and check the port".to_owned()
        }
        PeerIncompatible(cause) => {
            format!("the two sides have no TLS version or cipher in common ({cause:?}); enable TLS 1.3 or 1.2")
        }
        other => format!("TLS failed: {other}"),
    }
}

fn explain_certificate(error: &CertificateError) -> String {
    use CertificateError::*;
    match error {
        UnknownIssuer | BadSignature => {
            "is from an unknown CA; add the CA that issued it to this side's CA file, or issue it again from the cluster's CA".to_owned()
        }
        ExpiredContext { not_after, .. } => format!("expired at {}; renew it", format_time(not_after.as_secs())),
        NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; check both clocks", format_time(not_before.as_secs()))
        }
        Revoked => "is revoked; issue a new one".to_owned(),
        NotValidForNameContext { expected, .. } => format!(
            "lacks the name {}; connect by a name that it has, or issue it again with this one",
            expected.to_str()
        ),
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "lacks the key usage for its role; a server needs serverAuth and a client needs clientAuth".to_owned()
        }
        UnsupportedSignatureAlgorithmContext { .. } | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed in a way that is not supported, such as with SHA-1 or by a P-521 key; issue it again with SHA-256, from a CA with a P-256, P-384 or RSA key".to_owned()
        }
        Other(cause) if cause.0.is::<Refusal>() => cause.0.to_string(),
        other => format!("is not valid ({other}); issue a new one"),
    }
}

fn explain_alert(alert: AlertDescription) -> String {
    use AlertDescription::*;

    let text = match alert {
        CertificateRequired => {
            "requires a client certificate; give this side a certificate and its key"
        }
        UnknownCA => "does not know the CA of this side's certificate; add that CA to its CA file",
        CertificateExpired => {
            "says that this side's certificate has expired or is not valid yet; renew it, or check both clocks"
        }
        CertificateRevoked => "says that this side's certificate is revoked; issue a new one",
        BadCertificate | CertificateUnknown | UnsupportedCertificate | DecryptError => {
            "refused this side's certificate, or the lack of one; check its CA, names and key usage"
        }
        NoApplicationProtocol => "speaks another protocol over TLS; check the port",
        other => return format!("ended the TLS connection ({other:?}); its log has the reason"),
    };
    text.to_owned()
}
