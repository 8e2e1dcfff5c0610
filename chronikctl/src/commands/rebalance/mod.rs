//! `chronikctl rebalance`: plans reassignments and runs them as operations.

mod apply;
mod cancel;
mod file;
mod pause;
mod plan;
mod rollback;
mod status;
mod throttle;
pub(crate) mod verify;

use chronik_admin::Override;
use chronik_admin::v1::{Expect, OperationRequest};
use clap::Subcommand;

use crate::args::{Consent, override_flags};
use crate::change::Plan;
use crate::change::operation::WaitOptions;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum Rebalance {
    /// Shows which replicas would have to move, and how the balance would improve
    #[command(
        after_help = "Examples:\n  chronikctl rebalance plan\n  chronikctl rebalance plan --goal leaders\n  chronikctl rebalance plan --goal traffic --since 1h\n  chronikctl rebalance plan --replicas 3\n  chronikctl rebalance plan --goal drain --node 2 --save plan.json"
    )]
    Plan(plan::Args),
    /// Applies a plan and waits for completion; on Kafka, repeating it continues an interrupted plan
    #[command(
        after_help = "Examples:\n  chronikctl rebalance apply plan.json --dry-run\n  chronikctl rebalance apply plan.json --throttle 50MiB/s\n  chronikctl rebalance apply plan.json --yes --no-wait"
    )]
    Apply(apply::Args),
    /// Shows the operations in progress, or a single one with what it is waiting for; `wait operation` waits for its end
    #[command(
        after_help = "Examples:\n  chronikctl rebalance status -w\n  chronikctl rebalance status 4711"
    )]
    Status(status::Args),
    /// Limits the replication rate of reassignments, including those in progress
    #[command(
        after_help = "Examples:\n  chronikctl rebalance throttle 50MiB/s --yes\n  chronikctl rebalance throttle none"
    )]
    Throttle(throttle::Args),
    /// Pauses an operation: nothing more is copied, started or completed; Kafka first completes the current wave
    #[command(after_help = "Examples:\n  chronikctl rebalance pause 4711 --yes")]
    Pause(pause::Args),
    /// Resumes a paused operation; on Kafka also an interrupted one, which it then runs to its end
    #[command(after_help = "Examples:\n  chronikctl rebalance resume 4711 --yes")]
    Resume(pause::Args),
    /// Reverts the reassignments that an operation has not completed yet
    #[command(after_help = "Examples:\n  chronikctl rebalance cancel 4711 --yes")]
    Cancel(RevertArgs),
    /// Reverts all reassignments of an operation, completed or not
    #[command(
        after_help = "Examples:\n  chronikctl rebalance rollback 4711 --dry-run\n  chronikctl rebalance rollback 4711 --yes --no-wait"
    )]
    Rollback(RevertArgs),
    /// Checks that all replicas are where a plan put them; exits 10 if not
    #[command(after_help = "Examples:\n  chronikctl rebalance verify plan.json")]
    Verify(verify::Args),
}

/// An operation to revert, in part or in full.
#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::ForceUnsafe]))]
pub(crate) struct RevertArgs {
    /// Operation ID
    operation: u64,
    #[command(flatten)]
    max_wait: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

/// Builds the request for a plan that acts on an operation.
fn operation_request(operation_id: u64, plan: &Plan) -> OperationRequest {
    OperationRequest {
        operation_id,
        expect: Some(Expect {
            cluster_id: Some(plan.cluster_id.clone()),
            term: None,
        }),
        dry_run: false,
        request_id: plan.request_id.clone(),
    }
}

pub(crate) async fn run(session: &Session, rebalance: &Rebalance) -> Result<Report, Failure> {
    match rebalance {
        Rebalance::Plan(args) => plan::run(session, args).await,
        Rebalance::Apply(args) => apply::run(session, args).await,
        Rebalance::Status(args) => status::run(session, args).await,
        Rebalance::Throttle(args) => throttle::run(session, args).await,
        Rebalance::Pause(args) => pause::pause(session, args).await,
        Rebalance::Resume(args) => pause::resume(session, args).await,
        Rebalance::Cancel(args) => cancel::run(session, args).await,
        Rebalance::Rollback(args) => rollback::run(session, args).await,
        Rebalance::Verify(args) => verify::run(session, args).await,
    }
}
