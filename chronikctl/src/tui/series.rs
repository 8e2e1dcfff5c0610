//! Metrics over time, computed from successive polls.

use std::collections::{BTreeMap, VecDeque};

use chronik_admin::v1::{LatencyBucket, NodeRow, NodeStatus};

use super::data::Data;
use crate::diagnosis::raft;
use crate::output::bytes;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    BytesIn,
    BytesOut,
    RecordsIn,
    ProduceP99,
    ProduceP50,
    FetchP99,
    FetchP50,
    Cpu,
    Memory,
    Disk,
    Leaders,
    ResponseTime,
    ReplicaLag,
    Leaderless,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Count,
    PerSecond,
    Bytes,
    BytesPerSecond,
    Milliseconds,
    Percent,
}

/// Every series, for the cluster (no node) or one of its nodes. All end at the newest time; an unknown value is NaN.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    times: VecDeque<u64>,
    series: BTreeMap<(Metric, Option<u64>), VecDeque<f64>>,
    /// Each node's status at the previous poll, if it responded.
    previous: BTreeMap<u64, NodeStatus>,
}

/// Number of requests by the bounds of their latency in microseconds.
type Buckets = BTreeMap<(u64, u64), u64>;

/// What one node or all did between two polls.
#[derive(Default)]
struct Traffic {
    bytes_in: u64,
    bytes_out: u64,
    records_in: u64,
    produce: Buckets,
    fetch: Buckets,
}

/// Number of samples kept: an hour at the default interval.
const MAX_SAMPLES: usize = 3600;

impl Metric {
    pub(crate) fn title(self) -> &'static str {
        self.describe().0
    }

    pub(crate) fn unit(self) -> Unit {
        self.describe().1
    }

    fn describe(self) -> (&'static str, Unit) {
        match self {
            Metric::BytesIn => ("throughput in", Unit::BytesPerSecond),
            Metric::BytesOut => ("throughput out", Unit::BytesPerSecond),
            Metric::RecordsIn => ("records in", Unit::PerSecond),
            Metric::ProduceP99 => ("produce latency, p99", Unit::Milliseconds),
            Metric::ProduceP50 => ("produce latency, p50", Unit::Milliseconds),
            Metric::FetchP99 => ("fetch latency, p99", Unit::Milliseconds),
            Metric::FetchP50 => ("fetch latency, p50", Unit::Milliseconds),
            Metric::Cpu => ("CPU", Unit::Percent),
            Metric::Memory => ("memory", Unit::Bytes),
            Metric::Disk => ("disk used", Unit::Percent),
            Metric::Leaders => ("leader count", Unit::Count),
            Metric::ResponseTime => ("admin response time", Unit::Milliseconds),
            Metric::ReplicaLag => ("replica lag, entries", Unit::Count),
            Metric::Leaderless => ("leaderless Raft groups", Unit::Count),
        }
    }
}

impl Unit {
    pub(crate) fn format(self, value: f64) -> String {
        match self {
            _ if value.is_nan() => "-".to_owned(),
            Unit::Count => abbreviate(value),
            Unit::PerSecond => format!("{}/s", abbreviate(value)),
            Unit::Bytes => bytes(value as u64),
            Unit::BytesPerSecond => format!("{}/s", bytes(value as u64)),
            Unit::Percent => format!("{value:.0} %"),
            Unit::Milliseconds if value >= 1000.0 => format!("{:.1} s", value / 1000.0),
            Unit::Milliseconds if value >= 10.0 => format!("{value:.0} ms"),
            Unit::Milliseconds if value >= 1.0 => format!("{value:.1} ms"),
            Unit::Milliseconds => format!("{value:.2} ms"),
        }
    }
}

/// `950`, `12.3k`, `4.5M`.
fn abbreviate(value: f64) -> String {
    match value.abs() {
        ..10_000.0 => format!("{value:.0}"),
        ..1e6 => format!("{:.1}k", value / 1e3),
        ..1e9 => format!("{:.1}M", value / 1e6),
        _ => format!("{:.1}G", value / 1e9),
    }
}

