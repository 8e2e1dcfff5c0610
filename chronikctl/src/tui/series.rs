//! Metrics over time from successive polls, kept for as long as a screen can show them.

use std::collections::{BTreeMap, VecDeque};

use super::data::Data;
use crate::commands::raft;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    Produced,
    ProducedBytes,
    FetchedBytes,
    Committed,
    Lag,
    LeaderlessGroups,
    Leaders,
    Disk,
    Memory,
    ResponseTime,
}

/// Every series, for the cluster (no node) or one of its nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    series: BTreeMap<(Metric, Option<u64>), VecDeque<f64>>,
    /// Counter values at the previous poll.
    counted: BTreeMap<(Metric, Option<u64>), u64>,
    at_ms: u64,
}

/// Number of samples kept: as many as the widest screen has columns.
pub(crate) const MAX_SAMPLES: usize = 240;

impl Metric {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Metric::Produced => "produced records/s",
            Metric::ProducedBytes => "produced bytes/s",
            Metric::FetchedBytes => "fetched bytes/s",
            Metric::Committed => "committed entries/s",
            Metric::Lag => "max lag, entries",
            Metric::LeaderlessGroups => "leaderless Raft groups",
            Metric::Leaders => "leader count",
            Metric::Disk => "disk used",
            Metric::Memory => "memory",
            Metric::ResponseTime => "response time",
        }
    }
}

impl History {
    /// Records one poll. An unreachable node leaves a gap.
    pub(crate) fn record(&mut self, data: &Data) {
        let passed_ms = data.at_ms.saturating_sub(self.at_ms);
        let seconds = (self.at_ms > 0 && passed_ms > 0).then(|| passed_ms as f64 / 1000.0);
        self.at_ms = data.at_ms;
        let mut sums: BTreeMap<Metric, f64> = BTreeMap::new();
        for row in &data.cluster.nodes {
            let node = Some(row.node_id);
            let status = row.status.as_ref();
            let mut record = |metric, value: Option<f64>| {
                if let Some(value) = value {
                    *sums.entry(metric).or_default() += value;
                }
                self.push(metric, node, value);
            };
            let disk = status.and_then(|status| status.disk.as_ref());
            record(Metric::Disk, disk.map(|disk| f64::from(disk.used_percent)));
            record(
                Metric::Memory,
                status.map(|status| status.resident_bytes as f64),
            );
            record(Metric::Leaders, status.map(|status| status.leaders as f64));
            record(
                Metric::ResponseTime,
                row.response_time_ms.map(|ms| ms as f64),
            );
            let counters = [
                (
                    Metric::Produced,
                    status.map(|status| status.produced_records),
                ),
                (
                    Metric::ProducedBytes,
                    status.map(|status| status.produced_bytes),
                ),
                (
                    Metric::FetchedBytes,
                    status.map(|status| status.fetched_bytes),
                ),
            ];
            for (metric, count) in counters {
                let rate = count.and_then(|count| self.rate(metric, node, count, seconds));
                self.push(metric, node, rate);
                if let Some(rate) = rate {
                    *sums.entry(metric).or_default() += rate;
                }
            }
        }
        for metric in [
            Metric::Produced,
            Metric::ProducedBytes,
            Metric::FetchedBytes,
        ] {
            self.push(metric, None, sums.get(&metric).copied());
        }
        self.note_groups(data, seconds);
        let is_member = |node: u64| data.node(node).is_some();
        self.series
            .retain(|(_, node), _| node.is_none_or(is_member));
    }

    fn note_groups(&mut self, data: &Data, seconds: Option<f64>) {
        let leaders = data.raft.groups.iter().filter_map(raft::leader);
        let (mut commit, mut lag) = (0, 0);
        for view in leaders {
            commit += view.commit.unwrap_or(0);
            let most = view.progress.iter().map(|peer| peer.lag_entries).max();
            lag = lag.max(most.unwrap_or(0));
        }
        let rate = self.rate(Metric::Committed, None, commit, seconds);
        self.push(Metric::Committed, None, rate);
        self.push(Metric::Lag, None, Some(lag as f64));
        let leaderless = data
            .raft
            .groups
            .iter()
            .filter(|group| group.leader.is_none());
        let leaderless = leaderless.count() as f64;
        self.push(Metric::LeaderlessGroups, None, Some(leaderless));
    }

