//! The values of the security settings, and what they resolve to for each port.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use chronik_core::catalog::{DEFAULT_LISTENER, SecurityProtocol};
use chronik_security::Mechanism;
use chronik_security::tls::{ClientAuth, TlsFiles};
use ipnet::IpNet;

use super::value::{Endpoint, Kind, Literal, Value, ValueError, enum_value};
use super::{Config, ConfigError};

/// The names of the peer and the admin port in metrics and the audit log. No Kafka listener may have them.
pub const PEER_PORT: &str = "peer";
pub const ADMIN_PORT: &str = "admin";

/// A listener for Kafka clients, with the files of `[tls]` filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaListener {
    pub name: Arc<str>,
    pub listen: Endpoint,
    pub advertised: Option<Endpoint>,
    pub protocol: SecurityProtocol,
    /// Empty unless the protocol has SASL.
    pub mechanisms: Vec<Mechanism>,
    pub client_auth: ClientAuth,
    pub trusted_proxies: Vec<IpNet>,
    /// Present exactly if the protocol has TLS.
    pub tls: Option<TlsFiles>,
}

/// A port that can be used without TLS or without authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsecuredPort {
    /// A Kafka listener's name, `peer` or `admin`.
    pub name: String,
    /// Other hosts can reach the port unless this is a loopback address.
    pub listen: Endpoint,
    /// The setting that is the cause, and what it allows.
    pub reason: String,
}

/// What the peer or the admin port speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    Off,
    /// Serves TLS and plain text, and dials in plain text.
    Accept,
    /// Serves TLS and plain text, and dials with TLS.
    Prefer,
    Require,
}

/// `peer.tls` as written, with `auto` as nothing; see [`Config::peer_tls`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerTls(Option<TlsMode>);

/// `admin.tls` as written, with `auto` as nothing; see [`Config::admin_tls`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdminTls(Option<TlsMode>);

/// Which name the certificate of a node must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    /// One with its own id.
    Node,
    /// One that all nodes share.
    AnyNode,
}

/// The authorization mode of a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialAuthorization {
    Auto,
    Off,
    Audit,
    Enforce,
}

/// Where the keys of an OAuth provider are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JwksSource {
    File(PathBuf),
    Url(String),
}

/// Principals like `User:admin`. Unlike the items of other lists they may contain commas, as subjects do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principals(pub Vec<String>);

/// Text that may contain spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FreeText(pub String);

impl Config {
    /// All Kafka listeners, at least one: `default` first unless it is disabled, then the others by name.
    pub fn kafka_listeners(&self) -> Vec<KafkaListener> {
        let kafka = &self.kafka;
        let default = if kafka.enabled {
            Some(KafkaListener {
                name: DEFAULT_LISTENER.into(),
                listen: kafka.listen.clone(),
                advertised: kafka.advertised.clone(),
                protocol: kafka.protocol,
                mechanisms: kafka.mechanisms.clone(),
                client_auth: kafka.client_auth,
                trusted_proxies: kafka.trusted_proxies.clone(),
                tls: self.tls_files(&None, &None, &None),
            })
        } else {
            None
        };

        let named = self.listeners.iter().filter_map(|(name, section)| {
            Some(KafkaListener {
                name: name.as_str().into(),
                listen: section.listen.clone()?,
                advertised: section.advertised.clone(),
                protocol: section.protocol,
                mechanisms: section.mechanisms.clone(),
                client_auth: section.client_auth,
                trusted_proxies: section.trusted_proxies.clone(),
                tls: self.tls_files(&section.cert, &section.key, &section.ca),
            })
        });

        let drop_unused = |mut listener: KafkaListener| {
            listener.tls.take_if(|_| !listener.protocol.has_tls());
            listener.mechanisms.retain(|_| listener.protocol.has_sasl());
            listener
        };
        default.into_iter().chain(named).map(drop_unused).collect()
    }

    /// `peer.tls` with `auto` resolved.
    pub fn peer_tls(&self) -> TlsMode {
        self.peer.tls.0.unwrap_or(self.auto_mode(&self.peer.cert))
    }

    /// `admin.tls` with `auto` resolved; never [`TlsMode::Prefer`].
    pub fn admin_tls(&self) -> TlsMode {
        self.admin.tls.0.unwrap_or(self.auto_mode(&self.admin.cert))
    }

    /// The files of the peer port, unless its TLS is off.
    pub fn peer_tls_files(&self) -> Option<TlsFiles> {
        let files = self.tls_files(&self.peer.cert, &self.peer.key, &self.peer.ca);
        if self.peer_tls() == TlsMode::Off {
            None
        } else {
            files
        }
    }

