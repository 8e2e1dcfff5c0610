//! Changes who may do what. A dry run gives the plan, and then every node has to confirm the change.

pub(crate) mod kafka;

use chronik_admin::client::Client;
use chronik_admin::v1::*;
use chronik_admin::{AdminError, CheckCode, Code};
use chronik_context::Port;
use chronik_security::credentials::Sasl;
use serde::Serialize;

use crate::args::Consent;
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{self, Change, Plan, Target, Value, propagation};
use crate::cluster::access;
use crate::exit::{Failure, Verdict};
use crate::kafka::Kafka;
use crate::output::{Report, Tone, Warning, listed};
use crate::session::Session;

/// A change of access, with its two implementations. The Kafka protocol serves any broker. Chronik's admin API applies
/// a change atomically, and is the way back in when the ACLs have locked everyone out of the Kafka port.
pub(crate) trait Access: Clone {
    type Response: Serialize;
    /// The output kind, which is named after the response.
    const KIND: &'static str;

    async fn send_admin(
        self,
        to: &Client,
        plan: &Plan,
        dry_run: bool,
    ) -> Result<Self::Response, AdminError>;

    async fn send_kafka(
        &self,
        _client: &mut Kafka,
        _dry_run: bool,
    ) -> Result<Self::Response, Failure> {
        Err(Failure::not_offered(
            "this change needs Chronik's admin API",
        ))
    }

    fn catalog_version(response: &Self::Response) -> u64;
}

macro_rules! requests {
    ($($rpc:ident($request:ident) -> $response:ident $(, or $through_kafka:path)?;)*) => {$(
        impl Access for $request {
            type Response = $response;
            const KIND: &'static str = stringify!($response);

            async fn send_admin(self, to: &Client, plan: &Plan, dry_run: bool) -> Result<$response, AdminError> {
                let expect = Some(Expect { cluster_id: Some(plan.cluster_id.clone()), term: None });
                let request = $request { expect, dry_run, request_id: plan.request_id.clone(), ..self };
                to.with_timeout(to.security().$rpc(request)).await
            }

            $(async fn send_kafka(&self, client: &mut Kafka, dry_run: bool) -> Result<$response, Failure> {
                $through_kafka(client, self, dry_run).await
            })?

            fn catalog_version(response: &$response) -> u64 {
                response.catalog_version
            }
        }
    )*};
}

requests! {
    set_user(SetUserRequest) -> UserChanged, or kafka::set_user;
    delete_user(DeleteUserRequest) -> UserChanged, or kafka::delete_user;
    create_token(CreateTokenRequest) -> TokenCreated;
    delete_token(DeleteTokenRequest) -> TokenDeleted;
    create_acls(CreateAclsRequest) -> AclsChanged, or kafka::create_acls;
    delete_acls(DeleteAclsRequest) -> AclsChanged, or kafka::delete_acls;
    set_role(SetRoleRequest) -> RoleChanged;
    delete_role(DeleteRoleRequest) -> RoleChanged;
    alter_quota(AlterQuotaRequest) -> QuotaChanged, or kafka::alter_quota;
    set_mode(SetModeRequest) -> ModeChanged;
}

/// One change, from its plan to its verification.
pub(crate) struct AccessChange<'a> {
    session: &'a Session,
    route: Route,
    /// Through the Kafka protocol, this has only the cluster's id and the authorization mode.
    pub(crate) status: SecurityStatus,
    pub(crate) plan: Plan,
}

enum Route {
    Admin(Box<Client>),
    Kafka(Box<Kafka>),
}

impl<'a> AccessChange<'a> {
    /// Begins a change that only the admin API offers.
    pub(crate) async fn begin_on_admin(
        session: &'a Session,
        action: &str,
        status_command: &str,
    ) -> Result<Self, Failure> {
        let (client, status) = access::status(session).await?;
        Ok(Self::new(
            session,
            Route::Admin(Box::new(client)),
            status,
            action,
            status_command,
        ))
    }

