//! `chronikctl acl`: the rules that authorize Kafka requests.

mod selection;

use chronik_admin::v1::{self, AclsChanged, CreateAclsRequest, DeleteAclsRequest};
use chronik_admin::{Code, Override};
use clap::Subcommand;

use super::with_table;
use crate::args::{Consent, override_flags};
use crate::change::access::AccessChange;
use crate::change::{self, Target};
use crate::cluster::access;
use crate::exit::Failure;
use crate::output::{Column, Report, Rows, Table, Tone, plural};
use crate::session::Session;
use crate::views::access::warn_unless_enforced;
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
        after_help = "Examples:\n  chronikctl acl list\n  chronikctl acl list --principal alice\n  chronikctl acl list --topic orders --match    # also its wildcard and prefixed ACLs"
    )]
    List(Filter),
    /// Deletes the ACLs that match the flags; an omitted flag matches everything, but one is required
    #[command(
        after_help = "Examples:\n  chronikctl acl delete --allow alice --producer --topic orders\n  chronikctl acl delete --principal alice --dry-run"
    )]
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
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
    let (cluster_id, list) = access::acls(session, &filters).await?;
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
    let mut change = AccessChange::begin(session, "create ACLs", LIST).await?;
    let new = change.preview(&request).await?.acls;
    for acl in &new {
        change
            .plan
            .write(Target::Acl { acl: acl.clone() }, false, true);
    }
    change.check_acl_lockout()?;
    if new.is_empty() {
        change.plan.change("none: all of them exist already");
    }

    let warning = warn_unless_enforced(&change.status.authorization_mode);
    change
        .execute(&args.consent, &request, |created, report| {
            render("created", created, report);
            report.warnings.extend(warning);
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

    let mut change = AccessChange::begin(session, "delete ACLs", LIST).await?;
    let matches = change.preview(&request).await?.acls;
    if matches.is_empty() {
        return Err(Failure::new(Code::NotFound, "no ACL matches").hint(LIST));
    }

    change.plan.action = format!("delete {}", plural(matches.len() as u64, "ACL"));
    for acl in &matches {
        change
            .plan
            .write(Target::Acl { acl: acl.clone() }, true, false);
    }
    change.check_acl_lockout()?;

    let plan = change.plan.clone();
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
    change::execute(session, &args.consent, plan, act).await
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
        table.row(
            access::acl_fields(acl)
                .into_iter()
                .map(Into::into)
                .collect(),
        );
    }
    table
}
