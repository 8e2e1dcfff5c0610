//! `chronikctl backup`: restore points in the bucket.

mod allow_deletions;
mod coverage;
mod create;
mod delete;
mod list;
mod restore;
mod restore_status;
mod resume_retention;
mod show;
mod status;
mod verify;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Creates a restore point with everything that is committed now; exits 10 if it fails, and 13 if it lacks unavailable partitions
    #[command(
        after_help = "Examples:\n  chronikctl backup create\n  chronikctl backup create --yes --within 6h\n  chronikctl backup create --topics 'shop.*' --exclude shop.scratch"
    )]
    Create(create::Args),
    /// Lists the backups of this cluster, or those at an address
    #[command(
        after_help = "Examples:\n  chronikctl backup list\n  chronikctl backup list s3://logs/prod"
    )]
    List(list::Args),
    /// Shows the topics of a backup
    #[command(
        after_help = "Examples:\n  chronikctl backup show\n  chronikctl backup show --backup 1795287340123"
    )]
    Show(show::Selection),
    /// Reads and checks every byte of a backup; exits 10 if anything is missing or damaged, and 13 if it is partial
    #[command(
        after_help = "Examples:\n  chronikctl backup verify\n  chronikctl backup verify --backup 1795287340123"
    )]
    Verify(show::Selection),
    /// Permanently deletes a backup, or cancels an unfinished one
    #[command(
        after_help = "Examples:\n  chronikctl backup delete 1795287340123 --dry-run\n  chronikctl backup delete 1795287340123"
    )]
    Delete(delete::Args),
    /// Shows what the loss of all disks would cost right now; exits 10 without a reliable backup, and 13 after a partial one
    #[command(
        after_help = "Examples:\n  chronikctl backup status\n  chronikctl backup status --all\n  chronikctl backup status -o json | jq '[.data.partitions[].missing_offsets] | add'"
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
        Backup::Create(args) => create::run(session, args).await,
        Backup::List(args) => list::run(session, args).await,
        Backup::Show(args) => show::run(session, args).await,
        Backup::Verify(args) => verify::run(session, args).await,
        Backup::Delete(args) => delete::run(session, args).await,
        Backup::Status(args) => status::run(session, args).await,
        Backup::AllowDeletions(args) => allow_deletions::run(session, args).await,
        Backup::Restore(args) => restore::run(session, args).await,
        Backup::RestoreStatus => restore_status::run(session).await,
        Backup::ResumeRetention(args) => resume_retention::run(session, args).await,
    }
}
