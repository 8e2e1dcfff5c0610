//! `chronikctl wait`: blocks a script until a condition holds. It also waits for nodes that are not reachable yet.

use std::future::Future;
use std::time::{Duration, Instant};

use chronik_admin::v1::RaftStatus;
use clap::Subcommand;
use tokio::time::sleep;

use super::raft::status;
use super::{health, rebalance};
use crate::args::duration;
use crate::exit::{Failure, Verdict};
use crate::output::Answer;
use crate::session::Session;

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
    Operation(rebalance::wait::Args),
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
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(crate) async fn run(session: &Session, wait: &Wait) -> Result<Answer, Failure> {
    match wait {
        Wait::Leader(args) => {
            let leads = |status: &RaftStatus| {
                let mut groups = status.groups.iter();
                groups.all(|group| group.leader.is_some())
            };
            let look = || look(session, &args.group, leads);
            until(args.within.within, look).await
        }
        Wait::CaughtUp(args) => {
            let group = args.group.as_deref().unwrap_or_default();
            let keeps_up = |status: &RaftStatus| {
                let mut groups = status.groups.iter();
                groups.all(|group| group.problems.is_empty())
            };
            until(args.within.within, || look(session, group, keeps_up)).await
        }
        Wait::Healthy(args) => {
            let args = health::Args::waiting(args.within);
            health::run(session, &args).await
        }
        Wait::Operation(args) => rebalance::wait::run(session, args).await,
    }
}

/// Polls until the condition holds. Retryable errors are retried.
pub(super) async fn until<F>(within: Duration, look: impl Fn() -> F) -> Result<Answer, Failure>
where
    F: Future<Output = Result<Answer, Failure>>,
{
    let deadline = Instant::now() + within;
    loop {
        let is_last = Instant::now() >= deadline;
        match look().await {
            Ok(answer) if answer.verdict == Verdict::Yes || is_last => return Ok(answer),
            Err(failure) if is_last || !failure.error.retryable => return Err(failure),
            _ => sleep(LOOK_EVERY).await,
        }
    }
}

/// Checks one Raft group, or all that have a problem.
async fn look(
    session: &Session,
    group: &str,
    is_so: impl Fn(&RaftStatus) -> bool,
) -> Result<Answer, Failure> {
    let (_, status) = status::ask(session, group, false).await?;
    session.check_cluster(&status.cluster_id)?;
    let mut answer = status::told(&status);
    if !is_so(&status) {
        answer.verdict = Verdict::No;
    }
    Ok(answer)
}
