//! `chronikctl txn`: shows and aborts the transactions of producers, through the admin API.

mod abort;
mod describe;
pub(crate) mod list;

use chronik_admin::v1::Transaction;
use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

/// The state of a transaction that has no outcome yet.
const ONGOING: &str = "Ongoing";
/// From this age on, an unfinished transaction is highlighted. It is the default timeout of clients.
const OLD_MS: u64 = 60_000;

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
        after_help = "Examples:\n  chronikctl txn abort payments-1 --dry-run\n  chronikctl txn abort payments-1 --yes"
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

pub(crate) fn is_old(transaction: &Transaction) -> bool {
    transaction.age_ms.is_some_and(|age_ms| age_ms >= OLD_MS)
}

/// The time until the coordinator aborts a transaction that has no outcome yet.
pub(crate) fn time_left_ms(transaction: &Transaction) -> Option<u64> {
    if transaction.state != ONGOING {
        return None;
    }

    let age_ms = transaction.age_ms?;
    Some(transaction.timeout_ms.saturating_sub(age_ms))
}
