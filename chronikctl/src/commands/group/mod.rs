//! `chronikctl group`: shows and manages consumer groups.

mod delete;
mod describe;
mod export;
mod list;
mod seek;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use describe::GroupDescription;
pub(crate) use export::GroupOffsets;
pub(crate) use list::GroupList;
pub(crate) use seek::OffsetReset;

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Lists consumer groups with their lag, their rates, and whether each keeps up
    #[command(
        after_help = "Examples:\n  chronikctl group list --sort status    # the group in most trouble first\n  chronikctl group list --topic orders --sort consumed\n  chronikctl group list 'billing*' -w\n  chronikctl group list -o tsv --columns group,lag --no-headers"
    )]
    List(list::Args),
    /// Shows a group's members and lag
    #[command(
        after_help = "Examples:\n  chronikctl group describe billing\n  chronikctl group describe billing -w"
    )]
    Describe(describe::Args),
    /// Resets the committed offsets of a group without members, or copies them; `journal undo` takes that back
    #[command(
        after_help = "Examples:\n  chronikctl group seek billing --to start --dry-run\n  chronikctl group seek billing --topic orders --partition 0 --to 1200 --yes\n  chronikctl group seek billing --topic orders --partition 0 --to +1    # skip one record\n  chronikctl group seek billing --to 2026-11-21T19:00:00+01:00\n  chronikctl group seek billing-v2 --to-group billing\n  chronikctl group seek billing --to-file billing.toml"
    )]
    Seek(seek::Args),
    /// Prints the committed offsets of a group, for `group seek --to-file`
    #[command(after_help = "Examples:\n  chronikctl group export billing > billing.toml")]
    Export(export::Args),
    /// Deletes a group without members and its committed offsets, or only its offsets in one topic
    #[command(
        after_help = "Examples:\n  chronikctl group delete billing --yes\n  chronikctl group delete billing --topic orders-v1    # a topic that it no longer reads"
    )]
    Delete(delete::Args),
}

pub(crate) async fn run(session: &Session, group: &GroupCommand) -> Result<Report, Failure> {
    match group {
        GroupCommand::List(args) => Box::pin(list::run(session, args)).await,
        GroupCommand::Describe(args) => describe::run(session, args).await,
        GroupCommand::Seek(args) => Box::pin(seek::run(session, args)).await,
        GroupCommand::Export(args) => export::run(session, args).await,
        GroupCommand::Delete(args) => Box::pin(delete::run(session, args)).await,
    }
}
