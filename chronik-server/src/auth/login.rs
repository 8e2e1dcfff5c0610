//! Verifies certificates, passwords and tokens. Every failure is counted and audited here.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::security::Principal;
use chronik_security::sasl::Error::WrongCredentials;
use chronik_security::tls::CertificateDer;
use chronik_security::{Secret, api_token, principal};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Auth, Identity, Method, Unavailable, passwords};
use crate::audit::Outcome;
use crate::clock;
use crate::config::ADMIN_PORT;
use crate::telemetry::metrics::{Limit, report_limit};

/// The least time that a failed login takes. It also hides whether the user exists, and with how many iterations.
const FAILURE_DELAY: Duration = Duration::from_millis(100);

/// Why a login did not succeed. The text may be sent to the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// SASL_AUTHENTICATION_FAILED or UNAUTHENTICATED.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// One attempt to log in on a connection.
pub(super) struct Attempt<'a> {
    auth: &'a Auth,
    connection: &'a Identity,
    method: Method,
    started: Instant,
}

impl Auth {
    /// The identity of a new connection: that of the certificate, if the handshake verified one, or else anonymous. Pass no
    /// certificates on a SASL listener. If this fails, close the connection.
    pub fn identify(
        &self,
        listener: Arc<str>,
        address: IpAddr,
        certificates: &[CertificateDer<'_>],
    ) -> Result<Identity, LoginError> {
        let connection = Identity::anonymous(listener, address);
        let Some(certificate) = certificates.first() else {
            // Any client reaches the admin port without credentials, also where every Kafka listener requires them.
            let is_super_user = &**connection.listener() != ADMIN_PORT
                && self.is_super_user(connection.principal().as_str());
            return Ok(connection.with_super_user(is_super_user));
        };
        let attempt = Attempt::new(self, &connection, Method::Certificate);
        let user = principal::subject(certificate).and_then(|subject| self.0.rules.map(&subject));
        attempt.admit(&user.map_err(|error| attempt.report("", error))?, None)
    }

    /// HTTP Basic with a SCRAM user's password.
    pub async fn log_in_with_password(
        &self,
        connection: &Identity,
        user: &str,
        password: &Secret,
    ) -> Result<Identity, LoginError> {
        self.await_view_for_admin().await?;
        Attempt::new(self, connection, Method::Basic)
            .verify_password(user, password)
            .await
    }

    /// A bearer token on the admin port: an API token or a JWT.
    pub async fn log_in_with_token(
        &self,
        connection: &Identity,
        token: &Secret,
    ) -> Result<Identity, LoginError> {
        if !token.expose().starts_with(api_token::PREFIX) {
            return Attempt::new(self, connection, Method::Jwt)
                .verify_jwt(token, |_| Ok(()))
                .await;
        }

        let attempt = Attempt::new(self, connection, Method::ApiToken);
        let view = self.await_view_for_admin().await?;
        match view
            .catalog
            .security
            .valid_token(&api_token::hash(token), clock::wall_ms())
        {
            Some(known) => attempt.admit(known.principal.name(), known.expires_at_ms),
            None => Err(attempt
                .refuse(
                    "",
                    "the API token is unknown, deleted or expired; create a new one",
                )
                .await),
        }
    }

    /// How long a SASL session lasts from now: the shorter of `sasl.session_max` and the token's life, if there is either.
    pub fn session_lifetime(&self, identity: &Identity) -> Option<Duration> {
        // Zero would tell the client that the session has no end.
        let left = |at_ms: i64| {
            Duration::from_millis(at_ms.saturating_sub(clock::wall_ms()).max(1).unsigned_abs())
        };
        let configured = Some(self.0.session_max).filter(|max| !max.is_zero());

        identity
            .expires_at_ms()
            .map(left)
            .into_iter()
            .chain(configured)
            .min()
    }
}

impl<'a> Attempt<'a> {
    pub(super) fn new(auth: &'a Auth, connection: &'a Identity, method: Method) -> Attempt<'a> {
        Attempt {
            auth,
            connection,
            method,
            started: Instant::now(),
        }
    }

    pub(super) async fn verify_password(
        &self,
        user: &str,
        password: &Secret,
    ) -> Result<Identity, LoginError> {
        let shared = &self.auth.0;
        self.auth.await_view(|view| view.is_caught_up).await?;

        // Cached passwords queue too, or a right guess among many parallel ones would overtake the limit on failures.
        let turn = shared
            .passwords
            .await_turn(self.connection.address())
            .await
            .ok_or_else(|| self.turn_away())?;
        if shared
            .failures
            .is_blocked(self.connection.address(), user, Instant::now())
        {
            return Err(self.turn_away());
        }

        let view = self.auth.await_view(|view| view.is_caught_up).await?;
        let record = passwords::any_record(&view.catalog.security, user);
        drop(view);
        let auth = self.auth.clone();
        let connection = self.connection.clone();
        let method = self.method;
        let started = self.started;
        let user = user.to_owned();
        let password = password.clone();

        // In a task of its own, or a client that cancels its request during the hashing would never be counted.
        let verified = tokio::spawn(async move {
            let is_right = auth.0.passwords.verify(turn, record, &password).await;
            let mut attempt = Attempt::new(&auth, &connection, method);
            attempt.started = started;
            attempt.conclude(&user, is_right).await
        });
        verified.await.map_err(|_| self.turn_away())?
    }

