//! The combined report of a suite: every target under every workload, as medians over rounds, showing losses as well as
//! wins.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use chronik_local::contender::Kind;
use chronik_local::kafka;
use chronik_report::{BarChart, Table};

use super::State;
use super::charts::Measure;
use super::definition::Suite;
use super::results::Results;
use crate::error::BenchError;
use crate::model::{BenchResult, Latency};
use crate::output;
use crate::recorder::Tag;
use crate::report::{Section, comparison, threads};
use crate::stats;
use crate::store::{plain, write_json};
use crate::threads::describe_busiest;
use crate::units::{grouped, latency};

/// Two rounds are too few to estimate a spread.
const ROUNDS_FOR_AN_INTERVAL: usize = 3;

/// What is compared, and which way is better.
struct Metric {
    name: &'static str,
    is_more_better: bool,
    of: fn(&BenchResult) -> Option<f64>,
}

const METRICS: [Metric; 5] = [
    Metric {
        name: "msg/s",
        is_more_better: true,
        of: |result| Some(result.throughput.headline_per_second),
    },
    Metric {
        name: "p99",
        is_more_better: false,
        of: |result| Some(result.headline_latency()?.1.p99),
    },
    Metric {
        name: "brokers' CPU s/GB",
        is_more_better: false,
        of: |result| Some(sum(result, |broker| broker.cpu_s_per_gb)).filter(|sum| *sum > 0.0),
    },
    // A shared machine changes speed from minute to minute, but for brokers and client alike.
    Metric {
        name: "brokers' CPU / client's",
        is_more_better: false,
        of: |result| {
            let client = result.generator()?.cpu_s_per_gb?;
            Some(sum(result, |broker| broker.cpu_s_per_gb) / client)
                .filter(|ratio| ratio.is_normal())
        },
    },
    Metric {
        name: "brokers' RSS",
        is_more_better: false,
        of: |result| {
            let bytes = sum(result, |broker| Some(broker.resident_max_bytes));
            (bytes > 0.0).then_some(bytes)
        },
    },
];

/// The content of the report, shared by the Markdown and HTML forms.
struct ReportContent<'a> {
    lead: Vec<String>,
    /// Each with the name of its file.
    charts: Vec<(String, BarChart)>,
    overview: Table,
    sections: Vec<Section<'a>>,
    problems: Vec<String>,
}

/// Writes `report.md`, `report.html`, the bar charts and `figures.json`, and shows the first.
pub(super) fn write(dir: &Path, state: &State, results: &Results) -> Result<(), BenchError> {
    let reported = state.suite.reported()?;
    let charts = state.suite.charts.iter().filter_map(|chart| {
        let file = format!("{}.svg", plain(&chart.name));
        Some((file, chart.fill(state, results)?))
    });
    let content = ReportContent {
        charts: charts.collect(),
        lead: lead(state, results),
        overview: overview(state, results, &reported),
        sections: reported
            .iter()
            .map(|(name, workload)| Section {
                name,
                command: &workload.arguments,
                table: table(state, results, name),
                threads: threads(&rounds_by_target(state, results, name)),
                runs: runs(state, results, name),
            })
            .collect(),
        problems: problems(state, results),
    };
    let markdown = markdown(&state.suite, &content);
    let page = comparison(
        &state.suite.name,
        &content.lead,
        &Vec::from_iter(content.charts.iter().map(|(_, chart)| chart)),
        &content.overview,
        &content.sections,
        &content.problems,
    );

    for (name, text) in [("report.md", &markdown), ("report.html", &page)] {
        let path = dir.join(name);
        fs::write(&path, text).map_err(BenchError::file("write", &path))?;
    }

    for (file, chart) in &content.charts {
        let path = dir.join(file);
        fs::write(&path, chart.render()).map_err(BenchError::file("write", &path))?;
    }

    write_json(
        &dir.join("figures.json"),
        &figures(state, results, &reported),
    )?;
    output::line(&markdown);
    output::line(&format!("wrote {}", dir.join("report.html").display()));
    Ok(())
}

fn markdown(suite: &Suite, content: &ReportContent<'_>) -> String {
    let mut text = format!("# {}\n\n", suite.name);
    for paragraph in &content.lead {
        let _ = writeln!(text, "{paragraph}\n");
    }
    for (file, chart) in &content.charts {
        let _ = writeln!(text, "![{}]({file})\n", chart.title);
    }
    if !content.overview.is_empty() {
        let _ = writeln!(text, "{}", content.overview.markdown());
    }

    for section in &content.sections {
        let _ = writeln!(
            text,
            "## {}\n\n`{}`\n\n{}",
            section.name,
            section.command,
            section.table.markdown()
        );
        if !section.threads.is_empty() {
            let _ = writeln!(text, "{}", section.threads.markdown());
        }
    }

    if content.problems.is_empty() {
        text.push_str("No audit failed and no integrity violation was found.\n");
    } else {
        text.push_str("## Invalid or failed runs\n\n");
    }

    for problem in &content.problems {
        let _ = writeln!(text, "- {problem}");
    }
    text
}

