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
    #[command(flatten)]
    max_wait: WaitOptions,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    create(session, args.node, None, &args.max_wait).await
}
