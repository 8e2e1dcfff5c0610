//! `chronikctl role`: the roles of principals in the admin API.

use std::collections::BTreeMap;

use chronik_admin::Override;
use chronik_admin::client::Client;
use chronik_admin::v1::{
    DeleteRoleRequest, RoleChanged, RoleList, RoleListRequest, SetRoleRequest,
};
use clap::Subcommand;

use super::{name_of, principal, with_table};
use crate::args::{Consent, override_flags};
use crate::change::Target;
use crate::change::access::{Access, AccessChange};
use crate::cluster::access::query;
use crate::exit::Failure;
use crate::output::{Column, Report, Table, Tone};
use crate::session::Session;

const COLUMNS: [Column; 3] = [
    Column::text("principal"),
    Column::text("role"),
    Column::text("source"),
];

#[derive(Debug, Subcommand)]
pub(crate) enum Role {
    /// Gives a principal a role, replacing its previous one
    #[command(
        after_help = "Examples:\n  chronikctl role set alice operator\n  chronikctl role set User:CN=prometheus viewer --yes"
    )]
    Set(SetArgs),
    /// Lists the principals that have a role, super users included
    #[command(after_help = "Examples:\n  chronikctl role list")]
    List,
    /// Removes a principal's role, and with it its access to the admin API
    #[command(after_help = "Examples:\n  chronikctl role delete alice --yes")]
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct SetArgs {
    /// The principal; User: is optional
    #[arg(value_parser = principal)]
    principal: String,
    /// The role
    role: RoleName,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct DeleteArgs {
    /// The principal; User: is optional
    #[arg(value_parser = principal)]
    principal: String,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum RoleName {
    /// Reads the cluster's state
    Viewer,
    /// Also makes routine changes
    Operator,
    /// Also deletes data, and manages users, tokens, ACLs and roles
    Admin,
}

pub(crate) async fn run(session: &Session, role: &Role) -> Result<Report, Failure> {
    match role {
        Role::Set(args) => {
            let request = SetRoleRequest {
                principal: args.principal.clone(),
                role: name_of(args.role),
                ..Default::default()
            };
            bind(
                session,
                &args.consent,
                &format!("set the role of {}", args.principal),
                &request,
            )
            .await
        }
        Role::List => list(session).await,
        Role::Delete(args) => {
            let request = DeleteRoleRequest {
                principal: args.principal.clone(),
                ..Default::default()
            };
            bind(
                session,
                &args.consent,
                &format!("delete the role of {}", args.principal),
                &request,
            )
            .await
        }
    }
}

pub(super) async fn fetch(session: &Session) -> Result<(String, RoleList), Failure> {
    query(session, async |to: &Client| {
        to.with_timeout(to.security().list_roles(RoleListRequest {}))
            .await
    })
    .await
}

/// Returns each principal's role and where it comes from. A super user is an administrator whatever its binding says.
pub(super) fn effective_roles(list: &RoleList) -> BTreeMap<&str, (&str, &str)> {
    let bound = list.bindings.iter().map(|binding| {
        (
            binding.principal.as_str(),
            (binding.role.as_str(), "binding"),
        )
    });
    let mut roles: BTreeMap<_, _> = bound.collect();
    roles.extend(
        list.super_users
            .iter()
            .map(|user| (user.as_str(), ("admin", "security.super_users"))),
    );
    roles
}

async fn list(session: &Session) -> Result<Report, Failure> {
    let (cluster_id, list) = fetch(session).await?;
    let mut table = Table::new(&COLUMNS);
    for (principal, (role, source)) in effective_roles(&list) {
        table.row(vec![principal.into(), role.into(), source.into()]);
    }

    Ok(with_table(
        Report::of("RoleList", &cluster_id, &list),
        "bindings",
        table,
        "no principal has a role",
    ))
}

async fn bind(
    session: &Session,
    consent: &Consent,
    action: &str,
    request: &impl Access<Response = RoleChanged>,
) -> Result<Report, Failure> {
    let mut change = AccessChange::begin_on_admin(session, action, "chronikctl role list").await?;
    let planned = change.preview(request).await?;
    let is_super_user = change
        .status
        .nodes
        .iter()
        .any(|node| node.super_users.contains(&planned.principal));
    let is_admin = planned.role.as_deref() == Some("admin");
    change
        .check_lockout(|caller| {
            caller.principal == planned.principal
                && !is_admin
                && !caller.super_user
                && caller.mechanism != "none"
        })
        .await?;

    let describe = |changed: &RoleChanged| {
        let [before, after] = [&changed.previous_role, &changed.role]
            .map(|role| role.as_deref().unwrap_or("no role"));
        let remark = if is_super_user && !is_admin {
            "; as one of security.super_users it remains an administrator"
        } else {
            ""
        };
        format!("{}: {before} -> {after}{remark}", changed.principal)
    };
    change.plan.change(describe(&planned));
    let principal = planned.principal.clone();
    change.plan.record(
        Target::Role { principal },
        planned.previous_role.as_deref(),
        planned.role.as_deref(),
    );

    change
        .execute(consent, request, |changed, report| {
            report.headlines.push((Tone::Strong, describe(changed)))
        })
        .await
}
