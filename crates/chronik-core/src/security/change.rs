//! The changes of the security state, and their encoding in the metadata log.

use super::{
    Acl, AclFilter, ApiToken, AuthorizationMode, Principal, QuotaChange, Role, SecretBytes,
    SecurityError, UserChange,
};
use crate::wire::{Reader, WireError, Writer, read_all};

/// The security state with which a cluster is bootstrapped, so that it is never open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Founding {
    pub mode: AuthorizationMode,
    /// Gets the admin role and ACLs for everything. It is ignored unless it passes [`UserChange::validate`].
    pub first_user: Option<UserChange>,
    /// Random bytes; see [`super::Security::salt_key`].
    pub salt_key: SecretBytes,
}

/// What one request changes.
#[derive(Clone, Debug, PartialEq, Eq)]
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

impl Founding {
    pub(crate) fn write(&self, out: &mut Writer) {
        self.mode
            .write(out)
            .option(self.first_user.as_ref(), |out, user| {
                user.write(out);
                out
            });
        out.blob(self.salt_key.expose());
    }

    pub(crate) fn read(input: &mut Reader<'_>) -> Result<Founding, WireError> {
        Ok(Founding {
            mode: AuthorizationMode::read(input)?,
            first_user: input.option(UserChange::read)?,
            salt_key: SecretBytes::read(input)?,
        })
    }
}

impl SecurityChange {
    pub(crate) fn write(&self, out: &mut Writer) {
        match self {
            SecurityChange::AlterUsers { users, salt_key } => {
                out.u8(1).count(users.len());
                users.iter().for_each(|user| user.write(out));
                out.blob(salt_key.expose());
            }
            SecurityChange::CreateToken(token) => token.write(out.u8(2)),
            SecurityChange::DeleteToken(name) => _ = out.u8(3).text(name),
            SecurityChange::CreateAcls(acls) => {
                out.u8(4).count(acls.len());
                acls.iter().for_each(|acl| acl.write(out));
            }
            SecurityChange::DeleteAcls(filters) => {
                out.u8(5).count(filters.len());
                filters.iter().for_each(|filter| filter.write(out));
            }
            SecurityChange::SetRole { principal, role } => {
                out.u8(6).text(principal.as_str());
                out.option(*role, |out, role| role.write(out));
            }
            SecurityChange::AlterQuotas(changes) => {
                out.u8(7).count(changes.len());
                changes.iter().for_each(|change| change.write(out));
            }
            SecurityChange::SetMode {
                mode,
                has_super_users,
                caller,
                at_ms,
            } => {
                mode.write(out.u8(8))
                    .u8((*has_super_users).into())
                    .option(caller.as_ref().map(Principal::as_str), Writer::text)
                    .i64(*at_ms);
            }
        }
    }

    pub(crate) fn read(input: &mut Reader<'_>) -> Result<SecurityChange, WireError> {
        Ok(match input.u8()? {
            1 => SecurityChange::AlterUsers {
                users: read_all(input, UserChange::MIN_BYTES, UserChange::read)?,
                salt_key: SecretBytes::read(input)?,
            },
            2 => SecurityChange::CreateToken(ApiToken::read(input)?),
            3 => SecurityChange::DeleteToken(input.text()?),
            4 => SecurityChange::CreateAcls(read_all(input, Acl::MIN_BYTES, Acl::read)?),
            5 => {
                SecurityChange::DeleteAcls(read_all(input, AclFilter::MIN_BYTES, AclFilter::read)?)
            }
            6 => SecurityChange::SetRole {
                principal: Principal::read(input)?,
                role: input.option(Role::read)?,
            },
            7 => SecurityChange::AlterQuotas(read_all(
                input,
                QuotaChange::MIN_BYTES,
                QuotaChange::read,
            )?),
            8 => SecurityChange::SetMode {
                mode: AuthorizationMode::read(input)?,
                has_super_users: input.u8()? != 0,
                caller: input.option(Principal::read)?,
                at_ms: input.i64()?,
            },
            other => return Err(input.unknown("security change", other.into())),
        })
    }
}
