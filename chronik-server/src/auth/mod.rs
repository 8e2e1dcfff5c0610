//! Who a client is and what it may do, for the Kafka listeners and the admin port.
//!
//! A connection begins with [`Auth::identify`], may log in (`login`, `sasl`), passes [`Auth::await_catalog`], and then has
//! each request decided by [`Auth::authorize`] or [`Auth::role_of`].

mod connections;
mod failures;
mod founding;
mod identity;
mod jwks;
mod login;
mod passwords;
mod sasl;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::future::pending;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chronik_core::security::{
    AuthorizationMode, Decision, Operation, Principal, Requester, Resource, ResourceType, Role,
};
use chronik_security::principal::Rules;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::audit::{Audit, Outcome};
use crate::clock;
use crate::config::{Config, ThreadCounts, TlsMode};
use crate::metadata::View;
use crate::telemetry::metrics::Metrics;
use connections::Registry;
use failures::FailedLogins;
use jwks::Jwks;
use passwords::Passwords;

pub use connections::{Connected, ConnectionGuard};
pub use founding::founding;
pub use identity::{Identity, Method};
pub use login::LoginError;
pub use passwords::{to_credential, to_hash};
pub use sasl::{SaslExchange, SaslStep};

/// How long a client waits for the catalog, a password thread, the provider's keys, or its turn after failed logins.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// How long a caller of the admin API waits for the catalog: less than the default timeout of `chronikctl`, which
/// would otherwise never show the reason.
const MAX_ADMIN_WAIT: Duration = Duration::from_secs(3);

/// A cheap handle that authenticates and authorizes.
#[derive(Clone)]
pub struct Auth(Arc<Shared>);

/// A file that the security settings name cannot be used. The text says which, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SetupError(String);

/// The node cannot decide now. Close a Kafka connection without a response, because applications treat an authentication
/// or authorization error as fatal; on the admin port respond UNAVAILABLE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    #[error(
        "the node cannot check passwords, tokens or roles: it has no quorum or no cluster yet, or is catching up"
    )]
    CatchingUp,
    #[error("too many logins are in progress, or have failed from this address; try again later")]
    Throttled,
    #[error("the node cannot read the keys of the OAuth provider; see its log")]
    NoKeys,
}

struct Shared {
    super_users: Vec<String>,
    rules: Rules,
    session_max: Duration,
    has_security_settings: bool,
    records_data_requests: bool,
    records_logins: bool,
    /// Unset until the node has recovered.
    view: OnceLock<watch::Receiver<Arc<View>>>,
    /// The security state's version and whether it has caught up. Connections wait on this: the view changes far more often.
    changes: watch::Sender<Option<(u64, bool)>>,
    passwords: Passwords,
    failures: FailedLogins,
    jwks: Option<Jwks>,
    connections: Arc<Registry>,
    audit: Audit,
    metrics: Arc<Metrics>,
}

/// Checks the files that the settings name, before a start and for `config check`.
pub fn check(config: &Config) -> Result<(), SetupError> {
    let is_empty = std::fs::read_dir(&config.node.data_dir)
        .map_or(true, |mut entries| entries.next().is_none());
    founding(config, is_empty)?;
    jwks::check(&config.oauth)
}

/// What `config check` says about exposed secrets and a missing administrator.
pub fn warnings(config: &Config) -> Vec<String> {
    let listeners = config.kafka_listeners().into_iter();
    let ports = listeners
        .map(|listener| listener.tls)
        .chain([config.peer_tls_files(), config.admin_tls_files()]);
    let mut secrets: BTreeSet<_> = ports.filter_map(|files| files?.key).collect();
    secrets.extend(config.security.bootstrap_user_file.clone());

    // The group may read: that is how a package or a Kubernetes Secret gives a file to the server.
    secrets.retain(|path| std::fs::metadata(path).is_ok_and(|file| file.mode() & 0o004 != 0));
    let mut warnings: Vec<String> = secrets
        .iter()
        .map(|path| format!("all users can read the secret in {0}; run `chmod o-r {0}`, or give a Kubernetes Secret `defaultMode: 0440`", path.display()))
        .collect();
    if config.admin_tls() != TlsMode::Off && !config.has_administrator() {
        warnings.push(
            "neither `security.super_users` nor `security.bootstrap_user_file` is set, \
             so a new cluster has no administrator who can log in over TLS; set one of them"
                .to_owned(),
        );
    }

    let super_users = &config.security.super_users.0;
    if super_users.contains(&Principal::anonymous().to_string()) {
        warnings.push(
            "`security.super_users` has User:ANONYMOUS, so Kafka clients without a login bypass all ACLs; \
             remove it if only Kafka's brokers needed it"
                .to_owned(),
        );
    }

    warnings
}

