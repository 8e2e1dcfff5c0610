//! `chronikctl raft history`: when leaders changed, why, and how long there was none.

use std::time::Duration;

use chronik_admin::client::Client;
use chronik_admin::v1::{LeaderChanged, RaftHistory, RaftHistoryRequest};

use crate::args::duration;
use crate::clock;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, duration_ms, note};
use crate::session::Session;
use crate::views::raft::change_reason;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// One Raft group: meta, TOPIC/PARTITION, or its ID
    #[arg(value_name = "RAFT_GROUP")]
    group: Option<String>,
    /// Only changes newer than this duration
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
    /// Number of most recent changes to show
    #[arg(
        short = 'n',
        long = "limit",
        value_name = "COUNT",
        default_value_t = 50
    )]
    count: u32,
}

const COLUMNS: [Column; 7] = [
    Column::text("time"),
    Column::text("raft group"),
    Column::number("term"),
    Column::text("leader"),
    Column::text("leaderless"),
    Column::text("reason"),
    Column::number("reported by").wide(),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let since = args.since.map_or(0, |since| since.as_millis());
    let request = RaftHistoryRequest {
        group: args.group.clone().unwrap_or_default(),
        within_ms: u64::try_from(since).unwrap_or(u64::MAX),
        limit: args.count,
    };
    let history = |client: Client| {
        let request = request.clone();
        async move {
            let raft = client.raft();
            client.with_timeout(raft.history(request)).await
        }
    };
    let (_, history): (_, RaftHistory) = session.query(history).await?;
    session.check_cluster(&history.cluster_id)?;

    let mut report = Report::of("RaftHistory", &history.cluster_id, &history);
    report.rows = Rows::Field("changes");
    let mut table = Table::new(&COLUMNS);
    history
        .changes
        .iter()
        .for_each(|change| table.row(row(change)));
    if history.changes.is_empty() {
        note("no leader changes");
    }

    report.tables.push(table);
    let unreachable = history.unreachable_nodes.iter();
    report.warnings = unreachable.map(|node| warning(*node)).collect();
    Ok(report)
}

fn warning(node: u64) -> Warning {
    Warning {
        code: "NODE_UNREACHABLE".to_owned(),
        message: format!(
            "node {node} is unreachable: leader changes that only it recorded are missing"
        ),
    }
}

fn row(change: &LeaderChanged) -> Vec<Cell> {
    vec![
        clock::rfc3339(change.at_ms).into(),
        change.group.as_str().into(),
        change.term.into(),
        match change.leader {
            Some(leader) => format!("node {leader}").into(),
            None => Cell::toned(Tone::Warn, "NONE"),
        },
        Cell::maybe(change.leaderless_ms.map(duration_ms)),
        change_reason(change),
        change.observed_by.into(),
    ]
}
