//! Creates a private CA, its certificates and revocation lists, and describes certificate files.
//!
//! Keys are ECDSA P-256 in PKCS#8, which all TLS libraries read. Times are seconds since 1970.

use std::fmt::{self, Display};
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PublicKeyData, RevokedCertParams, SerialNumber,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use time::OffsetDateTime;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::parse_x509_certificate;

use crate::tls::{TlsError, node_name, parse_pem, read_pem, server_name};
use crate::{Secret, random_bytes};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
/// The end of the year 9999, after which X.509 has no dates.
const LAST_SECOND: u64 = 253_402_300_799;
/// The limit of RFC 5280 for a common name.
const MAX_USER_CHARS: usize = 64;

/// The first and the last second in which a certificate or a CRL is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before: u64,
    pub not_after: u64,
}

/// A CA with its key.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    key_id: KeyIdMethod,
}

/// A new certificate and its key, as PEM.
#[derive(Clone, Debug)]
pub struct Issued {
    pub cert: String,
    pub key: Secret,
    pub description: Description,
}

/// What a certificate says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub kind: Kind,
    pub subject: String,
    pub issuer: String,
    pub serial: Vec<u8>,
    /// DNS names and IP addresses.
    pub names: Vec<String>,
    pub validity: Validity,
    pub allows_server: bool,
    pub allows_client: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Ca,
    /// It has a [`node_name`].
    Node,
    Server,
    Client,
}

impl Validity {
    /// For this many days from now. It starts an hour ago, for machines whose clock is behind.
    pub fn days(days: u32) -> Self {
        Self::lasting(Duration::from_secs(u64::from(days) * DAY))
    }

    /// Like [`Self::days`], to the second.
    pub fn lasting(duration: Duration) -> Self {
        Self {
            not_before: now().saturating_sub(HOUR),
            not_after: now().saturating_add(duration.as_secs()),
        }
    }

    /// Ended a day ago.
    pub fn expired() -> Self {
        Self {
            not_before: now().saturating_sub(2 * DAY),
            not_after: now().saturating_sub(DAY),
        }
    }

    fn dates(self) -> Result<(OffsetDateTime, OffsetDateTime), TlsError> {
        let date = |seconds: u64| {
            OffsetDateTime::from_unix_timestamp(seconds as i64).map_err(cannot_create)
        };
        if self.not_before >= self.not_after || self.not_after > LAST_SECOND {
            return Err(cannot_create(
                "its validity must end after its start and before the year 10000",
            ));
        }
        Ok((date(self.not_before)?, date(self.not_after)?))
    }
}

