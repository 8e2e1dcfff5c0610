//! `chronikctl leaders`: balances the distribution of leaders across nodes.

mod balance;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum Leaders {
    /// Transfers leadership of each partition to its preferred leader, where possible; `partition list --only not-preferred` lists the candidates
    #[command(
        after_help = "Examples:\n  chronikctl leaders balance --dry-run\n  chronikctl leaders balance --yes"
    )]
    Balance(balance::Args),
}

pub(crate) async fn run(session: &Session, leaders: &Leaders) -> Result<Report, Failure> {
    match leaders {
        Leaders::Balance(args) => balance::run(session, args).await,
    }
}