    /// The files of the admin port, unless its TLS is off.
    pub fn admin_tls_files(&self) -> Option<TlsFiles> {
        let files = self.tls_files(&self.admin.cert, &self.admin.key, &self.admin.ca);
        if self.admin_tls() == TlsMode::Off {
            None
        } else {
            files
        }
    }

    /// The ports that lack TLS or authentication, on loopback or not.
    pub fn unsecured_ports(&self) -> Vec<UnsecuredPort> {
        let listeners = self.kafka_listeners();
        let mut ports: Vec<_> = listeners
            .iter()
            .filter_map(KafkaListener::as_unsecured)
            .collect();
        for (name, listen, mode, consequence) in [
            (
                PEER_PORT,
                &self.peer.listen,
                self.peer_tls(),
                "can pose as a node",
            ),
            (
                ADMIN_PORT,
                &self.admin.listen,
                self.admin_tls(),
                "is an administrator",
            ),
        ] {
            if mode != TlsMode::Require {
                ports.push(UnsecuredPort {
                    name: name.to_owned(),
                    listen: listen.clone(),
                    reason: format!("`{name}.tls` is \"{mode}\", so any caller {consequence}"),
                });
            }
        }

        ports
    }

    /// The unsecured ports that other hosts can reach.
    pub fn exposed_ports(&self) -> Vec<UnsecuredPort> {
        let mut ports = self.unsecured_ports();
        ports.retain(|port| !port.listen.is_loopback());
        ports
    }

    /// Refuses exposed ports unless the operator chose them. Commands that bind no port do not call this.
    pub fn check_exposure(&self) -> Result<(), ConfigError> {
        let ports = self.exposed_ports();
        if ports.is_empty() || self.security.insecure {
            Ok(())
        } else {
            Err(ConfigError::Insecure { ports })
        }
    }

    /// Whether any setting lets a client or a node authenticate, or names an administrator.
    pub fn has_security_settings(&self) -> bool {
        !self
            .kafka_listeners()
            .iter()
            .all(|listener| listener.protocol == SecurityProtocol::Plaintext)
            || self.admin_tls() != TlsMode::Off
            || self.peer_tls() != TlsMode::Off
            || self.tls.cert.is_some()
            || self.has_administrator()
    }

    /// Whether a new cluster would have a principal that can administer it.
    pub fn has_administrator(&self) -> bool {
        !self.security.super_users.0.is_empty() || self.security.bootstrap_user_file.is_some()
    }

    fn auto_mode(&self, own_cert: &Option<PathBuf>) -> TlsMode {
        if own_cert.is_some() || self.tls.cert.is_some() {
            TlsMode::Require
        } else {
            TlsMode::Off
        }
    }

    /// A port's own files, or else those of `[tls]`. A certificate and its key come from the same section.
    fn tls_files(
        &self,
        cert: &Option<PathBuf>,
        key: &Option<PathBuf>,
        ca: &Option<PathBuf>,
    ) -> Option<TlsFiles> {
        let (cert, key) = match cert {
            Some(_) => (cert, key),
            None => (&self.tls.cert, &self.tls.key),
        };
        Some(TlsFiles {
            cert: Some(cert.clone()?),
            key: Some(key.clone()?),
            ca: ca.clone().or_else(|| self.tls.ca.clone()),
            crl: self.tls.crl.clone(),
            ..TlsFiles::default()
        })
    }
}

impl KafkaListener {
    /// The address for clients once the listener is bound to `bound_port`.
    pub fn advertised_address(&self, bound_port: u16) -> Endpoint {
        let advertised = self.advertised.clone();
        advertised.unwrap_or_else(|| self.listen.with_port(bound_port))
    }

    /// The path of one of its settings, for messages: `kafka.listen` or `listener.inside.listen`.
    pub fn path(&self, key: &str) -> String {
        match &*self.name {
            DEFAULT_LISTENER => format!("kafka.{key}"),
            name => format!("listener.{name}.{key}"),
        }
    }

    fn as_unsecured(&self) -> Option<UnsecuredPort> {
        let consequence = match (self.protocol, self.client_auth) {
            (SecurityProtocol::SaslSsl, _) | (SecurityProtocol::Ssl, ClientAuth::Required) => {
                return None;
            }
            (SecurityProtocol::Ssl, _) => {
                " and `client_auth` is not \"required\", so clients need not authenticate"
            }
            (SecurityProtocol::SaslPlaintext, _) => ", so traffic is not encrypted",
            (SecurityProtocol::Plaintext, _) => {
                ", so clients do not authenticate and traffic is not encrypted"
            }
        };
        Some(UnsecuredPort {
            name: self.name.to_string(),
            listen: self.listen.clone(),
            reason: format!(
                "`{}` is \"{}\"{consequence}",
                self.path("protocol"),
                self.protocol
            ),
        })
    }
}