fn problems(state: &State, results: &Results) -> Vec<String> {
    let failures = state.failures.iter();
    let failures = failures.map(|(name, reason)| format!("{name}: could not run: {reason}"));
    results.problems().into_iter().chain(failures).collect()
}

fn lead(state: &State, results: &Results) -> Vec<String> {
    let mut facts = vec![format!("Started {}", state.started_utc)];
    facts.extend(state.commit.iter().map(|commit| format!("commit {commit}")));
    if let Some(first) = results.any() {
        let machine = &first.fingerprint;
        facts.push(format!(
            "{}, {} cores, Linux {}",
            machine.cpu, machine.cores, machine.kernel
        ));
        if !first.tool.librdkafka.is_empty() {
            facts.push(format!("librdkafka {}", first.tool.librdkafka));
        }
    }

    facts.extend(
        results
            .max_steal()
            .map(|share| format!("CPU steal up to {:.0} %", share * 100.0)),
    );

    if state
        .suite
        .targets
        .iter()
        .any(|target| target.kind == Some(Kind::Kafka))
    {
        facts.push(format!("Apache Kafka {}", kafka::VERSION));
    }

    let scale = match state.scale {
        1.0 => String::new(),
        scale => format!(" Windows are scaled by {scale}."),
    };
    let speed = match state.speed {
        1.0 => String::new(),
        speed => format!(" Rates are replayed at {speed} times the speed."),
    };
    let mut lead = vec![
        state.suite.about.clone(),
        format!("{}.{scale}{speed}", facts.join("; ")),
        format!(
            "Medians over {} rounds. CPU, memory and disk figures are sums over all brokers; a GB is 10^9 payload bytes. The busiest thread is the one with the largest share of its broker's CPU time in any round.",
            state.rounds
        ),
    ];

    let starts = state.startup_s.iter();
    let starts: Vec<String> = starts
        .map(|(target, seconds)| format!("{target} {:.2} s", stats::median(seconds)))
        .collect();
    if !starts.is_empty() {
        lead.push(format!(
            "Startup until all nodes are ready: {}.",
            starts.join(", ")
        ));
    }

    lead
}

/// The medians that `cargo xtask regress` follows from run to run.
fn figures(
    state: &State,
    results: &Results,
    reported: &[(String, &super::definition::Workload)],
) -> BTreeMap<String, f64> {
    let mut figures = BTreeMap::new();
    for (workload, _) in reported {
        for target in &state.suite.targets {
            let rounds = results.of(workload, &target.name, state.rounds);
            let rates = rounds
                .iter()
                .map(|result| result.throughput.headline_per_second);
            let name = |unit: &str| format!("{workload}, {}, {unit}", target.name);
            figures.insert(name("per second"), stats::median(&Vec::from_iter(rates)));
            figures.insert(name("p99 ms"), Measure::P99.median(&rounds) / 1e3);
        }
    }

    figures.retain(|_, value| value.is_finite());
    figures
}

fn overview(
    state: &State,
    results: &Results,
    reported: &[(String, &super::definition::Workload)],
) -> Table {
    let [rate, p99, cpu, relative_cpu, memory] = METRICS.map(|metric| metric.name);
    let mut table = Table::new(["ratios", "", rate, p99, cpu, relative_cpu, memory]);
    for (workload, _) in reported {
        for [target, base] in state.suite.ratios() {
            let base_results = results.of(workload, &base, state.rounds);
            let results = results.of(workload, &target, state.rounds);
            if base_results.is_empty() || results.is_empty() {
                continue;
            }
            let [rate, p99, cpu, relative_cpu, memory] =
                METRICS.map(|metric| metric.ratio(&base_results, &results));
            let who = format!("{target} over {base}");
            table.row([workload.clone(), who, rate, p99, cpu, relative_cpu, memory]);
        }
    }

    table
}

impl Metric {
    fn ratio(&self, base: &[&BenchResult], results: &[&BenchResult]) -> String {
        let values = |results: &[&BenchResult]| -> Vec<f64> {
            results
                .iter()
                .filter_map(|result| (self.of)(result))
                .collect()
        };
        let base = values(base);
        let values = values(results);
        if base.is_empty() || values.is_empty() {
            return "-".to_owned();
        }

        let ratio = stats::typical_ratio(&base, &values);
        if !ratio.value.is_finite() {
            return "-".to_owned();
        }
        if base.len().min(values.len()) < ROUNDS_FOR_AN_INTERVAL {
            return format!("{:.2}", ratio.value);
        }

        let word = match (
            ratio.excludes(1.0),
            (ratio.value > 1.0) == self.is_more_better,
        ) {
            (false, _) => "even",
            (true, true) => "better",
            (true, false) => "WORSE",
        };

        format!(
            "{:.2} [{:.2}, {:.2}] {word}",
            ratio.value, ratio.low, ratio.high
        )
    }
}

