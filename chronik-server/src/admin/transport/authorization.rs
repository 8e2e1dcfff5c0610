//! Authorization: every admin method passes through here before it runs, on either transport.
//!
//! This is the only place that knows the caller, whether the caller is authorized, and the request id under which the
//! call is logged. There is no authentication yet, so every caller may do everything; to add it, build a different
//! [`Caller`] from the connection or a header, and no method has to change.

use chronik_admin::{AdminError, Code, Impact, Method, Role};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use tracing::{debug, info};

use super::Response;

/// The caller's identity, as far as it is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    role: Role,
}

/// An authorized call.
#[derive(Clone, Debug)]
pub(super) struct AuthorizedCall {
    request_id: HeaderValue,
}

/// Header with the request id under which a call is logged. The caller may supply one; every response carries it.
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const MAX_REQUEST_ID_BYTES: usize = 128;

impl Caller {
    /// Identifies the caller from the request headers.
    pub(super) fn identify(_: &HeaderMap) -> Caller {
        Caller { role: Role::Admin }
    }
}

impl AuthorizedCall {
    /// Authorizes a call, or returns why it is rejected.
    pub(super) fn authorize(
        caller: Caller,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<AuthorizedCall, AdminError> {
        let Method { service, rpc, .. } = method;
        if let Some(role) = method.role.filter(|role| caller.role < *role) {
            let message = format!("{service}.{rpc} requires the {role} role");
            return Err(AdminError::new(Code::PermissionDenied, message)
                .hint("use credentials that have this role"));
        }
        let request_id = request_id(headers);
        let request = request_id.to_str().unwrap_or_default();
        match method.impact {
            Impact::Read => debug!(request, "admin API call {service}.{rpc}"),
            _ => info!(request, "admin API call {service}.{rpc}"),
        }
        Ok(AuthorizedCall { request_id })
    }

    /// Adds the request id to the response.
    pub(super) fn add_request_id(self, response: &mut Response) {
        response.headers_mut().insert(REQUEST_ID, self.request_id);
    }
}

fn request_id(headers: &HeaderMap) -> HeaderValue {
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
    use super::*;

    fn authorize(role: Role, path: &str) -> Result<AuthorizedCall, AdminError> {
        let method = Method::at(path).unwrap();
        AuthorizedCall::authorize(Caller { role }, method, &HeaderMap::new())
    }

    #[test]
    fn each_role_may_call_only_its_methods() {
        let (read, write, destructive) = (
            "/v1/raft/status",
            "/v1/raft/step-down",
            "/v1/placement/remove-node",
        );
        for (role, allowed, denied) in [
            (Role::Viewer, &[read][..], &[write, destructive][..]),
            (Role::Operator, &[read, write], &[destructive]),
            (Role::Admin, &[read, write, destructive], &[]),
        ] {
            for path in allowed {
                assert!(authorize(role, path).is_ok(), "{role} {path}");
            }
            for path in denied {
                let error = authorize(role, path).unwrap_err();
                assert_eq!(error.code, Code::PermissionDenied, "{role} {path}");
                assert!(!error.hint.is_empty());
            }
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
