//! `chronikctl rebalance cancel`: cancels unfinished reassignments, leaving those partitions where they were.

use chronik_admin::client::Client;

use super::{RevertArgs, operation_request};
use crate::change::{self, Plan, Target, operation};
use crate::cluster::{admin, placement};
use crate::exit::Failure;
use crate::output::{Report, listed};
use crate::session::Session;

pub(super) async fn run(session: &Session, args: &RevertArgs) -> Result<Report, Failure> {
    let (client, view) = admin::view(session).await?;
    let present = placement::fetch_operation(session, args.operation).await?;
    let action = format!("cancel operation {}", args.operation);
    let mut plan = Plan::new(session, &view.cluster_id, action);
    plan.status_command = "chronikctl rebalance status".to_owned();
    operation::check_in_progress(&mut plan, &present);
    plan.change(format!(
        "{} partitions that are already reassigned keep their new replicas",
        present.done
    ));
    for reassignment in &present.reassignments {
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

    let request = operation_request(args.operation, &plan);
    let act = async {
        let cancel = async |to: &Client| {
            to.with_timeout(to.placement().cancel(request.clone()))
                .await
        };
        let back = client.send_to_leader(cancel).await?;
        operation::wait_for_operation(session, back, &args.max_wait).await
    };
    change::execute(session, &args.consent, plan, act).await
}
