//! Why a change or a query of the security state is refused. No error contains a secret, or text of unbounded length.

use std::sync::Arc;

use super::{MAX_NAME_BYTES, Principal, ScramMechanism};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecurityError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    UnacceptableCredential(String),
    #[error("unknown SCRAM mechanism; use SCRAM-SHA-256 or SCRAM-SHA-512")]
    UnknownMechanism,
    #[error("unsupported quota entity type; use user, client-id or ip")]
    UnsupportedEntityType,
    #[error("the request changes the same user more than once; send one change per request")]
    DuplicateUser,
    #[error("user {user:?} has no {mechanism} credential")]
    NoCredential {
        user: Arc<str>,
        mechanism: ScramMechanism,
    },
    #[error("API token {0:?} already exists; delete it first, or choose another name")]
    TokenExists(Arc<str>),
    #[error("there is no API token {0:?}")]
    UnknownToken(Arc<str>),
    #[error("{0} has no role")]
    NoRole(Principal),
    #[error("the cluster has {max} {what}, which is the maximum; delete some first")]
    TooMany { what: &'static str, max: usize },
    #[error(
        "no principal could administer the cluster once ACLs are enforced; first set `security.super_users`, give the admin role to a user, or allow a user the operation alter on the cluster"
    )]
    NoAdministrator,
    /// The outcome of a resent proposal. Its caller sees it only if a snapshot has replaced the first copy.
    #[error("the change was committed, but its result is unknown; check the current state")]
    AlreadyApplied,
}

impl SecurityError {
    pub(super) fn invalid(message: impl Into<String>) -> SecurityError {
        SecurityError::Invalid(message.into())
    }
}

pub(super) fn check_name(what: &str, name: &str) -> Result<(), SecurityError> {
    match name.len() {
        1..=MAX_NAME_BYTES => Ok(()),
        len => Err(SecurityError::Invalid(format!(
            "{what} must have 1 to {MAX_NAME_BYTES} bytes, not {len}"
        ))),
    }
}

/// Checks that one more entry fits.
pub(super) fn check_capacity(
    what: &'static str,
    present: usize,
    max: usize,
) -> Result<(), SecurityError> {
    if present < max {
        Ok(())
    } else {
        Err(SecurityError::TooMany { what, max })
    }
}
