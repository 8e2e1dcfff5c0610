//! Runs a load with Kafka's own ProducerPerformance or ConsumerPerformance, so that a comparison does not depend on
//! our load generator.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::cpu_steal::CpuTimes;
use chronik_local::kafka;
use tempfile::NamedTempFile;

use crate::cli::{Mode, OutputArguments};
use crate::clock::{utc_ms, wall_now};
use crate::commands::run::FinishedRun;
use crate::error::BenchError;
use crate::model::{BenchResult, Latency, SCHEMA};
use crate::plan::Plan;
use crate::sampling::{GENERATOR, HostRow, Subjects};
use crate::signals::Signals;
use crate::topic::Cluster;
use crate::{fingerprint, report, safety, store, summary};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SAMPLE_INTERVAL_S: f64 = 0.25;
/// How long the consumer waits for the next record before it gives up.
const CONSUME_TIMEOUT_MS: &str = "30000";

/// The summary that a tool prints.
#[derive(Debug, PartialEq)]
struct ToolSummary {
    records: u64,
    records_per_second: f64,
    /// Only the producer reports latency.
    latency_us: Option<Latency>,
}

/// Produces `plan.messages` records, or consumes the whole topic, and stores the result like that of any other load.
pub(super) fn run(
    plan: &Plan,
    output: &OutputArguments,
    software: &str,
    signals: &Signals,
) -> Result<FinishedRun, BenchError> {
    let cluster = Cluster::connect(&plan.bootstrap, &plan.client)?;
    let topics = safety::prepare_load(plan, &cluster, signals)?;
    let stored = || Ok::<_, BenchError>(cluster.end_offsets(&topics)?.values().sum::<i64>() as u64);
    let is_consumer = plan.mode == Mode::Consume;
    let stored_before = stored()?;
    let requested = if is_consumer {
        stored_before
    } else {
        plan.messages.unwrap_or_default()
    };
    let subjects = Subjects::new(plan, &cluster.brokers()?)?;
    let started = wall_now();
    let dir = store::create_dir(&output.out, &output.name, started)?;
    let mut tool = command(plan, requested, &dir)?;
    let credentials = write_credentials(plan)?;
    tool.arg("--command-config").arg(credentials.path());
    let cpu_before = CpuTimes::now();
    let (text, hosts) = execute(&mut tool, &subjects, &dir, signals)?;
    let found = if is_consumer {
        parse_consumer(&text)
    } else {
        parse_producer(&text)
    };
    let found = found
        .filter(|found| found.records > 0)
        .ok_or_else(|| tool_failed("reported no records", &dir))?;

    let mut result = BenchResult {
        schema: SCHEMA.to_owned(),
        name: output.name.clone(),
        complete: true,
        argv: tool
            .get_args()
            .map(|argument| argument.to_string_lossy().into_owned())
            .collect(),
        fingerprint: fingerprint::of_this_machine(subjects.are_local()),
        ..BenchResult::default()
    };
    result.time.started_utc = utc_ms(started);
    if let Some(before) = cpu_before
        && let Some(now) = CpuTimes::now()
    {
        result.time.processors_taken = now.steal_since(before);
    }
    result.target.bootstrap.clone_from(&plan.bootstrap);
    result.target.software = Some(software.to_owned());
    result.target.topics = 1;
    result.target.partitions = topics[0].partitions;
    result.target.replication_factor = topics[0].replication_factor;
    result.workload.mode = summary::mode_name(plan.mode).to_owned();
    result.workload.load_loop = "closed".to_owned();
    result.workload.message_bytes_mean = plan.size.mean_bytes();
    result.integrity.level = "counts".to_owned();
    let (expected, actual) = if is_consumer {
        (requested, found.records)
    } else {
        let growth = stored()?.saturating_sub(stored_before);
        result.errors.failed = requested.saturating_sub(found.records);
        result.integrity.acked = found.records;
        result.integrity.offset_growth = Some(growth);
        (found.records, growth)
    };
    if actual < expected {
        result.integrity.violations.push(format!(
            "only {actual} of {expected} acknowledged records were found"
        ));
    }
    set_measurements(&mut result, found, &hosts);
    let (exit, reasons) = result.problems();
    (result.verdict.exit, result.verdict.code) = (Some(exit), exit.code());
    result.verdict.reasons = reasons;
    store::write_result(&dir.join("result.json"), &result)?;
    store::write_lines(&dir.join("hosts.ndjson"), &hosts)?;
    report::write(&dir, &[])?;
    Ok(FinishedRun { result, dir })
}

