//! `chronikctl check`: one line and one of four exit codes, as monitoring systems expect.

use std::fmt;

use chronik_admin::FindingCode;
use chronik_admin::client::Client;
use chronik_admin::v1::{
    ClockRequest, Clocks, ClusterView, GroupLagRequest, NodeRow, RaftGroup, RaftStatus,
};
use clap::ValueEnum;
use schemars::JsonSchema;
use serde::Serialize;

use super::CommandOutput;
use crate::cluster::admin;
use crate::exit::{Failure, Verdict};
use crate::output::{Format, Printer, Report, Tone, listed, print};
use crate::quorum;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The metric to check
    metric: Metric,
    /// Warning threshold, inclusive; by default any non-zero value, for disk 80, groups 1000, clock 500
    #[arg(long, value_name = "VALUE")]
    warn: Option<u64>,
    /// Critical threshold, inclusive; by default any non-zero value, for disk 90, lag and groups 10000, clock 1000
    #[arg(long, value_name = "VALUE")]
    crit: Option<u64>,
    /// Monitoring system to format the output for
    #[arg(
        short,
        long,
        value_name = "SYSTEM",
        default_value = "nagios",
        hide_possible_values = true,
        help = "Output format: nagios, prometheus (for the textfile collector) or json"
    )]
    format: Monitor,
}

#[derive(Clone, Copy, Debug, Serialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    /// Raft groups with any problem
    Raft,
    /// Leaderless or under-replicated partitions
    Partitions,
    /// Lag in records of the consumer group that is furthest behind
    Groups,
    /// Usage of the fullest disk, in percent
    Disk,
    /// Largest clock skew between two nodes, in milliseconds
    Clock,
    /// Unreachable nodes
    Nodes,
    /// Raft groups without a leader
    Leaderless,
    /// Under-replicated Raft groups
    UnderReplicated,
    /// Lag of the slowest replica, in entries
    Lag,
}

/// The name of this subcommand.
pub(crate) const NAME: &str = "check";

/// The monitoring system that consumes the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Monitor {
    Nagios,
    Prometheus,
    Json,
}

/// The measured value and the resulting status.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Check {
    metric: Metric,
    status: Status,
    value: Option<u64>,
    warn: u64,
    crit: u64,
    message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
enum Status {
    Ok,
    Warning,
    Critical,
    Unknown,
}

