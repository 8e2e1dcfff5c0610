//! `chronikctl raft snapshot`: snapshots one Raft group's state on its leader or on a given node.

use crate::change::snapshot::{self, WaitOptions};
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The Raft group: meta, TOPIC/PARTITION, or its ID
    #[arg(value_name = "RAFT_GROUP")]
    group: String,
    /// The node that creates the snapshot, instead of the leader
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    #[command(flatten)]
    max_wait: WaitOptions,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    snapshot::create(session, args.node, Some(&args.group), &args.max_wait).await
}