impl fmt::Display for UnsecuredPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} (listener {}): {}",
            self.listen, self.name, self.reason
        )
    }
}

enum_value!(@parse SecurityProtocol, "plaintext, ssl, sasl_plaintext or sasl_ssl", "PROTOCOL", "plaintext" => Plaintext, "ssl" => Ssl, "sasl_plaintext" => SaslPlaintext, "sasl_ssl" => SaslSsl,
    // Kafka's spelling.
    "PLAINTEXT" => Plaintext, "SSL" => Ssl, "SASL_PLAINTEXT" => SaslPlaintext, "SASL_SSL" => SaslSsl);
enum_value!(@parse ClientAuth, "none, optional or required", "MODE", "none" => None, "optional" => Optional, "required" => Required);
enum_value!(TlsMode, "auto, off, accept, prefer or require", "MODE", "off" => Off, "accept" => Accept, "prefer" => Prefer, "require" => Require);
enum_value!(PeerIdentity, "node or any-node", "WHICH", "node" => Node, "any-node" => AnyNode);
enum_value!(InitialAuthorization, "auto, off, audit or enforce", "MODE", "auto" => Auto, "off" => Off, "audit" => Audit, "enforce" => Enforce);

impl Value for PeerTls {
    const KIND: Kind = TlsMode::KIND;

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text == "auto" {
            return Ok(Self(None));
        }

        Ok(Self(Some(TlsMode::parse(text)?)))
    }
}

impl Value for AdminTls {
    const KIND: Kind = Kind {
        name: "auto, off, accept or require",
        ..TlsMode::KIND
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        match PeerTls::parse(text) {
            Ok(PeerTls(mode)) if mode != Some(TlsMode::Prefer) => Ok(Self(mode)),
            _ => Err(ValueError::Syntax {
                expected: Self::KIND.name,
            }),
        }
    }
}

impl Value for Mechanism {
    const KIND: Kind = Kind {
        name: "SASL mechanism",
        placeholder: "MECHANISM",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        text.parse().map_err(|_| ValueError::Syntax {
            expected: "SCRAM-SHA-256, SCRAM-SHA-512, PLAIN or OAUTHBEARER",
        })
    }
}

impl Value for IpNet {
    const KIND: Kind = Kind {
        name: "IP address or network",
        placeholder: "NETWORK",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(address.to_canonical().into());
        }

        text.parse().map_err(|_| ValueError::Syntax {
            expected: "an IP address like 10.0.0.7, or a network like 10.0.0.0/28",
        })
    }
}

impl Value for FreeText {
    const KIND: Kind = String::KIND;

    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(Self(text.to_owned()))
    }
}

impl Value for JwksSource {
    const KIND: Kind = Kind {
        name: "path or URL",
        placeholder: "PATH_OR_URL",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        if !text.contains("://") {
            return PathBuf::parse(text).map(Self::File);
        }

        let rejection = ValueError::Syntax {
            expected: "a path or an https:// URL; http:// only on loopback, because forged keys would let any token in",
        };
        let url = reqwest::Url::parse(text).map_err(|_| rejection.clone())?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(ValueError::Credentials);
        }

        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback =
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        match url.scheme() {
            "https" => Ok(Self::Url(url.into())),
            "http" if is_loopback => Ok(Self::Url(url.into())),
            _ => Err(rejection),
        }
    }
}

impl Value for Principals {
    const KIND: Kind = Kind {
        name: "principal",
        placeholder: "PRINCIPAL",
        literal: Literal::List,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let rejection = ValueError::Syntax {
            expected: "principals like User:admin or User:CN=admin,O=example, other than User:*",
        };
        let mut principals: Vec<String> = Vec::new();

        // Kafka's `super.users` is separated by semicolons.
        let text = text.trim().replace(";User:", ",User:");
        for part in text.split(',').filter(|part| !part.is_empty()) {
            match (part.trim_start(), principals.last_mut()) {
                (first, _) if first.starts_with("User:") => principals.push(first.to_owned()),
                // The next attribute of a subject, or the text after an escaped comma.
                (_, Some(subject)) if part.contains('=') || subject.ends_with('\\') => {
                    subject.extend([",", part])
                }
                _ => return Err(rejection),
            }
        }

        if principals
            .iter()
            .any(|principal| matches!(principal.as_str(), "User:" | "User:*"))
        {
            return Err(rejection);
        }
        Ok(Self(principals))
    }
}
