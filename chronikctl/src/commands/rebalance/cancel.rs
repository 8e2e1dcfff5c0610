//! `chronikctl rebalance cancel`: cancels unfinished reassignments, leaving those partitions where they were.

use chronik_admin::v1::Reassignment;

use super::{RevertArgs, operation_request};
use crate::change::mover::Revert;
use crate::change::{self, Plan, Target, availability, operation};
use crate::cluster::placement;
use crate::exit::Failure;
use crate::output::{Report, listed};
use crate::session::Session;

pub(super) async fn run(session: &Session, args: &RevertArgs) -> Result<Report, Failure> {
    let mut mover = operation::connect(session, &args.max_wait).await?;
    let mut present = placement::fetch_operation(session, args.operation).await?;
    let action = format!("cancel operation {}", args.operation);
    let mut plan = Plan::new(session, &mover.cluster.id, action);
    plan.status_command = "chronikctl rebalance status".to_owned();
    operation::check_in_progress(&mut plan, &present);

    if let Some(driver) = mover.driver() {
        present = Box::pin(driver.find_unfinished(args.operation)).await?;
    }
    plan.change(format!(
        "{} partitions that are already reassigned keep their new replicas",
        present.done
    ));
    let mut moves = Vec::new();
    for reassignment in &present.reassignments {
        moves.push(Reassignment {
            group: reassignment.group.clone(),
            from: reassignment.to.clone(),
            to: reassignment.from.clone(),
        });
        let partition = reassignment.group.clone();
        plan.record(
            Target::Replicas { partition },
            reassignment.to.as_slice(),
            reassignment.from.as_slice(),
        );
        plan.change(format!(
            "{}: back to {}",
            reassignment.group,
            listed(&reassignment.from)
        ));
    }

    Box::pin(availability::check_reassignments(
        session, &mut plan, &moves,
    ))
    .await?;

    let request = operation_request(args.operation, &plan);
    let act = async {
        let back = mover.revert(request, Revert::Unfinished).await?;
        operation::wait_for_operation(session, mover.driver(), back, &args.max_wait).await
    };
    change::execute(session, &args.consent, plan, act).await
}
