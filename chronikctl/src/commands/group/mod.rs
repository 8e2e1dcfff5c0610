//! `chronikctl group`: shows and manages consumer groups.

mod delete;
mod describe;
mod export;
mod lag;
mod list;
mod seek;

use std::cmp::Reverse;

use chronik_admin::v1::GroupLag;
use clap::Subcommand;

use crate::cluster::{Cluster, Part, groups};
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Warning, note};
use crate::session::Session;
use crate::views::groups::explain_watching;
use crate::views::reading::report_unavailable;

pub(crate) use describe::GroupDescription;
pub(crate) use export::GroupOffsets;
pub(crate) use lag::GroupLagList;
pub(crate) use list::GroupList;
pub(crate) use seek::OffsetReset;

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Lists all consumer groups with their lag; --sort lag finds the one that is furthest behind
    #[command(
        after_help = "Examples:\n  chronikctl group list\n  chronikctl group list --sort lag    # the most lagging group first"
    )]
    List(list::Args),
    /// Shows a group's members and lag
    #[command(
        after_help = "Examples:\n  chronikctl group describe billing\n  chronikctl group describe billing -w"
    )]
    Describe(describe::Args),
    /// Shows the lag of consumer groups, and whether each keeps up
    #[command(
        after_help = "Examples:\n  chronikctl group lag --sort lag\n  chronikctl group lag billing -w=5s\n  chronikctl group lag -o tsv --columns group,lag --no-headers"
    )]
    Lag(lag::Args),
    /// Resets the committed offsets of a group without members, or copies them; `journal undo` takes that back
    #[command(
        after_help = "Examples:\n  chronikctl group seek billing --to start --dry-run\n  chronikctl group seek billing --topic orders --partition 0 --to 1200 --yes\n  chronikctl group seek billing --topic orders --partition 0 --to +1    # skip one record\n  chronikctl group seek billing --to 2026-11-21T19:00:00+01:00\n  chronikctl group seek billing-v2 --to-group billing\n  chronikctl group seek billing --to-file billing.toml"
    )]
    Seek(seek::Args),
    /// Prints the committed offsets of a group, for `group seek --to-file`
    #[command(after_help = "Examples:\n  chronikctl group export billing > billing.toml")]
    Export(export::Args),
    /// Deletes a group without members, and its committed offsets
    #[command(after_help = "Examples:\n  chronikctl group delete billing --yes")]
    Delete(delete::Args),
}

/// The order of a list of consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    /// Alphabetical
    Name,
    /// The most lagging group first
    Lag,
}

/// Returns the rows of a list of groups.
fn sort_rows(cluster: &Cluster, order: Order) -> Result<Vec<&GroupLag>, Failure> {
    let mut rows: Vec<&GroupLag> = groups::require_rows(cluster)?.iter().collect();
    if order == Order::Lag {
        rows.sort_by_key(|row| Reverse(row.known_lag()));
    }
    if rows.is_empty()
        && cluster.why_unavailable(Part::HiddenGroups).is_none()
        && cluster.why_unavailable(Part::Groups).is_none()
    {
        note("no consumer groups");
    }
    Ok(rows)
}

/// Says which groups are missing from a list, which have no verdict, and whose lag is too low.
fn report_gaps(report: &mut Report, cluster: &Cluster) {
    report_unavailable(report, cluster);
    report
        .footers
        .extend(explain_watching(cluster.groups.rows.iter()));
    if cluster.why_unavailable(Part::Groups).is_some() {
        report.verdict = Verdict::SomeFailed;
    }

    let incomplete: Vec<&str> = cluster
        .groups
        .rows
        .iter()
        .filter(|row| row.unknown > 0)
        .map(|row| row.group.as_str())
        .collect();
    if !incomplete.is_empty() {
        report.warnings.push(Warning {
            code: "LAG_INCOMPLETE".to_owned(),
            message: format!("some offsets could not be read, so the lag of these groups is missing or too low: {}", incomplete.join(", ")),
        });
    }
}

pub(crate) async fn run(session: &Session, group: &GroupCommand) -> Result<Report, Failure> {
    match group {
        GroupCommand::List(args) => list::run(session, args).await,
        GroupCommand::Describe(args) => describe::run(session, args).await,
        GroupCommand::Lag(args) => lag::run(session, args).await,
        GroupCommand::Seek(args) => Box::pin(seek::run(session, args)).await,
        GroupCommand::Export(args) => export::run(session, args).await,
        GroupCommand::Delete(args) => delete::run(session, args).await,
    }
}