    /// Begins a change of ACLs, users or quotas.
    pub(crate) async fn begin(
        session: &'a Session,
        action: &str,
        status_command: &str,
    ) -> Result<Self, Failure> {
        if prefers_admin(session).await {
            return Self::begin_on_admin(session, action, status_command).await;
        }

        let client = session.verified_kafka().await?;
        let status = SecurityStatus {
            cluster_id: client.cluster_id.clone(),
            authorization_mode: access::kafka::authorization_mode(&client).to_owned(),
            ..SecurityStatus::default()
        };
        Ok(Self::new(
            session,
            Route::Kafka(Box::new(client)),
            status,
            action,
            status_command,
        ))
    }

    fn new(
        session: &'a Session,
        route: Route,
        status: SecurityStatus,
        action: &str,
        status_command: &str,
    ) -> Self {
        let mut plan = Plan::new(session, &status.cluster_id, action);
        status_command.clone_into(&mut plan.status_command);
        AccessChange {
            session,
            route,
            status,
            plan,
        }
    }

    pub(crate) fn is_chronik(&self) -> bool {
        match &self.route {
            Route::Admin(_) => true,
            Route::Kafka(client) => client.is_chronik(),
        }
    }

    /// Fails the plan if its ACLs take from the caller the right to change ACLs. The admin API needs no ACL.
    pub(crate) fn check_acl_lockout(&mut self) -> Result<(), Failure> {
        if matches!(self.route, Route::Admin(_)) {
            return Ok(());
        }

        let caller = self.password_identity()?.unwrap_or_default();
        if let Some(write) = self
            .plan
            .writes
            .iter()
            .find(|write| revokes_alter(write, &caller.principal))
        {
            let message =
                format!("unless you are a super user, you may not be able to undo this: {write}");
            self.plan.check(CheckCode::OwnAccess, false, message);
        }
        Ok(())
    }

    /// The Kafka protocol does not tell callers who they are, so only a login with a password is known.
    fn password_identity(&self) -> Result<Option<Identity>, Failure> {
        let connector = self.session.settings.login.connector(Port::Kafka)?;
        let Some(Sasl::Password { user, .. }) = &connector.credentials().sasl else {
            return Ok(None);
        };
        Ok(Some(Identity {
            principal: format!("User:{user}"),
            mechanism: "password".to_owned(),
            ..Identity::default()
        }))
    }

    /// Fails the plan if it takes away the caller's own access, which the caller could not undo.
    pub(crate) async fn check_lockout(
        &mut self,
        is_locked_out: impl Fn(&Identity) -> bool,
    ) -> Result<(), Failure> {
        let caller = match self.route {
            Route::Admin(_) => Some(self.session.identify().await?),
            Route::Kafka(_) => self.password_identity()?,
        };
        let Some(caller) = caller else {
            return Ok(());
        };

        let (passed, outcome) = if is_locked_out(&caller) {
            (false, "loses")
        } else {
            (true, "keeps")
        };
        self.plan.check(
            CheckCode::OwnAccess,
            passed,
            format!(
                "you are {}, which {outcome} its admin access",
                caller.principal
            ),
        );
        Ok(())
    }

    /// Returns what the cluster would answer, so that an invalid request is rejected before the confirmation prompt.
    pub(crate) async fn preview<R: Access>(&mut self, request: &R) -> Result<R::Response, Failure> {
        self.send(request, true).await
    }

    pub(crate) async fn execute<R: Access>(
        &mut self,
        consent: &Consent,
        request: &R,
        render: impl FnOnce(&R::Response, &mut Report),
    ) -> Result<Report, Failure> {
        change::execute(
            self.session,
            consent,
            self.plan.clone(),
            Box::pin(self.apply(request, render)),
        )
        .await
    }

