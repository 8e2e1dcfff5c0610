//! `chronikctl raft status`: every node's own view of a group, side by side.

use chronik_admin::v1::RaftStatus;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{Part, Poller, Quorum, QuorumMember, Want, admin};
use crate::diagnosis::META;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Table, Tone, duration_ms};
use crate::session::Session;
use crate::views::raft::render;
use crate::views::reading::report_unavailable;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// One Raft group: meta, TOPIC/PARTITION, or its ID. On Kafka, meta is the controller quorum
    #[arg(value_name = "RAFT_GROUP", conflicts_with = "all")]
    group: Option<String>,
    /// Include healthy Raft groups
    #[arg(long)]
    all: bool,
}

/// Raft groups or, without an admin API, the quorum of the metadata log.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum RaftOutput<'a> {
    #[expect(
        dead_code,
        reason = "the shared view prints this form; here it completes the schema"
    )]
    Groups(&'a RaftStatus),
    Quorum(&'a Quorum),
}

const QUORUM_COLUMNS: [Column; 6] = [
    Column::number("node"),
    Column::text("role"),
    Column::text("in sync"),
    Column::number("end offset"),
    Column::number("lag"),
    Column::text("lag time"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let group = args.group.as_deref().unwrap_or_default();
    let mut poller = Box::new(Poller::new(session));
    if group == META && !poller.uses_admin().await? {
        let cluster = poller.refresh(&Want::of(&[Part::Quorum])).await?;
        cluster.require(Part::Quorum)?;
        if let Some(quorum) = cluster.quorum.known() {
            let mut report = render_quorum(&cluster.id, quorum);
            report_unavailable(&mut report, cluster);
            return Ok(report);
        }
    }

    let (_, status) = admin::raft_status(session, group, args.all).await?;
    session.check_cluster(&status.cluster_id)?;
    Ok(render(&status))
}

fn render_quorum(cluster_id: &str, quorum: &Quorum) -> Report {
    let mut table = Table::new(&QUORUM_COLUMNS);
    for voter in &quorum.voters {
        let role = if quorum.leader == Some(voter.id) {
            "leader"
        } else {
            "follower"
        };
        table.row(member_cells(quorum, voter, role));
    }
    for observer in &quorum.observers {
        table.row(member_cells(quorum, observer, "observer"));
    }
    if quorum.voters.iter().all(|voter| voter.lag_ms.is_none()) {
        table.hide(&["lag time"]);
    }

    let voters = quorum.voters.len();
    let in_sync = quorum
        .voters
        .iter()
        .filter(|voter| voter.is_in_sync)
        .count();
    let tone = if quorum.leader.is_some() && in_sync == voters {
        Tone::Good
    } else {
        Tone::Bad
    };
    let leader = match quorum.leader {
        Some(node) => format!("led by node {node}"),
        None => "LEADERLESS".to_owned(),
    };
    let line = format!(
        "metadata {leader} in epoch {}   voters in sync {in_sync}/{voters}",
        quorum.epoch
    );

    let mut report = Report::of("RaftStatus", cluster_id, &RaftOutput::Quorum(quorum));
    report.headlines.push((tone, line));
    report.tables.push(table);
    report
}

fn member_cells(quorum: &Quorum, member: &QuorumMember, role: &str) -> Vec<Cell> {
    let in_sync = if member.is_in_sync {
        Cell::from("yes")
    } else {
        Cell::toned(Tone::Bad, "NO")
    };
    let lag = match (quorum.high_watermark, member.end_offset) {
        (Some(committed), Some(end)) => Some(committed.saturating_sub(end)),
        _ => None,
    };
    vec![
        member.id.into(),
        role.into(),
        in_sync,
        Cell::maybe(member.end_offset),
        Cell::maybe(lag),
        Cell::maybe(member.lag_ms.map(duration_ms)),
    ]
}
