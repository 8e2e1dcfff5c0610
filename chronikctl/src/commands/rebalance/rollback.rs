//! `chronikctl rebalance rollback`: starts a new operation that restores the placement from before an operation.

use chronik_admin::v1::{OperationRequest, Reassignment};

use super::{RevertArgs, operation_request};
use crate::change::mover::{Revert, find_targets};
use crate::change::{self, Plan, operation};
use crate::exit::Failure;
use crate::output::{Report, listed, plural};
use crate::session::Session;

pub(super) async fn run(session: &Session, args: &RevertArgs) -> Result<Report, Failure> {
    let mut mover = operation::connect(session, &args.max_wait).await?;
    let action = format!("roll back operation {}", args.operation);
    let mut plan = Plan::new(session, &mover.cluster.id, action);
    plan.status_command = "chronikctl rebalance status".to_owned();

    let request = operation_request(args.operation, &plan);
    let dry = OperationRequest {
        dry_run: true,
        ..request.clone()
    };

    // The previous placement is on record, and an impossible request is rejected before the confirmation prompt.
    let wanted = mover.revert(dry, Revert::All).await?;
    let moves: Vec<Reassignment> = wanted
        .reassignments
        .into_iter()
        .map(|back| Reassignment {
            group: back.group,
            from: back.from,
            to: back.to,
        })
        .collect();
    mover.check_moves(session, &moves, &mut plan).await?;

    let count = plural(wanted.partitions, "partition");
    plan.change(format!("restore the previous replicas of {count}"));
    operation::list(&mut plan, &moves);
    if let Some(mark) = wanted.mark {
        operation::plan_mark(&mut plan, mark, &mover.cluster);
    }
    let targets = find_targets(&moves);
    if !targets.is_empty() {
        plan.change(format!(
            "node {} gets replicas back",
            listed(&Vec::from_iter(targets))
        ));
    }

    let act = async {
        let back = mover.revert(request, Revert::All).await?;
        operation::wait_for_operation(session, mover.driver(), back, &args.max_wait).await
    };
    change::execute(session, &args.consent, plan, act).await
}
