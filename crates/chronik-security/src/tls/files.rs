//! Reads the PEM files of one side of a connection.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::{parse_x509_certificate, parse_x509_crl};
use zeroize::Zeroizing;

use super::set::CertifiedKeyPair;
use super::{TlsSet, provider};
use crate::Secret;
use crate::certificate::Description;
use crate::secret::read_bounded;

/// Allows for a bundle of all public CAs, or a CRL with 50,000 entries.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// What is wrong with a TLS file or setting, and how to fix it. It never quotes the content of a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// Paths of PEM files. `cert` and `key` may name the same file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// This side's certificate, followed by its intermediate CAs.
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// The CAs that may have issued the other side's certificate. Without it, a client trusts the system's CAs.
    pub ca: Option<PathBuf>,
    /// At most one revocation list per CA. A CA without a list has revoked nothing.
    pub crl: Option<PathBuf>,
    pub inline: InlinePem,
}

/// PEM text from a client's properties. Each part is used if [`TlsFiles`] has no path for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InlinePem {
    pub cert: Option<Secret>,
    pub key: Option<Secret>,
    pub ca: Option<Secret>,
}

/// A hash of the content of a set of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

/// The content of one file.
pub(crate) struct Pem<'a> {
    path: &'a Path,
    bytes: Zeroizing<Vec<u8>>,
}

impl TlsError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    pub(crate) fn in_file(path: &Path, problem: impl Display) -> Self {
        Self(format!("{}: {problem}", path.display()))
    }
}

impl TlsFiles {
    /// Reads and parses the files, and checks that the key belongs to the certificate. [`TlsSet`] has further checks.
    pub fn load(&self) -> Result<TlsSet, TlsError> {
        let contents = self.read();
        let fingerprint = fingerprint(&contents);
        let [cert, key, ca, crl] = contents;
        let identity = match (cert?, key?) {
            (Some(cert), Some(key)) => Some(parse_identity(&cert, &key)?),
            (None, None) => None,
            (Some(only), None) | (None, Some(only)) => {
                let problem = "a certificate and its key belong together; set both or neither";
                return Err(TlsError::in_file(only.path, problem));
            }
        };

        let (roots, authorities) = match ca? {
            Some(ca) => parse_authorities(&ca).map(|(roots, all)| (Some(roots), all))?,
            None => (None, Vec::new()),
        };
        let crls = match crl? {
            Some(crl) => parse_crls(&crl, &authorities)?,
            None => Vec::new(),
        };

        Ok(TlsSet::new(
            identity,
            roots,
            &authorities,
            crls,
            fingerprint,
        ))
    }

    /// Reads the files without parsing them. The result differs from [`TlsSet::fingerprint`] once a file has changed or
    /// has become unreadable.
    pub fn fingerprint(&self) -> Fingerprint {
        fingerprint(&self.read())
    }

    /// Returns the certificate, the key, the CAs and the CRLs.
    pub(crate) fn read(&self) -> [Result<Option<Pem<'_>>, TlsError>; 4] {
        [
            read_part(self.cert.as_deref(), self.inline.cert.as_ref()),
            read_part(self.key.as_deref(), self.inline.key.as_ref()),
            read_part(self.ca.as_deref(), self.inline.ca.as_ref()),
            read_part(self.crl.as_deref(), None),
        ]
    }
}

fn read_part<'a>(
    path: Option<&'a Path>,
    inline: Option<&Secret>,
) -> Result<Option<Pem<'a>>, TlsError> {
    if let Some(path) = path {
        return read_pem(path).map(Some);
    }
    Ok(inline.map(|text| Pem {
        path: Path::new("the client properties"),
        bytes: Zeroizing::new(text.expose().as_bytes().to_vec()),
    }))
}

impl Pem<'_> {
    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.bytes).unwrap_or_default()
    }
}

pub(crate) fn read_pem(path: &Path) -> Result<Pem<'_>, TlsError> {
    let problem = match read_bounded(path, MAX_FILE_BYTES) {
        Ok(bytes) if !bytes.trim_ascii().is_empty() => return Ok(Pem { path, bytes }),
        Ok(_) => "the file is empty; write it again, for example with `chronikctl cert`".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            "the file does not exist; correct the path, or create it with `chronikctl cert`"
                .to_owned()
        }
        Err(error) => format!("cannot read the file: {error}; check its path, owner and mode"),
    };
    Err(TlsError::in_file(path, problem))
}

