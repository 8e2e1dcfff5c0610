//! `chronikctl health`: reports healthy, or unhealthy with reasons, and sets the exit code accordingly.

use std::time::Duration;

use chronik_admin::client::Client;
use chronik_admin::v1::{Health, HealthRequest};

use super::wait;
use crate::args::duration;
use crate::direct;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Table, Tone, duration_ms, plural};
use crate::session::Session;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Args {
    /// Poll until the cluster is healthy, for at most this long
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true,
          default_missing_value = "5m", value_parser = duration)]
    wait: Option<Duration>,
    /// Report unhealthy if there are fewer nodes than this
    #[arg(long, value_name = "COUNT")]
    expect_nodes: Option<u32>,
    /// Report unhealthy if a replica lags by more entries than this
    #[arg(long, value_name = "ENTRIES")]
    max_lag: Option<u64>,
    /// Problem codes to ignore
    #[arg(long, value_name = "CODE,..", value_delimiter = ',')]
    ignore: Vec<String>,
}

const COLUMNS: [Column; 5] = [
    Column::text("problem"),
    Column::number("count"),
    Column::text("message"),
    Column::text("examples"),
    Column::text("next").wide(),
];

impl Args {
    pub(super) fn waiting(within: Duration) -> Args {
        Args {
            wait: Some(within),
            ..Args::default()
        }
    }
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let within = args.wait.unwrap_or_default();
    wait::until(within, || check_health(session, args)).await
}

async fn check_health(session: &Session, args: &Args) -> Result<Report, Failure> {
    let request = HealthRequest {
        expect_nodes: args.expect_nodes,
        max_lag_entries: args.max_lag,
    };
    let health = |client: Client| async move {
        let mut cluster = client.cluster();
        client.with_timeout(cluster.health(request)).await
    };
    let (_, mut health) = session.query(health).await?;

    let addresses = &session.settings.context.admin;
    if addresses.len() > 1 {
        let statuses = direct::query_statuses(session, addresses).await;
        let separate = direct::find_separate_clusters(&statuses, &health);
        health.reasons.extend(separate);
    }

    let is_ignored = |code: &str| {
        let mut ignored = args.ignore.iter();
        ignored.any(|ignored| ignored.eq_ignore_ascii_case(code))
    };
    health.reasons.retain(|reason| !is_ignored(&reason.code));
    health.warnings.retain(|warning| !is_ignored(&warning.code));
    health.healthy = health.reasons.is_empty();
    session.check_cluster(&health.cluster_id)?;

    let mut report = Report::of("Health", &health.cluster_id, &health);
    report.headlines.push(headline(&health));
    if !health.healthy {
        report.tables.push(reasons(&health));
        report.verdict = Verdict::No;
    }

    report
        .footers
        .extend(health.bucket_snapshot_age_ms.map(|age| {
            let line = format!("newest snapshot in the bucket: {} old", duration_ms(age));
            (Tone::Plain, line)
        }));
    report.footers.extend(warning_lines(&health));
    Ok(report)
}

/// The risks that leave a cluster healthy, each with the command that removes it.
pub(super) fn warning_lines(health: &Health) -> impl Iterator<Item = (Tone, String)> {
    health.warnings.iter().flat_map(|warning| {
        let examples = warning.items.join(", ");
        let line = format!("WARNING {}: {} ({examples})", warning.code, warning.message);
        [
            (Tone::Warn, line),
            (Tone::Dim, format!("  ->  {}", warning.hint)),
        ]
    })
}

fn headline(health: &Health) -> (Tone, String) {
    let reachable = health.nodes_reachable;
    let expected = health.nodes_expected;
    let groups = plural(health.groups, "Raft group");
    if health.healthy {
        (
            Tone::Good,
            format!("healthy: {reachable}/{expected} nodes, {groups}"),
        )
    } else {
        let reasons = plural(health.reasons.len() as u64, "problem");
        (
            Tone::Bad,
            format!("UNHEALTHY: {reasons}, {reachable}/{expected} nodes, {groups}"),
        )
    }
}

fn reasons(health: &Health) -> Table {
    let mut table = Table::new(&COLUMNS);
    for reason in &health.reasons {
        table.row(vec![
            Cell::toned(Tone::Bad, &reason.code),
            reason.count.into(),
            reason.message.as_str().into(),
            reason.items.join(", ").into(),
            reason.hint.as_str().into(),
        ]);
    }

    table
}
