//! `chronikctl rebalance throttle`: sets the replication rate limit for reassignments.

use chronik_admin::v1::{Expect, Limit, ThrottleRequest};

use crate::args::{Consent, Rate, rate};
use crate::change::mover::Mover;
use crate::change::{self, Plan, Target, propagation};
use crate::cluster::placement;
use crate::exit::Failure;
use crate::output::{Report, Tone};
use crate::session::Session;
use crate::views::operations::format_limit;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Maximum bytes per second that each node sends, such as 50MiB/s; or none
    #[arg(value_parser = rate)]
    rate: Rate,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut mover = Box::pin(Mover::connect(session)).await?;
    let is_chronik = mover.cluster.is_chronik;
    let list = placement::operations(session, None).await?;
    let current = list.throttle_bytes_per_second;
    let requested = args.rate.0;
    let action = format!(
        "set the reassignment throttle to {}",
        format_limit(requested)
    );
    let mut plan = Plan::new(session, &list.cluster_id, action);
    plan.status_command = "chronikctl rebalance status".to_owned();
    plan.change(format!(
        "{} -> {}",
        format_limit(current),
        format_limit(requested)
    ));
    plan.record(Target::Throttle, current, requested);
    if is_chronik {
        plan.change("it applies to all reassignments until it is changed again");
    } else {
        plan.change("it applies to all operations of this machine until it is changed again; the brokers have it only during a wave");
    }

    let request = |dry_run: bool| ThrottleRequest {
        bytes_per_second: requested,
        expect: Some(Expect {
            cluster_id: Some(list.cluster_id.clone()),
            term: None,
        }),
        dry_run,
        request_id: plan.request_id.clone(),
        expected: Some(Limit {
            bytes_per_second: current,
        }),
    };

    // An invalid request is rejected before the confirmation prompt.
    mover.set_throttle(request(true)).await?;
    let act = async {
        let set = mover.set_throttle(request(false)).await?;
        let mut report = Report::of("Throttle", &list.cluster_id, &set);
        let line = format!(
            "reassignment throttle: {}",
            format_limit(set.bytes_per_second)
        );
        report.headlines.push((Tone::Strong, line));
        if !is_chronik {
            return Ok(report);
        }
        propagation::await_catalog_version(session, set.catalog_version, report).await
    };
    let consent = &args.consent;
    change::execute(session, consent, plan.clone(), act).await
}