    /// `check_user` may refuse the user of a valid token.
    pub(super) async fn verify_jwt(
        &self,
        token: &Secret,
        check_user: impl FnOnce(&str) -> Result<(), String>,
    ) -> Result<Identity, LoginError> {
        let Some(jwks) = &self.auth.0.jwks else {
            return Err(self
                .refuse(
                    "",
                    "this is not an API token, and `oauth.jwks` is not set for JWTs",
                )
                .await);
        };

        let verified = match jwks.verify(token).await? {
            Ok(verified) => verified,
            Err(error) => return Err(self.refuse("", error).await),
        };
        if let Err(error) = check_user(&verified.user) {
            return Err(self.refuse(&verified.user, error).await);
        }

        let identity = self.admit(&verified.user, Some(verified.expires_at_ms))?;
        Ok(identity.with_groups(&verified.groups))
    }

    /// Reveals whether a password was right. Beyond the limit on failures, a right one waits as long as a wrong one.
    pub(super) async fn conclude(
        &self,
        user: &str,
        is_right: bool,
    ) -> Result<Identity, LoginError> {
        let shared = &self.auth.0;
        let wait =
            shared
                .failures
                .settle(self.connection.address(), user, is_right, Instant::now());
        let wait = wait.ok_or_else(|| self.turn_away())?;

        // Reported before the wait, which a client can end by closing its connection.
        let refusal = if is_right {
            None
        } else {
            Some(self.report(user, WrongCredentials))
        };
        if !wait.is_zero() {
            self.count_throttled();
            sleep(wait).await;
        }

        let Some(refusal) = refusal else {
            return self.admit(user, None);
        };
        sleep_until(self.started + FAILURE_DELAY).await;
        Err(refusal)
    }

    /// Fails a login that was no guess at a password.
    pub(super) async fn refuse(&self, user: &str, reason: impl Display) -> LoginError {
        let refusal = self.report(user, reason);
        sleep_until(self.started + FAILURE_DELAY).await;
        refusal
    }

    fn admit(&self, user: &str, expires_at_ms: Option<i64>) -> Result<Identity, LoginError> {
        if is_reserved(user) {
            return Err(self.report(
                user,
                "the user names ANONYMOUS and * are reserved; use another",
            ));
        }

        // An API token may stand for a certificate's principal, because an administrator has issued it for that.
        let principal = Principal::user(user);
        let may_be_subject = matches!(self.method, Method::Certificate | Method::ApiToken);
        if principal.is_certificate_subject() && !may_be_subject {
            return Err(self.report(
                user,
                "only a client certificate can have a user name like CN=name",
            ));
        }

        if self.method != Method::Certificate {
            self.auth.0.metrics.auth.logins.increment();
        }
        let is_super_user = self.auth.is_super_user(principal.as_str());
        let identity =
            self.connection
                .authenticated(principal, self.method, expires_at_ms, is_super_user);

        if self.auth.0.records_logins {
            let event = identity.event("login", "");
            self.auth.0.audit.record(event, Outcome::LoginSucceeded);
        }
        Ok(identity)
    }

    /// `user` is the name that the client claimed, if that is known.
    fn report(&self, user: &str, reason: impl Display) -> LoginError {
        let shared = &self.auth.0;
        let reason = reason.to_string();
        let prefix = if user.is_empty() { "" } else { "User:" };
        let event = self
            .connection
            .event("login", "")
            .by(format_args!("{prefix}{user}"), self.method.name());
        shared.metrics.auth.failed_logins.increment();
        shared
            .audit
            .record(event.detail(&reason), Outcome::LoginFailed);
        LoginError::Refused(reason)
    }

    fn turn_away(&self) -> LoginError {
        self.count_throttled();
        Unavailable::Throttled.into()
    }

    fn count_throttled(&self) {
        let metrics = &self.auth.0.metrics;
        metrics.auth.throttled_logins.increment();
        report_limit(metrics, Limit::Logins, self.connection.address());
    }
}

/// In ACLs these names stand for clients that have not authenticated, and for all.
pub(super) fn is_reserved(user: &str) -> bool {
    matches!(user, "ANONYMOUS" | "*")
}
