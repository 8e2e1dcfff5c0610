//! The series behind the charts: of the cluster, and of each node, topic and consumer group.

use std::collections::{BTreeMap, HashMap};

use chronik_admin::v1::{NodeSample, NodeSamples};

use super::data::Past;
use super::series::{Metric, Sample, Series};
use super::traffic::{Traffic, sample_status};
use crate::cluster::{Cluster, Disk, Node, NodeId, Part, PastRates, Point, Reading, Topic, Why};

#[derive(Clone, Debug, Default)]
pub(crate) struct Charts {
    /// The series of the cluster have no node, and so come first.
    metrics: BTreeMap<(Option<NodeId>, Metric), Series>,
    /// Records in, by the topic's name.
    topics: HashMap<String, Series>,
    /// Lag, by the group's name.
    groups: HashMap<String, Series>,
    /// The counters of each Chronik node that responded to the previous poll.
    counters: BTreeMap<NodeId, NodeSample>,
}

/// An hour with a poll every second.
const MAX_SAMPLES: usize = 3600;
/// All topics together keep about this many samples, and so do all groups.
const SHARED_SAMPLES: usize = 200_000;
const MIN_SAMPLES: usize = 15;
/// A group is not listed while its coordinator moves, so its series is kept for this long.
const MISSING_GROUP_MS: u64 = 120_000;
/// The interval and the number of the samples that a Chronik node keeps.
const PAST_STEP_MS: u64 = 10_000;
const PAST_STEPS: u64 = 360;

impl Charts {
    /// Records a poll, which may have refreshed only some parts of `before`.
    pub(super) fn record(&mut self, before: &Cluster, cluster: &Cluster) {
        if cluster.admin.is_none() {
            self.record_offset_rates(cluster);
        } else if before.loaded_at_ms.get(&Part::Nodes) != cluster.loaded_at_ms.get(&Part::Nodes) {
            self.record_counters(cluster);
        }

        self.record_replicas(cluster);
        self.record_topics(before, cluster);
        self.record_groups(before, cluster);
        self.metrics
            .retain(|(node, _), _| node.is_none_or(|id| cluster.node(id).is_some()));
    }

    /// Leaves a gap in every series.
    pub(super) fn record_failure(&mut self, at_ms: u64) {
        self.counters.clear();
        let named = self.topics.values_mut().chain(self.groups.values_mut());
        for series in self.metrics.values_mut().chain(named) {
            series.push(at_ms, Reading::Unknown(Why::Unreachable), MAX_SAMPLES);
        }
    }

    pub(super) fn record_past(&mut self, past: &Past) {
        match past {
            Past::Samples { at_ms, nodes } => self.record_past_samples(*at_ms, nodes),
            Past::Rates(rates) => self.record_past_rates(rates),
        }
    }

    pub(crate) fn metric(&self, node: Option<NodeId>, metric: Metric) -> Option<&Series> {
        self.metrics.get(&(node, metric))
    }

    pub(crate) fn newest(&self, node: Option<NodeId>, metric: Metric) -> Reading<f64> {
        self.metric(node, metric)
            .map_or(Reading::Unknown(Why::NotOffered), Series::newest)
    }

    pub(crate) fn metrics(&self) -> impl Iterator<Item = (Option<NodeId>, Metric, &Series)> {
        self.metrics
            .iter()
            .map(|((node, metric), series)| (*node, *metric, series))
    }

    pub(crate) fn topic(&self, name: &str) -> Option<&Series> {
        self.topics.get(name)
    }

    pub(crate) fn group(&self, name: &str) -> Option<&Series> {
        self.groups.get(name)
    }

    /// A metric that the broker does not offer gets no series.
    fn push(&mut self, node: Option<NodeId>, metric: Metric, at_ms: u64, reading: Reading<f64>) {
        if reading.why_unknown() != Some(Why::NotOffered) {
            self.series_mut(node, metric)
                .push(at_ms, reading, MAX_SAMPLES);
        }
    }

    fn series_mut(&mut self, node: Option<NodeId>, metric: Metric) -> &mut Series {
        self.metrics.entry((node, metric)).or_default()
    }

