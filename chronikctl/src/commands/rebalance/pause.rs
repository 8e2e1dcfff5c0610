//! `chronikctl rebalance pause` and `resume`: suspend an operation's reassignments and continue them.

use chronik_admin::client::Client;
use chronik_admin::v1::{Operation, OperationRequest};

use super::{carry, known, order_about, status};
use crate::args::Consent;
use crate::commands::node;
use crate::exit::Failure;
use crate::mutate::{self, Plan};
use crate::output::Answer;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Operation ID
    operation: u64,
    #[command(flatten)]
    consent: Consent,
}

impl Args {
    /// Arguments for the dashboard.
    pub(super) fn new(operation: u64, consent: Consent) -> Args {
        Args { operation, consent }
    }
}

pub(super) async fn pause(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let action = format!("pause operation {}", args.operation);
    let changes = ["no data is copied and no reassignment starts or completes until it is resumed"];
    set(session, args, action, &changes, Wanted::Paused).await
}

pub(super) async fn resume(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let action = format!("resume operation {}", args.operation);
    let changes = ["its reassignments continue where they stopped"];
    set(session, args, action, &changes, Wanted::GoingOn).await
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    Paused,
    GoingOn,
}

async fn set(
    session: &Session,
    args: &Args,
    action: String,
    changes: &[&str],
    wanted: Wanted,
) -> Result<Answer, Failure> {
    let (client, view) = node::view(session).await?;
    let present = carry::look(session, args.operation).await?;
    let mut plan = Plan::new(session, &view.cluster_id, action);
    plan.look_with = "chronikctl rebalance status".to_owned();
    carry::check_under_way(&mut plan, &present);
    changes.iter().for_each(|change| plan.change(*change));
    if present.paused == (wanted == Wanted::Paused) {
        plan.change("the operation is already in this state");
    }
    let request = order_about(args.operation, &plan);
    let act = async {
        let set = order(&client, request, wanted).await?;
        let version = set.catalog_version;
        let answer = status::only(session, vec![set]).await?;
        known::everywhere(session, version, answer).await
    };
    mutate::carry_out(session, &args.consent, plan, act).await
}

async fn order(
    client: &Client,
    request: OperationRequest,
    wanted: Wanted,
) -> Result<Operation, Failure> {
    let set = async |to: &Client| match wanted {
        Wanted::Paused => to.bounded(to.placement().pause(request.clone())).await,
        Wanted::GoingOn => to.bounded(to.placement().resume(request.clone())).await,
    };
    Ok(client.order(set).await?)
}
