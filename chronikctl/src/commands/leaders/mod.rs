//! `chronikctl leaders`: shows and balances the distribution of leaders across nodes.

mod balance;
mod show;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use show::LeaderDistribution;

#[derive(Debug, Subcommand)]
pub(crate) enum Leaders {
    /// Partition leaders per node, compared with the number of preferred leaders
    #[command(after_help = "Examples:\n  chronikctl leaders show\n  chronikctl leaders show -w")]
    Show,
    /// Transfers leadership of each partition to its preferred leader, where possible
    #[command(
        after_help = "Examples:\n  chronikctl leaders balance --dry-run\n  chronikctl leaders balance --yes"
    )]
    Balance(balance::Args),
}

pub(crate) async fn run(session: &Session, leaders: &Leaders) -> Result<Report, Failure> {
    match leaders {
        Leaders::Show => show::run(session).await,
        Leaders::Balance(args) => balance::run(session, args).await,
    }
}
