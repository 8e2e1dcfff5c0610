//! Changes of users, API tokens, ACLs, role bindings, quotas and the authorization mode, each as one proposal.
//!
//! The result comes from applying the change on this node, which publishes its view first. It is therefore the same
//! whichever node leads the metadata group, and the change is in force here when the operation returns.

use std::time::Duration;

use chronik_core::catalog::{CatalogError, Command, Outcome};
use chronik_core::security::{
    Acl, AclFilter, ApiToken, AuthorizationMode, Principal, QuotaChange, Role, SecretBytes,
    SecurityChange, SecurityError, SecurityOutcome, UserChange,
};
use uuid::Uuid;

use super::{MetadataWatch, Proposals, ProposeError};
use crate::clock;

/// Bounds an entry of the metadata log, and the time to apply it. It holds more than 10,000 typical ACLs.
const MAX_COMMAND_BYTES: usize = 2 << 20;

/// Why a request failed as a whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecurityChangeError {
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// One result for each item of a request, in its order.
type ItemResults<T> = Result<Vec<Result<T, SecurityError>>, SecurityChangeError>;

/// Proposes changes of the security state; it does not authorize them.
///
/// Operations on several items take each as the result of parsing it. An error is not proposed, and keeps its place
/// among the results.
#[derive(Clone, Copy)]
pub struct SecurityChanges<'a> {
    proposals: &'a Proposals,
    metadata: &'a MetadataWatch,
    timeout: Duration,
    is_dry_run: bool,
}

/// Returns a random key for the salts of unknown users.
pub fn new_salt_key() -> SecretBytes {
    let halves = [Uuid::new_v4(), Uuid::new_v4()].map(Uuid::into_bytes);
    halves.as_flattened().into()
}

impl<'a> SecurityChanges<'a> {
    pub(super) fn new(
        proposals: &'a Proposals,
        metadata: &'a MetadataWatch,
        timeout: Duration,
    ) -> Self {
        SecurityChanges {
            proposals,
            metadata,
            timeout,
            is_dry_run: false,
        }
    }

    /// A dry run returns the results of applying the change to a copy of this node's catalog.
    #[must_use]
    pub fn dry_run(self, is_dry_run: bool) -> Self {
        SecurityChanges { is_dry_run, ..self }
    }

    pub async fn alter_users(
        self,
        users: Vec<Result<UserChange, SecurityError>>,
    ) -> ItemResults<()> {
        let salt_key = new_salt_key();
        let change = |users| SecurityChange::AlterUsers { users, salt_key };
        self.submit_items(users, change, item_results).await
    }

    pub async fn create_acls(self, acls: Vec<Result<Acl, SecurityError>>) -> ItemResults<()> {
        self.submit_items(acls, SecurityChange::CreateAcls, item_results)
            .await
    }

    /// Returns the ACLs that each filter matched.
    pub async fn delete_acls(
        self,
        filters: Vec<Result<AclFilter, SecurityError>>,
    ) -> ItemResults<Vec<Acl>> {
        let results = |outcome| match outcome {
            SecurityOutcome::DeletedAcls(matches) => matches.into_iter().map(Ok).collect(),
            other => unreachable!("unexpected result for deleting ACLs: {other:?}"),
        };
        self.submit_items(filters, SecurityChange::DeleteAcls, results)
            .await
    }

    pub async fn alter_quotas(
        self,
        changes: Vec<Result<QuotaChange, SecurityError>>,
    ) -> ItemResults<()> {
        self.submit_items(changes, SecurityChange::AlterQuotas, item_results)
            .await
    }

    pub async fn create_token(self, token: ApiToken) -> Result<(), SecurityChangeError> {
        let change = SecurityChange::CreateToken(token);
        self.submit(change).await.map(drop)
    }

    pub async fn delete_token(self, name: String) -> Result<(), SecurityChangeError> {
        let change = SecurityChange::DeleteToken(name);
        self.submit(change).await.map(drop)
    }

    /// No role removes the binding.
    pub async fn set_role(
        self,
        principal: Principal,
        role: Option<Role>,
    ) -> Result<(), SecurityChangeError> {
        let change = SecurityChange::SetRole { principal, role };
        self.submit(change).await.map(drop)
    }

    /// `caller` is none unless it has authenticated.
    pub async fn set_mode(
        self,
        mode: AuthorizationMode,
        has_super_users: bool,
        caller: Option<Principal>,
    ) -> Result<(), SecurityChangeError> {
        let change = SecurityChange::SetMode {
            mode,
            has_super_users,
            caller,
            at_ms: clock::wall_ms(),
        };
        self.submit(change).await.map(drop)
    }

    async fn submit_items<T, R>(
        self,
        items: Vec<Result<T, SecurityError>>,
        change: impl FnOnce(Vec<T>) -> SecurityChange,
        results: impl FnOnce(SecurityOutcome) -> Vec<Result<R, SecurityError>>,
    ) -> ItemResults<R> {
        let mut valid = Vec::new();
        let parsed: Vec<_> = items
            .into_iter()
            .map(|item| item.map(|item| valid.push(item)))
            .collect();
        let results = if valid.is_empty() {
            Vec::new()
        } else {
            let outcome = self.submit(change(valid)).await?;
            results(outcome)
        };
        let mut results = results.into_iter();

        Ok(parsed
            .into_iter()
            .map(|parsed| {
                parsed.and_then(|()| results.next().expect("each valid item has a result"))
            })
            .collect())
    }

    async fn submit(self, change: SecurityChange) -> Result<SecurityOutcome, SecurityChangeError> {
        let (high, low) = Uuid::new_v4().as_u64_pair();
        let id = high ^ low;
        let command = Command::ChangeSecurity { id, change };
        if command.encode().len() > MAX_COMMAND_BYTES {
            let message = format!(
                "the changes have more than {MAX_COMMAND_BYTES} bytes; send them in several requests"
            );
            return Err(CatalogError::from(SecurityError::Invalid(message)).into());
        }

        // Until then the feature level is not known, and the error would tell the operator to upgrade.
        if !self.metadata.view().is_caught_up {
            return Err(ProposeError::NotLeader(None).into());
        }

        let outcome = if self.is_dry_run {
            self.metadata.view().catalog.clone().apply(command)
        } else {
            self.proposals.propose(command, self.timeout).await?
        };
        match outcome {
            Outcome::Security(outcome) => Ok(outcome),
            Outcome::Rejected(error) => Err(error.into()),
            other => unreachable!("unexpected result for a security change: {other:?}"),
        }
    }
}

fn item_results(outcome: SecurityOutcome) -> Vec<Result<(), SecurityError>> {
    match outcome {
        SecurityOutcome::Items(results) => results,
        other => unreachable!("unexpected result for items: {other:?}"),
    }
}
