//! A loaded set of TLS files: checks of its own certificate, configurations, and verification of the other side.

use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

use super::client_verifier::ClientVerifier;
use super::explain::explain_rustls;
use super::{Fingerprint, TlsError, has_exact_name, provider, server_name};
use crate::certificate::{Description, format_time, now};

/// Whether a server asks for a client certificate. One that is presented must verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    Optional,
    Required,
}

/// The content of [`TlsFiles`](super::TlsFiles) at one moment.
pub struct TlsSet {
    identity: Option<CertifiedKeyPair>,
    /// `None` without a `ca`.
    roots: Option<Arc<RootCertStore>>,
    /// The certificates from which `roots` was built.
    authorities: Vec<CertificateDer<'static>>,
    crls: Vec<CertificateRevocationListDer<'static>>,
    expiry: Option<u64>,
    fingerprint: Fingerprint,
    /// Built on first use, and kept because all open connections are verified after a reload.
    client_verifier: OnceLock<Result<Arc<dyn ClientCertVerifier>, TlsError>>,
    server_verifier: OnceLock<Result<Arc<WebPkiServerVerifier>, TlsError>>,
}

/// This side's certificate and key.
pub(super) struct CertifiedKeyPair {
    pub(super) path: PathBuf,
    pub(super) key: Arc<CertifiedKey>,
    /// Never empty; the own certificate is first.
    pub(super) chain: Vec<Description>,
}

impl TlsSet {
    pub(super) fn new(
        identity: Option<CertifiedKeyPair>,
        roots: Option<RootCertStore>,
        authorities: &[CertificateDer<'static>],
        crls: Vec<CertificateRevocationListDer<'static>>,
        fingerprint: Fingerprint,
    ) -> Self {
        Self {
            expiry: identity.as_ref().and_then(|own| own.expiry(authorities)),
            identity,
            roots: roots.map(Arc::new),
            authorities: authorities.to_vec(),
            crls,
            fingerprint,
            client_verifier: OnceLock::new(),
            server_verifier: OnceLock::new(),
        }
    }

    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// This side's certificate.
    pub fn certificate(&self) -> Option<&Description> {
        self.identity.as_ref()?.chain.first()
    }

    /// When this side's certificate, or a CA above it, expires first; in seconds since 1970.
    pub fn expiry(&self) -> Option<u64> {
        self.expiry
    }

    /// Checks that the certificate is valid now, may serve, and covers these host names and IP addresses.
    pub fn check_server(&self, hosts: &[&str]) -> Result<(), TlsError> {
        let own = self.identity()?;
        own.check_dates()?;
        if !own.chain[0].allows_server {
            return Err(own.refuse("the certificate lacks the key usage serverAuth"));
        }

        let parsed =
            ParsedCertificate::try_from(&own.key.cert[0]).map_err(|error| own.refuse(error))?;
        for host in hosts {
            if verify_server_name(&parsed, &server_name(host)?).is_err() {
                return Err(own.refuse_name(host));
            }
        }

        Ok(())
    }

    /// Checks that a server's certificate was issued by `ca` and is not revoked. Without a `ca` it checks nothing.
    pub fn check_chain(&self) -> Result<(), TlsError> {
        if self.roots.is_none() {
            return Ok(());
        }

        let own = self.identity()?;
        let chain = &own.key.cert;
        let name = server_name("localhost")?;
        let verifier = self.server_verifier()?;
        match verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now()) {
            Ok(_) => Ok(()),
            // The name is verified last, and is the concern of `check_server`.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(()),
            Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)) => {
                Err(own.refuse("the certificate is revoked by `crl`"))
            }
            Err(error) => Err(TlsError::in_file(
                &own.path,
                format!(
                    "the certificate does not verify against `ca` ({error}); add its issuer {} to `ca`, or append the intermediate CAs to this file",
                    own.chain[0].issuer
                ),
            )),
        }
    }

    /// Checks all that the peer port needs: a `ca`, the chain, the dates, both key usages, and exactly this
    /// [`node_name`](super::node_name).
    pub fn check_node(&self, name: &str) -> Result<(), TlsError> {
        self.check_server(&[])?;
        let own = self.identity()?;
        if !own.chain[0].allows_client {
            return Err(own.refuse(
                "the certificate lacks the key usage clientAuth, which a node needs to dial others",
            ));
        }
        if !has_exact_name(&own.key.cert[0], name) {
            return Err(own.refuse_name(name));
        }
        self.client_verifier()?;
        self.check_chain()
    }

    /// A configuration with a session cache of its own, so that a reload drops the cached sessions.
    pub fn server_config(
        &self,
        client_auth: ClientAuth,
        alpn: &[&str],
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let verifier = match client_auth {
            ClientAuth::None => WebPkiClientVerifier::no_client_auth(),
            ClientAuth::Optional => self.build_client_verifier(true)?,
            ClientAuth::Required => self.client_verifier()?,
        };
        let key = SingleCertAndKey::from(self.identity()?.key.clone());
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(key));
        config.alpn_protocols = protocols(alpn);
        if client_auth != ClientAuth::None {
            // A resumed session is not verified again, so it could outlive the client's certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }

        Ok(Arc::new(config))
    }

    /// A configuration that presents the certificate, if there is one, and verifies the server on every connection.
    pub fn client_config(&self, alpn: &[&str]) -> Result<Arc<ClientConfig>, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_webpki_verifier(self.server_verifier()?);
        let mut config = match &self.identity {
            Some(own) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.key.clone())))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = protocols(alpn);
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    /// Whether a handshake would accept this chain of a client now. It refuses an empty chain.
    pub fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), TlsError> {
        let (first, rest) = split_chain(chain)?;
        let verified = self
            .client_verifier()?
            .verify_client_cert(first, rest, UnixTime::now());
        verified
            .map(drop)
            .map_err(|error| TlsError::new(explain_rustls(&error)))
    }

    /// Whether a handshake would accept this chain of a server now.
    pub fn verify_server(
        &self,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
    ) -> Result<(), TlsError> {
        let (first, rest) = split_chain(chain)?;
        let verified =
            self.server_verifier()?
                .verify_server_cert(first, rest, name, &[], UnixTime::now());
        verified
            .map(drop)
            .map_err(|error| TlsError::new(explain_rustls(&error)))
    }

    fn identity(&self) -> Result<&CertifiedKeyPair, TlsError> {
        let missing = "a TLS port needs a certificate; set `cert` and `key` to the files from `chronikctl cert create-node`";
        self.identity.as_ref().ok_or_else(|| TlsError::new(missing))
    }

    fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
        self.client_verifier
            .get_or_init(|| self.build_client_verifier(false))
            .clone()
    }

    /// Never falls back to the system's CAs: they issue certificates to strangers.
    fn build_client_verifier(
        &self,
        is_optional: bool,
    ) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
        let missing = "certificates of clients and nodes cannot be verified without a CA; set `ca`";
        let roots = self.roots.clone().ok_or_else(|| TlsError::new(missing))?;
        let mut builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
            .with_crls(self.crls.clone())
            .allow_unknown_revocation_status();
        if is_optional {
            builder = builder.allow_unauthenticated();
        }

        let standard = builder.build().map_err(unusable)?;
        let verifier = ClientVerifier::new(standard, roots, &self.authorities, &self.crls)
            .map_err(unusable)?;
        Ok(Arc::new(verifier))
    }

    fn server_verifier(&self) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
        let build = || {
            let roots = self.roots.clone().map_or_else(system_roots, Ok)?;
            WebPkiServerVerifier::builder_with_provider(roots, provider())
                .with_crls(self.crls.clone())
                .allow_unknown_revocation_status()
                .build()
                .map_err(unusable)
        };
        self.server_verifier.get_or_init(build).clone()
    }
}

