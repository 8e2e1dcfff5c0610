//! Connections with a user's credentials, which remember if the cluster refuses that user or is the wrong one.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{io, thread};

use chronik_admin::CHAOS_CLIENT_ID;
use chronik_client::{Brokers, Call, ClientError, Identity, Link};
use chronik_context::{Access, Login, Port, UNATTENDED};
use chronik_security::Secret;
use chronik_security::credentials::{Connector, Credentials, Sasl};
use chronik_security::tls::TlsError;
use kafka_protocol::messages::ApiVersionsRequest;

use super::error_code;

/// Part of every message about a certificate that has run out, on either side of a connection.
pub(crate) const EXPIRED: &str = "expired";
/// How often to ask whether a token is due for renewal.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);
/// Added to a connect timeout for the four round trips of TLS and SCRAM, and for hashing the password.
const LOGIN_TIMEOUT: Duration = Duration::from_millis(500);
const SERVING_TIMEOUT: Duration = Duration::from_secs(2);

/// Credentials for Kafka listeners; the default is plaintext. Clones share their first refusal.
#[derive(Clone, Debug, Default)]
pub(crate) struct User {
    /// Replaced when a token is renewed.
    connectors: Arc<Mutex<Connectors>>,
    refusal: Arc<Refusal>,
    pinned: Option<Arc<PinnedCluster>>,
}

/// The ports take different parts of a login: an API token is valid only on Chronik's admin port.
#[derive(Debug, Default)]
struct Connectors {
    kafka: Connector,
    admin: Connector,
}

/// The only cluster that a user may talk to.
#[derive(Debug)]
struct PinnedCluster {
    id: String,
    /// Describes the first address that led to another cluster.
    mismatch: OnceLock<String>,
}

#[derive(Debug, Default)]
struct Refusal {
    text: OnceLock<String>,
    is_taken: AtomicBool,
}

/// A Kafka listener, and the user that connects to it.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// `HOST:PORT`; TLS verifies the host as it is written here.
    pub(crate) address: String,
    pub(crate) user: User,
}

pub(crate) type Connection = Link<User>;

impl Connectors {
    /// The janitor of a run logs in after the terminal may have gone, so a password cannot come from a prompt.
    fn read(login: &Login) -> Result<Connectors, chronik_context::Error> {
        login.load(UNATTENDED)?;
        Ok(Connectors {
            kafka: login.connector(Port::Kafka)?,
            admin: login.connector(Port::Admin)?,
        })
    }
}

impl User {
    pub(crate) fn new(credentials: Credentials) -> Result<User, TlsError> {
        Connector::new(credentials).map(User::with_connector)
    }

    pub(crate) fn with_login(login: &Login) -> Result<User, chronik_context::Error> {
        Connectors::read(login).map(User::with_connectors)
    }

    fn with_connector(connector: Connector) -> User {
        User::with_connectors(Connectors {
            kafka: connector.clone(),
            admin: connector,
        })
    }

    fn with_connectors(connectors: Connectors) -> User {
        User {
            connectors: Arc::new(Mutex::new(connectors)),
            ..User::default()
        }
    }

    /// Makes every connection check the cluster id before its first request.
    pub(crate) fn pinned_to(self, cluster_id: &str) -> User {
        let pinned = PinnedCluster {
            id: cluster_id.to_owned(),
            mismatch: OnceLock::new(),
        };
        User {
            pinned: Some(Arc::new(pinned)),
            ..self
        }
    }

    /// Whether this is the user of a deployed cluster.
    pub(crate) fn is_pinned(&self) -> bool {
        self.pinned.is_some()
    }

    pub(crate) fn wrong_cluster(&self) -> Option<&str> {
        self.pinned.as_ref()?.mismatch.get().map(String::as_str)
    }

    /// If the user logs in with a token, reads its source again before it expires, for as long as the user exists.
    pub(crate) fn renew_token_from(&self, access: Access) -> io::Result<()> {
        if !matches!(
            self.admin_connector().credentials().sasl,
            Some(Sasl::Token(_))
        ) {
            return Ok(());
        }

        let shared = Arc::downgrade(&self.connectors);
        thread::Builder::new().name("token".into()).spawn(move || {
            let mut login = Login::new(access.clone());
            while let Some(current) = shared.upgrade() {
                match Connectors::read(&login) {
                    Ok(renewed) => *current.lock().expect("no holder panics") = renewed,
                    // A login remembers that its first read has failed.
                    Err(_) => login = Login::new(access.clone()),
                }
                thread::sleep(RENEWAL_PAUSE);
            }
        })?;
        Ok(())
    }

    pub(crate) fn connector(&self) -> Connector {
        let connectors = self.connectors.lock().expect("no holder panics");
        connectors.kafka.clone()
    }

    pub(crate) fn admin_connector(&self) -> Connector {
        let connectors = self.connectors.lock().expect("no holder panics");
        connectors.admin.clone()
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.connector().credentials().clone()
    }

