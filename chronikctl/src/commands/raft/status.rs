//! `chronikctl raft status`: every node's own view of a group, side by side.

use crate::cluster::admin;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;
use crate::views::raft::render;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// One Raft group: meta, TOPIC/PARTITION, or its ID
    #[arg(short, long, value_name = "RAFT_GROUP", conflicts_with = "all")]
    group: Option<String>,
    /// Include healthy Raft groups
    #[arg(long)]
    all: bool,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let group = args.group.clone().unwrap_or_default();
    let (_, status) = admin::raft_status(session, &group, args.all).await?;
    session.check_cluster(&status.cluster_id)?;
    Ok(render(&status))
}
