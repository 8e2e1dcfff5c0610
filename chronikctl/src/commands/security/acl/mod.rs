//! `chronikctl acl`: the rules that authorize Kafka requests.

mod selection;

use std::collections::BTreeMap;

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{self, AclList, AclsChanged, CreateAclsRequest, DeleteAclsRequest};
use clap::Subcommand;

use super::change::Change;
use super::{warn_unless_enforced, with_table};
use crate::args::Consent;
use crate::change;
use crate::cluster::access::query;
use crate::exit::Failure;
use crate::output::{Column, Report, Rows, Table, Tone, plural};
use crate::session::Session;
use selection::{Filter, Selection};

pub(super) use selection::{Operation, ResourceType};

const LIST: &str = "chronikctl acl list";
const COLUMNS: [Column; 7] = [
    Column::text("principal"),
    Column::text("host"),
    Column::text("resource"),
    Column::text("name"),
    Column::text("pattern"),
    Column::text("operation"),
    Column::text("permission"),
];

#[derive(Debug, Subcommand)]
pub(crate) enum Acl {
    /// Creates an ACL for each combination of principal, host, resource and operation
    #[command(
        after_help = "Examples:\n  chronikctl acl create --allow alice --producer --topic orders\n  chronikctl acl create --allow billing --consumer --topic shop. --group billing- --prefixed\n  chronikctl acl create --allow '*' --deny mallory --operation read,describe-configs --topic '*'\n  chronikctl acl create --allow CN=ops --host 10.0.0.7 --operation alter --cluster"
    )]
    Create(CreateArgs),
    /// Lists all ACLs, or those that match the flags
    #[command(
        after_help = "Examples:\n  chronikctl acl list\n  chronikctl acl list --principal alice\n  chronikctl acl list --topic orders --match    # also the wildcard and prefixed ACLs that apply to it"
    )]
    List(Filter),
    /// Deletes the ACLs that match the flags; an omitted flag matches everything, but one is required
    #[command(
        after_help = "Examples:\n  chronikctl acl delete --allow alice --producer --topic orders\n  chronikctl acl delete --principal alice --dry-run"
    )]
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn run(session: &Session, acl: &Acl) -> Result<Report, Failure> {
    match acl {
        Acl::Create(args) => create(session, args).await,
        Acl::List(filter) => list(session, filter).await,
        Acl::Delete(args) => delete(session, args).await,
    }
}

async fn list(session: &Session, filter: &Filter) -> Result<Report, Failure> {
    let filters = filter.expand()?;
    let (cluster_id, list) = query(session, async |to: &Client| {
        let mut found = BTreeMap::new();
        let mut authorization_mode = String::new();
        for filter in &filters {
            let list = to
                .with_timeout(to.security().list_acls(filter.clone()))
                .await?;
            authorization_mode = list.authorization_mode;
            // Several filters can match the same ACL.
            found.extend(list.acls.into_iter().map(|acl| (fields(&acl), acl)));
        }
        Ok(AclList {
            acls: found.into_values().collect(),
            authorization_mode,
        })
    })
    .await?;
    let mut report = Report::of("AclList", &cluster_id, &list);
    report
        .warnings
        .extend(warn_unless_enforced(&list.authorization_mode));

    Ok(with_table(
        report,
        "acls",
        table(&list.acls),
        "no ACL was found",
    ))
}

async fn create(session: &Session, args: &CreateArgs) -> Result<Report, Failure> {
    let request = CreateAclsRequest {
        acls: args.selection.acls()?,
        ..Default::default()
    };
    let mut change = Change::begin(session, "create ACLs", LIST).await?;
    let new = change.preview(&request).await?.acls;
    change.plan.changes = new.iter().map(describe).collect();
    if new.is_empty() {
        change.plan.change("none: all of them exist already");
    }

    change
        .execute(&args.consent, &request, |created, report| {
            render("created", created, report);
            report
                .warnings
                .extend(warn_unless_enforced(&change.status.authorization_mode));
        })
        .await
}

async fn delete(session: &Session, args: &DeleteArgs) -> Result<Report, Failure> {
    let request = DeleteAclsRequest {
        filters: args.filter.expand()?,
        ..Default::default()
    };
    if request.filters.contains(&v1::AclFilter::default()) {
        return Err(
            Failure::usage("without a filter this would delete every ACL")
                .hint("chronikctl acl delete --help"),
        );
    }

    let mut change = Change::begin(session, "delete ACLs", LIST).await?;
    let matches = change.preview(&request).await?.acls;
    if matches.is_empty() {
        return Err(Failure::new(Code::NotFound, "no ACL matches").hint(LIST));
    }

    change.plan.action = format!("delete {}", plural(matches.len() as u64, "ACL"));
    change.plan.changes = matches
        .iter()
        .map(|acl| format!("delete: {}", describe(acl)))
        .collect();

    let act = Box::pin(async {
        // The operator may have spent a long time reading the plan.
        if change.preview(&request).await?.acls != matches {
            return Err(Failure::new(
                Code::Stale,
                "the matching ACLs have changed since the plan; nothing was deleted",
            )
            .hint(LIST));
        }
        change
            .apply(&request, |deleted, report| {
                render("deleted", deleted, report)
            })
            .await
    });
    change::execute(session, &args.consent, change.plan.clone(), act).await
}

fn render(verb: &str, changed: &AclsChanged, report: &mut Report) {
    report.headlines.push((
        Tone::Strong,
        format!("{verb} {}", plural(changed.acls.len() as u64, "ACL")),
    ));
    report.rows = Rows::Field("acls");
    report.tables.push(table(&changed.acls));
}

fn table(acls: &[v1::Acl]) -> Table {
    let mut table = Table::new(&COLUMNS);
    for acl in acls {
        table.row(fields(acl).into_iter().map(Into::into).collect());
    }
    table
}

/// In the order of the columns.
fn fields(acl: &v1::Acl) -> [String; 7] {
    [
        &acl.principal,
        &acl.host,
        &acl.resource_type,
        &acl.resource_name,
        &acl.pattern_type,
        &acl.operation,
        &acl.permission,
    ]
    .map(String::clone)
}

/// `allow User:alice read on topic shop. (prefixed) from any host`.
pub(super) fn describe(acl: &v1::Acl) -> String {
    let [
        principal,
        host,
        resource_type,
        name,
        pattern,
        operation,
        permission,
    ] = fields(acl);
    let host = if host == "*" { "any host" } else { &host };
    format!(
        "{permission} {principal} {operation} on {resource_type} {name} ({pattern}) from {host}"
    )
}
