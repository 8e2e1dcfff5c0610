//! The credentials with which a command opens its connections: read at first use, and renewed while it runs.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use chronik_security::api_token;
use chronik_security::credentials::{Connector, Credentials, Sasl};

use crate::identity::{FAILED_RENEWAL, Identity};
use crate::{Access, Error, ErrorKind, Interaction, Properties};

/// For a command that runs while the terminal is in use.
pub const UNATTENDED: Interaction = Interaction::Forbidden(Duration::from_secs(10));
/// How long refused credentials are not sent again. Nodes limit the failed logins of an address.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);

/// Clones share what was read, so a prompt or a password command runs once.
#[derive(Clone, Debug)]
pub struct Login {
    access: Rc<Access>,
    /// Set if they were read in advance. Their file may be a pipe, which can be read only once.
    properties: Option<Rc<Properties>>,
    /// A failure is kept too, so that no prompt is repeated.
    loaded: Rc<RefCell<Option<Result<Loaded, Error>>>>,
    /// The security protocol of the Kafka listener, if the admin API has reported it.
    kafka_protocol: Option<String>,
    /// The current context, if it has TLS settings that do not apply to the given addresses.
    skipped_context: Option<String>,
}

/// The two ports judge credentials separately.
#[derive(Clone, Copy, Debug)]
pub enum Port {
    Admin,
    Kafka,
}

#[derive(Debug)]
struct Loaded {
    identity: Option<Identity>,
    connector: Connector,
    /// When to read the source again.
    renewal: Option<Instant>,
    /// By port.
    refusals: [Option<(Instant, Error)>; 2],
}

impl Login {
    pub fn new(access: Access) -> Login {
        Login {
            access: Rc::new(access),
            properties: None,
            loaded: Rc::default(),
            kafka_protocol: None,
            skipped_context: None,
        }
    }

    pub fn with_properties(self, properties: Properties) -> Login {
        Login {
            properties: Some(Rc::new(properties)),
            ..self
        }
    }

    /// Whether connections use TLS. Client properties count once the credentials are loaded.
    pub fn uses_tls(&self) -> bool {
        match &*self.loaded.borrow() {
            Some(Ok(loaded)) => loaded.connector.credentials().tls.is_some(),
            _ => self.access.tls_files().is_some(),
        }
    }

    pub fn skipping(self, skipped_context: Option<String>) -> Login {
        Login {
            skipped_context,
            ..self
        }
    }

    /// The same login for a Kafka listener, which may take only a part of the credentials.
    pub fn for_listener(&self, protocol: &str) -> Login {
        Login {
            kafka_protocol: Some(protocol.to_owned()),
            ..self.clone()
        }
    }

    /// Reads the credentials, unless that was done before.
    pub fn load(&self, interaction: Interaction) -> Result<(), Error> {
        let mut loaded = self.loaded.borrow_mut();
        let loaded = loaded.get_or_insert_with(|| self.read(interaction));
        loaded.as_ref().map(drop).map_err(Error::clone)
    }

    /// The credentials for a connection that is opened now.
    pub fn connector(&self, port: Port) -> Result<Connector, Error> {
        let mut loaded = self.loaded.borrow_mut();
        let loaded = loaded.get_or_insert_with(|| self.read(Interaction::Allowed));
        let loaded = loaded.as_mut().map_err(|failure| failure.clone())?;
        if loaded.renewal.is_some_and(|at| at <= Instant::now()) {
            loaded.renew();
        }

        match (&loaded.refusals[port as usize], port) {
            (Some((at, refusal)), _) if at.elapsed() < REFUSAL_PAUSE => Err(refusal.clone()),
            (_, Port::Admin) => Ok(loaded.connector.clone()),
            (_, Port::Kafka) => self.narrow_for_kafka(&loaded.connector),
        }
    }

    /// Adds the next step to a refusal of the credentials, and keeps them from being sent again at once.
    pub fn record_refusal(&self, port: Port, message: &str) -> Error {
        let failure = Error::new(ErrorKind::Unauthenticated, message);
        let access = &self.access;
        let failure = failure.hint(match (&access.sasl_user, &access.token_from, &access.tls_cert) {
            (Some(user), ..) => format!("check the password of {user}; chronikctl context show --explain says where it comes from"),
            (_, Some(_), _) => "get a new token; chronikctl context show --explain says where it comes from".to_owned(),
            _ if access.has_properties() => "check the login in the client properties; chronikctl context show --explain names their file".to_owned(),
            (.., Some(_)) => "check the client certificate, or log in with --sasl-user NAME".to_owned(),
            _ => "log in with --sasl-user NAME, --token-from SOURCE or --tls-cert FILE; chronikctl context add saves them".to_owned(),
        });

        if let Some(Ok(loaded)) = &mut *self.loaded.borrow_mut() {
            loaded.refusals[port as usize] = Some((Instant::now(), failure.clone()));
        }
        failure
    }

