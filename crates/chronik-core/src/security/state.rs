//! The security section of the catalog, and how changes are applied to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::error::{check_capacity, check_name};
use super::{
    Acl, AclFilter, Acls, ApiToken, CLUSTER_NAME, Founding, Host, MAX_ACLS, MAX_ENTRIES, Operation,
    PatternType, Permission, Principal, QuotaChange, Quotas, ResourceType, ScramCredential,
    ScramMechanism, SecretBytes, SecurityChange, SecurityError, SecurityOutcome, UserChange,
    WILDCARD, named_enum,
};

/// A copy of a proposal follows the first within seconds.
const REMEMBERED_CHANGES: usize = 256;
/// Maximum number of filters in one deletion that the index cannot serve. Every node scans the ACLs for each of them,
/// on the thread that sends its Raft messages.
const MAX_SCANNING_FILTERS: usize = 100;

named_enum! {
    /// What ACLs do to Kafka requests.
    #[derive(Default)]
    AuthorizationMode "authorization mode" {
        #[default]
        Off 0 "off",
        /// Everything is allowed, and what would be denied is logged.
        Audit 1 "audit",
        Enforce 2 "enforce",
    }
}

named_enum! {
    /// What a principal may do in the admin API. Each role includes those before it.
    Role "role" {
        Viewer 1 "viewer",
        Operator 2 "operator",
        Admin 3 "admin",
    }
}

/// Users, API tokens, ACLs, role bindings, quotas and the authorization mode. Cloning it is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    version: u64,
    mode: AuthorizationMode,
    salt_key: SecretBytes,
    /// Each user's credentials, ordered by mechanism.
    #[serde(with = "crate::wire::as_sequence")]
    users: OrdMap<Arc<str>, Arc<[ScramCredential]>>,
    /// By hash.
    #[serde(with = "crate::wire::as_values")]
    tokens: OrdMap<SecretBytes, Arc<ApiToken>>,
    #[serde(with = "crate::wire::as_sequence")]
    roles: OrdMap<Principal, Role>,
    acls: Acls,
    quotas: Quotas,
    /// The ids of the latest changes. A late copy of a resent proposal must not grant again what was revoked since.
    applied: Arc<VecDeque<u64>>,
}

