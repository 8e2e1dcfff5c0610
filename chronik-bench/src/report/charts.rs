//! Which charts a report has, and how their lines are told apart.
//!
//! One result: a colour for each line. Several results over each other: a colour for each result, a dash for each kind of
//! line, fewer of them, and the brokers of a cluster added up.

use std::collections::BTreeMap;

use chronik_report::{Chart, Series, format_short};

use super::RunData;
use crate::collect::{Row, RowLatency};
use crate::sampling::{GENERATOR, HostRow};
use crate::units;

const SECONDS: &str = "seconds since the start of the load";
/// Extracts a count from a row.
type CountOf = fn(&Row) -> u64;
/// Extracts a percentile from the latencies of a row.
type PercentileOf = fn(&RowLatency) -> f64;
const PERCENTILES: [(&str, PercentileOf); 4] = [
    ("p50", |found| found.p50),
    ("p99", |found| found.p99),
    ("p99.9", |found| found.p999),
    ("max", |found| found.max),
];
/// Number of these percentiles that are drawn when results are overlaid.
const PERCENTILES_OVERLAID: usize = 2;
const CLUSTER: &str = "brokers";

/// Lines of several results in one chart.
struct Lines<'a> {
    runs: &'a [&'a RunData],
    series: Vec<Series>,
}

/// All charts about these results.
pub(super) fn all(runs: &[&RunData]) -> Vec<Chart> {
    let mut charts = core(runs);
    charts.push(resource(runs, "Resident memory", "MB", |_, last| {
        Some(last.resident_bytes? / 1e6)
    }));
    charts.push(resource(runs, "Written to disk", "MB/s", |first, last| {
        let bytes = last.disk_written_bytes? - first.disk_written_bytes?;
        Some(bytes / (last.at_s - first.at_s) / 1e6)
    }));
    charts
}

/// The four charts that compare loads: throughput, latency per second, overall percentiles, and CPU usage.
pub(super) fn core(runs: &[&RunData]) -> Vec<Chart> {
    vec![
        throughput(runs),
        latency(runs),
        percentiles(runs),
        resource(runs, "CPU", "cores", |first, last| {
            let seconds = last.cpu_seconds? - first.cpu_seconds?;
            Some(seconds / (last.at_s - first.at_s))
        }),
    ]
}

impl<'a> Lines<'a> {
    fn new(runs: &'a [&'a RunData]) -> Self {
        Self {
            runs,
            series: Vec::new(),
        }
    }

    fn are_overlaid(&self) -> bool {
        self.runs.len() > 1
    }

    /// Adds the line of this kind of one result, unless it is empty.
    fn add(&mut self, data: usize, kind: usize, name: &str, points: Vec<(f64, f64)>) {
        if points.is_empty() {
            return;
        }

        let (name, colour, dash) = if self.are_overlaid() {
            (format!("{} {name}", self.runs[data].label()), data, kind)
        } else {
            (name.to_owned(), kind, 0)
        };

        self.series.push(Series {
            name,
            points,
            colour,
            dash,
        });
    }

    fn over_time(self, title: &str, y_label: &str) -> Chart {
        Chart {
            title: title.to_owned(),
            x_label: SECONDS.to_owned(),
            y_label: y_label.to_owned(),
            is_log_y: false,
            y_text: format_short,
            x_ticks: Vec::new(),
            highlight: highlight(self.runs),
            series: self.series,
        }
    }
}

fn throughput(runs: &[&RunData]) -> Chart {
    let kinds: [(&str, CountOf); 3] = [
        ("acknowledged", |row| row.acked),
        ("consumed", |row| row.consumed),
        ("failed", |row| row.failed),
    ];
    let mut lines = Lines::new(runs);
    for (number, data) in runs.iter().enumerate() {
        for (kind, (name, of)) in kinds.iter().enumerate() {
            if data.rows.iter().all(|row| of(row) == 0) {
                continue;
            }
            let points = data
                .rows
                .iter()
                .map(|row| (middle(row), of(row) as f64))
                .collect();
            lines.add(number, kind, name, points);
        }
    }

    lines.over_time("Throughput", "messages per second")
}

fn latency(runs: &[&RunData]) -> Chart {
    let mut lines = Lines::new(runs);
    let shown = if lines.are_overlaid() {
        &PERCENTILES[..PERCENTILES_OVERLAID]
    } else {
        &PERCENTILES[..]
    };
    let mut tags = Vec::new();
    for (number, data) in runs.iter().enumerate() {
        let Some(tag) = data.result.latency_us.headline.as_deref() else {
            continue;
        };
        tags.push(tag);
        for (kind, (name, of)) in shown.iter().enumerate() {
            let points = data
                .rows
                .iter()
                .filter_map(|row| Some((middle(row), of(row.latency_us.get(tag)?))))
                .collect();
            lines.add(number, kind, name, points);
        }
    }

    tags.dedup();
    let title = format!("Latency of each second ({})", tags.join(", "));
    Chart {
        is_log_y: true,
        y_text: units::latency,
        ..lines.over_time(&title, "")
    }
}