    /// Returns a counter's rate. A counter that decreased was reset, so it has grown by at least its current value.
    fn rate(
        &mut self,
        metric: Metric,
        node: Option<u64>,
        count: u64,
        seconds: Option<f64>,
    ) -> Option<f64> {
        let before = self.counted.insert((metric, node), count)?;
        let grown = match metric {
            // A deleted topic's entries drop out of the total.
            Metric::Committed => count.saturating_sub(before),
            _ => count.checked_sub(before).unwrap_or(count),
        };
        Some(grown as f64 / seconds?)
    }

    fn push(&mut self, metric: Metric, node: Option<u64>, value: Option<f64>) {
        let series = self.series.entry((metric, node)).or_default();
        series.push_back(value.unwrap_or(f64::NAN));
        if series.len() > MAX_SAMPLES {
            series.pop_front();
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Metric, Option<u64>, &VecDeque<f64>)> {
        let series = self.series.iter();
        series.map(|((metric, node), values)| (*metric, *node, values))
    }
}

/// Renders a sparkline with the newest value at the right edge; the largest value shown fills a cell, and unknown
/// values are blank.
pub(crate) fn sparkline(values: &[f64], width: usize) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let shown = &values[values.len().saturating_sub(width)..];
    let most = shown.iter().copied().fold(0.0, f64::max);
    let sign = |value: &f64| match (value.is_nan(), most > 0.0) {
        (true, _) => ' ',
        (false, false) => BARS[0],
        (false, true) => BARS[((value / most * 7.0).round() as usize).min(7)],
    };
    let blanks = " ".repeat(width - shown.len());
    blanks + &shown.iter().map(sign).collect::<String>()
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{ClusterView, NodeRow, NodeStatus};

    use super::*;

    fn poll(at_ms: u64, produced: Option<u64>) -> Data {
        let status = produced.map(|produced_records| NodeStatus {
            produced_records,
            ..NodeStatus::default()
        });
        Data {
            at_ms,
            cluster: ClusterView {
                nodes: vec![NodeRow {
                    node_id: 1,
                    reachable: status.is_some(),
                    status,
                    ..NodeRow::default()
                }],
                ..ClusterView::default()
            },
            ..Data::default()
        }
    }

    fn of(history: &History, metric: Metric) -> Vec<f64> {
        let mut series = history.iter();
        let found = series.find(|(one, node, _)| (*one, *node) == (metric, Some(1)));
        found.unwrap().2.iter().copied().collect()
    }

    #[test]
    fn counters_become_rates_and_an_unreachable_node_leaves_a_gap() {
        let mut history = History::default();
        let polls = [
            (1_000, Some(100)),
            (2_000, Some(150)),
            (4_000, Some(350)),
            (5_000, None),
            (6_000, Some(30)),
        ];
        for (at_ms, produced) in polls {
            history.record(&poll(at_ms, produced));
        }
        let rates = of(&history, Metric::Produced);
        assert_eq!(rates[1..3], [50.0, 100.0]);
        assert!(rates[0].is_nan() && rates[3].is_nan());
        // The node restarted and has produced 30 since then.
        assert_eq!(rates[4], 30.0);
        for second in 0..2 * MAX_SAMPLES as u64 {
            history.record(&poll(7_000 + second * 1_000, Some(30)));
        }
        assert_eq!(of(&history, Metric::Produced).len(), MAX_SAMPLES);
    }

    #[test]
    fn the_newest_value_is_at_the_right_edge() {
        assert_eq!(sparkline(&[1.0, f64::NAN, 7.0], 5), "  ▂ █");
        assert_eq!(sparkline(&[9.0, 0.0, 3.5, 7.0], 3), "▁▅█");
        assert_eq!(sparkline(&[0.0, 0.0], 2), "▁▁");
        assert_eq!(sparkline(&[], 2), "  ");
    }
}