/// The data behind a measured value; each source is queried only if it is needed.
struct Measurement {
    cluster_id: String,
    value: u64,
    message: String,
    /// Nodes that should have responded and did not: without them the status cannot be OK.
    unreachable: Vec<u64>,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<CommandOutput, Failure> {
    let check = evaluate(session, args).await;
    let mut report = report(&check.0, &check.1);
    match args.format {
        Monitor::Nagios => Ok(report.into()),
        Monitor::Prometheus => {
            report.headlines = exposition(&check.1);
            Ok(report.into())
        }
        Monitor::Json => {
            // A closed pipe is not an error: the reader has read all it wants.
            _ = print(&report.json());
            Ok(CommandOutput::Printed(report.verdict))
        }
    }
}

impl Args {
    /// Returns a printer in the requested format, for output other than this command's own result.
    pub(crate) fn printer(&self, printer: &Printer) -> Printer {
        let mut printer = printer.clone();
        if self.format == Monitor::Json {
            printer.format = Format::Json;
        }
        printer
    }
}

/// Reports why the check did not run, and returns its exit code: a monitoring system would read 2 as critical.
pub(crate) fn report_failure(printer: &Printer, failure: &Failure) -> u8 {
    let error = &failure.error;
    match printer.format {
        Format::Json | Format::Jsonl | Format::Yaml => printer.failure(failure),
        Format::Table | Format::Wide | Format::Tsv => {
            let hint = match error.hint.as_str() {
                "" => String::new(),
                hint => format!(" ({hint})"),
            };
            // There is nowhere to report that standard output is closed.
            _ = print(&format!(
                "CHRONIK {} - {}{hint}\n",
                Status::Unknown,
                error.message
            ));
        }
    }

    Status::Unknown.code()
}

/// Runs the check. An unreachable cluster is a result here: UNKNOWN, the fourth exit code.
async fn evaluate(session: &Session, args: &Args) -> (String, Check) {
    let (warn, crit) = thresholds(args);
    if warn > crit {
        let message = format!("--warn {warn} is above --crit {crit}");
        return (String::new(), unknown(args, message));
    }

    let measurement = match measure(session, args.metric).await {
        Ok(measurement) => measurement,
        Err(failure) => {
            let failure = quorum::explain_failure(session, failure).await;
            return (String::new(), unknown(args, failure.error.message));
        }
    };

    let status = match measurement.value {
        value if value >= crit => Status::Critical,
        value if value >= warn => Status::Warning,
        _ if !measurement.unreachable.is_empty() => Status::Unknown,
        _ => Status::Ok,
    };

    let message = match &measurement.unreachable[..] {
        [] => measurement.message,
        unreachable => format!(
            "{}; no data from node {}",
            measurement.message,
            listed(unreachable)
        ),
    };

    let check = Check {
        metric: args.metric,
        status,
        value: Some(measurement.value),
        warn,
        crit,
        message,
    };
    (measurement.cluster_id, check)
}

fn thresholds(args: &Args) -> (u64, u64) {
    let (warn, crit) = match args.metric {
        Metric::Disk => (80, 90),
        Metric::Lag => (1, 10_000),
        Metric::Groups => (1_000, 10_000),
        Metric::Clock => (500, 1_000),
        Metric::Raft
        | Metric::Partitions
        | Metric::Nodes
        | Metric::Leaderless
        | Metric::UnderReplicated => (1, 1),
    };
    let crit = args.crit.unwrap_or(crit.max(args.warn.unwrap_or(0)));
    (args.warn.unwrap_or(warn.min(crit)), crit)
}

async fn measure(session: &Session, metric: Metric) -> Result<Measurement, Failure> {
    match metric {
        Metric::Nodes | Metric::Disk => {
            let (_, view) = admin::view(session).await?;
            let ((value, message), unreachable) = match metric {
                Metric::Nodes => (count_unreachable(&view), Vec::new()),
                _ => (fullest_disk(&view), without_disk(&view)),
            };
            Ok(Measurement {
                cluster_id: view.cluster_id,
                value,
                message,
                unreachable,
            })
        }
        Metric::Clock => measure_clock_skew(session).await,
        Metric::Groups => measure_consumer_lag(session).await,
        _ => {
            let (_, status) = admin::raft_status(session, "", needs_all_groups(metric)).await?;
            session.check_cluster(&status.cluster_id)?;
            let (value, message) = measure_raft_groups(metric, &status);
            Ok(Measurement {
                cluster_id: status.cluster_id,
                value,
                message,
                unreachable: Vec::new(),
            })
        }
    }
}

/// The lag check also covers healthy Raft groups.
fn needs_all_groups(metric: Metric) -> bool {
    matches!(metric, Metric::Lag)
}

async fn measure_clock_skew(session: &Session) -> Result<Measurement, Failure> {
    let call = |client: Client| async move {
        let mut node = client.node();
        client.with_timeout(node.clock(ClockRequest {})).await
    };
    let (_, clocks) = session.query(call).await?;
    session.check_cluster(&clocks.cluster_id)?;

    let (value, message) = max_clock_skew(&clocks);
    Ok(Measurement {
        cluster_id: clocks.cluster_id,
        value,
        message,
        unreachable: Vec::new(),
    })
}

async fn measure_consumer_lag(session: &Session) -> Result<Measurement, Failure> {
    let call = |client: Client| async move {
        let mut groups = client.groups();
        client
            .with_timeout(groups.lag(GroupLagRequest::default()))
            .await
    };
    let (_, lags) = session.query(call).await?;
    session.check_cluster(&lags.cluster_id)?;

    let (value, message) = match lags.groups.iter().max_by_key(|group| group.lag) {
        Some(worst) if worst.lag > 0 => (
            worst.lag,
            format!(
                "consumer group {} lags by {} records",
                worst.group, worst.lag
            ),
        ),
        _ => (0, "no consumer group has lag".to_owned()),
    };

    Ok(Measurement {
        cluster_id: lags.cluster_id,
        value,
        message,
        unreachable: lags.unreachable_nodes,
    })
}

/// Returns the largest skew between two clocks, less the measurement uncertainty.
pub(crate) fn max_clock_skew(clocks: &Clocks) -> (u64, String) {
    let known = clocks.nodes.iter().filter_map(|clock| {
        let uncertainty = i64::try_from(clock.uncertainty_ms?).unwrap_or(i64::MAX);
        Some((clock.node_id, clock.ahead_ms?, uncertainty))
    });
    let known: Vec<(u64, i64, i64)> = known.collect();
    let pairs = known.iter().flat_map(|first| {
        known.iter().map(move |second| {
            let distance = second.1 - first.1 - first.2 - second.2;
            (distance, first.0, second.0)
        })
    });

    match pairs.max() {
        Some((distance, behind, ahead)) if distance > 0 => (
            distance.unsigned_abs(),
            format!("the clock of node {ahead} is {distance} ms ahead of node {behind}"),
        ),
        _ => (0, "no measurable clock skew".to_owned()),
    }
}

fn count_unreachable(view: &ClusterView) -> (u64, String) {
    let unreachable = view.nodes.iter().filter(|row| !row.reachable).count();
    let total = view.nodes.len();
    let message = format!("{unreachable} of {total} nodes are unreachable");
    (unreachable as u64, message)
}

fn without_disk(view: &ClusterView) -> Vec<u64> {
    let has_reported = |row: &&NodeRow| row.status.as_ref().is_some_and(|node| node.disk.is_some());
    let unreachable = view.nodes.iter().filter(|row| !has_reported(row));
    unreachable.map(|row| row.node_id).collect()
}

fn fullest_disk(view: &ClusterView) -> (u64, String) {
    let disks = view.nodes.iter().filter_map(|row| {
        let disk = row.status.as_ref()?.disk.as_ref()?;
        Some((u64::from(disk.used_percent), row.node_id))
    });
    match disks.max() {
        Some((used, node)) => (used, format!("{used} % used on node {node}")),
        None => (0, "no node reported disk usage".to_owned()),
    }
}

fn measure_raft_groups(metric: Metric, status: &RaftStatus) -> (u64, String) {
    let total = status.total_groups;
    let count = |is_match: &dyn Fn(&RaftGroup) -> bool| {
        status.groups.iter().filter(|group| is_match(group)).count() as u64
    };
    match metric {
        Metric::Raft => {
            let count = count(&|group| !group.problems.is_empty());
            (
                count,
                format!("{count} of {total} Raft groups have a problem"),
            )
        }
        Metric::Partitions => {
            let is_match = |group: &RaftGroup| {
                let is_degraded = group.has_problem(FindingCode::Leaderless)
                    || group.has_problem(FindingCode::UnderReplicated);
                is_degraded && group.name != "meta"
            };
            let count = count(&is_match);
            let total = total.saturating_sub(1);
            let message =
                format!("{count} of {total} partitions are leaderless or under-replicated");
            (count, message)
        }
        Metric::Lag => worst_lag(status),
        Metric::Leaderless => {
            let count = count(&|group| group.has_problem(FindingCode::Leaderless));
            (
                count,
                format!("{count} of {total} Raft groups are leaderless"),
            )
        }
        _ => {
            let count = count(&|group| group.has_problem(FindingCode::UnderReplicated));
            (
                count,
                format!("{count} of {total} Raft groups are under-replicated"),
            )
        }
    }
}

fn worst_lag(status: &RaftStatus) -> (u64, String) {
    let views = status.groups.iter().flat_map(|group| {
        let views = group.views.iter();
        views.map(move |view| (&group.name, view))
    });
    let lags = views.flat_map(|(name, view)| {
        let peers = view.progress.iter();
        peers.map(move |peer| (peer.lag_entries, peer.node_id, name))
    });
    match lags.max_by_key(|(lag, ..)| *lag) {
        Some((lag, node, name)) if lag > 0 => (
            lag,
            format!("node {node} is {lag} entries behind on {name}"),
        ),
        _ => (0, "no replica lag".to_owned()),
    }
}

/// Formats the result for Prometheus: the value, and the status as its exit code.
fn exposition(check: &Check) -> Vec<(Tone, String)> {
    let name = check.metric.name();
    let gauge = format!("chronik_check_{}", name.replace('-', "_"));
    let mut lines = vec![
        format!("# HELP chronik_check_status 0 ok, 1 warning, 2 critical, 3 unknown"),
        "# TYPE chronik_check_status gauge".to_owned(),
        format!(
            "chronik_check_status{{check=\"{name}\"}} {}",
            check.status.code()
        ),
    ];

    if let Some(value) = check.value {
        lines.push(format!("# HELP {gauge} {}", check.message));
        lines.push(format!("# TYPE {gauge} gauge"));
        lines.push(format!("{gauge} {value}"));
    }
    lines.into_iter().map(|line| (Tone::Plain, line)).collect()
}

fn unknown(args: &Args, message: String) -> Check {
    let (warn, crit) = thresholds(args);
    Check {
        metric: args.metric,
        status: Status::Unknown,
        value: None,
        warn,
        crit,
        message,
    }
}

fn report(cluster_id: &str, check: &Check) -> Report {
    let mut report = Report::of("Check", cluster_id, check);
    let tone = match check.status {
        Status::Ok => Tone::Good,
        Status::Warning => Tone::Warn,
        Status::Critical | Status::Unknown => Tone::Bad,
    };
    let name = check.metric.name();
    let data = check.value.map_or_else(String::new, |value| {
        format!(" | {name}={value};{};{}", check.warn, check.crit)
    });
    let line = format!("CHRONIK {} - {}{data}", check.status, check.message);
    report.headlines.push((tone, line));
    report.verdict = Verdict::Monitor(check.status.code());
    report
}

impl Metric {
    /// Returns the name as typed on the command line.
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no variant is hidden");
        value.get_name().to_owned()
    }
}

