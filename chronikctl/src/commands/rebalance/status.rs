//! `chronikctl rebalance status`: shows the operations in progress, or one operation, which may be complete.

use crate::cluster::placement;
use crate::exit::Failure;
use crate::output::{Report, note};
use crate::session::Session;
use crate::views::operations::render;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Operation ID
    #[arg(value_name = "OPERATION")]
    operation: Option<u64>,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let list = placement::operations(session, args.operation).await?;
    if list.operations.is_empty() {
        note("no reassignments in progress");
    }
    Ok(render(&list))
}
