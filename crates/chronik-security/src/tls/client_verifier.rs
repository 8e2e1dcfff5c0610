//! Verifies client certificates, including two kinds that Kafka accepts and `webpki` does not.
//!
//! A plain `openssl x509 -req` makes an X.509 version 1 certificate, and `openssl req -x509` one with `CA:TRUE`. Neither
//! is weaker as a proof of its subject. They are accepted only if a CA of the CA file has signed them directly, so that
//! building chains is left to `webpki`, and a version 1 certificate never becomes an intermediate CA.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, TrustAnchor, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use webpki::{CertRevocationList, OwnedCertRevocationList, RawPublicKeyEntity};
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::provider;

/// Why a certificate is refused. The text continues "the other side's certificate".
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "is X.509 version 1 or has CA:TRUE, so a CA in this side's CA file must have signed it directly, without \
         SHA-1, P-521 or name constraints; add its issuer to that file, or issue it again as version 3 with CA:FALSE"
    )]
    NoDirectIssuer,
    #[error(
        "has a key that is not supported, such as P-521 or RSA below 2048 bits, or is not for the key that was used; \
         issue it again for a P-256, P-384, Ed25519 or RSA 2048 key"
    )]
    UnusableKey,
    #[error(
        "was issued with a certificate in this side's CA file that lacks CA:TRUE, and so is trusted only for itself; \
         issue it again from a CA"
    )]
    IssuerIsNoAuthority,
}