impl Status {
    fn code(self) -> u8 {
        match self {
            Status::Ok => 0,
            Status::Warning => 1,
            Status::Critical => 2,
            Status::Unknown => 3,
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Status::Ok => "OK",
            Status::Warning => "WARNING",
            Status::Critical => "CRITICAL",
            Status::Unknown => "UNKNOWN",
        })
    }
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::NodeClock;

    use super::*;

    #[test]
    fn clock_skew_excludes_the_measurement_uncertainty() {
        let clock = |node_id, ahead_ms, uncertainty_ms| NodeClock {
            node_id,
            ahead_ms: Some(ahead_ms),
            uncertainty_ms: Some(uncertainty_ms),
            ..NodeClock::default()
        };

        let clocks = |nodes| Clocks {
            nodes,
            ..Clocks::default()
        };
        let unreachable = NodeClock {
            node_id: 3,
            ..NodeClock::default()
        };
        let skew = max_clock_skew(&clocks(vec![
            clock(1, 0, 0),
            clock(2, -700, 20),
            unreachable,
        ]));
        let expected = "the clock of node 1 is 680 ms ahead of node 2";
        assert_eq!(skew, (680, expected.to_owned()));
        let near = super::max_clock_skew(&clocks(vec![clock(1, 0, 0), clock(2, 15, 20)]));
        assert_eq!(near.0, 0);
    }
}
