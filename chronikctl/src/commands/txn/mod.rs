//! `chronikctl txn`: shows and aborts the transactions of producers.

mod abort;
mod describe;
mod list;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum Txn {
    /// Lists the transactions that have not finished, oldest first
    #[command(
        after_help = "Examples:\n  chronikctl txn list\n  chronikctl txn list --topic orders --older-than 1m"
    )]
    List(list::Args),
    /// Shows the state of a transactional id, and where its transaction stops read_committed consumers
    #[command(after_help = "Examples:\n  chronikctl txn describe payments-1")]
    Describe(describe::Args),
    /// Aborts an open transaction and fences its producer
    #[command(
        after_help = "Examples:\n  chronikctl txn abort payments-1 --dry-run\n  chronikctl txn abort payments-1 --yes\n  chronikctl txn abort --hanging orders/3 --dry-run    # one that its coordinator has forgotten"
    )]
    Abort(abort::Args),
}

pub(crate) async fn run(session: &Session, txn: &Txn) -> Result<Report, Failure> {
    match txn {
        Txn::List(args) => list::run(session, args).await,
        Txn::Describe(args) => describe::run(session, args).await,
        Txn::Abort(args) => abort::run(session, args).await,
    }
}
