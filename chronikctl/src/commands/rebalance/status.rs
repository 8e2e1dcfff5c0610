//! `chronikctl rebalance status`: shows the operations in progress, or one operation, which may be complete.

use crate::cluster::placement;
use crate::diagnosis::chronik::operation::reassignment_cause;
use crate::exit::Failure;
use crate::output::{Report, note};
use crate::session::Session;
use crate::views::operations::{describe_driving, render};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Operation ID
    #[arg(value_name = "OPERATION")]
    operation: Option<u64>,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let list = placement::operations(session, args.operation).await?;
    let mut report = render(&list);
    if placement::is_client_side(session).await? {
        match list.operations.first() {
            None => note(
                "this machine has no unfinished operation; `chronikctl partition list --only reassigning` shows those of other tools",
            ),
            Some(operation) if !operation.reassignments.is_empty() => {
                note(&describe_driving(operation.operation_id))
            }
            Some(_) => {}
        }
    } else if list.operations.is_empty() {
        note("no reassignments in progress");
    } else if let Some(id) = args.operation {
        for reassignment in &list.operations[0].reassignments {
            for line in reassignment_cause(id, reassignment).remedy_lines("") {
                if !report.footers.contains(&line) {
                    report.footers.push(line);
                }
            }
        }
    }
    Ok(report)
}
