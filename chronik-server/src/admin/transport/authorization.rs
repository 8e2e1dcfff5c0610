//! Identifies the caller of a request and checks its role, on either transport, before the request's body is read.
//!
//! Over TLS the caller is named by the `Authorization` header or, if there is none, by the client certificate. A plaintext
//! connection is an anonymous administrator.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use chronik_admin::{AdminError, Code, Method};
use chronik_core::security::Role;
use chronik_security::tls::AsyncStream;
use chronik_security::{Secret, api_token};
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use tokio::time::timeout;

use super::cross_site::CrossSitePolicy;
use crate::admin::call::{Call, Caller};
use crate::admin::local_security::LocalSecurity;
use crate::audit::Outcome;
use crate::auth::{ConnectionGuard, Identity, LoginError, Unavailable};
use crate::config::ADMIN_PORT;
use crate::limits;

/// Header with the request id under which a call is logged. The caller may supply one; every response carries it.
pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const MAX_REQUEST_ID_BYTES: usize = 128;
const EXPECTED_HEADER: &str = "expected one Authorization header, with Basic or Bearer";

/// The other side of one connection.
pub(super) struct Client {
    security: Arc<LocalSecurity>,
    policy: CrossSitePolicy,
    is_tls: bool,
    /// That of its certificate, or else anonymous.
    identity: Identity,
    /// Why its certificate names no user.
    unusable_certificate: Option<LoginError>,
    _counted: ConnectionGuard,
}

/// The content of an `Authorization` header.
#[derive(Debug, PartialEq, Eq)]
enum Login {
    Basic { user: String, password: Secret },
    Bearer(Secret),
}

impl Client {
    pub(super) fn new(
        security: Arc<LocalSecurity>,
        policy: CrossSitePolicy,
        stream: &AsyncStream,
        address: IpAddr,
    ) -> Client {
        let auth = security.auth();
        let identified = auth.identify(ADMIN_PORT.into(), address, stream.peer_certificates());
        let unusable_certificate = identified.as_ref().err().cloned();
        let identity =
            identified.unwrap_or_else(|_| Identity::anonymous(ADMIN_PORT.into(), address));

        Client {
            _counted: auth.track_connection(&identity, stream.is_tls()),
            is_tls: stream.is_tls(),
            security,
            policy,
            identity,
            unusable_certificate,
        }
    }

    pub(super) fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Nothing in a refusal tells a caller without a role whether a path outside the table of methods exists.
    pub(super) async fn authorize(
        &self,
        request: &Request<Incoming>,
        method: Option<&'static Method>,
        request_id: &str,
    ) -> Result<Call, AdminError> {
        let path = request.uri().path();
        let call = |caller| Call::new(self.security.clone(), caller, method, path, request_id);
        let unverified = || {
            call(Caller {
                identity: self.identity.clone(),
                role: None,
                token_hash: None,
            })
        };

        self.security.admit_request(self.identity.address())?;
        let checked = self.policy.check(request, self.is_tls);
        checked.map_err(|error| unverified().deny("", error))?;
        if self.is_tls && path == "/metrics" && self.security.is_metrics_open() {
            return Ok(unverified());
        }
        let call = call(self.authenticate(request.headers()).await?);
        if self.is_tls && call.caller().identity.is_anonymous() {
            return Err(call.deny("", unauthenticated("the request has no credentials")));
        }
        call.authorize()?;
        Ok(call)
    }

    /// Whether a probe may show details. The probe itself is never refused, and does not wait for the catalog.
    pub(super) async fn is_viewer(&self, headers: &HeaderMap) -> bool {
        if !self.is_tls {
            return true;
        }

        if headers.contains_key(AUTHORIZATION)
            && self
                .security
                .admit_request(self.identity.address())
                .is_err()
        {
            return false;
        }

        let caller = timeout(limits::ADMIN_PROBE_LOGIN, self.authenticate(headers)).await;
        matches!(caller, Ok(Ok(Caller { role: Some(_), .. })))
    }

