//! `chronikctl check`: one line and one of four exit codes, as monitoring systems expect.

use std::fmt;
use std::time::Duration;

use chronik_admin::client::Client;
use chronik_admin::v1::ClockRequest;
use schemars::JsonSchema;
use serde::Serialize;

use super::CommandOutput;
use crate::args;
use crate::cluster::{Cluster, Poller, Want, groups, lost_quorum};
use crate::diagnosis::MAX_LAG_MS;
use crate::diagnosis::groups::find_undecided;
use crate::diagnosis::measure::{Measurement, Metric, Value, measure, measure_clocks, parts};
use crate::exit::{Failure, Verdict};
use crate::output::{Format, Printer, Report, Tone, print};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The metric to check
    metric: Metric,
    /// Warning threshold, inclusive; by default any non-zero value, for disk 80, lag 5s, clock 500ms, for groups none
    #[arg(long, value_name = "VALUE", value_parser = Threshold::parse)]
    warn: Option<Threshold>,
    /// Critical threshold, inclusive; by default any non-zero value, for disk 90, lag 30s, clock 1s, for groups none
    #[arg(long, value_name = "VALUE", value_parser = Threshold::parse)]
    crit: Option<Threshold>,
    /// Watch for up to this long while there is no verdict on a consumer group that is behind
    #[arg(long = "for", value_name = "TIME", default_value = "100s", value_parser = args::duration)]
    duration: Duration,
    /// Print metrics for Prometheus's textfile collector instead of a line for Nagios
    #[arg(long)]
    prometheus: bool,
}

#[derive(Clone, Copy, Debug)]
enum Threshold {
    Number(u64),
    Millis(u64),
}

/// The name of this subcommand.
pub(crate) const NAME: &str = "check";

/// The measured value and the resulting status.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Check {
    metric: Metric,
    status: Status,
    /// This and the thresholds are milliseconds for lag and clock.
    value: Option<u64>,
    warn: Option<u64>,
    crit: Option<u64>,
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

pub(crate) async fn run(session: &Session, args: &Args) -> Result<CommandOutput, Failure> {
    let check = evaluate(session, args).await;
    let mut report = report(&check.0, &check.1);
    if args.prometheus {
        report.headlines = exposition(&check.1);
    }
    Ok(report.into())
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
    if let Err(message) = check_units(args) {
        return (String::new(), unknown(args, message));
    }
    if let Some(warn) = warn
        && let Some(crit) = crit
        && warn > crit
    {
        let message = format!("--warn {warn} is above --crit {crit}");
        return (String::new(), unknown(args, message));
    }

    let (cluster_id, measurement) = match Box::pin(take_measurement(session, args)).await {
        Ok(measured) => measured,
        Err(failure) => {
            let failure = lost_quorum::explain_failure(session, failure).await;
            return (String::new(), unknown(args, failure.error.message));
        }
    };

    let verdict = measurement.verdict;
    let status = match measurement.value {
        _ if verdict.is_some_and(|verdict| verdict.is_problem()) => Status::Critical,
        Value::Number(value) if crit.is_some_and(|crit| value >= crit) => Status::Critical,
        _ if verdict.is_some_and(|verdict| verdict.needs_attention()) => Status::Warning,
        Value::Number(value) if warn.is_some_and(|warn| value >= warn) => Status::Warning,
        Value::TooHigh => Status::Warning,
        Value::Number(_) | Value::Normal if measurement.gap.is_none() => Status::Ok,
        _ => Status::Unknown,
    };
    let value = match measurement.value {
        // A chart of this value must not show zero for what could not be counted.
        Value::Number(0) if status == Status::Unknown => None,
        Value::Number(value) => Some(value),
        _ => None,
    };
    let message = match measurement.gap {
        Some(gap) => format!("{}; {gap}", measurement.message),
        None => measurement.message,
    };

    let check = Check {
        metric: args.metric,
        status,
        value,
        warn,
        crit,
        message,
    };
    (cluster_id, check)
}