    /// Records the traffic that the Kafka protocol reveals.
    fn record_offset_rates(&mut self, cluster: &Cluster) {
        let topics = cluster.topics.iter().filter(|topic| !topic.is_internal);
        let records = topics.clone().map(|topic| topic.rates.records_in).sum();
        let bytes = topics.map(|topic| topic.rates.bytes_in).sum();
        self.push(None, Metric::RecordsIn, cluster.at_ms, records);
        self.push(None, Metric::BytesIn, cluster.at_ms, bytes);

        for node in &cluster.nodes {
            self.push(
                Some(node.id),
                Metric::RecordsIn,
                cluster.at_ms,
                node.records_per_second,
            );
        }
    }

    /// Records what Chronik's nodes have counted. A node that is unreachable or has restarted leaves a gap.
    fn record_counters(&mut self, cluster: &Cluster) {
        let previous = std::mem::take(&mut self.counters);
        let mut total = Traffic::default();
        for node in &cluster.nodes {
            let status = cluster
                .node_row(node.id)
                .and_then(|row| row.status.as_ref());
            let mut traffic = Traffic::default();
            if let Some(now) = status.map(sample_status) {
                if let Some(before) = previous.get(&node.id) {
                    traffic.add(before, &now);
                    total.add(before, &now);
                }
                self.counters.insert(node.id, now);
            }

            let process = [
                (
                    Metric::Cpu,
                    traffic.cpu_percent(status.map_or(0, |status| status.cpus)),
                ),
                (
                    Metric::Memory,
                    status.map_or(f64::NAN, |status| status.resident_bytes as f64),
                ),
            ];
            for (metric, value) in traffic.list_values().into_iter().chain(process) {
                self.push(
                    Some(node.id),
                    metric,
                    cluster.at_ms,
                    Reading::Measured(value),
                );
            }
        }

        for (metric, value) in total.list_values() {
            self.push(None, metric, cluster.at_ms, Reading::Measured(value));
        }
    }

    fn record_replicas(&mut self, cluster: &Cluster) {
        let at_ms = cluster.at_ms;
        let offline: usize = cluster.topics.iter().map(Topic::leaderless).sum();
        // Kafka keeps the last replica of an offline partition in its ISR.
        let under_replicated = cluster
            .partitions()
            .filter(|(_, partition)| partition.leader.is_none() || partition.is_under_replicated())
            .count();
        self.push(
            None,
            Metric::Offline,
            at_ms,
            Reading::Measured(offline as f64),
        );
        self.push(
            None,
            Metric::UnderReplicated,
            at_ms,
            Reading::Measured(under_replicated as f64),
        );

        for node in &cluster.nodes {
            let id = Some(node.id);
            self.push(
                id,
                Metric::Leaders,
                at_ms,
                node.leaders.map(|count| count as f64),
            );
            self.push(
                id,
                Metric::Size,
                at_ms,
                node.size_bytes.map(|bytes| bytes as f64),
            );
            self.push(id, Metric::Disk, at_ms, fullest_disk_percent(node));
        }
    }

    fn record_topics(&mut self, before: &Cluster, cluster: &Cluster) {
        let capacity = share_samples(cluster.topics.len());
        let mut known = std::mem::take(&mut self.topics);
        for topic in &cluster.topics {
            let mut series = known.remove(&topic.name).unwrap_or_default();
            if before
                .topic(&topic.name)
                .is_some_and(|earlier| earlier.id != topic.id)
            {
                // The topic was deleted and created again.
                series = Series::default();
            }
            series.push(cluster.at_ms, topic.rates.records_in, capacity);
            self.topics.insert(topic.name.clone(), series);
        }
    }