impl Authority {
    /// Creates a CA, and returns it with its own certificate and key. Its subject is unique, so that a client can trust
    /// an old and a new CA at once.
    pub fn create(validity: Validity) -> Result<(Self, Issued), TlsError> {
        let name = format!("Chronik CA {:016x}", u64::from_be_bytes(random_bytes()));
        let mut params = parameters(&name, Vec::new(), validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(cannot_create)?;
        let issued = Issued::new(params.self_signed(&key), &key)?;
        let key_id = params.key_identifier_method.clone();
        let issuer = Issuer::new(params, key);
        Ok((Self { issuer, key_id }, issued))
    }

    /// Loads the CA that has this key; the file `cert` may hold several.
    pub fn load(cert: &Path, key: &Path) -> Result<Self, TlsError> {
        let authorities: Vec<CertificateDer<'static>> = parse_pem(&read_pem(cert)?, "CERTIFICATE")?;
        let pair = KeyPair::from_pem(read_pem(key)?.text()).map_err(|_| {
            TlsError::in_file(
                key,
                "this is no unencrypted PKCS#8 key; convert it with `openssl pkey`",
            )
        })?;

        for der in &authorities {
            let Ok((_, parsed)) = parse_x509_certificate(der) else {
                continue;
            };
            if !parsed.is_ca() || parsed.public_key().raw != pair.subject_public_key_info() {
                continue;
            }

            let key_id =
                parsed
                    .iter_extensions()
                    .find_map(|extension| match extension.parsed_extension() {
                        ParsedExtension::SubjectKeyIdentifier(id) => {
                            Some(KeyIdMethod::PreSpecified(id.0.to_vec()))
                        }
                        _ => None,
                    });

            return Ok(Self {
                issuer: Issuer::from_ca_cert_der(der, pair)
                    .map_err(|error| TlsError::in_file(cert, error))?,
                key_id: key_id.unwrap_or(KeyIdMethod::Sha256),
            });
        }

        let problem = format!(
            "the key belongs to no CA in {}; use the key that was created with it",
            cert.display()
        );
        Err(TlsError::in_file(key, problem))
    }

    /// A certificate for all ports of a node, or without an id of every node. `hosts` are the DNS names, wildcards
    /// included, and IP addresses by which clients reach it.
    pub fn issue_node(
        &self,
        id: Option<u32>,
        cluster: &str,
        hosts: &[impl AsRef<str>],
        validity: Validity,
    ) -> Result<Issued, TlsError> {
        let name = node_name(id, cluster);
        let mut names = Vec::new();
        for host in [name.as_str()]
            .into_iter()
            .chain(hosts.iter().map(AsRef::as_ref))
        {
            server_name(host.strip_prefix("*.").unwrap_or(host))?;
            let host = host.trim_matches(['[', ']']).to_owned();
            if !names.contains(&host) {
                names.push(host);
            }
        }

        let usages = [
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.issue(parameters(&name, names, validity)?, &usages)
    }

    /// A certificate with the subject `CN=USER`. It has no DNS name and may not serve, so it is never a node's.
    pub fn issue_client(&self, user: &str, validity: Validity) -> Result<Issued, TlsError> {
        if !(1..=MAX_USER_CHARS).contains(&user.chars().count()) || user.contains(char::is_control)
        {
            return Err(cannot_create(
                "a user name has 1 to 64 characters, and no control character",
            ));
        }
        self.issue(
            parameters(user, Vec::new(), validity)?,
            &[ExtendedKeyUsagePurpose::ClientAuth],
        )
    }

    /// A CRL, as PEM, that revokes exactly the certificates with these serial numbers.
    pub fn create_crl(&self, serials: &[&[u8]], validity: Validity) -> Result<String, TlsError> {
        let (this_update, next_update) = validity.dates()?;
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        });

        let params = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: now().into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: self.key_id.clone(),
        };

        params
            .signed_by(&self.issuer)
            .and_then(|crl| crl.pem())
            .map_err(cannot_create)
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        usages: &[ExtendedKeyUsagePurpose],
    ) -> Result<Issued, TlsError> {
        // Only an explicit one also gets a subject key identifier.
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate().map_err(cannot_create)?;
        Issued::new(params.signed_by(&key, &self.issuer), &key)
    }
}

impl Issued {
    fn new(
        signed: Result<rcgen::Certificate, rcgen::Error>,
        key: &KeyPair,
    ) -> Result<Self, TlsError> {
        let signed = signed.map_err(cannot_create)?;
        Ok(Self {
            cert: signed.pem(),
            key: Secret::new(key.serialize_pem()),
            description: Description::of(signed.der())
                .ok_or_else(|| cannot_create("it is malformed"))?,
        })
    }

    /// Writes or replaces both files.
    pub fn write(&self, cert: &Path, key: &Path) -> Result<(), TlsError> {
        write_private(key, &self.key)?;
        write_public(cert, &self.cert)
    }

    /// Writes key and certificate into one file. Java's PEM keystore needs that, and it replaces both in one step.
    pub fn write_keystore(&self, path: &Path) -> Result<(), TlsError> {
        write_private(path, &Secret::new([self.key.expose(), &self.cert].concat()))
    }
}