/// Returns the sections of one kind, at least one.
pub(crate) fn parse_pem<T: PemObject>(pem: &Pem<'_>, label: &str) -> Result<Vec<T>, TlsError> {
    // The parser's errors may quote a line of a key.
    let problem = match T::pem_slice_iter(&pem.bytes).collect::<Result<Vec<T>, _>>() {
        Ok(sections) if !sections.is_empty() => return Ok(sections),
        Ok(_) => format!(
            "the file has no `BEGIN {label}` section; name the right file, or convert it to PEM"
        ),
        Err(_) => "the file is damaged or incomplete PEM; copy it again".to_owned(),
    };
    Err(TlsError::in_file(pem.path, problem))
}

fn fingerprint(contents: &[Result<Option<Pem<'_>>, TlsError>]) -> Fingerprint {
    let mut hash = Context::new(&SHA256);
    for content in contents {
        let bytes: &[u8] = match content {
            Ok(Some(pem)) => &pem.bytes,
            Ok(None) => &[],
            Err(error) => error.0.as_bytes(),
        };
        hash.update(&bytes.len().to_be_bytes());
        hash.update(bytes);
    }

    let mut bytes = [0; 32];
    bytes.copy_from_slice(hash.finish().as_ref());
    Fingerprint(bytes)
}

fn parse_identity(cert: &Pem<'_>, key: &Pem<'_>) -> Result<CertifiedKeyPair, TlsError> {
    let chain: Vec<CertificateDer<'static>> = parse_pem(cert, "CERTIFICATE")?;
    let descriptions = Description::of_all(&chain, cert.path)?;
    let markers = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];
    if markers.iter().any(|marker| key.text().contains(marker)) {
        let problem = "the key is encrypted; decrypt it with `openssl pkey -in KEY -out NEW_KEY`, and give the result mode 0600";
        return Err(TlsError::in_file(key.path, problem));
    }

    let private: PrivateKeyDer<'static> = parse_pem(key, "PRIVATE KEY")?.swap_remove(0);
    let certified = CertifiedKey::from_der(chain, private, &provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => TlsError::in_file(
            key.path,
            format!(
                "the key does not match the first certificate in {}; use the key that was created with it",
                cert.path.display()
            ),
        ),
        rustls::Error::InvalidCertificate(cause) => TlsError::in_file(
            cert.path,
            format!("the certificate is not usable ({cause}); issue an X.509 version 3 certificate"),
        ),
        _ => TlsError::in_file(
            key.path,
            "the key is not supported; use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits",
        ),
    })?;

    Ok(CertifiedKeyPair {
        path: cert.path.to_owned(),
        key: certified.into(),
        chain: descriptions,
    })
}

fn parse_authorities(
    ca: &Pem<'_>,
) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), TlsError> {
    let authorities: Vec<CertificateDer<'static>> = parse_pem(ca, "CERTIFICATE")?;
    let mut roots = RootCertStore::empty();
    for authority in &authorities {
        roots.add(authority.clone()).map_err(|error| {
            TlsError::in_file(
                ca.path,
                format!("a CA is not usable ({error}); remove it or copy it again"),
            )
        })?;
    }

    Ok((roots, authorities))
}

/// Refuses now what would otherwise fail every handshake, or be ignored by it.
fn parse_crls(
    pem: &Pem<'_>,
    authorities: &[CertificateDer<'_>],
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let crls: Vec<CertificateRevocationListDer<'static>> = parse_pem(pem, "X509 CRL")?;
    let refuse = |problem: String| Err(TlsError::in_file(pem.path, problem));
    let mut issuers = Vec::new();
    for der in &crls {
        let (Ok((_, crl)), Ok(_)) = (
            parse_x509_crl(der),
            webpki::OwnedCertRevocationList::from_der(der),
        ) else {
            return refuse(
                "a CRL is not usable; create a complete version 2 CRL with a CRL number".to_owned(),
            );
        };
        let issuer = crl.issuer().to_string();
        if issuers.contains(&issuer) {
            return refuse(format!(
                "there are two CRLs of {issuer}; keep only the newest"
            ));
        }

        let parsed = authorities
            .iter()
            .filter_map(|der| parse_x509_certificate(der).ok());
        let mut signers = parsed
            .filter(|(_, ca)| ca.subject().as_raw() == crl.issuer().as_raw())
            .peekable();
        if signers.peek().is_some()
            && !signers.any(|(_, ca)| crl.verify_signature(ca.public_key()).is_ok())
        {
            return refuse(format!(
                "the CRL is not signed by {issuer}; create it again with the key of that CA"
            ));
        }

        issuers.push(issuer);
    }

    Ok(crls)
}
