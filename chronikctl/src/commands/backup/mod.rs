//! `chronikctl backup`: the copy of the cluster in its bucket.

mod allow_deletions;
mod now;
mod status;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;
pub(crate) use now::BackupResult;

#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Uploads all committed records, then a snapshot of each node, and waits; exits 10 if anything is missing
    #[command(
        after_help = "Examples:\n  chronikctl backup now\n  chronikctl backup now --yes --within 6h"
    )]
    Now(now::Args),
    /// Shows what the loss of all disks would cost right now; exits 10 if the bucket has no snapshot
    #[command(
        after_help = "Examples:\n  chronikctl backup status\n  chronikctl backup status --all\n  chronikctl backup status -o json | jq '[.data.partitions[].missing_bytes] | add'"
    )]
    Status(status::Args),
    /// Lets a restored, relocated or recovered cluster delete objects in the bucket again
    #[command(
        after_help = "Examples:\n  chronikctl backup allow-deletions --dry-run\n  chronikctl backup allow-deletions"
    )]
    AllowDeletions(allow_deletions::Args),
}

pub(crate) async fn run(session: &Session, backup: &Backup) -> Result<Report, Failure> {
    match backup {
        Backup::Now(args) => now::run(session, args).await,
        Backup::Status(args) => status::run(session, args).await,
        Backup::AllowDeletions(args) => allow_deletions::run(session, args).await,
    }
}