impl fmt::Debug for TlsSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("TlsSet")
            .field(&self.certificate())
            .finish()
    }
}

impl CertifiedKeyPair {
    /// rustls ignores the dates of a trusted CA, but OpenSSL and Go do not.
    fn expiry(&self, authorities: &[CertificateDer<'_>]) -> Option<u64> {
        let issuer = &self.chain.last()?.issuer;
        let authorities = authorities.iter().filter_map(Description::of);
        let issuers = authorities.filter(|authority| authority.subject == *issuer);
        let root = issuers.map(|authority| authority.validity.not_after).max();
        self.chain
            .iter()
            .map(|link| link.validity.not_after)
            .chain(root)
            .min()
    }

    fn check_dates(&self) -> Result<(), TlsError> {
        let validity = self.chain[0].validity;
        let now = now();
        if now > validity.not_after {
            return Err(self.refuse(format!(
                "the certificate expired at {}",
                format_time(validity.not_after)
            )));
        }

        if now < validity.not_before {
            let start = format_time(validity.not_before);
            let problem = format!(
                "the certificate is not valid before {start}; check the clock of this machine"
            );
            return Err(TlsError::in_file(&self.path, problem));
        }

        Ok(())
    }

    fn refuse_name(&self, name: &str) -> TlsError {
        let names = self.chain[0].names.join(", ");
        self.refuse(format!(
            "the certificate lacks the name {name} (it has [{names}])"
        ))
    }

    fn refuse(&self, problem: impl Display) -> TlsError {
        let problem = format!("{problem}; issue a new one with `chronikctl cert create-node`");
        TlsError::in_file(&self.path, problem)
    }
}

fn system_roots() -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(TlsError::new(
            "this system has no CA certificates; name a CA file, or install the package ca-certificates",
        ));
    }
    Ok(Arc::new(roots))
}

fn split_chain<'a, 'b>(
    chain: &'a [CertificateDer<'b>],
) -> Result<(&'a CertificateDer<'b>, &'a [CertificateDer<'b>]), TlsError> {
    let missing = || TlsError::new(explain_rustls(&rustls::Error::NoCertificatesPresented));
    chain.split_first().ok_or_else(missing)
}

fn protocols(names: &[&str]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.as_bytes().to_vec()).collect()
}

fn unusable(cause: impl Display) -> TlsError {
    TlsError::new(format!("the TLS settings are not usable: {cause}"))
}