    fn record_groups(&mut self, before: &Cluster, cluster: &Cluster) {
        let groups = &cluster.groups;
        let capacity = share_samples(groups.rows.len());
        for row in &groups.rows {
            let series = self.groups.entry(row.group.clone()).or_default();
            if (1..before.at_ms).contains(&series.end_ms()) {
                // The group was missing from the previous poll.
                series.push(before.at_ms, Reading::Unknown(Why::Unreachable), capacity);
            }

            // A partial lag would look like progress.
            let lag = if row.unknown > 0 {
                None
            } else {
                row.known_lag().map(|lag| lag as f64)
            };
            series.push(
                cluster.at_ms,
                Reading::measured_or(lag, Why::Unreachable),
                capacity,
            );
        }
        self.groups
            .retain(|_, series| series.end_ms() + MISSING_GROUP_MS > cluster.at_ms);

        // A sum that lacks some groups would look like a recovery.
        let is_complete =
            cluster.has(Part::Groups) && cluster.why_unavailable(Part::Groups).is_none();
        let totals = [
            (
                Metric::ConsumerLag,
                groups.total_lag().map(|lag| lag as f64),
            ),
            (Metric::RecordsConsumed, groups.consumed_per_second()),
        ];
        for (metric, total) in totals {
            let reading = match total {
                Some(total) if is_complete => Reading::Measured(total),
                _ => Reading::Unknown(Why::Unreachable),
            };
            self.push(None, metric, cluster.at_ms, reading);
        }
    }

    /// Nodes take their samples at different times. To add them up, each step uses the interval of each node that
    /// contains the middle of the step.
    fn record_past_samples(&mut self, now_ms: u64, nodes: &[NodeSamples]) {
        for step in 0..PAST_STEPS {
            let age_ms = step * PAST_STEP_MS;
            let at_ms = now_ms.saturating_sub(age_ms);
            let mut total: Option<Traffic> = None;
            for node in nodes {
                let Some([before, after]) = find_interval(&node.samples, age_ms + PAST_STEP_MS / 2)
                else {
                    continue;
                };
                let mut traffic = Traffic::default();
                traffic.add(before, after);
                total.get_or_insert_default().add(before, after);

                let process = [
                    (Metric::Cpu, traffic.cpu_percent(node.cpus)),
                    (Metric::Memory, after.resident_bytes as f64),
                    (Metric::Disk, after.disk_used_percent.into()),
                ];
                for (metric, value) in traffic.list_values().into_iter().chain(process) {
                    self.series_mut(Some(node.node_id), metric)
                        .push_earlier(Sample { at_ms, value });
                }
            }

            let Some(total) = total else { break };
            for (metric, value) in total.list_values() {
                self.series_mut(None, metric)
                    .push_earlier(Sample { at_ms, value });
            }
        }
    }

    fn record_past_rates(&mut self, rates: &PastRates) {
        prepend_points(self.series_mut(None, Metric::RecordsIn), &rates.total);
        for (name, points) in &rates.topics {
            if let Some(series) = self.topics.get_mut(name) {
                prepend_points(series, points);
            }
        }
    }
}

pub(super) fn fullest_disk_percent(node: &Node) -> Reading<f64> {
    match &node.disks {
        Reading::Unknown(why) => Reading::Unknown(*why),
        Reading::Measured(disks) | Reading::Estimated(disks) => {
            let fullest = disks.iter().filter_map(Disk::used_percent).max();
            Reading::measured_or(fullest.map(|percent| percent as f64), Why::NotOffered)
        }
    }
}

fn share_samples(series: usize) -> usize {
    (SHARED_SAMPLES / series.max(1)).clamp(MIN_SAMPLES, MAX_SAMPLES)
}

/// Returns the two samples around the time that lies `age_ms` before the last sample.
fn find_interval(samples: &[NodeSample], age_ms: u64) -> Option<[&NodeSample; 2]> {
    let uptime_ms = samples.last()?.uptime_ms.checked_sub(age_ms)?;
    let after = samples.partition_point(|sample| sample.uptime_ms < uptime_ms);
    Some([samples.get(after.checked_sub(1)?)?, samples.get(after)?])
}

fn prepend_points(series: &mut Series, points: &[Point]) {
    for point in points.iter().rev() {
        series.push_inferred(Sample {
            at_ms: point.at_ms,
            value: point.value,
        });
    }
}