    /// The credentials as lines `NAME=VALUE`.
    pub(crate) fn librdkafka_properties(&self) -> Secret {
        let properties = self.credentials().kafka_properties();
        let lines = properties
            .iter()
            .flat_map(|(name, value)| [*name, "=", value.expose(), "\n"]);
        Secret::new(lines.collect::<String>())
    }

    pub(crate) fn at(&self, address: impl Display) -> Endpoint {
        Endpoint {
            address: address.to_string(),
            user: self.clone(),
        }
    }

    pub(crate) fn brokers(&self, nodes: &[Endpoint], connect_timeout: Duration) -> Brokers<User> {
        let addresses = nodes.iter().map(|node| node.address.clone());
        Brokers::new(self.clone(), CHAOS_CLIENT_ID, addresses, connect_timeout)
    }

    /// The same credentials, for requests that may be refused.
    pub(super) fn expecting_refusals(&self) -> User {
        User {
            refusal: Arc::default(),
            ..self.clone()
        }
    }

    pub(crate) fn note_refusal(&self, text: String) {
        _ = self.refusal.text.set(text);
    }

    /// Returns the first refusal, once.
    pub(crate) fn take_refusal(&self) -> Option<String> {
        let text = self.refusal.text.get()?;
        if self.refusal.is_taken.swap(true, Ordering::Relaxed) {
            return None;
        }
        Some(text.clone())
    }
}

impl Endpoint {
    /// Connects from the calling thread's network namespace, and logs in.
    pub(crate) fn connect(&self, timeout: Duration) -> Result<Connection, ClientError> {
        let mut connection = self.link(timeout);
        connection.connect()?;
        Ok(connection)
    }

    /// Returns a connection that is opened by its first request.
    pub(crate) fn link(&self, connect_timeout: Duration) -> Connection {
        self.link_as(CHAOS_CLIENT_ID, connect_timeout)
    }

    pub(crate) fn link_as(&self, client_id: &str, mut connect_timeout: Duration) -> Connection {
        if *self.user.connector().credentials() != Credentials::default() {
            connect_timeout += LOGIN_TIMEOUT;
        }
        Link::new(self.user.clone(), client_id, &self.address, connect_timeout)
    }

    /// Whether the node responds to ApiVersions, which needs no login and so no quorum.
    pub(crate) fn is_serving(&self) -> bool {
        let user = User::with_connector(self.user.connector().without_login());
        let request = ApiVersionsRequest::default();
        user.at(&self.address)
            .connect(SERVING_TIMEOUT)
            .and_then(|mut connection| connection.call(0, &request, SERVING_TIMEOUT))
            .is_ok_and(|response| response.error_code == error_code::NONE)
    }
}

impl Identity for User {
    fn connector(&self) -> Connector {
        User::connector(self)
    }

    fn cluster_id(&self) -> Option<&str> {
        Some(&self.pinned.as_ref()?.id)
    }

    /// A connection that is lost, even during the handshake or the login, is not a refusal.
    fn observe_error(&self, address: &str, error: &ClientError) {
        match error {
            // Only a fault lets a certificate run out.
            ClientError::Tls(text) if text.contains(EXPIRED) => {}
            ClientError::Tls(_) | ClientError::Authentication(_) => {
                self.note_refusal(format!("{address}: {error}"))
            }
            ClientError::WrongCluster { .. } => {
                if let Some(pinned) = &self.pinned {
                    _ = pinned.mismatch.set(error.to_string());
                }
            }
            _ => {}
        }
    }

    fn observe_code(&self, address: &str, code: i16) {
        if error_code::AUTHORIZATION_FAILED.contains(&code) {
            self.note_refusal(format!("{address}: authorization failed with error {code}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_again_from_its_source() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::fs::write(&path, "first").unwrap();
        let access = Access {
            token_from: Some(format!("file:{}", path.display())),
            ..Access::default()
        };
        let user = User::with_login(&Login::new(access.clone())).unwrap();
        user.renew_token_from(access).unwrap();

        for token in ["second", "third"] {
            std::fs::write(&path, token).unwrap();
            let is_renewed =
                || (user.credentials().sasl == Some(Sasl::Token(token.into()))).then_some(());
            chronik_local::wait::until("the new token", Duration::from_secs(60), is_renewed)
                .unwrap();
            assert_eq!(*user.admin_connector().credentials(), user.credentials());
        }
    }

    #[test]
    fn only_the_first_refusal_is_reported_and_a_lost_connection_is_none() {
        let user = User::default();
        let node = "node:1";
        user.observe_error(
            node,
            &ClientError::NotSent(io::ErrorKind::UnexpectedEof.into()),
        );
        user.observe_error(
            node,
            &ClientError::Tls(format!("the certificate {EXPIRED}")),
        );
        user.expecting_refusals().note_refusal("too early".into());
        assert_eq!(user.take_refusal(), None);

        user.observe_error(node, &ClientError::Authentication("first".into()));
        user.observe_error(node, &ClientError::Tls("second".into()));
        let expected = "node:1: authentication failed: first";
        assert_eq!(user.take_refusal().as_deref(), Some(expected));
        assert_eq!(user.take_refusal(), None);
    }
}
