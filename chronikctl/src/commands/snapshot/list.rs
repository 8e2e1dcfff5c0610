//! `chronikctl snapshot list`: lists the stored and in-progress snapshots of every node, and their copies in the bucket.

use crate::clock;
use crate::cluster::snapshots::fetch_with_bucket;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;
use crate::views::snapshots::render;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only snapshots of this node
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (_, list) = fetch_with_bucket(session, args.node).await?;
    Ok(render(&list, clock::wall_ms()))
}