/// Writes the TLS and SASL settings for Java to a private file outside the results.
fn write_credentials(plan: &Plan) -> Result<NamedTempFile, BenchError> {
    let text = plan.client.connector()?.credentials().java_properties();
    let text = text.map_err(|wrong| BenchError::Usage(wrong.to_string()))?;
    let write = || {
        let file = NamedTempFile::new()?;
        std::fs::write(&file, text.expose()).map(|()| file)
    };
    write().map_err(BenchError::file("write", "a temporary file"))
}

fn command(plan: &Plan, records: u64, dir: &Path) -> Result<Command, BenchError> {
    let size = plan.size.min_bytes().to_string();
    let group = plan.temporary_name(0);
    let (class, arguments) = match plan.mode {
        Mode::Consume => (
            "ConsumerPerformance",
            vec![
                "--hide-header",
                "--timeout",
                CONSUME_TIMEOUT_MS,
                "--group",
                &group,
            ],
        ),
        _ => (
            "ProducerPerformance",
            vec![
                "--record-size",
                &size,
                "--throughput",
                "-1",
                "--command-property",
                "acks=all",
            ],
        ),
    };
    let mut tool = kafka::tool(dir, &format!("org.apache.kafka.tools.{class}"))?;
    tool.args([
        "--bootstrap-server",
        &plan.bootstrap,
        "--topic",
        &plan.topics[0],
    ])
    .args(["--num-records", &records.to_string()])
    .args(arguments);
    Ok(tool)
}

/// Runs a tool while sampling it and the brokers; returns its output and the samples.
fn execute(
    tool: &mut Command,
    subjects: &Subjects,
    dir: &Path,
    signals: &Signals,
) -> Result<(String, Vec<HostRow>), BenchError> {
    let path = dir.join("tool.log");
    let log = File::create(&path).map_err(BenchError::file("create", &path))?;
    let stderr = log.try_clone().map_err(BenchError::file("open", &path))?;
    let spawned = tool.stdin(Stdio::null()).stdout(log).stderr(stderr).spawn();
    let mut child = spawned.map_err(BenchError::file("run", "java"))?;
    let begin = Instant::now();
    let mut hosts = Vec::new();
    let mut next_sample_s = 0.0;
    let status = loop {
        let status = child
            .try_wait()
            .map_err(BenchError::file("wait for", "java"))?;
        if signals.is_over() {
            // Ctrl-C reaches the tool too, so it may have exited already.
            let _ = child.kill();
            let _ = child.wait();
            return Err(BenchError::Interrupted);
        }

        let at_s = begin.elapsed().as_secs_f64();
        if at_s >= next_sample_s || status.is_some() {
            next_sample_s = at_s + SAMPLE_INTERVAL_S;
            hosts.extend(subjects.sample(at_s, child.id(), true));
        }

        match status {
            Some(status) => break status,
            None => thread::sleep(POLL_INTERVAL),
        }
    };

    if !status.success() {
        return Err(tool_failed(&format!("failed ({status})"), dir));
    }
    let text = fs::read_to_string(&path).map_err(BenchError::file("read", &path))?;
    Ok((text, hosts))
}

fn tool_failed(problem: &str, dir: &Path) -> BenchError {
    BenchError::CouldNotRun(format!(
        "Kafka's tool {problem}; see {}/tool.log",
        dir.display()
    ))
}

fn set_measurements(result: &mut BenchResult, found: ToolSummary, hosts: &[HostRow]) {
    let rate = found.records_per_second;
    let megabytes = rate * result.workload.message_bytes_mean / 1e6;
    let window_s = found.records as f64 / rate;
    result.time.window_s = window_s;
    result.time.window_end = "messages".to_owned();

    let throughput = &mut result.throughput;
    throughput.headline_per_second = rate;
    match found.latency_us {
        Some(latency) => {
            throughput.acked = found.records;
            throughput.msgs_per_second = rate;
            throughput.payload_mb_per_second = megabytes;
            let tag = "ack-service".to_owned();
            result.latency_us.basis = "actual send (reported by ProducerPerformance)".to_owned();
            result.latency_us.headline = Some(tag.clone());
            result.latency_us.by_tag.insert(tag, latency);
        }
        None => {
            throughput.consumed = found.records;
            throughput.consumed_msgs_per_second = rate;
            throughput.consumed_mb_per_second = megabytes;
        }
    }

    // The tool's window excludes the start of its JVM, and the samples do not. Fitting the samples into the window
    // makes a cost per gigabyte the total cost divided by the total bytes.
    let scale = window_s / hosts.last().map_or(window_s, |row| row.at_s);
    let fitted = hosts.iter().map(|row| HostRow {
        at_s: row.at_s * scale,
        ..row.clone()
    });
    result.resources = summary::resources_of(&fitted.collect::<Vec<_>>(), throughput);

    let generators = result
        .resources
        .iter_mut()
        .filter(|resource| resource.subject == GENERATOR);
    generators.for_each(|generator| generator.cores_used *= scale);
}