impl Auth {
    /// Until [`Self::follow`] is called, only certificates and JWTs are verified, and only super users have rights.
    pub fn new(config: &Config, audit: Audit, metrics: Arc<Metrics>) -> Result<Auth, SetupError> {
        let rules = config.security.principal_mapping_rules.0.parse::<Rules>();
        Ok(Auth(Arc::new(Shared {
            super_users: config.security.super_users.0.clone(),
            rules: rules.map_err(|error| SetupError(error.to_string()))?,
            session_max: config.sasl.session_max,
            has_security_settings: config.has_security_settings(),
            records_data_requests: config.audit.data_requests,
            records_logins: config.audit.logins,
            view: OnceLock::new(),
            changes: watch::Sender::new(None),
            passwords: Passwords::new(ThreadCounts::of(config).passwords),
            failures: FailedLogins::new(config.limits.failed_logins_per_address),
            jwks: Jwks::start(&config.oauth, metrics.clone())?,
            connections: Arc::default(),
            audit,
            metrics,
        })))
    }

    /// Uses this node's catalog from now on. The future must be run; it wakes the connections that wait for a change.
    pub fn follow(
        &self,
        mut views: watch::Receiver<Arc<View>>,
    ) -> impl Future<Output = ()> + use<> {
        _ = self.0.view.set(views.clone());
        let changes = self.0.changes.clone();
        async move {
            loop {
                let view = views.borrow_and_update().clone();
                let now = Some((view.catalog.security.version(), view.is_caught_up));
                drop(view);
                changes.send_if_modified(|before| std::mem::replace(before, now) != now);
                if views.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    pub fn audit(&self) -> &Audit {
        &self.0.audit
    }

    pub fn has_super_users(&self) -> bool {
        !self.0.super_users.is_empty()
    }

    /// Whether [`Self::authorize`] records allowed reads and writes, so that its result must not be cached.
    pub fn records_data_requests(&self) -> bool {
        self.0.records_data_requests
    }

    /// Waits, for a few seconds at most, until requests of this client can be decided. Call it once per connection, after
    /// the login if there is one. Super users never wait, nor does a node without security.
    pub async fn await_catalog(&self, identity: &Identity) -> Result<(), Unavailable> {
        if identity.is_super_user() {
            return Ok(());
        }
        let is_off = |view: &View| view.catalog.security.mode() == AuthorizationMode::Off;
        let is_usable =
            |view: &View| view.is_caught_up || (!self.0.has_security_settings && is_off(view));
        self.await_view(is_usable).await.map(drop)
    }

    /// Decides an operation by the mode and the ACLs, and audits a denial. It neither locks nor allocates otherwise.
    pub fn authorize(
        &self,
        view: &View,
        identity: &Identity,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let acls = view.catalog.security.acls();
        let decide = || acls.authorize(identity.requester(), operation, resource);
        let is_allowed = self.apply_mode(view, identity, operation, resource, decide);
        let is_data = || {
            resource.resource_type == ResourceType::Topic
                && matches!(operation, Operation::Read | Operation::Write)
        };
        if self.0.records_data_requests && is_allowed && is_data() {
            self.0
                .audit
                .record(identity.event_on(operation, resource), Outcome::Allowed);
        }

        is_allowed
    }

    /// The same for "on at least one resource of this type".
    pub fn authorize_any(
        &self,
        view: &View,
        identity: &Identity,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        let acls = view.catalog.security.acls();
        let decide = || acls.authorize_any(identity.requester(), operation, resource_type);
        self.apply_mode(
            view,
            identity,
            operation,
            Resource::new(resource_type, "(any)"),
            decide,
        )
    }

    /// Decides without auditing: for filtering a listing, and for the first of two rights that would each do.
    pub fn is_allowed(
        &self,
        view: &View,
        identity: &Identity,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let acls = view.catalog.security.acls();
        acls.authorize(effective_requester(view, identity), operation, resource)
            .is_allowed()
    }

    /// Kafka's `authorized_operations`, without auditing.
    pub fn authorized_operations(
        &self,
        view: &View,
        identity: &Identity,
        resource: Resource<'_>,
    ) -> i32 {
        let acls = view.catalog.security.acls();
        acls.authorized_operations(effective_requester(view, identity), resource)
    }

    /// The role in the admin API, whatever the mode. A client that has not authenticated has none.
    pub async fn role_of(&self, identity: &Identity) -> Result<Option<Role>, Unavailable> {
        if identity.is_super_user() {
            return Ok(Some(Role::Admin));
        }
        if identity.is_anonymous() {
            return Ok(None);
        }

        let view = self.await_view_for_admin().await?;
        Ok(view.catalog.security.role(identity.principal()))
    }

    /// Whether a principal is in `security.super_users`.
    pub fn is_super_user(&self, principal: &str) -> bool {
        self.0.super_users.iter().any(|known| known == principal)
    }

    /// Completes when the user who logged in with a password is deleted, and never for other identities.
    pub fn user_deleted(&self, identity: &Identity) -> impl Future<Output = ()> + use<> {
        let user = if identity.method().uses_password() {
            Some(identity.principal().clone())
        } else {
            None
        };
        let auth = self.clone();

        async move {
            let Some(user) = user else {
                return pending().await;
            };
            let is_deleted =
                |view: &View| view.catalog.security.credentials(user.name()).is_empty();
            auth.next_view(is_deleted).await;
        }
    }

    /// Completes when a caller of the admin API no longer has the role, its user or API token is deleted, or its token
    /// expires.
    pub fn access_lost(
        &self,
        identity: &Identity,
        role: Role,
        token_hash: Option<[u8; 32]>,
    ) -> impl Future<Output = ()> + use<> {
        let auth = self.clone();
        let identity = identity.clone();
        async move {
            let is_revoked = |view: &View| {
                let security = &view.catalog.security;
                let now_ms = clock::wall_ms();
                (!identity.is_super_user() && security.role(identity.principal()) < Some(role))
                    || token_hash.is_some_and(|hash| security.valid_token(&hash, now_ms).is_none())
            };
            let left_ms = identity
                .expires_at_ms()
                .unwrap_or(i64::MAX)
                .saturating_sub(clock::wall_ms());
            tokio::select! {
                _ = auth.next_view(is_revoked) => {}
                () = auth.user_deleted(&identity) => {}
                () = sleep(Duration::from_millis(left_ms.max(0).unsigned_abs())) => {}
            }
        }
    }

    /// Counts a connection until the guard is dropped.
    pub fn track_connection(&self, identity: &Identity, is_tls: bool) -> ConnectionGuard {
        self.0.connections.add(identity, is_tls)
    }

    /// Who is connected now, with the number of connections.
    pub fn connections(&self) -> Vec<(Connected, u64)> {
        self.0.connections.list()
    }

    fn apply_mode<'a>(
        &self,
        view: &View,
        identity: &Identity,
        operation: Operation,
        resource: Resource<'_>,
        decide: impl FnOnce() -> Decision<'a>,
    ) -> bool {
        let (outcome, counter) = match view.catalog.security.mode() {
            // Before the catalog has caught up, `off` may be wrong. This denies only if `await_catalog` was skipped.
            AuthorizationMode::Off => {
                return view.is_caught_up
                    || !self.0.has_security_settings
                    || identity.is_super_user();
            }
            AuthorizationMode::Audit => (Outcome::WouldDeny, &self.0.metrics.auth.would_deny),
            AuthorizationMode::Enforce => (Outcome::Denied, &self.0.metrics.auth.denials),
        };

        let event = || identity.event_on(operation, resource);
        let event = match decide() {
            Decision::SuperUser | Decision::Allowed(_) => return true,
            Decision::Denied(acl) => event().detail(acl),
            Decision::NoMatch => event().detail("no ACL allows it"),
        };
        counter.increment();
        self.0.audit.record(event, outcome);
        outcome == Outcome::WouldDeny
    }

    async fn await_view(
        &self,
        is_wanted: impl Fn(&View) -> bool,
    ) -> Result<Arc<View>, Unavailable> {
        let waited = timeout(MAX_WAIT, self.next_view(is_wanted)).await;
        waited.map_err(|_| Unavailable::CatchingUp)
    }

    async fn await_view_for_admin(&self) -> Result<Arc<View>, Unavailable> {
        let waited = timeout(MAX_ADMIN_WAIT, self.next_view(|view| view.is_caught_up)).await;
        waited.map_err(|_| Unavailable::CatchingUp)
    }

    /// The current view if it is wanted, or else the first that is after a change of the security state.
    async fn next_view(&self, is_wanted: impl Fn(&View) -> bool) -> Arc<View> {
        let mut changes = self.0.changes.subscribe();
        loop {
            let current = self.0.view.get().map(|view| view.borrow().clone());
            if let Some(view) = current.filter(|view| is_wanted(view)) {
                return view;
            }
            // `self` holds the sender.
            _ = changes.changed().await;
        }
    }
}

/// Unless ACLs are enforced, every client is as good as a super user.
fn effective_requester<'a>(view: &View, identity: &'a Identity) -> Requester<'a> {
    let mut requester = identity.requester();
    requester.is_super_user |= view.catalog.security.mode() != AuthorizationMode::Enforce;
    requester
}
