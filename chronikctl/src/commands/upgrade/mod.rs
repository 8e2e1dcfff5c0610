//! `chronikctl upgrade`: shows and raises the cluster's feature level.

mod finalize;
mod status;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum Upgrade {
    /// Shows the cluster's feature level, and the version and supported levels of each node
    #[command(
        after_help = "Examples:\n  chronikctl upgrade status\n  chronikctl upgrade status -o json | jq .data.blockers"
    )]
    Status,
    /// Raises the feature level once every node is upgraded; afterwards there is no rollback
    #[command(
        after_help = "Examples:\n  chronikctl upgrade finalize --dry-run\n  chronikctl upgrade finalize 2 --yes"
    )]
    Finalize(finalize::Args),
}

pub(crate) async fn run(session: &Session, upgrade: &Upgrade) -> Result<Report, Failure> {
    match upgrade {
        Upgrade::Status => status::run(session).await,
        Upgrade::Finalize(args) => finalize::run(session, args).await,
    }
}
