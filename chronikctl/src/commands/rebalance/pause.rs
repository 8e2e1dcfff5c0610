//! `chronikctl rebalance pause` and `resume`: suspend an operation's reassignments and continue them.

use chronik_admin::client::Client;
use chronik_admin::v1::{Operation, OperationRequest};

use super::operation_request;
use crate::args::Consent;
use crate::change::{self, Plan, Target, operation, propagation};
use crate::cluster::{admin, placement};
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Operation ID
    operation: u64,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn pause(session: &Session, args: &Args) -> Result<Report, Failure> {
    let action = format!("pause operation {}", args.operation);
    let changes = ["no data is copied and no reassignment starts or completes until it is resumed"];
    set(session, args, action, &changes, TargetState::Paused).await
}

pub(super) async fn resume(session: &Session, args: &Args) -> Result<Report, Failure> {
    let action = format!("resume operation {}", args.operation);
    let changes = ["its reassignments continue where they stopped"];
    set(session, args, action, &changes, TargetState::Running).await
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetState {
    Paused,
    Running,
}

async fn set(
    session: &Session,
    args: &Args,
    action: String,
    changes: &[&str],
    wanted: TargetState,
) -> Result<Report, Failure> {
    let (client, view) = admin::view(session).await?;
    let present = placement::fetch_operation(session, args.operation).await?;
    let mut plan = Plan::new(session, &view.cluster_id, action);
    plan.status_command = "chronikctl rebalance status".to_owned();
    operation::check_in_progress(&mut plan, &present);
    let target = Target::Paused {
        operation: args.operation,
    };
    plan.record(target, present.paused, wanted == TargetState::Paused);
    changes.iter().for_each(|change| plan.change(*change));
    if present.paused == (wanted == TargetState::Paused) {
        plan.change("the operation is already in this state");
    }

    let request = operation_request(args.operation, &plan);
    let act = async {
        let set = submit(&client, request, wanted).await?;
        let version = set.catalog_version;
        let report = operation::render_operations(session, vec![set]).await?;
        propagation::await_catalog_version(session, version, report).await
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn submit(
    client: &Client,
    request: OperationRequest,
    wanted: TargetState,
) -> Result<Operation, Failure> {
    let set = async |to: &Client| match wanted {
        TargetState::Paused => to.with_timeout(to.placement().pause(request.clone())).await,
        TargetState::Running => {
            to.with_timeout(to.placement().resume(request.clone()))
                .await
        }
    };
    Ok(client.send_to_leader(set).await?)
}