impl History {
    /// Records one poll. A node that is unreachable or has restarted leaves a gap.
    pub(crate) fn record(&mut self, data: &Data) {
        let before_ms = self.times.back().copied().unwrap_or(0);
        let seconds = data.at_ms.saturating_sub(before_ms).max(1) as f64 / 1000.0;
        self.record_gap(data.at_ms);
        let mut previous = std::mem::take(&mut self.previous);
        let mut total: Option<Traffic> = None;
        for row in &data.cluster.nodes {
            let Some(status) = &row.status else { continue };
            self.record_node(row, status);
            self.previous.insert(row.node_id, status.clone());
            let before = previous.remove(&row.node_id);
            let Some(before) = before.filter(|before| before.uptime_ms <= status.uptime_ms) else {
                continue;
            };

            let mut traffic = Traffic::default();
            traffic.add(&before, status);
            total.get_or_insert_default().add(&before, status);
            self.record_traffic(Some(row.node_id), &traffic, seconds);
            if status.cpus > 0 {
                let used = status.cpu_ms.saturating_sub(before.cpu_ms) as f64 / 1000.0;
                let percent = 100.0 * used / seconds / f64::from(status.cpus);
                self.set(Metric::Cpu, Some(row.node_id), percent.min(100.0));
            }
        }

        if let Some(total) = total {
            self.record_traffic(None, &total, seconds);
        }
        let groups = &data.raft.groups;
        let peers = groups
            .iter()
            .filter_map(raft::leader)
            .flat_map(|view| &view.progress);
        let lag = peers.map(|peer| peer.lag_entries).max().unwrap_or(0);
        self.set(Metric::ReplicaLag, None, lag as f64);

        let leaderless = groups.iter().filter(|group| group.leader.is_none());
        self.set(Metric::Leaderless, None, leaderless.count() as f64);
        let is_member = |node: u64| data.node(node).is_some();
        self.series
            .retain(|(_, node), _| node.is_none_or(is_member));
    }

    /// Records a poll that failed.
    pub(crate) fn record_failure(&mut self, at_ms: u64) {
        self.previous.clear();
        self.record_gap(at_ms);
    }

    /// Appends a time at which no value is known yet.
    fn record_gap(&mut self, at_ms: u64) {
        let at_ms = at_ms.max(self.times.back().copied().unwrap_or(0));
        push_bounded(&mut self.times, at_ms, MAX_SAMPLES);
        for series in self.series.values_mut() {
            push_bounded(series, f64::NAN, MAX_SAMPLES);
        }
    }

    fn record_node(&mut self, row: &NodeRow, status: &NodeStatus) {
        let node = Some(row.node_id);
        self.set(Metric::Memory, node, status.resident_bytes as f64);
        self.set(Metric::Leaders, node, status.leaders as f64);
        if let Some(disk) = &status.disk {
            self.set(Metric::Disk, node, disk.used_percent.into());
        }
        if let Some(ms) = row.response_time_ms {
            self.set(Metric::ResponseTime, node, ms as f64);
        }
    }

    fn record_traffic(&mut self, node: Option<u64>, traffic: &Traffic, seconds: f64) {
        for (metric, value) in [
            (Metric::BytesIn, traffic.bytes_in as f64 / seconds),
            (Metric::BytesOut, traffic.bytes_out as f64 / seconds),
            (Metric::RecordsIn, traffic.records_in as f64 / seconds),
            (Metric::ProduceP99, quantile_ms(&traffic.produce, 0.99)),
            (Metric::ProduceP50, quantile_ms(&traffic.produce, 0.5)),
            (Metric::FetchP99, quantile_ms(&traffic.fetch, 0.99)),
            (Metric::FetchP50, quantile_ms(&traffic.fetch, 0.5)),
        ] {
            self.set(metric, node, value);
        }
    }

