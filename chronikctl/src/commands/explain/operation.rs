//! `chronikctl explain operation`: what each unfinished partition reassignment is waiting for.

use super::{Explanation, render};
use crate::cluster::placement;
use crate::diagnosis::chronik::operation::reassignment_cause;
use crate::exit::Failure;
use crate::output::{Report, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The operation id
    operation: u64,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    session.require_admin().await?;
    let id = args.operation;
    let list = placement::operations(session, Some(id)).await?;
    let operation = list.operations.first().cloned().unwrap_or_default();
    let explanation = Explanation {
        subject: format!("operation {id}"),
        state: format!(
            "{} of {} reassigned",
            operation.done,
            plural(operation.partitions, "partition")
        ),
        causes: operation
            .reassignments
            .iter()
            .map(|reassignment| reassignment_cause(id, reassignment))
            .collect(),
    };
    Ok(render(&list.cluster_id, explanation))
}
