//! `chronikctl snapshot create`: snapshots the state of the nodes.

use crate::change::snapshot::{WaitOptions, create};
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Create a snapshot on this node only
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    /// Snapshot only this Raft group, on its leader: meta, TOPIC/PARTITION, or its ID
    #[arg(short, long, value_name = "RAFT_GROUP")]
    group: Option<String>,
    #[command(flatten)]
    max_wait: WaitOptions,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    create(session, args.node, args.group.as_deref(), &args.max_wait).await
}
