//! `chronikctl snapshot`: manages snapshots of node state, and restores nodes from them.

mod create;
mod delete;
mod download;
mod inspect;
mod list;
mod name;
mod restore;
mod server;
mod verify;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use download::Downloaded;

#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Snapshots the state of every node, or of one; records are not included, and `raft snapshot` takes a single Raft group
    #[command(
        after_help = "Examples:\n  chronikctl snapshot create --yes\n  chronikctl snapshot create --node 2 --dry-run"
    )]
    Create(create::Args),
    /// Lists the snapshots of all nodes, and those in the bucket
    #[command(
        after_help = "Examples:\n  chronikctl snapshot list\n  chronikctl snapshot list --node 2 -o wide"
    )]
    List(list::Args),
    /// Shows the contents of a snapshot, by Raft group
    #[command(
        after_help = "Examples:\n  chronikctl snapshot inspect 2/1795287340123\n  chronikctl snapshot inspect ./chronik-2-1795287340123.snap"
    )]
    Inspect(server::SnapshotArgs),
    /// Verifies the checksums and contents of a snapshot; exits 10 if it is damaged
    #[command(
        after_help = "Examples:\n  chronikctl snapshot verify 2/1795287340123\n  chronikctl snapshot verify ./chronik-2-1795287340123.snap"
    )]
    Verify(server::SnapshotArgs),
    /// Copies a snapshot to this machine, from its node or else from the bucket
    #[command(
        after_help = "Examples:\n  chronikctl snapshot download 2/1795287340123\n  chronikctl snapshot download 2/1795287340123 --save backup.snap"
    )]
    Download(download::Args),
    /// Permanently deletes a snapshot, on its node and in the bucket
    #[command(after_help = "Examples:\n  chronikctl snapshot delete 2/1795287340123 --yes")]
    Delete(delete::Args),
    /// Creates a local data directory from a snapshot; no node may be using the directory
    #[command(after_help = RESTORE)]
    Restore(restore::Args),
}

const RESTORE: &str = "Examples:
  chronikctl snapshot restore backup.snap --data-dir /var/lib/chronik --node-config chronik.toml
  chronikctl snapshot restore backup.snap --data-dir ./data --node 2 --peers 1@a:9192,2@b:9192,3@c:9192 --dry-run
  chronikctl snapshot restore s3://logs/CLUSTERID/HISTORYID/snapshots --data-dir /var/lib/chronik --node-config chronik.toml
  chronikctl snapshot restore one.snap two.snap --data-dir ./data --node 1 --new-cluster";

pub(crate) async fn run(session: &Session, snapshot: &Snapshot) -> Result<Report, Failure> {
    match snapshot {
        Snapshot::Create(args) => create::run(session, args).await,
        Snapshot::List(args) => list::run(session, args).await,
        Snapshot::Inspect(args) => inspect::run(session, args).await,
        Snapshot::Verify(args) => verify::run(session, args).await,
        Snapshot::Download(args) => download::run(session, args).await,
        Snapshot::Delete(args) => delete::run(session, args).await,
        Snapshot::Restore(args) => restore::run(session, args).await,
    }
}
