//! How a tool connects to a cluster and proves who it is, on the Kafka and the admin port alike.

mod connector;
mod properties;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::tls::TlsFiles;
use crate::{Mechanism, Secret};

pub use connector::{ConnectError, Connector};
pub use properties::PropertyError;

/// The default is plaintext without authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    pub tls: Option<TlsFiles>,
    pub sasl: Option<Sasl>,
}

/// A login: by SASL on the Kafka port, by the `Authorization` header on the admin port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sasl {
    /// The mechanism is PLAIN or one of SCRAM.
    Password {
        mechanism: Mechanism,
        user: String,
        password: Secret,
    },
    /// A JWT for OAUTHBEARER. The admin port also takes an API token.
    Token(Secret),
}

impl Credentials {
    /// The value of Kafka's `security.protocol`.
    pub fn protocol(&self) -> &'static str {
        match (&self.sasl, &self.tls) {
            (None, None) => "plaintext",
            (None, Some(_)) => "ssl",
            (Some(_), None) => "sasl_plaintext",
            (Some(_), Some(_)) => "sasl_ssl",
        }
    }

    /// `https` or `http`.
    pub fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// The value of the HTTP header `Authorization`. There is none without TLS, where an eavesdropper could reuse it.
    pub fn authorization(&self) -> Option<Secret> {
        self.tls.as_ref()?;
        Some(Secret::new(match self.sasl.as_ref()? {
            Sasl::Password { user, password, .. } => {
                let pair = Secret::new([user, ":", password.expose()].concat());
                format!("Basic {}", STANDARD.encode(pair.expose()))
            }
            Sasl::Token(token) => format!("Bearer {}", token.expose()),
        }))
    }
}

impl Sasl {
    /// A login with SCRAM-SHA-256.
    pub fn scram(user: &str, password: Secret) -> Self {
        Self::Password {
            mechanism: Mechanism::ScramSha256,
            user: user.to_owned(),
            password,
        }
    }

    pub fn mechanism(&self) -> Mechanism {
        match self {
            Self::Password { mechanism, .. } => *mechanism,
            Self::Token(_) => Mechanism::OauthBearer,
        }
    }
}
