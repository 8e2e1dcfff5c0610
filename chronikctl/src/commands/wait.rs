//! `chronikctl wait`: blocks a script until a condition holds. It also waits for nodes that are not reachable yet.

use std::time::Duration;

use chronik_admin::v1::RaftGroup;
use clap::Subcommand;

use crate::args::duration;
use crate::change::operation;
use crate::cluster::{Part, Poller, Want, admin};
use crate::diagnosis::{META, general, is_complete};
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone};
use crate::session::Session;
use crate::views::reading::report_unavailable;
use crate::views::wait::until;
use crate::views::{self, health};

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
    #[command(
        after_help = "Examples:\n  chronikctl wait healthy --within 1m\n  chronikctl wait healthy --expect-nodes 3"
    )]
    Healthy(Healthy),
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
pub(crate) struct Healthy {
    #[command(flatten)]
    criteria: health::Args,
    #[command(flatten)]
    within: Within,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Within {
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    within: Duration,
}

#[derive(Clone, Copy)]
enum Condition {
    HasLeader,
    IsCaughtUp,
}

pub(crate) async fn run(session: &Session, wait: &Wait) -> Result<Report, Failure> {
    match wait {
        Wait::Leader(args) => {
            wait_for(session, &args.group, Condition::HasLeader, &args.within).await
        }
        Wait::CaughtUp(args) => {
            let group = args.group.as_deref().unwrap_or_default();
            wait_for(session, group, Condition::IsCaughtUp, &args.within).await
        }
        Wait::Healthy(args) => {
            health::await_healthy(session, &args.criteria, args.within.within).await
        }
        Wait::Operation(args) => operation::wait(session, args).await,
    }
}

/// Waits for one Raft group or partition, or for all if the name is empty.
async fn wait_for(
    session: &Session,
    name: &str,
    condition: Condition,
    within: &Within,
) -> Result<Report, Failure> {
    let mut poller = Poller::new(session);
    let poll = async || {
        if poller.uses_admin().await? {
            poll_raft_groups(session, name, condition).await
        } else {
            poll_partitions(&mut poller, name, condition).await
        }
    };
    Box::pin(until(session, within.within, poll)).await
}

async fn poll_raft_groups(
    session: &Session,
    name: &str,
    condition: Condition,
) -> Result<Report, Failure> {
    let (_, status) = admin::raft_status(session, name, false).await?;
    session.check_cluster(&status.cluster_id)?;

    let mut report = views::raft::render(&status);
    if !status.groups.iter().all(|group| condition.holds_for(group)) {
        report.verdict = Verdict::No;
    }
    Ok(report)
}

async fn poll_partitions(
    poller: &mut Poller<'_>,
    name: &str,
    condition: Condition,
) -> Result<Report, Failure> {
    let want = match name {
        "" => Want::of(&[
            Part::Topics,
            Part::Nodes,
            Part::Quorum,
            Part::Reassignments,
            Part::HiddenTopics,
        ]),
        META => Want::of(&[Part::Topics, Part::Nodes, Part::Quorum]),
        _ => Want::of(&[Part::Topics, Part::Nodes, Part::Reassignments])
            .topic(general::topic_of(name)?),
    };
    let cluster = poller.refresh(&want).await?;
    let status = general::replication_status(cluster, name)?;

    let mut report = Report::of("RaftStatus", &cluster.id, &status);
    report.rows = Rows::Field("groups");
    report_unavailable(&mut report, cluster);
    let subject = if name.is_empty() {
        "every partition"
    } else {
        name
    };
    let pending: Vec<&RaftGroup> = status
        .groups
        .iter()
        .filter(|group| !condition.holds_for(group))
        .collect();
    if pending.is_empty() {
        let tone = if is_complete(cluster) {
            Tone::Good
        } else {
            Tone::Plain
        };
        report
            .headlines
            .push((tone, format!("{subject} {}", condition.describe())));
        return Ok(report);
    }

    let mut table = Table::new(&[
        Column::text("partition"),
        Column::number("leader"),
        Column::text("problems"),
    ]);
    for group in pending {
        table.row(vec![
            group.name.as_str().into(),
            Cell::maybe(group.leader),
            Cell::toned(Tone::Bad, group.problems.join(", ")),
        ]);
    }
    report.headlines.push((
        Tone::Bad,
        format!("timed out waiting until {subject} {}", condition.describe()),
    ));
    report.tables.push(table);
    report.verdict = Verdict::No;
    Ok(report)
}

impl Condition {
    fn holds_for(self, group: &RaftGroup) -> bool {
        match self {
            Condition::HasLeader => group.leader.is_some(),
            Condition::IsCaughtUp => group.problems.is_empty(),
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Condition::HasLeader => "has a leader",
            Condition::IsCaughtUp => "has all its replicas in sync",
        }
    }
}