/// The usual axis for percentiles: each tick is ten times rarer.
fn percentiles(runs: &[&RunData]) -> Chart {
    let position = |quantile: f64| -(1.0 - quantile).max(1e-7).log10();
    let mut lines = Lines::new(runs);
    for (number, data) in runs.iter().enumerate() {
        let section = &data.result.latency_us;
        let is_shown =
            |tag: &str| !lines.are_overlaid() || section.headline.as_deref() == Some(tag);
        let shown: Vec<_> = section
            .by_tag
            .iter()
            .filter(|(tag, _)| is_shown(tag))
            .collect();
        for (kind, (tag, found)) in shown.into_iter().enumerate() {
            let points = found
                .curve
                .iter()
                .filter(|(quantile, _)| *quantile < 1.0)
                .map(|(quantile, value)| (position(*quantile), *value))
                .collect();
            lines.add(number, kind, tag, points);
        }
    }

    let ticks = ["0", "90", "99", "99.9", "99.99", "99.999"];
    let ticks = ticks.iter().enumerate();
    Chart {
        title: "Latency by percentile, over the window".into(),
        x_label: "percentile".into(),
        y_label: String::new(),
        is_log_y: true,
        y_text: units::latency,
        x_ticks: ticks
            .map(|(rarity, text)| (rarity as f64, (*text).to_owned()))
            .collect(),
        highlight: None,
        series: lines.series,
    }
}

fn resource(
    runs: &[&RunData],
    title: &str,
    unit: &str,
    of: impl Fn(&HostRow, &HostRow) -> Option<f64>,
) -> Chart {
    let mut lines = Lines::new(runs);
    for (number, data) in runs.iter().enumerate() {
        let mut by_subject = by_subject(&data.hosts, &of);
        if lines.are_overlaid() {
            by_subject = with_brokers_summed(by_subject);
        }
        for (kind, (subject, points)) in by_subject.into_iter().enumerate() {
            lines.add(number, kind, &subject, points);
        }
    }

    lines.over_time(title, unit)
}

/// Returns each process's resource usage between consecutive samples.
fn by_subject(
    rows: &[HostRow],
    of: impl Fn(&HostRow, &HostRow) -> Option<f64>,
) -> BTreeMap<String, Vec<(f64, f64)>> {
    let mut samples: BTreeMap<&str, Vec<&HostRow>> = BTreeMap::new();
    for row in rows {
        samples.entry(&row.subject).or_default().push(row);
    }

    samples
        .into_iter()
        .map(|(subject, samples)| {
            let points = samples
                .windows(2)
                .filter(|pair| pair[1].at_s > pair[0].at_s)
                .filter_map(|pair| Some((pair[1].at_s, of(pair[0], pair[1])?)));
            (subject.to_owned(), points.collect())
        })
        .collect()
}

/// Sums the brokers' series; all processes are sampled together, so their points have the same timestamps.
fn with_brokers_summed(
    by_subject: BTreeMap<String, Vec<(f64, f64)>>,
) -> BTreeMap<String, Vec<(f64, f64)>> {
    let mut kept = BTreeMap::new();
    // Bits of positive numbers sort as the numbers do.
    let mut sums: BTreeMap<u64, f64> = BTreeMap::new();
    for (subject, points) in by_subject {
        if subject == GENERATOR {
            kept.insert(subject, points);
            continue;
        }
        for (at_s, value) in points {
            *sums.entry(at_s.to_bits()).or_default() += value;
        }
    }

    let points = sums
        .into_iter()
        .map(|(bits, sum)| (f64::from_bits(bits), sum));
    kept.insert(CLUSTER.to_owned(), points.collect());
    kept
}

fn middle(row: &Row) -> f64 {
    row.second as f64 + 0.5
}

fn highlight(runs: &[&RunData]) -> Option<(f64, f64)> {
    let time = &runs.first()?.result.time;
    Some((time.warmup_s, time.warmup_s + time.window_s))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::BenchResult;

    fn data(name: &str) -> RunData {
        let host = |at_s: f64, subject: &str, cpu_seconds: f64| HostRow {
            at_s,
            subject: subject.to_owned(),
            cpu_seconds: Some(cpu_seconds),
            ..HostRow::default()
        };

        let samples = [(0.0, 0.0), (1.0, 0.5)];
        let subjects = ["generator", "broker 1", "broker 2"];
        let hosts = samples
            .iter()
            .flat_map(|(at_s, cpu)| subjects.map(|subject| host(*at_s, subject, *cpu)));

        RunData {
            result: BenchResult {
                name: name.to_owned(),
                ..BenchResult::default()
            },
            rows: vec![Row {
                acked: 7,
                ..Row::default()
            }],
            hosts: hosts.collect(),
        }
    }

    fn names(charts: &[Chart]) -> Vec<&str> {
        charts
            .iter()
            .flat_map(|chart| chart.series.iter().map(|series| series.name.as_str()))
            .collect()
    }

    #[test]
    fn one_result_shows_each_broker() {
        let one = data("one");
        let charts = core(&[&one]);
        assert_eq!(
            names(&charts),
            ["acknowledged", "broker 1", "broker 2", "generator"]
        );
    }

    #[test]
    fn overlaid_results_have_a_colour_each_and_their_brokers_summed() {
        let one = data("one");
        let other = data("other");
        let charts = core(&[&one, &other]);
        let processor = charts.last().unwrap();
        let brokers = &processor.series[0];
        assert_eq!(brokers.name, "one brokers");
        assert_eq!(brokers.points, [(1.0, 1.0)]);

        let colours: Vec<usize> = processor
            .series
            .iter()
            .map(|series| series.colour)
            .collect();
        assert_eq!(colours, [0, 0, 1, 1]);
    }
}
