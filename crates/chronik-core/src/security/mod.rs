//! The security state of a cluster, and the decisions that follow from it. Cryptography is in `chronik-security`.
//!
//! - [`Security`]: the catalog's users, API tokens, ACLs, role bindings, quotas and authorization mode.
//! - [`SecurityChange`]: what one request changes in them.
//! - [`Acls`]: the authorizer.
//! - [`Quotas`]: which quota applies to a client. [`crate::throttle::Buckets`] measures its usage.

mod acl;
mod authorizer;
mod change;
mod credentials;
mod error;
mod named;
mod principal;
mod quota;
mod state;

#[cfg(test)]
pub(crate) mod tests;

pub use acl::{
    Acl, AclFilter, CLUSTER_NAME, Host, Operation, PatternFilter, PatternType, Permission,
    ResourceType, WILDCARD,
};
pub use authorizer::{Acls, Decision, Requester, Resource};
pub use change::{Founding, SecurityChange, SecurityOutcome};
pub use credentials::{ApiToken, ScramCredential, ScramMechanism, SecretBytes, UserChange};
pub use error::SecurityError;
pub(crate) use named::named_enum;
pub use principal::Principal;
pub use quota::{
    ClientQuota, EntityType, QuotaChange, QuotaEntity, QuotaFilter, QuotaKey, QuotaValues, Quotas,
    UsageKey,
};
pub use state::{AuthorizationMode, Role, Security};

// Every node applies these limits to the same log, so changing one takes a new feature level.

/// Maximum length of a principal, and of the name of a user, token, resource or client.
pub const MAX_NAME_BYTES: usize = 256;
pub const MAX_ACLS: usize = 50_000;
/// Maximum number of users, of API tokens, of role bindings and of quota entities.
pub const MAX_ENTRIES: usize = 10_000;

/// The most that these limits let the security state add to an encoded catalog.
pub(crate) const MAX_ENCODED_BYTES: usize = {
    let acl = 3 * MAX_NAME_BYTES + 32;
    // A user has two salts of up to 256 bytes, and four keys.
    let user = MAX_NAME_BYTES + 768;
    let token = 2 * MAX_NAME_BYTES + 128;
    let role = MAX_NAME_BYTES + 32;
    let quota = 2 * MAX_NAME_BYTES + 128;
    MAX_ACLS * acl + MAX_ENTRIES * (user + token + role + quota)
};
