//! The identity of a client, in Kafka's form `TYPE:NAME`.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::SecurityError;
use super::error::check_name;

/// Clients are always of the type `User`. As in Kafka, an ACL may name another type, and then matches no client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Principal(Arc<str>);

impl Principal {
    /// In an ACL, every client, whether authenticated or not.
    pub const WILDCARD: &'static str = "User:*";

    pub fn user(name: &str) -> Principal {
        Principal(format!("User:{name}").into())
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
