//! `chronikctl group`: manages consumer groups through the Kafka protocol.

mod delete;
pub(crate) mod describe;
mod lag;
pub(crate) mod list;
mod seek;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use describe::GroupDescription;
pub(crate) use lag::GroupLagList;
pub(crate) use list::GroupList;
pub(crate) use seek::{OFFSET_COMMIT, OffsetReset, commit_request};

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
    /// Shows the lag of consumer groups
    #[command(
        after_help = "Examples:\n  chronikctl group lag --sort lag\n  chronikctl group lag billing -w=5s\n  chronikctl group lag -o tsv --columns group,lag --no-headers"
    )]
    Lag(lag::Args),
    /// Resets the committed offsets of a group without members
    #[command(
        after_help = "Examples:\n  chronikctl group seek billing --to start --dry-run\n  chronikctl group seek billing --topic orders --partition 0 --to 1200 --yes\n  chronikctl group seek billing --topic orders --partition 0 --to +1    # skip one record\n  chronikctl group seek billing --to @1700000000000"
    )]
    Seek(seek::Args),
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

/// The message of the check that a group has no members.
fn describe_members(group: &str, members: usize) -> String {
    match members as u64 {
        0 => format!("group {group} has no active members"),
        count => format!(
            "group {group} is active: stop its {} first",
            crate::output::plural(count, "consumer")
        ),
    }
}

pub(crate) async fn run(session: &Session, group: &GroupCommand) -> Result<Report, Failure> {
    match group {
        GroupCommand::List(args) => list::run(session, args).await,
        GroupCommand::Describe(args) => describe::run(session, args).await,
        GroupCommand::Lag(args) => lag::run(session, args).await,
        GroupCommand::Seek(args) => seek::run(session, args).await,
        GroupCommand::Delete(args) => delete::run(session, args).await,
    }
}
