//! What all changes of the security state share: the cluster's dry run is the plan, and a catalog version verifies it.

use chronik_admin::client::Client;
use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use serde::Serialize;

use crate::args::Consent;
use crate::change::{self, Plan, propagation};
use crate::cluster::access;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Warning};
use crate::session::Session;

/// A mutating request of the Security service.
pub(super) trait Request: Clone {
    type Response: Serialize;
    /// The output kind, which is named after the response.
    const KIND: &'static str;

    async fn send(
        self,
        to: &Client,
        plan: &Plan,
        dry_run: bool,
    ) -> Result<Self::Response, AdminError>;
    fn catalog_version(response: &Self::Response) -> u64;
}

macro_rules! requests {
    ($($rpc:ident($request:ident) -> $response:ident;)*) => {$(
        impl Request for $request {
            type Response = $response;
            const KIND: &'static str = stringify!($response);

            async fn send(self, to: &Client, plan: &Plan, dry_run: bool) -> Result<$response, AdminError> {
                let expect = Some(Expect { cluster_id: Some(plan.cluster_id.clone()), term: None });
                let request = $request { expect, dry_run, request_id: plan.request_id.clone(), ..self };
                to.with_timeout(to.security().$rpc(request)).await
            }

            fn catalog_version(response: &$response) -> u64 {
                response.catalog_version
            }
        }
    )*};
}

requests! {
    set_user(SetUserRequest) -> UserChanged;
    delete_user(DeleteUserRequest) -> UserChanged;
    create_token(CreateTokenRequest) -> TokenCreated;
    delete_token(DeleteTokenRequest) -> TokenDeleted;
    create_acls(CreateAclsRequest) -> AclsChanged;
    delete_acls(DeleteAclsRequest) -> AclsChanged;
    set_role(SetRoleRequest) -> RoleChanged;
    delete_role(DeleteRoleRequest) -> RoleChanged;
    alter_quota(AlterQuotaRequest) -> QuotaChanged;
    set_mode(SetModeRequest) -> ModeChanged;
}

/// One change, from its plan to its verification.
pub(super) struct Change<'a> {
    session: &'a Session,
    client: Client,
    pub(super) status: SecurityStatus,
    pub(super) plan: Plan,
}

impl<'a> Change<'a> {
    pub(super) async fn begin(
        session: &'a Session,
        action: &str,
        status_command: &str,
    ) -> Result<Change<'a>, Failure> {
        let (client, status) = access::status(session).await?;
        let mut plan = Plan::new(session, &status.cluster_id, action);
        status_command.clone_into(&mut plan.status_command);
        Ok(Change {
            session,
            client,
            status,
            plan,
        })
    }

    /// Fails the plan if it takes away the caller's own access, which the caller could not undo.
    pub(super) async fn check_lockout(
        &mut self,
        is_locked_out: impl Fn(&Identity) -> bool,
    ) -> Result<(), Failure> {
        let caller = self.session.identify().await?;
        let (passed, outcome) = if is_locked_out(&caller) {
            (false, "loses")
        } else {
            (true, "keeps")
        };
        self.plan.check(
            "OWN_ACCESS",
            passed,
            format!(
                "you are {}, which {outcome} its admin access",
                caller.principal
            ),
        );
        Ok(())
    }

    /// Returns what the cluster would answer, so that an invalid request is rejected before the confirmation prompt.
    pub(super) async fn preview<R: Request>(&self, request: &R) -> Result<R::Response, Failure> {
        self.send(request, true).await
    }

    pub(super) async fn execute<R: Request>(
        &self,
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
    pub(super) async fn apply<R: Request>(
        &self,
        request: &R,
        render: impl FnOnce(&R::Response, &mut Report),
    ) -> Result<Report, Failure> {
        let response = self.send(request, false).await?;
        let mut report = Report::of(R::KIND, &self.plan.cluster_id, &response);
        render(&response, &mut report);
        let version = R::catalog_version(&response);
        match propagation::await_catalog_version(self.session, version, Report::default()).await {
            Ok(verified) => {
                report.footers.extend(verified.footers);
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

    async fn send<R: Request>(&self, request: &R, dry_run: bool) -> Result<R::Response, Failure> {
        let send = async |to: &Client| request.clone().send(to, &self.plan, dry_run).await;
        Ok(self.client.send_to_leader(send).await?)
    }
}
