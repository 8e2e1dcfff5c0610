//! `chronikctl health`: reports healthy, or unhealthy with reasons, and sets the exit code accordingly.

use std::time::Duration;

use chronik_admin::FindingCode;
use chronik_admin::client::Client;
use chronik_admin::v1::{Health, HealthRequest, Reason};

use super::reading::report_unavailable;
use super::wait;
use crate::cluster::admin::direct;
use crate::cluster::{Poller, Want};
use crate::diagnosis::chronik::separate::find_separate_clusters;
use crate::diagnosis::{self, HEALTH_PARTS};
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Table, Tone, duration_ms, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Report unhealthy if there are fewer nodes than this
    #[arg(long, value_name = "COUNT")]
    expect_nodes: Option<u32>,
    /// Report unhealthy if a replica lags by more entries than this (Chronik only)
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

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    await_healthy(session, args, Duration::ZERO).await
}

/// Polls until the cluster is healthy or the time is up, and returns the last report.
pub(crate) async fn await_healthy(
    session: &Session,
    args: &Args,
    within: Duration,
) -> Result<Report, Failure> {
    let mut poller = Poller::new(session);
    let poll = async || {
        if poller.uses_admin().await? {
            let health = ask_nodes(session, args).await?;
            Ok(render(health, args, "Raft group"))
        } else {
            derive_health(&mut poller, args).await
        }
    };
    Box::pin(wait::until(session, within, poll)).await
}

/// Judges the cluster by what the Kafka protocol tells.
async fn derive_health(poller: &mut Poller<'_>, args: &Args) -> Result<Report, Failure> {
    let cluster = poller.refresh(&Want::of(&HEALTH_PARTS)).await?;
    if args.max_lag.is_some() {
        let message = "--max-lag needs Chronik's admin API; without it, every replica outside the ISR is a problem";
        return Err(Failure::not_offered(message));
    }

    let mut health = diagnosis::health(cluster);
    // Kafka forgets a dead broker that has no replicas.
    let known = health.nodes_expected;
    if let Some(expected) = args.expect_nodes
        && expected > known
    {
        health.nodes_expected = expected;
        health.reasons.push(Reason {
            code: FindingCode::NodesMissing.name().to_owned(),
            count: u64::from(expected - known),
            message: format!("{expected} nodes are expected, but the cluster has {known}"),
            hint: "chronikctl node list".to_owned(),
            items: Vec::new(),
        });
    }

    let mut report = render(health, args, "partition");
    if report.verdict == Verdict::Yes && !diagnosis::is_complete(cluster) {
        let (tone, headline) = &mut report.headlines[0];
        *tone = Tone::Plain;
        headline.push_str(", as far as could be checked");
    }
    report_unavailable(&mut report, cluster);
    Ok(report)
}

/// Returns the verdict of Chronik's nodes.
async fn ask_nodes(session: &Session, args: &Args) -> Result<Health, Failure> {
    let request = HealthRequest {
        expect_nodes: args.expect_nodes,
        max_lag_entries: args.max_lag,
    };
    let health = |client: Client| async move {
        let cluster = client.cluster();
        client.with_timeout(cluster.health(request)).await
    };
    let (_, mut health) = session.query(health).await?;

    let addresses = &session.settings.context.admin;
    if addresses.len() > 1 {
        let statuses = direct::query_statuses(session, addresses).await;
        let separate = find_separate_clusters(&statuses, &health);
        health.reasons.extend(separate);
    }

    session.check_cluster(&health.cluster_id)?;
    Ok(health)
}

/// `unit` names what `health.groups` counts.
fn render(mut health: Health, args: &Args, unit: &str) -> Report {
    let is_ignored = |code: &str| {
        let mut ignored = args.ignore.iter();
        ignored.any(|ignored| ignored.eq_ignore_ascii_case(code))
    };
    health.reasons.retain(|reason| !is_ignored(&reason.code));
    health.warnings.retain(|warning| !is_ignored(&warning.code));
    health.healthy = health.reasons.is_empty();

    let mut report = Report::of("Health", &health.cluster_id, &health);
    report.headlines.push(headline(&health, unit));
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
    report
}

/// The risks that leave a cluster healthy, each with the command that removes it.
pub(crate) fn warning_lines(health: &Health) -> impl Iterator<Item = (Tone, String)> {
    health.warnings.iter().flat_map(|warning| {
        let mut line = format!("WARNING {}: {}", warning.code, warning.message);
        if !warning.items.is_empty() {
            line += &format!(" ({})", warning.items.join(", "));
        }
        [
            (Tone::Warn, line),
            (Tone::Dim, format!("  ->  {}", warning.hint)),
        ]
    })
}

fn headline(health: &Health, unit: &str) -> (Tone, String) {
    let reachable = health.nodes_reachable;
    let expected = health.nodes_expected;
    let groups = plural(health.groups, unit);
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
