//! Counters and histograms by node and operation, and their text for Prometheus. Their size does not grow with time.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::time::Duration;

use hdrhistogram::Histogram;

use super::link::ProbeError;

const BUCKETS_MS: [u64; 13] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];
const MAX_LATENCY_US: u64 = 3_600_000_000;
const NODE_OPERATIONS: [Operation; 4] = [
    Operation::Produce,
    Operation::EndToEnd,
    Operation::Commit,
    Operation::Metadata,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    Setup,
    Produce,
    EndToEnd,
    Commit,
    Metadata,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Labels {
    /// `None` for the setup, and while a partition or a group has never had a leader or a coordinator.
    pub(crate) node: Option<i32>,
    pub(crate) operation: Operation,
}

pub(crate) struct Series {
    pub(crate) attempts: u64,
    pub(crate) failures: u64,
    pub(crate) last_error: Option<String>,
    /// Of the attempts that succeeded.
    pub(crate) latency_us: Histogram<u64>,
    latency_sum_s: f64,
}

#[derive(Default)]
pub(crate) struct Metrics {
    series: BTreeMap<Labels, Series>,
    /// By the node that acknowledged the records.
    lost_records: BTreeMap<i32, u64>,
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Setup => "setup",
            Self::Produce => "produce",
            Self::EndToEnd => "end_to_end",
            Self::Commit => "commit",
            Self::Metadata => "metadata",
        }
    }
}

impl Labels {
    pub(super) fn new(node: Option<i32>, operation: Operation) -> Self {
        Self { node, operation }
    }

    pub(crate) fn node_name(self) -> String {
        self.node.map_or("none".to_owned(), |node| node.to_string())
    }

    fn encode(self) -> String {
        format!(
            r#"node="{}",operation="{}""#,
            self.node_name(),
            self.operation.name()
        )
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "node {node}: {}", self.operation.name()),
            None => f.write_str(self.operation.name()),
        }
    }
}

impl Default for Series {
    fn default() -> Self {
        Self {
            attempts: 0,
            failures: 0,
            last_error: None,
            latency_us: Histogram::new_with_max(MAX_LATENCY_US, 2).expect("valid bounds"),
            latency_sum_s: 0.0,
        }
    }
}

impl Metrics {
    /// Drops the series of removed nodes. Those of new nodes begin at zero, or Prometheus would miss their first increase.
    pub(super) fn set_nodes(&mut self, nodes: &[i32]) {
        self.series
            .retain(|labels, _| labels.node.is_none_or(|node| nodes.contains(&node)));
        self.lost_records
            .retain(|node, count| *count > 0 || nodes.contains(node));

        for node in nodes {
            self.lost_records.entry(*node).or_default();
            for operation in NODE_OPERATIONS {
                self.series
                    .entry(Labels::new(Some(*node), operation))
                    .or_default();
            }
        }
    }

    /// Records `count` attempts with the same outcome.
    pub(super) fn record(
        &mut self,
        mut labels: Labels,
        latency: &Result<Duration, ProbeError>,
        count: u64,
    ) {
        // A partition may stay without a leader after its last one was removed. Its failures must not vanish.
        if !self.series.contains_key(&labels) {
            labels.node = None;
        }

        let series = self.series.entry(labels).or_default();
        series.attempts += count;
        match latency {
            Ok(latency) => {
                series
                    .latency_us
                    .saturating_record_n(latency.as_micros() as u64, count);
                series.latency_sum_s += latency.as_secs_f64() * count as f64;
            }
            Err(error) => {
                series.failures += count;
                series.last_error = Some(error.to_string().replace(char::is_control, " "));
            }
        }
    }

    pub(super) fn record_loss(&mut self, node: i32, count: u64) {
        *self.lost_records.entry(node).or_default() += count;
    }

    /// Returns the series that have at least one attempt.
    pub(crate) fn attempted(&self) -> impl Iterator<Item = (&Labels, &Series)> {
        self.series.iter().filter(|(_, series)| series.attempts > 0)
    }

    pub(crate) fn count_lost_records(&self) -> u64 {
        self.lost_records.values().sum()
    }

    pub(super) fn encode(
        &self,
        text: &mut String,
        led_partitions: &BTreeMap<i32, usize>,
    ) -> fmt::Result {
        let name = "chronik_canary_attempts_total";
        write_header(text, name, "counter", "Attempts that were due.")?;
        for (labels, series) in &self.series {
            writeln!(text, "{name}{{{}}} {}", labels.encode(), series.attempts)?;
        }

        let name = "chronik_canary_failures_total";
        write_header(
            text,
            name,
            "counter",
            "Attempts that did not succeed within the timeout.",
        )?;
        for (labels, series) in &self.series {
            writeln!(text, "{name}{{{}}} {}", labels.encode(), series.failures)?;
        }

        let name = "chronik_canary_lost_records_total";
        write_header(
            text,
            name,
            "counter",
            "Records that the node acknowledged and the log no longer has.",
        )?;
        for (node, count) in &self.lost_records {
            writeln!(text, r#"{name}{{node="{node}"}} {count}"#)?;
        }

        let name = "chronik_canary_led_partitions";
        write_header(
            text,
            name,
            "gauge",
            "Partitions of the canary's topic that the node leads.",
        )?;
        for (node, count) in led_partitions {
            writeln!(text, r#"{name}{{node="{node}"}} {count}"#)?;
        }

        let name = "chronik_canary_latency_seconds";
        write_header(
            text,
            name,
            "histogram",
            "Latency of successful attempts, including retries.",
        )?;
        for (labels, series) in &self.series {
            if labels.operation != Operation::Setup {
                write_histogram(text, name, &labels.encode(), series)?;
            }
        }
        Ok(())
    }
}

fn write_header(text: &mut String, name: &str, kind: &str, help: &str) -> fmt::Result {
    writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}")
}

fn write_histogram(text: &mut String, name: &str, labels: &str, series: &Series) -> fmt::Result {
    for bound_ms in BUCKETS_MS {
        let count = series.latency_us.count_between(0, bound_ms * 1000);
        let bound = bound_ms as f64 / 1e3;
        writeln!(text, r#"{name}_bucket{{{labels},le="{bound}"}} {count}"#)?;
    }

    let count = series.latency_us.len();
    writeln!(text, r#"{name}_bucket{{{labels},le="+Inf"}} {count}"#)?;
    writeln!(text, "{name}_sum{{{labels}}} {}", series.latency_sum_s)?;
    writeln!(text, "{name}_count{{{labels}}} {count}")
}