    /// The failure for TLS handshakes that no node has accepted: a setting must change, so a retry is useless.
    pub fn tls_failure(&self, explanation: &str) -> Error {
        let failure = Error::new(ErrorKind::Unauthenticated, explanation);
        if self.access.has_properties() {
            return failure.hint("check security.protocol and the ssl properties; the broker's certificate and host name are always verified");
        }
        if let (Some(name), None) = (&self.skipped_context, self.access.tls_files()) {
            return failure.hint(format!(
                "context {name} was skipped, because it does not list this address; add -c {name} for its TLS and login settings, or --tls-ca FILE"
            ));
        }
        failure.hint(match self.access.tls_files() {
            None => "add --tls-ca FILE with the cluster's CA, or --tls for a public one; chronikctl context add saves it",
            Some(_) => "check --tls-ca, --tls-cert and the addresses; chronikctl context show --explain says where they come from",
        })
    }

    fn read(&self, interaction: Interaction) -> Result<Loaded, Error> {
        let properties = match &self.properties {
            Some(properties) => Rc::clone(properties),
            None => Rc::new(Properties::read(&self.access)?),
        };
        let tls = properties.tls(&self.access)?;
        let identity = Identity::resolve(&self.access, &properties, interaction)?;
        let login = identity.as_ref().map(|identity| identity.read(interaction));
        let (sasl, pause) = login.transpose()?.unzip();

        Ok(Loaded {
            identity,
            connector: new_connector(Credentials { tls, sasl }, &properties.sasl_extensions()?)?,
            renewal: renewal_after(pause.flatten()),
            refusals: [None, None],
        })
    }

    fn narrow_for_kafka(&self, connector: &Connector) -> Result<Connector, Error> {
        let Credentials { tls, sasl } = connector.credentials();
        let protocol = self.kafka_protocol.as_deref().unwrap_or("sasl_ssl");
        // An API token is valid only on the admin port.
        let sasl = match sasl {
            Some(Sasl::Token(token)) if token.expose().starts_with(api_token::PREFIX) => None,
            Some(sasl) if protocol.starts_with("sasl") => Some(sasl),
            _ => None,
        };

        match (tls.is_none() || protocol.ends_with("ssl"), sasl) {
            (true, Some(_)) => Ok(connector.clone()),
            (true, None) => Ok(connector.without_login()),
            (false, sasl) => new_connector(
                Credentials {
                    tls: None,
                    sasl: sasl.cloned(),
                },
                connector.sasl_extensions(),
            ),
        }
    }
}

impl Loaded {
    /// If the source fails, the present secret stays in use: it may still be valid.
    fn renew(&mut self) {
        let pause = self.replace_secret().unwrap_or(Some(FAILED_RENEWAL));
        self.renewal = renewal_after(pause);
    }

    /// Returns the pause before the next renewal.
    fn replace_secret(&mut self) -> Result<Option<Duration>, Error> {
        let Some(identity) = &self.identity else {
            return Ok(None);
        };

        let (sasl, pause) = identity.read(UNATTENDED)?;
        let mut credentials = self.connector.credentials().clone();
        if credentials.sasl.as_ref() != Some(&sasl) {
            credentials.sasl = Some(sasl);
            self.connector = new_connector(credentials, self.connector.sasl_extensions())?;
            self.refusals = [None, None];
        }
        Ok(pause)
    }
}

fn renewal_after(pause: Option<Duration>) -> Option<Instant> {
    Instant::now().checked_add(pause?)
}

fn new_connector(
    credentials: Credentials,
    extensions: &[(String, String)],
) -> Result<Connector, Error> {
    let connector = Connector::new(credentials).map_err(|error| {
        Error::usage(error.to_string()).hint("chronikctl context show --explain")
    })?;
    Ok(connector.with_sasl_extensions(extensions.to_vec()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns a login whose source prints `secret-1`, `secret-2` and so on.
    fn counting(dir: &tempfile::TempDir, user: Option<&str>) -> Login {
        let file = dir.path().join("runs").display().to_string();
        let source = Some(format!(
            "command:echo >> '{file}'; echo secret-$(wc -l < '{file}')"
        ));
        Login::new(Access {
            sasl_user: user.map(str::to_owned),
            password_from: if user.is_some() { source.clone() } else { None },
            token_from: if user.is_none() { source } else { None },
            ..Access::default()
        })
    }

    fn make_renewal_due(login: &Login) {
        let mut loaded = login.loaded.borrow_mut();
        let loaded = loaded.as_mut().unwrap().as_mut().unwrap();
        loaded.renewal = loaded.renewal.map(|_| Instant::now());
    }

    #[test]
    fn a_password_command_runs_once() {
        let dir = tempfile::tempdir().unwrap();
        let login = counting(&dir, Some("alice"));
        login.load(UNATTENDED).unwrap();
        make_renewal_due(&login);
        login
            .for_listener("sasl_plaintext")
            .connector(Port::Kafka)
            .unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("runs")).unwrap(), "\n");
    }

    #[test]
    fn a_refused_token_is_not_used_on_that_port_until_it_is_renewed() {
        let dir = tempfile::tempdir().unwrap();
        let login = counting(&dir, None);
        let token = |port| {
            login
                .connector(port)
                .map(|connector| connector.credentials().sasl.clone())
                .ok()
                .flatten()
        };
        assert_eq!(token(Port::Kafka), Some(Sasl::Token("secret-1".into())));

        login.record_refusal(Port::Kafka, "expired");
        assert!(token(Port::Kafka).is_none() && token(Port::Admin).is_some());
        make_renewal_due(&login);
        assert_eq!(token(Port::Kafka), Some(Sasl::Token("secret-2".into())));
    }
}