/// `1000 records sent, 98.7 records/sec (0.1 MB/sec), 3.1 ms avg latency, 5.0 ms max latency, 3 ms 50th, ...`
fn parse_producer(output: &str) -> Option<ToolSummary> {
    let line = output.lines().rfind(|line| line.contains(" ms 99th"))?;
    let number_before = |label: &str| -> Option<f64> {
        let (number, _) = line.split(", ").find_map(|part| part.split_once(label))?;
        number.trim().parse().ok()
    };
    let us = |label: &str| Some(number_before(label)? * 1e3);
    let records = number_before(" records sent")? as u64;

    Some(ToolSummary {
        records,
        records_per_second: number_before(" records/sec")?,
        latency_us: Some(Latency {
            count: records,
            mean: us(" ms avg")?,
            p50: us(" ms 50th")?,
            p95: us(" ms 95th")?,
            p99: us(" ms 99th")?,
            p999: us(" ms 99.9th")?,
            max: us(" ms max")?,
            ..Latency::default()
        }),
    })
}

/// `start, end, MB, MB/s, records, records/s, rebalance ms, fetch ms, fetch MB/s, fetch records/s`
fn parse_consumer(output: &str) -> Option<ToolSummary> {
    output.lines().rev().find_map(|line| {
        let fields: [&str; 10] = line.split(", ").collect::<Vec<_>>().try_into().ok()?;
        Some(ToolSummary {
            records: fields[4].trim().parse().ok()?,
            // Excludes the time to join the consumer group, which depends on a setting, not on throughput.
            records_per_second: fields[9].trim().parse().ok()?,
            latency_us: None,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_producer_summary() {
        let output = "\
12000 records sent, 2399.5 records/sec (2.34 MB/sec), 3.0 ms avg latency, 300.0 ms max latency.
20000 records sent, 4166.66 records/sec (4.07 MB/sec), 12.31 ms avg latency, 301.00 ms max latency, 9 ms 50th, 40 ms 95th, 77 ms 99th, 80 ms 99.9th.
";
        let found = parse_producer(output).unwrap();
        assert_eq!((found.records, found.records_per_second), (20_000, 4166.66));

        let latency = found.latency_us.unwrap();
        assert_eq!(
            [latency.p50, latency.p99, latency.p999, latency.max],
            [9e3, 77e3, 80e3, 301e3]
        );
        assert_eq!(parse_producer("Killed"), None);
    }

    #[test]
    fn parses_the_consumer_summary() {
        let output = "2026-11-21 13:00:00:000, 2026-11-21 13:00:02:000, 95.3, 47.6, 100000, 50000.0, 400, 1600, 59.6, 62500.0\n";
        let found = parse_consumer(output).unwrap();
        assert_eq!(
            (found.records, found.records_per_second),
            (100_000, 62_500.0)
        );
        assert_eq!(parse_consumer("Killed"), None);
    }

    #[test]
    fn cost_per_gigabyte_is_total_cpu_over_total_bytes() {
        let mut result = BenchResult::default();
        result.workload.message_bytes_mean = 1_000.0;
        let found = ToolSummary {
            records: 2_000_000,
            records_per_second: 500_000.0,
            latency_us: None,
        };
        let hosts = [(0.0, 10.0), (7.0, 13.0)].map(|(at_s, cpu_seconds)| HostRow {
            at_s,
            subject: "broker 1".to_owned(),
            cpu_seconds: Some(cpu_seconds),
            ..HostRow::default()
        });
        set_measurements(&mut result, found, &hosts);
        assert!((result.resources[0].cpu_s_per_gb.unwrap() - 1.5).abs() < 1e-9);
    }
}
