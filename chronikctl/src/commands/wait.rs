//! `chronikctl wait`: blocks a script until a condition holds. It also waits for nodes that are not reachable yet.

use std::future::Future;
use std::time::{Duration, Instant};

use chronik_admin::v1::RaftStatus;
use clap::Subcommand;
use tokio::time::sleep;

use super::health;
use crate::args::duration;
use crate::change::operation;
use crate::cluster::admin;
use crate::exit::{Failure, Verdict};
use crate::output::Report;
use crate::session::Session;
use crate::views;

#[derive(Debug, Subcommand)]
pub(crate) enum Wait {
    /// Waits until a partition, or `meta`, has a leader
    #[command(after_help = "Examples:\n  chronikctl wait leader orders/3 --within 30s")]
    Leader(OfGroup),
    /// Waits until all replicas are in sync, for one partition or for all
    #[command(
        after_help = "Examples:\n  chronikctl wait caught-up --within 10m\n  chronikctl wait caught-up orders/3"
    )]
    CaughtUp(OfGroups),
    /// Waits until the cluster is healthy
    #[command(after_help = "Examples:\n  chronikctl wait healthy --within 1m")]
    Healthy(Within),
    /// Waits until all reassignments of an operation are complete
    #[command(after_help = "Examples:\n  chronikctl wait operation 4711 --within 1h")]
    Operation(operation::WaitArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct OfGroup {
    /// meta, TOPIC/PARTITION, or a Raft group ID
    #[arg(value_name = "RAFT_GROUP")]
    group: String,
    #[command(flatten)]
    within: Within,
}

#[derive(Debug, clap::Args)]
pub(crate) struct OfGroups {
    /// meta, TOPIC/PARTITION, or a Raft group ID; all Raft groups if none is given
    #[arg(value_name = "RAFT_GROUP")]
    group: Option<String>,
    #[command(flatten)]
    within: Within,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Within {
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    within: Duration,
}

/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(session: &Session, wait: &Wait) -> Result<Report, Failure> {
    match wait {
        Wait::Leader(args) => {
            let has_leader = |status: &RaftStatus| {
                let mut groups = status.groups.iter();
                groups.all(|group| group.leader.is_some())
            };
            let poll = || poll(session, &args.group, has_leader);
            until(args.within.within, poll).await
        }
        Wait::CaughtUp(args) => {
            let group = args.group.as_deref().unwrap_or_default();
            let is_caught_up = |status: &RaftStatus| {
                let mut groups = status.groups.iter();
                groups.all(|group| group.problems.is_empty())
            };
            until(args.within.within, || poll(session, group, is_caught_up)).await
        }
        Wait::Healthy(args) => {
            let args = health::Args::waiting(args.within);
            health::run(session, &args).await
        }
        Wait::Operation(args) => operation::wait(session, args).await,
    }
}

/// Polls until the condition holds. Retryable errors are retried.
pub(super) async fn until<F>(within: Duration, poll: impl Fn() -> F) -> Result<Report, Failure>
where
    F: Future<Output = Result<Report, Failure>>,
{
    let deadline = Instant::now() + within;
    loop {
        let is_last = Instant::now() >= deadline;
        match poll().await {
            Ok(report) if report.verdict == Verdict::Yes || is_last => return Ok(report),
            Err(failure) if is_last || !failure.error.retryable => return Err(failure),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Checks one Raft group, or all that have a problem.
async fn poll(
    session: &Session,
    group: &str,
    is_satisfied: impl Fn(&RaftStatus) -> bool,
) -> Result<Report, Failure> {
    let (_, status) = admin::raft_status(session, group, false).await?;
    session.check_cluster(&status.cluster_id)?;
    let mut report = views::raft::render(&status);
    if !is_satisfied(&status) {
        report.verdict = Verdict::No;
    }
    Ok(report)
}