fn table(state: &State, results: &Results, workload: &str) -> Table {
    let mut table = Table::new([
        "target",
        "rounds",
        "msg/s",
        "read msg/s",
        "MB/s",
        "p50",
        "p99",
        "p99.9",
        "max",
        "cores",
        "CPU s/GB",
        "client CPU s/GB",
        "RSS MB",
        "disk MB/s",
        "disk / payload",
        "fsyncs/GB",
        "busiest thread",
        "failed",
    ]);

    let mut commits = Vec::new();
    for target in &state.suite.targets {
        let results = results.of(workload, &target.name, state.rounds);
        if results.is_empty() {
            continue;
        }

        let median = |of: &dyn Fn(&BenchResult) -> Option<f64>| {
            let values: Vec<f64> = results.iter().filter_map(|result| of(result)).collect();
            stats::median(&values)
        };
        let timed = |of: fn(&Latency) -> f64| {
            latency(median(&|result| {
                result.headline_latency().map(|(_, found)| of(found))
            }))
        };
        let number = |value: f64| {
            if value.is_finite() && value > 0.0 {
                format!("{value:.2}")
            } else {
                "-".to_owned()
            }
        };

        let resident =
            median(&|result| Some(sum(result, |broker| Some(broker.resident_max_bytes)) / 1e6));
        let resident = (resident > 0.0).then_some(resident);
        let commit = |of: fn(&Latency) -> f64| {
            median(&|result| result.latency_us.by_tag.get(&Tag::Commit.name()).map(of))
        };
        commits.push((
            Measure::Commits.median(&results),
            commit(|found| found.p50),
            commit(|found| found.p99),
        ));

        let failed: u64 = results.iter().map(|result| result.errors.failed).sum();
        table.row([
            target.name.clone(),
            results.len().to_string(),
            grouped(median(&|result| Some(result.throughput.msgs_per_second))),
            grouped(median(&|result| {
                Some(result.throughput.consumed_msgs_per_second)
            })),
            number(Measure::Megabytes.median(&results)),
            timed(|found| found.p50),
            timed(|found| found.p99),
            timed(|found| found.p999),
            timed(|found| found.max),
            number(median(&|result| {
                Some(sum(result, |broker| Some(broker.cores_used)))
            })),
            number(median(&|result| {
                Some(sum(result, |broker| broker.cpu_s_per_gb))
            })),
            number(median(&|result| result.generator()?.cpu_s_per_gb)),
            resident.map_or("-".to_owned(), grouped),
            number(median(&|result| {
                Some(sum(result, |broker| broker.disk_written_mb_per_second))
            })),
            number(median(&|result| {
                let disk = sum(result, |broker| broker.disk_written_mb_per_second);
                Some(disk / result.throughput.payload_mb_per_second)
            })),
            grouped(median(&|result| {
                Some(sum(result, |broker| broker.syncs_per_gb)).filter(|sum| *sum > 0.0)
            })),
            describe_busiest(results.iter().flat_map(|result| result.thread_costs())),
            failed.to_string(),
        ]);
    }

    if commits.iter().any(|row| row.0 > 0.0) {
        table.column("commits/s", commits.iter().map(|row| grouped(row.0)));
        table.column("commit p50", commits.iter().map(|row| latency(row.1)));
        table.column("commit p99", commits.iter().map(|row| latency(row.2)));
    }
    table
}

fn rounds_by_target<'a>(
    state: &State,
    results: &'a Results,
    workload: &str,
) -> Vec<Vec<&'a BenchResult>> {
    let targets = state.suite.targets.iter();
    targets
        .map(|target| results.of(workload, &target.name, state.rounds))
        .collect()
}

fn runs(state: &State, results: &Results, workload: &str) -> Vec<crate::report::RunData> {
    let targets = state.suite.targets.iter();
    targets
        .filter_map(|target| results.median_run(workload, &target.name, state.rounds))
        .collect()
}

fn sum(result: &BenchResult, of: fn(&crate::model::Resource) -> Option<f64>) -> f64 {
    result.brokers().filter_map(of).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(rates: [f64; 3]) -> Vec<BenchResult> {
        rates
            .map(|rate| {
                let mut result = BenchResult::default();
                result.throughput.headline_per_second = rate;
                result
            })
            .to_vec()
    }

    #[test]
    fn ratios_are_labelled_better_worse_or_even() {
        let slow = results([99.0, 100.0, 101.0]);
        let fast = results([198.0, 200.0, 202.0]);
        let slow: Vec<&BenchResult> = slow.iter().collect();
        let fast: Vec<&BenchResult> = fast.iter().collect();
        let rate = &METRICS[0];
        assert!(rate.ratio(&slow, &fast).starts_with("2.00 ["));
        assert!(rate.ratio(&slow, &fast).ends_with("better"));
        assert!(rate.ratio(&fast, &slow).ends_with("WORSE"));
        assert!(rate.ratio(&fast, &fast).ends_with("even"));
        assert_eq!(METRICS[1].ratio(&slow, &fast), "-");
        assert_eq!(rate.ratio(&slow[..1], &fast[..1]), "2.00");
    }
}
