//! `chronikctl node drain` and `undrain`: move all replicas off a node and keep new ones away, or give it its share
//! again.

use chronik_admin::Override;
use chronik_admin::v1::{DrainMark, ReassignmentProgress};

use crate::args::{Consent, override_flags};
use crate::change::mover::Request;
use crate::change::operation::{self, ThrottleArgs, WaitOptions};
use crate::cluster::placement;
use crate::exit::{Failure, Verdict};
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::ForceUnsafe]))]
pub(crate) struct Args {
    /// Node ID
    node: u64,
    #[command(flatten)]
    speed: ThrottleArgs,
    #[command(flatten)]
    max_wait: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn drain(session: &Session, args: &Args) -> Result<Report, Failure> {
    execute(session, args, "drain").await
}

pub(super) async fn undrain(session: &Session, args: &Args) -> Result<Report, Failure> {
    execute(session, args, "fill").await
}

/// Submits the reassignments and the change of the drain mark as one request.
async fn execute(session: &Session, args: &Args, goal: &str) -> Result<Report, Failure> {
    let wanted = placement::plan(session, goal, Some(args.node)).await?;
    let drained = goal == "drain";
    let mut shares = wanted.nodes.iter();
    let is_marked = shares.any(|share| share.node_id == args.node && share.drained == drained);
    let mark = DrainMark {
        node_id: args.node,
        drained,
    };
    let is_done = is_marked && wanted.reassignments.is_empty();

    if is_done && !args.consent.dry_run {
        // Plans count replicas that are being moved away as gone, but they are still on the node.
        let leaves = |reassignment: &ReassignmentProgress| {
            drained && reassignment.removing.contains(&args.node)
        };
        loop {
            let running = placement::operations(session, None).await?.operations;
            let mut running = running.into_iter();
            let Some(operation) = running.find(|known| known.reassignments.iter().any(leaves))
            else {
                break;
            };
            let report =
                operation::wait_for_operation(session, None, operation, &args.max_wait).await?;
            if args.max_wait.no_wait || report.verdict != Verdict::Yes {
                return Ok(report);
            }
        }
    }

    let (action, needs_mark) = match (drained, is_marked) {
        (true, _) => (format!("drain node {}", args.node), !is_done),
        (false, false) => (
            format!("undrain node {} and rebalance replicas onto it", args.node),
            true,
        ),
        // It is not drained, like every new node.
        (false, true) => (format!("rebalance replicas onto node {}", args.node), false),
    };

    let request = Request {
        wanted,
        mark: needs_mark.then_some(mark),
        throttle: args.speed.limit(),
    };
    operation::run(session, request, &action, &args.max_wait, &args.consent).await
}