    async fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, AdminError> {
        let auth = self.security.auth();
        let connection = &self.identity;
        let mut values = headers.get_all(AUTHORIZATION).iter();
        let mut token_hash = None;
        let identity = match (values.next(), values.next()) {
            (None, _) => self
                .unusable_certificate
                .clone()
                .map_or_else(|| Ok(connection.clone()), Err),
            (Some(_), _) if !self.is_tls => {
                return Err(self
                    .refuse_header("credentials are accepted only over TLS, and these were sent in plain text")
                    .hint("use https, or remove the Authorization header; consider replacing the credentials"));
            }
            (Some(_), Some(_)) => return Err(self.refuse_header(EXPECTED_HEADER)),
            (Some(value), None) => match Login::parse(value.as_bytes()) {
                Some(Login::Basic { user, password }) => {
                    auth.log_in_with_password(connection, &user, &password)
                        .await
                }
                Some(Login::Bearer(token)) => {
                    if token.expose().starts_with(api_token::PREFIX) {
                        token_hash = Some(api_token::hash(&token));
                    }
                    auth.log_in_with_token(connection, &token).await
                }
                None => return Err(self.refuse_header(EXPECTED_HEADER)),
            },
        };

        let identity = identity.map_err(|error| match error {
            LoginError::Refused(reason) => unauthenticated(reason),
            LoginError::Unavailable(cause) => unavailable(cause),
        })?;
        let role = if self.is_tls {
            auth.role_of(&identity).await.map_err(unavailable)?
        } else {
            Some(Role::Admin)
        };

        Ok(Caller {
            identity,
            role,
            token_hash,
        })
    }

    fn refuse_header(&self, reason: &str) -> AdminError {
        self.security.metrics().auth.failed_logins.increment();
        let event = self.identity.event("login", "").detail(reason);
        self.security
            .auth()
            .audit()
            .record(event, Outcome::LoginFailed);
        unauthenticated(reason)
    }
}

impl Login {
    fn parse(value: &[u8]) -> Option<Login> {
        let (scheme, rest) = str::from_utf8(value).ok()?.split_once(' ')?;
        let rest = rest.trim();
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Login::Bearer(rest.into()));
        }

        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }

        let pair = STANDARD.decode(rest).ok()?;
        let pair = Secret::new(String::from_utf8(pair).ok()?);
        let (user, password) = pair.expose().split_once(':')?;
        Some(Login::Basic {
            user: user.to_owned(),
            password: password.into(),
        })
    }
}

fn unauthenticated(message: impl Into<String>) -> AdminError {
    AdminError::new(Code::Unauthenticated, message)
        .hint("use a client certificate, a bearer token, or a user's name and password")
}

fn unavailable(cause: Unavailable) -> AdminError {
    let code = match cause {
        Unavailable::Throttled => Code::Overloaded,
        Unavailable::CatchingUp | Unavailable::NoKeys => Code::NotReady,
    };
    AdminError::new(code, cause.to_string()).hint(match cause {
        Unavailable::CatchingUp => "retry with a super user's certificate, which needs no quorum: --tls-cert FILE --tls-key FILE",
        Unavailable::Throttled | Unavailable::NoKeys => "try again, or try another node",
    })
}

pub(super) fn request_id(headers: &HeaderMap) -> HeaderValue {
    let is_valid = |given: &&HeaderValue| {
        let text = given.to_str().unwrap_or_default();
        (1..=MAX_REQUEST_ID_BYTES).contains(&text.len())
    };
    let given = headers.get(REQUEST_ID).filter(is_valid).cloned();
    given.unwrap_or_else(|| {
        let fresh = uuid::Uuid::new_v4().to_string();
        HeaderValue::from_str(&fresh).expect("a UUID is a valid header value")
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_password_survives_the_header(user in "[^:]*", password in ".*") {
            let header = format!("bAsic {}", STANDARD.encode(format!("{user}:{password}")));
            let expected = Login::Basic { user, password: password.into() };
            prop_assert_eq!(Login::parse(header.as_bytes()), Some(expected));
        }

        #[test]
        fn only_known_schemes_are_a_login(scheme in "Basic|Bearer|Digest|", rest in any::<Vec<u8>>()) {
            let login = Login::parse(&[scheme.as_bytes(), b" ", &rest].concat());
            prop_assert!(login.is_none() || scheme.starts_with('B'));
        }
    }

    #[test]
    fn a_valid_request_id_is_kept_and_an_invalid_one_is_replaced() {
        let with = |value: &[u8]| {
            let mut headers = HeaderMap::new();
            headers.insert(REQUEST_ID, HeaderValue::from_bytes(value).unwrap());
            request_id(&headers)
        };
        assert_eq!(with(b"night-run-7"), "night-run-7");

        for invalid in [&b""[..], &[b'x'; MAX_REQUEST_ID_BYTES + 1], b"\xff"] {
            let fresh = with(invalid);
            assert_ne!(fresh.as_bytes(), invalid);
            assert_eq!(fresh.len(), 36);
        }
    }
}