fn check_units(args: &Args) -> Result<(), String> {
    for threshold in [args.warn, args.crit].into_iter().flatten() {
        match (args.metric, threshold) {
            (Metric::Lag, Threshold::Number(_)) => {
                return Err("the thresholds of replica lag are times, such as 5s; for consumer lag, use `check groups`".to_owned());
            }
            (Metric::Lag | Metric::Clock, _) | (_, Threshold::Number(_)) => {}
            (metric, Threshold::Millis(_)) => {
                return Err(format!(
                    "the thresholds of {} are numbers, not times",
                    metric.name()
                ));
            }
        }
    }
    Ok(())
}

fn thresholds(args: &Args) -> (Option<u64>, Option<u64>) {
    let warn = args.warn.map(Threshold::value);
    let crit = args.crit.map(Threshold::value);
    let (default_warn, default_crit) = match args.metric {
        Metric::Disk => (80, 90),
        Metric::Lag => (MAX_LAG_MS, 30_000),
        // No number of records is too many for every group, so the verdicts decide.
        Metric::Groups => return (warn, crit),
        Metric::Clock => (500, 1_000),
        Metric::Raft
        | Metric::Partitions
        | Metric::Nodes
        | Metric::Leaderless
        | Metric::UnderReplicated => (1, 1),
    };

    let crit = crit.unwrap_or(default_crit.max(warn.unwrap_or(0)));
    (Some(warn.unwrap_or(default_warn.min(crit))), Some(crit))
}

/// Returns the cluster's id with the measurement.
async fn take_measurement(
    session: &Session,
    args: &Args,
) -> Result<(String, Measurement), Failure> {
    let metric = args.metric;
    let mut poller = Poller::new(session);
    let has_admin = poller.uses_admin().await?;
    if has_admin && matches!(metric, Metric::Clock) {
        let call = |client: Client| async move {
            let node = client.node();
            client.with_timeout(node.clock(ClockRequest {})).await
        };
        let (_, clocks) = session.query(call).await?;
        session.check_cluster(&clocks.cluster_id)?;
        let measurement = measure_clocks(&clocks);
        return Ok((clocks.cluster_id, measurement));
    }

    let want = Want::of(parts(metric, has_admin));
    poller.refresh(&want).await?;
    if matches!(metric, Metric::Groups) {
        groups::watch(&mut poller, &want, args.duration, find_open_question).await?;
    }

    let cluster = poller.cluster();
    Ok((cluster.id.clone(), measure(cluster, metric)))
}

/// Once a group has a problem, no other can make the result worse.
fn find_open_question(cluster: &Cluster) -> Option<String> {
    if cluster
        .groups
        .rows
        .iter()
        .any(|row| row.status().is_problem())
    {
        return None;
    }
    let undecided = find_undecided(cluster)?;
    Some(format!("consumer group {}", undecided.group))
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
        let [warn, crit] = [check.warn, check.crit]
            .map(|limit| limit.map_or_else(String::new, |limit| limit.to_string()));
        format!(" | {name}={value};{warn};{crit}")
    });
    // To Nagios, a bar in the name of a group would begin the performance data.
    let message = check.message.replace('|', r"\u007c");
    let line = format!("CHRONIK {} - {message}{data}", check.status);
    report.headlines.push((tone, line));
    report.verdict = Verdict::Monitor(check.status.code());
    report
}

impl Threshold {
    fn parse(text: &str) -> Result<Threshold, String> {
        if let Some(number) = args::integer(text) {
            return Ok(Threshold::Number(number));
        }
        let time = args::duration(text)
            .map_err(|_| "expected a number, or a time such as 5s".to_owned())?;
        Ok(Threshold::Millis(
            u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
        ))
    }

    fn value(self) -> u64 {
        match self {
            Threshold::Number(value) | Threshold::Millis(value) => value,
        }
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
