//! `chronikctl storage`: the nodes' logs on disk, the damage in them, and the bucket.

mod check;
mod scrub;
mod skip;
mod status;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;
pub(crate) use skip::SkippedRecords;

#[derive(Debug, Subcommand)]
pub(crate) enum Storage {
    /// Shows each node's WAL, cold files, backlogs and scrub; exits 10 while damage is not repaired
    #[command(
        after_help = "Examples:\n  chronikctl storage status\n  chronikctl storage status --node 2 -o wide\n  chronikctl storage status -o json | jq '.data.nodes[].damage'"
    )]
    Status(status::Args),
    /// Verifies the files on disk now; the nodes repair the damage that they find
    #[command(
        after_help = "Examples:\n  chronikctl storage scrub --within 24h\n  chronikctl storage scrub --node 2 --yes\n  chronikctl storage scrub --topic orders --partition 3 --within 10m\n  chronikctl storage scrub --cancel"
    )]
    Scrub(scrub::Args),
    /// Gives up the damaged records of a partition that no replica can supply, so that consumers go on
    #[command(
        after_help = "Examples:\n  chronikctl storage skip orders/3 --dry-run\n  chronikctl storage skip orders/3"
    )]
    Skip(skip::Args),
    /// Has every node store, read, list and delete an object in the bucket, and read the others'; exits 10 if one cannot
    #[command(
        after_help = "Examples:\n  chronikctl storage check\n  chronikctl storage check -o json | jq '.data.nodes[].steps'"
    )]
    Check,
}

pub(crate) async fn run(session: &Session, storage: &Storage) -> Result<Report, Failure> {
    match storage {
        Storage::Check => check::run(session).await,
        Storage::Skip(args) => skip::run(session, args).await,
        Storage::Status(args) => status::run(session, args).await,
        Storage::Scrub(args) => scrub::run(session, args).await,
    }
}
