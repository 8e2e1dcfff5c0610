//! `chronikctl rebalance rollback`: starts a new operation that restores the placement from before an operation.

use chronik_admin::client::Client;
use chronik_admin::v1::{Operation, OperationRequest};

use super::{RevertArgs, operation_request};
use crate::change::{self, Plan, operation};
use crate::cluster::admin;
use crate::exit::Failure;
use crate::output::{Report, listed, plural};
use crate::session::Session;

pub(super) async fn run(session: &Session, args: &RevertArgs) -> Result<Report, Failure> {
    let (client, view) = admin::view(session).await?;
    let action = format!("roll back operation {}", args.operation);
    let mut plan = Plan::new(session, &view.cluster_id, action);
    plan.status_command = "chronikctl rebalance status".to_owned();

    let request = operation_request(args.operation, &plan);
    let dry = OperationRequest {
        dry_run: true,
        ..request.clone()
    };

    // The cluster knows the previous placement, and rejects the request before the confirmation prompt.
    let wanted = submit(&client, dry).await?;
    let targets = wanted.reassignments.iter();
    let targets = targets.flat_map(|reassignment| {
        reassignment
            .to
            .iter()
            .filter(|node| !reassignment.from.contains(node))
    });
    let mut targets: Vec<u64> = targets.copied().collect();
    targets.sort_unstable();
    targets.dedup();
    operation::check_targets(&mut plan, &targets, &view);

    let count = plural(wanted.partitions, "partition");
    plan.change(format!("restore the previous replicas of {count}"));
    let pairs = wanted.reassignments.iter();
    operation::list(
        &mut plan,
        pairs.map(|reassignment| (&reassignment.group, &reassignment.from, &reassignment.to)),
    );
    if let Some(mark) = wanted.mark {
        operation::plan_mark(&mut plan, mark, &view);
    }
    if !targets.is_empty() {
        plan.change(format!("node {} gets replicas back", listed(&targets)));
    }

    let act = async {
        let back = submit(&client, request).await?;
        operation::wait_for_operation(session, back, &args.max_wait).await
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn submit(client: &Client, request: OperationRequest) -> Result<Operation, Failure> {
    let roll_back = async |to: &Client| {
        to.with_timeout(to.placement().rollback(request.clone()))
            .await
    };
    Ok(client.send_to_leader(roll_back).await?)
}
