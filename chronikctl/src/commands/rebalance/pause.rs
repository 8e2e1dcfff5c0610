//! `chronikctl rebalance pause` and `resume`: suspend an operation's reassignments and continue them.

use chronik_admin::Override;

use super::operation_request;
use crate::args::{Consent, override_flags};
use crate::change::mover::{self, Mover};
use crate::change::operation::{self, WaitOptions};
use crate::change::{self, Plan, Target};
use crate::cluster::placement;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct Args {
    /// Operation ID
    operation: u64,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn pause(session: &Session, args: &Args) -> Result<Report, Failure> {
    let effect = if placement::is_client_side(session).await? {
        "its current wave is completed, and no further one starts until it is resumed"
    } else {
        "no data is copied and no reassignment starts or completes until it is resumed"
    };
    set_paused(session, args, effect, true).await
}

pub(super) async fn resume(session: &Session, args: &Args) -> Result<Report, Failure> {
    set_paused(
        session,
        args,
        "its reassignments continue where they stopped",
        false,
    )
    .await
}

async fn set_paused(
    session: &Session,
    args: &Args,
    effect: &str,
    is_paused: bool,
) -> Result<Report, Failure> {
    let id = args.operation;
    let mut mover = Box::pin(Mover::connect(session)).await?;
    let present = placement::fetch_operation(session, id).await?;
    let verb = if is_paused { "pause" } else { "resume" };
    let mut plan = Plan::new(session, &mover.cluster.id, format!("{verb} operation {id}"));
    plan.status_command = "chronikctl rebalance status".to_owned();
    plan.record(Target::Paused { operation: id }, present.paused, is_paused);
    plan.change(effect);

    // On Kafka, resuming also continues an interrupted operation, or removes a throttle that a finished one had to leave.
    let runs_here = !is_paused && !mover.cluster.is_chronik;
    if !runs_here {
        operation::check_in_progress(&mut plan, &present);
        if present.paused == is_paused {
            plan.change("the operation is already in this state");
        }
    }

    let request = operation_request(id, &plan);
    let act = async {
        let set = mover.set_paused(request, is_paused).await?;
        if runs_here {
            return operation::wait_for_operation(
                session,
                mover.driver(),
                set,
                &WaitOptions::default(),
            )
            .await;
        }
        let report = operation::render_operations(session, vec![set.clone()]).await?;
        mover::confirm(session, &set, report).await
    };
    change::execute(session, &args.consent, plan, Box::pin(act)).await
}
