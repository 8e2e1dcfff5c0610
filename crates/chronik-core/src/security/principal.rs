//! The identity of a client, in Kafka's form `TYPE:NAME`.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::SecurityError;
use super::error::check_name;

/// The attributes that have a name in a certificate's subject (RFC 2253). All others are written as their OID.
const SUBJECT_ATTRIBUTES: [&str; 9] = ["CN", "C", "L", "ST", "STREET", "O", "OU", "UID", "DC"];

/// A client is always of the type `User`, and its JWT may make it a member of principals of the type `Group`. As in
/// Kafka, an ACL may allow another type, and then matches no client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Principal(Arc<str>);

impl Principal {
    /// In an ACL, every client, whether authenticated or not.
    pub const WILDCARD: &'static str = "User:*";

    pub fn user(name: &str) -> Principal {
        Principal(format!("User:{name}").into())
    }

    /// A group of users, as the identity provider names it.
    pub fn group(name: &str) -> Principal {
        Principal(format!("Group:{name}").into())
    }

    /// A client that has not authenticated.
    pub fn anonymous() -> Principal {
        Principal::user("ANONYMOUS")
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The part after the type.
    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or("", |(_, name)| name)
    }

    pub fn is_user(&self) -> bool {
        self.0.starts_with("User:")
    }

    /// Whether an ACL for this principal can apply to any client. As in Kafka, `User:*` is the only wildcard.
    pub(super) fn can_match_client(&self) -> bool {
        let is_one_group = self.0.starts_with("Group:") && self.name() != "*";
        self.is_user() || is_one_group
    }

    /// Whether the name begins like the subject of a certificate. Only a certificate authority may vouch for such a
    /// name. Case is ignored, because a mapping rule can change it.
    pub fn is_certificate_subject(&self) -> bool {
        let Some((attribute, _)) = self.name().split_once('=') else {
            return false;
        };

        let is_named = SUBJECT_ATTRIBUTES
            .iter()
            .any(|known| known.eq_ignore_ascii_case(attribute));
        let is_oid = attribute.contains('.')
            && attribute
                .bytes()
                .all(|byte| byte.is_ascii_digit() || byte == b'.');
        is_named || is_oid
    }

    /// Checks that it names exactly one user, as roles and API tokens require.
    pub fn check_single_user(&self) -> Result<(), SecurityError> {
        check_name("a principal", &self.0)?;
        if self.is_user() && !matches!(self.name(), "" | "*") {
            Ok(())
        } else {
            Err(SecurityError::invalid(
                "the principal must name one user, like User:alice",
            ))
        }
    }
}

impl FromStr for Principal {
    type Err = SecurityError;

    fn from_str(text: &str) -> Result<Principal, SecurityError> {
        check_name("a principal", text)?;
        if !text.contains(':') {
            return Err(SecurityError::invalid(
                "a principal has the form TYPE:NAME, like User:alice",
            ));
        }
        Ok(Principal(text.into()))
    }
}

impl Borrow<str> for Principal {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
