//! `chronikctl backup`: the copy of the cluster in its bucket.

mod allow_deletions;
mod now;
mod restore;
mod restore_status;
mod resume_retention;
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
    /// Restores a backup into this empty cluster, or single topics beside the others, and waits; exits 10 if not complete
    #[command(
        after_help = "Examples:\n  chronikctl backup restore s3://logs/prod/CLUSTERID/HISTORYID --dry-run\n  chronikctl backup restore s3://logs/prod/CLUSTERID/HISTORYID --topic orders\n  chronikctl backup restore s3://logs/prod/CLUSTERID/HISTORYID --backup 1795287340123 --topic orders --as orders-old"
    )]
    Restore(restore::Args),
    /// Shows how far restores are, and the restored topics whose retention is paused
    #[command(
        after_help = "Examples:\n  chronikctl backup restore-status\n  chronikctl backup restore-status -o json"
    )]
    RestoreStatus,
    /// Lets the retention of restored topics delete records
    #[command(
        after_help = "Examples:\n  chronikctl backup resume-retention --all --dry-run\n  chronikctl backup resume-retention --topic orders"
    )]
    ResumeRetention(resume_retention::Args),
}

pub(crate) async fn run(session: &Session, backup: &Backup) -> Result<Report, Failure> {
    match backup {
        Backup::Now(args) => now::run(session, args).await,
        Backup::Status(args) => status::run(session, args).await,
        Backup::AllowDeletions(args) => allow_deletions::run(session, args).await,
        Backup::Restore(args) => restore::run(session, args).await,
        Backup::RestoreStatus => restore_status::run(session).await,
        Backup::ResumeRetention(args) => resume_retention::run(session, args).await,
    }
}