impl Security {
    /// Increases when anything that the other methods return changes, and only then.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn mode(&self) -> AuthorizationMode {
        self.mode
    }

    /// The key from which all nodes derive the same invented salt for an unknown user. If the cluster was
    /// bootstrapped without one, it is empty until the first user is created.
    pub fn salt_key(&self) -> &SecretBytes {
        &self.salt_key
    }

    /// Ordered by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = (&str, &[ScramCredential])> {
        self.users.iter().map(|(name, all)| (&**name, &**all))
    }

    /// Returns a user's credentials; none if there is no such user.
    pub fn credentials(&self, user: &str) -> &[ScramCredential] {
        self.users.get(user).map_or(&[], |all| all)
    }

    pub fn credential(&self, user: &str, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        let mut all = self.credentials(user).iter();
        all.find(|credential| credential.mechanism == mechanism)
    }

    /// In no useful order, expired ones included.
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = &ApiToken> {
        self.tokens.values().map(|token| &**token)
    }

    /// Returns the token with this SHA-256, unless it has expired.
    pub fn valid_token(&self, hash: &[u8], now_ms: i64) -> Option<&ApiToken> {
        let token = self.tokens.get(hash)?;
        if token.is_expired(now_ms) {
            None
        } else {
            Some(token)
        }
    }

    pub fn roles(&self) -> impl ExactSizeIterator<Item = (&Principal, Role)> {
        self.roles
            .iter()
            .map(|(principal, role)| (principal, *role))
    }

    pub fn role(&self, principal: &Principal) -> Option<Role> {
        self.roles.get(principal).copied()
    }

    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub(crate) fn found(&mut self, founding: Founding) {
        self.version += 1;
        self.mode = founding.mode;
        self.salt_key = founding.salt_key;
        let Some(user) = founding.first_user else {
            return;
        };
        let principal = Principal::user(&user.name);
        if self.alter_user(user).is_err() {
            return;
        }

        for (resource_type, name) in [
            (ResourceType::Topic, WILDCARD),
            (ResourceType::Group, WILDCARD),
            (ResourceType::Cluster, CLUSTER_NAME),
            (ResourceType::TransactionalId, WILDCARD),
        ] {
            self.acls.insert(Acl {
                principal: principal.clone(),
                host: Host::Any,
                resource_type,
                pattern_type: PatternType::Literal,
                name: name.into(),
                operation: Operation::All,
                permission: Permission::Allow,
            });
        }

        self.roles.insert(principal, Role::Admin);
    }

    pub(crate) fn apply(
        &mut self,
        id: u64,
        change: SecurityChange,
    ) -> Result<SecurityOutcome, SecurityError> {
        if self.applied.contains(&id) {
            return Err(SecurityError::AlreadyApplied);
        }

        let applied = Arc::make_mut(&mut self.applied);
        if applied.len() >= REMEMBERED_CHANGES {
            applied.pop_front();
        }
        applied.push_back(id);

        match change {
            SecurityChange::AlterUsers { users, salt_key } => {
                return Ok(SecurityOutcome::Items(self.alter_users(users, salt_key)));
            }
            SecurityChange::CreateAcls(acls) => {
                let results = acls.into_iter().map(|acl| self.create_acl(acl));
                return Ok(SecurityOutcome::Items(results.collect()));
            }
            SecurityChange::DeleteAcls(filters) => {
                return self.delete_acls(&filters).map(SecurityOutcome::DeletedAcls);
            }
            SecurityChange::AlterQuotas(changes) => {
                return Ok(SecurityOutcome::Items(self.alter_quotas(changes)));
            }
            SecurityChange::CreateToken(token) => self.create_token(token)?,
            SecurityChange::DeleteToken(name) => self.delete_token(&name)?,
            SecurityChange::SetRole { principal, role } => self.set_role(principal, role)?,
            SecurityChange::SetMode {
                mode,
                has_super_users,
                caller,
                at_ms,
            } => {
                let needs_administrator =
                    mode == AuthorizationMode::Enforce && mode != self.mode && !has_super_users;
                if needs_administrator && !self.has_administrator(caller.as_ref(), at_ms) {
                    return Err(SecurityError::NoAdministrator);
                }
                self.raise_version_if(mode != self.mode);
                self.mode = mode;
            }
        }

        Ok(SecurityOutcome::Done)
    }

    /// Adds what a backup has and this cluster lacks. After an error the caller discards this state.
    ///
    /// A name may mean different people in the two clusters, so a password of one never gets a role of the other. An
    /// administrator of this cluster gets no ACLs either, because they might lock it out.
    pub(crate) fn add_missing(&mut self, backup: &Security) -> Result<(), SecurityError> {
        let own_roles = self.roles.clone();
        let own_users = self.users.clone();
        self.version += 1;
        if self.salt_key.expose().is_empty() {
            self.salt_key = backup.salt_key.clone();
        }

        for (name, credentials) in &backup.users {
            if !self.users.contains_key(name) && !own_roles.contains_key(&Principal::user(name)) {
                check_capacity("users", self.users.len(), MAX_ENTRIES)?;
                self.users.insert(name.clone(), credentials.clone());
            }
        }

        let own_tokens: BTreeSet<_> = self.tokens().map(|token| token.name.clone()).collect();
        for (hash, token) in &backup.tokens {
            let is_known = own_roles.contains_key(&token.principal)
                || own_users.contains_key(token.principal.name());
            if !own_tokens.contains(&token.name) && !is_known {
                check_capacity("API tokens", self.tokens.len(), MAX_ENTRIES)?;
                self.tokens.insert(hash.clone(), token.clone());
            }
        }

        for (principal, role) in backup.roles() {
            if !own_roles.contains_key(principal) && !own_users.contains_key(principal.name()) {
                self.set_role(principal.clone(), Some(role))?;
            }
        }
        for acl in backup.acls.iter() {
            if own_roles.get(&acl.principal) != Some(&Role::Admin) {
                self.create_acl(acl.clone())?;
            }
        }
        self.quotas.add_missing(&backup.quotas)
    }

    fn alter_users(
        &mut self,
        users: Vec<UserChange>,
        salt_key: SecretBytes,
    ) -> Vec<Result<(), SecurityError>> {
        let repeated = find_repeated(users.iter().map(|user| &user.name));
        let mut deleted = BTreeSet::new();
        let mut results = Vec::with_capacity(users.len());
        for (user, is_repeated) in users.into_iter().zip(repeated) {
            let principal = Principal::user(&user.name);
            let result = if is_repeated {
                Err(SecurityError::DuplicateUser)
            } else {
                self.alter_user(user)
            };
            if result.is_ok() && !self.users.contains_key(principal.name()) {
                deleted.insert(principal);
            }
            results.push(result);
        }

        // Otherwise a deleted user could go on using the admin API.
        self.remove_tokens(|token| deleted.contains(&token.principal));
        if self.salt_key.expose().is_empty() && !self.users.is_empty() {
            self.raise_version_if(self.salt_key != salt_key);
            self.salt_key = salt_key;
        }
        results
    }

    fn alter_user(&mut self, change: UserChange) -> Result<(), SecurityError> {
        change.validate()?;
        let user: Arc<str> = change.name.into();
        let before = self.credentials(&user);
        let by_mechanism = |credential: ScramCredential| (credential.mechanism, credential);
        let mut after: BTreeMap<_, _> = before.iter().cloned().map(by_mechanism).collect();
        for mechanism in change.delete {
            if after.remove(&mechanism).is_none() {
                return Err(SecurityError::NoCredential { user, mechanism });
            }
        }

        if before.is_empty() {
            check_capacity("users", self.users.len(), MAX_ENTRIES)?;
        }
        after.extend(change.set.into_iter().map(by_mechanism));

        let after: Arc<[ScramCredential]> = after.into_values().collect();
        let has_changed = *after != *before;
        self.raise_version_if(has_changed);
        if after.is_empty() {
            self.users.remove(&user);
        } else {
            self.users.insert(user, after);
        };

        Ok(())
    }

    fn create_token(&mut self, token: ApiToken) -> Result<(), SecurityError> {
        token.validate()?;
        if let Some(other) = self
            .tokens()
            .find(|other| other.name == token.name || other.hash == token.hash)
        {
            return Err(SecurityError::TokenExists(other.name.clone()));
        }

        check_capacity("API tokens", self.tokens.len(), MAX_ENTRIES)?;
        self.tokens.insert(token.hash.clone(), Arc::new(token));
        self.version += 1;
        Ok(())
    }

    fn delete_token(&mut self, name: &str) -> Result<(), SecurityError> {
        check_name("a token's name", name)?;
        match self.remove_tokens(|token| &*token.name == name) {
            0 => Err(SecurityError::UnknownToken(name.into())),
            _ => Ok(()),
        }
    }

    /// Returns how many were removed.
    fn remove_tokens(&mut self, is_selected: impl Fn(&ApiToken) -> bool) -> usize {
        let selected = self.tokens().filter(|token| is_selected(token));
        let hashes: Vec<SecretBytes> = selected.map(|token| token.hash.clone()).collect();
        for hash in &hashes {
            self.tokens.remove(hash);
            self.version += 1;
        }
        hashes.len()
    }

    fn set_role(&mut self, principal: Principal, role: Option<Role>) -> Result<(), SecurityError> {
        principal.check_single_user()?;
        let before = self.role(&principal);
        match (before, role) {
            (None, None) => return Err(SecurityError::NoRole(principal)),
            (None, Some(_)) => check_capacity("role bindings", self.roles.len(), MAX_ENTRIES)?,
            (Some(_), _) => {}
        }

        match role {
            Some(role) => self.roles.insert(principal, role),
            None => self.roles.remove(&principal),
        };

        self.raise_version_if(before != role);
        Ok(())
    }

    fn create_acl(&mut self, acl: Acl) -> Result<(), SecurityError> {
        acl.validate()?;
        if !self.acls.contains(&acl) {
            check_capacity("ACLs", self.acls.len(), MAX_ACLS)?;
            self.acls.insert(acl);
            self.version += 1;
        }
        Ok(())
    }

    fn delete_acls(&mut self, filters: &[AclFilter]) -> Result<Vec<Vec<Acl>>, SecurityError> {
        let scanning_filters = filters
            .iter()
            .filter(|filter| filter.principal.is_none() || filter.exact_name().is_none())
            .count();
        if scanning_filters > MAX_SCANNING_FILTERS {
            return Err(SecurityError::Invalid(format!(
                "more than {MAX_SCANNING_FILTERS} filters lack a principal or an exact resource name; send them in several requests"
            )));
        }

        let mut matches = Vec::with_capacity(filters.len());
        let mut total = 0;
        for filter in filters {
            let acls: Vec<Acl> = self.acls.matching(filter).cloned().collect();
            total += acls.len();
            if total > MAX_ACLS {
                return Err(SecurityError::Invalid(format!(
                    "the filters have more than {MAX_ACLS} matches together; send them in several requests"
                )));
            }
            matches.push(acls);
        }

        for acl in matches.iter().flatten() {
            self.acls.remove(acl);
        }
        self.raise_version_if(total > 0);
        Ok(matches)
    }

    fn alter_quotas(&mut self, changes: Vec<QuotaChange>) -> Vec<Result<(), SecurityError>> {
        let repeated = find_repeated(changes.iter().map(QuotaChange::entity));
        let mut results = Vec::with_capacity(changes.len());
        for (change, is_repeated) in changes.into_iter().zip(repeated) {
            if is_repeated {
                let message = "the request changes the same quota entity more than once";
                results.push(Err(SecurityError::invalid(message)));
            } else {
                results.push(self.alter_quota(change));
            }
        }
        results
    }

    fn alter_quota(&mut self, change: QuotaChange) -> Result<(), SecurityError> {
        let has_changed = self.quotas.apply(change)?;
        self.raise_version_if(has_changed);
        Ok(())
    }

    /// Connections cache their decisions until the version changes, so a change without effect leaves it alone.
    fn raise_version_if(&mut self, has_changed: bool) {
        if has_changed {
            self.version += 1;
        }
    }

    /// Whether some principal other than a super user could change the ACLs, through either API.
    fn has_administrator(&self, caller: Option<&Principal>, now_ms: i64) -> bool {
        let is_admin = |principal: &Principal| self.role(principal) == Some(Role::Admin);
        let mut tokens = self.tokens().filter(|token| !token.is_expired(now_ms));
        caller.is_some_and(is_admin)
            || self
                .users
                .keys()
                .any(|name| is_admin(&Principal::user(name)))
            || tokens.any(|token| is_admin(&token.principal))
            || self.acls.has_administrator()
    }
}

/// Returns for each key whether it occurs more than once.
fn find_repeated<K: Ord>(keys: impl Iterator<Item = K> + Clone) -> Vec<bool> {
    let mut counts = BTreeMap::new();
    for key in keys.clone() {
        *counts.entry(key).or_insert(0_usize) += 1;
    }
    keys.map(|key| counts[&key] > 1).collect()
}
