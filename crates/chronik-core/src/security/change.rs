//! The changes of the security state, as the metadata log holds them.

use serde::{Deserialize, Serialize};

use super::{
    Acl, AclFilter, ApiToken, AuthorizationMode, Principal, QuotaChange, Role, SecretBytes,
    SecurityError, UserChange,
};

/// The security state with which a cluster is bootstrapped, so that it is never open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founding {
    pub mode: AuthorizationMode,
    /// Gets the admin role and ACLs for everything. It is ignored unless it passes [`UserChange::validate`].
    pub first_user: Option<UserChange>,
    /// Random bytes; see [`super::Security::salt_key`].
    pub salt_key: SecretBytes,
}

/// What one request changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecurityChange {
    AlterUsers {
        users: Vec<UserChange>,
        /// Random bytes that become the salt key if the cluster has none.
        salt_key: SecretBytes,
    },
    CreateToken(ApiToken),
    DeleteToken(String),
    /// Creating an ACL that exists succeeds.
    CreateAcls(Vec<Acl>),
    DeleteAcls(Vec<AclFilter>),
    /// No role removes the binding.
    SetRole {
        principal: Principal,
        role: Option<Role>,
    },
    AlterQuotas(Vec<QuotaChange>),
    /// Enforcement needs an administrator. The other fields have what only the proposing node knows about that.
    SetMode {
        mode: AuthorizationMode,
        has_super_users: bool,
        /// The caller, if it has authenticated: it can log in even if the catalog has no credential for it.
        caller: Option<Principal>,
        at_ms: i64,
    },
}

/// The result of a change that was not rejected as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecurityOutcome {
    Done,
    /// One result for each user, new ACL or quota entity.
    Items(Vec<Result<(), SecurityError>>),
    /// The ACLs that each filter matched before any was deleted.
    DeletedAcls(Vec<Vec<Acl>>),
}