    /// Sends a confirmed request. Its result is reported even if the verification fails: a token is shown only once.
    pub(crate) async fn apply<R: Access>(
        &mut self,
        request: &R,
        render: impl FnOnce(&R::Response, &mut Report),
    ) -> Result<Report, Failure> {
        let response = self.send(request, false).await?;
        let mut data = serde_json::to_value(&response).expect("a response serializes to JSON");
        let verified = match &mut self.route {
            Route::Admin(_) => {
                let version = R::catalog_version(&response);
                propagation::await_catalog_version(self.session, version, Report::default()).await
            }
            Route::Kafka(client) => {
                // Only the admin API knows this version.
                if let Some(fields) = data.as_object_mut() {
                    fields.remove("catalog_version");
                }
                verify_on_brokers(client, &self.plan.writes).await
            }
        };

        let mut report = Report::of(R::KIND, &self.plan.cluster_id, &data);
        render(&response, &mut report);
        match verified {
            Ok(verified) => {
                report.footers.extend(verified.footers);
                report.warnings.extend(verified.warnings);
                report.verdict = verified.verdict;
            }
            Err(failure) => {
                let cause = match failure.error.code {
                    // As after a change of the caller's own password, which this refusal confirms.
                    Code::Unauthenticated | Code::PermissionDenied => {
                        "the credentials of this command no longer have access"
                    }
                    _ => {
                        report.verdict = Verdict::No;
                        &failure.error.message
                    }
                };
                report.warnings.push(Warning {
                    code: "NOT_VERIFIED".to_owned(),
                    message: format!(
                        "the change is committed, but was not verified on every node: {cause}"
                    ),
                });
            }
        }

        Ok(report)
    }

    async fn send<R: Access>(
        &mut self,
        request: &R,
        dry_run: bool,
    ) -> Result<R::Response, Failure> {
        match &mut self.route {
            Route::Admin(client) => {
                let plan = &self.plan;
                let send = async |to: &Client| request.clone().send_admin(to, plan, dry_run).await;
                Ok(client.send_to_leader(send).await?)
            }
            Route::Kafka(client) => Box::pin(request.send_kafka(client, dry_run)).await,
        }
    }
}

/// An admin address that the operator gave is always used. One that was only discovered is used by administrators,
/// since other callers may have their rights from ACLs.
async fn prefers_admin(session: &Session) -> bool {
    if !session.has_admin().await {
        return false;
    }
    if !session.settings.context.admin.is_empty() {
        return true;
    }

    let caller = session.identify().await;
    caller.is_ok_and(|caller| caller.role.as_deref() == Some("admin"))
}

/// Whether a write deletes an ACL that allows this principal to alter the cluster, or creates one that denies it.
fn revokes_alter(write: &Change, principal: &str) -> bool {
    let Target::Acl { acl } = &write.target else {
        return false;
    };

    let is_revoking = write.after == Value::Flag(acl.permission == "deny");
    is_revoking
        && acl.resource_type == "cluster"
        && matches!(acl.operation.as_str(), "alter" | "all")
        && (acl.principal == principal || acl.principal == "User:*")
}

/// Returns a report that has only the result of the verification.
async fn verify_on_brokers(client: &mut Kafka, writes: &[Change]) -> Result<Report, Failure> {
    let mut report = Report::default();
    let is_password_only = writes
        .iter()
        .any(|write| matches!(write.target, Target::User { .. }) && write.before == write.after);
    if is_password_only {
        let line =
            "the cluster has accepted the password; brokers do not show when they begin to use it";
        report.footers.push((Tone::Plain, line.to_owned()));
        return Ok(report);
    }

    let verified = verify::await_writes(client, writes, VERIFY_TIMEOUT).await?;
    verified.warn_of_pending(&mut report);
    if verified.pending.is_empty() && !writes.is_empty() {
        report.footers.push((
            Tone::Good,
            format!("confirmed on node {}", listed(&verified.brokers)),
        ));
    }

    let mut silent = client.nodes();
    silent.retain(|broker| !verified.brokers.contains(broker));
    if !silent.is_empty() {
        report.footers.push((
            Tone::Warn,
            format!(
                "node {} could not be asked whether it has the change",
                listed(&silent)
            ),
        ));
    }
    Ok(report)
}