#[derive(Debug)]
pub(super) struct ClientVerifier {
    standard: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    /// The certificates of the CA file that are no CAs, but belong to single clients.
    pinned: Vec<CertificateDer<'static>>,
    /// Their signatures were checked against `roots` when the files were loaded.
    crls: Vec<CertRevocationList<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    pub(super) fn new(
        standard: Arc<dyn ClientCertVerifier>,
        roots: Arc<RootCertStore>,
        authorities: &[CertificateDer<'static>],
        encoded_crls: &[CertificateRevocationListDer<'_>],
    ) -> Result<Self, webpki::Error> {
        let mut crls = Vec::new();
        for crl in encoded_crls {
            crls.push(OwnedCertRevocationList::from_der(crl)?.into());
        }

        // Version 1 cannot say whether it is a CA, and old CAs have that version.
        let mut pinned = authorities.to_vec();
        pinned.retain(|der| {
            parse(der).is_some_and(|certificate| {
                certificate.version() != X509Version::V1 && !certificate.is_ca()
            })
        });

        Ok(Self {
            standard,
            roots,
            pinned,
            crls,
            algorithms: provider().signature_verification_algorithms,
        })
    }

    /// `webpki` lets every certificate of the CA file issue others, so a pinned client could become any user or node.
    fn check_not_issued_by_client(&self, der: &CertificateDer<'_>) -> Result<(), CertificateError> {
        if self.pinned.is_empty() || self.pinned.iter().any(|pinned| pinned[..] == der[..]) {
            return Ok(());
        }

        let certificate = parse(der).ok_or(CertificateError::BadEncoding)?;
        for client in self.pinned.iter().filter_map(|pinned| parse(pinned)) {
            if client.subject().as_raw() == certificate.issuer().as_raw()
                && self.has_signed(&client.tbs_certificate.subject_pki.raw.into(), &certificate)
            {
                return Err(Refusal::IssuerIsNoAuthority.into());
            }
        }
        Ok(())
    }

    /// The caller has made sure that the certificate has no unknown critical extension.
    fn verify_directly(
        &self,
        certificate: &X509Certificate<'_>,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        // `webpki` keeps names without their outer tag and length.
        let (_, issuer) = Any::from_der(certificate.issuer().as_raw())
            .map_err(|_| CertificateError::BadEncoding)?;
        let mut roots = self.roots.roots.iter();
        if !roots.any(|root| *root.subject == *issuer.data && self.has_issued(root, certificate)) {
            return Err(Refusal::NoDirectIssuer.into());
        }

        for crl in self.crls.iter().filter(|crl| crl.issuer() == issuer.data) {
            if !matches!(crl.find_serial(certificate.raw_serial()), Ok(None)) {
                return Err(CertificateError::Revoked);
            }
        }

        check_dates(certificate, now)?;
        check_usage(certificate)
    }

    fn has_issued(&self, root: &TrustAnchor<'_>, certificate: &X509Certificate<'_>) -> bool {
        root.name_constraints.is_none()
            && self.has_signed(&webpki::spki_for_anchor(root), certificate)
    }

    fn has_signed(
        &self,
        key: &SubjectPublicKeyInfoDer<'_>,
        certificate: &X509Certificate<'_>,
    ) -> bool {
        is_signed(
            key,
            self.algorithms.all,
            certificate.tbs_certificate.as_ref(),
            &certificate.signature_value.data,
        )
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_not_issued_by_client(end_entity)?;
        for intermediate in intermediates {
            self.check_not_issued_by_client(intermediate)?;
        }

        let verified = self
            .standard
            .verify_client_cert(end_entity, intermediates, now);
        let Err(Error::InvalidCertificate(CertificateError::Other(cause))) = &verified else {
            return verified;
        };

        let certificate = match cause.0.downcast_ref::<webpki::Error>() {
            Some(webpki::Error::UnsupportedCertVersion) => parse_version_1(end_entity),
            // `webpki` finds this only after it has accepted all extensions.
            Some(webpki::Error::CaUsedAsEndEntity) => parse(end_entity),
            _ => None,
        };
        let Some(certificate) = certificate else {
            return verified;
        };

        self.verify_directly(&certificate, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        for (scheme, algorithms) in self.algorithms.mapping {
            if *scheme == signed.scheme && is_signed(&key, algorithms, message, signed.signature())
            {
                return Ok(HandshakeSignatureValid::assertion());
            }
        }
        Err(Error::InvalidCertificate(Refusal::UnusableKey.into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
            .map_err(|_| Error::InvalidCertificate(Refusal::UnusableKey.into()))
    }

    /// `ring` cannot verify P-521. It is still offered, as the last choice: a client with such a key would otherwise
    /// send no certificate, and be anonymous or refused without a reason that the log could name.
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.standard.supported_verify_schemes();
        schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        schemes
    }
}

impl From<Refusal> for CertificateError {
    fn from(refusal: Refusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal)))
    }
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Some(certificate),
        _ => None,
    }
}

fn parse_version_1(der: &[u8]) -> Option<X509Certificate<'_>> {
    parse(der).filter(|certificate| {
        certificate.version() == X509Version::V1 && certificate.extensions().is_empty()
    })
}

fn public_key(der: &[u8]) -> Result<SubjectPublicKeyInfoDer<'_>, CertificateError> {
    let certificate = parse(der).ok_or(CertificateError::BadEncoding)?;
    Ok(certificate.tbs_certificate.subject_pki.raw.into())
}

/// Whether the key has signed the message with one of these algorithms.
fn is_signed(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = RawPublicKeyEntity::try_from(key) else {
        return false;
    };
    algorithms
        .iter()
        .any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}

fn check_dates(certificate: &X509Certificate<'_>, time: UnixTime) -> Result<(), CertificateError> {
    let not_before = unix_time(certificate.validity().not_before);
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }

    let not_after = unix_time(certificate.validity().not_after);
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    Ok(())
}

fn unix_time(time: ASN1Time) -> UnixTime {
    let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

/// A certificate that states its usages must be meant for clients. That excludes a CA that only signs certificates.
fn check_usage(certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
    let may_sign = certificate
        .key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.digital_signature()));
    let may_be_client = certificate
        .extended_key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth));

    if may_sign && may_be_client {
        Ok(())
    } else {
        Err(CertificateError::InvalidPurpose)
    }
}