    fn set(&mut self, metric: Metric, node: Option<u64>, value: f64) {
        let series = self.series.entry((metric, node)).or_default();
        series.pop_back();
        series.push_back(value);
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = (Metric, Option<u64>)> {
        self.series.keys().copied()
    }

    /// Returns the times and values of a series, newest first.
    pub(crate) fn samples(
        &self,
        metric: Metric,
        node: Option<u64>,
    ) -> impl Iterator<Item = (u64, f64)> {
        let values = self.series.get(&(metric, node)).into_iter();
        let values = values.flat_map(|series| series.iter().rev().copied());
        self.times.iter().rev().copied().zip(values)
    }

    pub(crate) fn newest(&self, metric: Metric, node: Option<u64>) -> f64 {
        self.samples(metric, node)
            .next()
            .map_or(f64::NAN, |(_, value)| value)
    }

    /// The time between the oldest and the newest sample.
    pub(crate) fn span_ms(&self) -> u64 {
        match (self.times.front(), self.times.back()) {
            (Some(oldest), Some(newest)) => newest - oldest,
            _ => 0,
        }
    }
}

impl Traffic {
    fn add(&mut self, before: &NodeStatus, now: &NodeStatus) {
        self.bytes_in += now.produced_bytes.saturating_sub(before.produced_bytes);
        self.bytes_out += now.fetched_bytes.saturating_sub(before.fetched_bytes);
        self.records_in += now.produced_records.saturating_sub(before.produced_records);
        add_difference(
            &mut self.produce,
            &before.produce_latency,
            &now.produce_latency,
        );
        add_difference(&mut self.fetch, &before.fetch_latency, &now.fetch_latency);
    }
}

fn add_difference(sum: &mut Buckets, before: &[LatencyBucket], now: &[LatencyBucket]) {
    for bucket in now {
        let earlier = before
            .iter()
            .find(|earlier| earlier.from_us == bucket.from_us);
        let added = bucket
            .count
            .saturating_sub(earlier.map_or(0, |earlier| earlier.count));
        *sum.entry((bucket.from_us, bucket.to_us)).or_default() += added;
    }
}

/// Estimates a quantile by linear interpolation within its bucket, as Prometheus does; NaN without requests.
fn quantile_ms(buckets: &Buckets, quantile: f64) -> f64 {
    let mut rank = buckets.values().sum::<u64>() as f64 * quantile;
    for (&(from_us, to_us), &count) in buckets {
        if count > 0 && rank <= count as f64 {
            let width = to_us.saturating_sub(from_us) as f64;
            return (from_us as f64 + width * rank / count as f64) / 1000.0;
        }
        rank -= count as f64;
    }
    f64::NAN
}

pub(crate) fn push_bounded<T>(queue: &mut VecDeque<T>, value: T, capacity: usize) {
    if queue.len() >= capacity {
        queue.pop_front();
    }
    queue.push_back(value);
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::ClusterView;

    use super::*;

    fn poll(at_ms: u64, uptime_and_records: Option<(u64, u64)>) -> Data {
        let status = uptime_and_records.map(|(uptime_ms, produced_records)| NodeStatus {
            uptime_ms,
            produced_records,
            ..NodeStatus::default()
        });
        let row = NodeRow {
            node_id: 1,
            status,
            ..NodeRow::default()
        };

        Data {
            at_ms,
            cluster: ClusterView {
                nodes: vec![row],
                ..ClusterView::default()
            },
            ..Data::default()
        }
    }

    #[test]
    fn counters_become_rates_and_outages_and_restarts_leave_gaps() {
        let mut history = History::default();
        for (second, status) in [
            (1, Some((1, 100))),
            (2, Some((2, 150))),
            (4, Some((4, 350))),
            (5, None),
            (6, Some((6, 900))),
            (7, Some((1, 30))),
            (8, Some((2, 40))),
        ] {
            history.record(&poll(second * 1000, status));
        }

        history.record_failure(9_000);
        let rates = history.samples(Metric::RecordsIn, Some(1));
        let rates: Vec<String> = rates.map(|(_, rate)| Unit::Count.format(rate)).collect();
        assert_eq!(rates, ["-", "10", "-", "-", "-", "100", "50"]);

        for second in 0..2 * MAX_SAMPLES as u64 {
            history.record(&poll(10_000 + second * 1000, Some((9, 40))));
        }
        assert_eq!(
            history.samples(Metric::RecordsIn, None).count(),
            MAX_SAMPLES
        );
    }

    #[test]
    fn quantiles_cover_only_the_requests_since_the_previous_poll() {
        let bucket = |from_us, to_us, count| LatencyBucket {
            from_us,
            to_us,
            count,
        };
        let before = [bucket(500, 1000, 7), bucket(30_000, 30_000, 1000)];
        let now = [bucket(500, 1000, 97), bucket(1000, 3000, 10), before[1]];
        let mut buckets = Buckets::new();
        assert!(quantile_ms(&buckets, 0.5).is_nan());

        add_difference(&mut buckets, &before, &now);
        assert!((quantile_ms(&buckets, 0.45) - 0.75).abs() < 1e-9);
        assert!((quantile_ms(&buckets, 0.99) - 2.8).abs() < 1e-9);
    }
}