impl Description {
    /// Describes every certificate in a PEM file; there is at least one.
    pub fn read(path: &Path) -> Result<Vec<Self>, TlsError> {
        Self::of_all(&parse_pem(&read_pem(path)?, "CERTIFICATE")?, path)
    }

    pub(crate) fn of_all(
        certificates: &[CertificateDer<'_>],
        path: &Path,
    ) -> Result<Vec<Self>, TlsError> {
        let all: Option<Vec<Self>> = certificates.iter().map(Self::of).collect();
        all.ok_or_else(|| TlsError::in_file(path, "a certificate is damaged; copy the file again"))
    }

    /// `None` if the certificate is malformed.
    pub fn of(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let alternatives = parsed.subject_alternative_name().ok()?;
        let names = alternatives
            .iter()
            .flat_map(|names| &names.value.general_names);
        let names: Vec<String> = names.filter_map(format_name).collect();

        // A certificate that names no usage allows all.
        let usage = parsed.extended_key_usage().ok()?.map(|usage| usage.value);
        let may_sign = parsed
            .key_usage()
            .ok()?
            .is_none_or(|usage| usage.value.digital_signature());
        let allows_server = may_sign && usage.is_none_or(|usage| usage.server_auth);
        let is_node_name = |name: &String| name.starts_with("node") && name.ends_with(".chronik");
        let kind = match (parsed.is_ca(), allows_server && !names.is_empty()) {
            (true, _) => Kind::Ca,
            (false, true) if names.iter().any(is_node_name) => Kind::Node,
            (false, true) => Kind::Server,
            (false, false) => Kind::Client,
        };

        Some(Self {
            kind,
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            serial: parsed.raw_serial().to_vec(),
            names,
            validity: Validity {
                not_before: parsed
                    .validity()
                    .not_before
                    .timestamp()
                    .try_into()
                    .unwrap_or(0),
                not_after: parsed
                    .validity()
                    .not_after
                    .timestamp()
                    .try_into()
                    .unwrap_or(0),
            },
            allows_server,
            allows_client: may_sign && usage.is_none_or(|usage| usage.client_auth),
        })
    }
}

impl Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Self::Ca => "ca",
            Self::Node => "node",
            Self::Server => "server",
            Self::Client => "client",
        })
    }
}

/// The time by which certificates are judged.
pub fn now() -> u64 {
    UnixTime::now().as_secs()
}

/// Like `2026-01-31T12:00:00Z`.
pub fn format_time(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.min(LAST_SECOND)))
        .to_string()
}

/// Writes or replaces a file with mode 0600; a reader sees all of the old or all of the new content.
pub fn write_private(path: &Path, content: &Secret) -> Result<(), TlsError> {
    write_atomically(path, content.expose(), 0o600)
}

/// Like [`write_private`], with mode 0644.
pub fn write_public(path: &Path, content: &str) -> Result<(), TlsError> {
    write_atomically(path, content, 0o644)
}

fn write_atomically(path: &Path, content: &str, mode: u32) -> Result<(), TlsError> {
    let draft = path.with_extension(format!("{:016x}.draft", u64::from_be_bytes(random_bytes())));
    let write = || {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&draft)?;
        file.write_all(content.as_bytes())?;
        file.sync_all()?;
        fs::rename(&draft, path)
    };

    write().map_err(|error| {
        _ = fs::remove_file(&draft);
        TlsError::in_file(path, format!("cannot write the file: {error}"))
    })
}

fn parameters(
    common_name: &str,
    names: Vec<String>,
    validity: Validity,
) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(names).map_err(cannot_create)?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = validity.dates()?;

    // Positive, and of the same length in every encoding.
    let mut serial = random_bytes::<16>();
    serial[0] = (serial[0] & 0x3f) | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn format_name(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

fn cannot_create(cause: impl Display) -> TlsError {
    TlsError::new(format!("cannot create the certificate: {cause}"))
}
