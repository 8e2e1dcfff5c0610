//! Fills the metrics that are labeled with topics, partitions and consumer groups, within the configured limits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chronik_admin::lag::Status;
use chronik_admin::v1::{GroupLag, TopicUsage};
use chronik_core::catalog::Topic;
use chronik_core::catalog::zones::LEADER_ZONES;
use chronik_core::ids::GroupUid;
use chronik_core::pool::Tenant;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::groups::GroupService;
use crate::admin::statistics::{self, Replication};
use crate::broker::{Broker, View};
use crate::config::{MetricLimits, PartitionSeries};
use crate::limits;
use crate::metadata::FollowerLag;
use crate::telemetry::metrics::{
    FollowerLabels, GroupLabels, GroupStatusLabels, PartitionLabels, SeriesKind, TopicLabels,
};

/// The `topic` label of the metadata log.
const METADATA_TOPIC: &str = "__metadata";
/// Clients choose the names of groups, and with them the size of a scrape.
const MAX_GROUP_NAME_BYTES: usize = 1024;
/// A measurement of consumer lag is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u32 = 10;
/// Limits both the duration of a measurement and the longer pause after it.
const MAX_MEASUREMENT: Duration = Duration::from_secs(60);

pub(in crate::admin) struct MetricSampler {
    limits: MetricLimits,
    broker: Broker,
    /// Orders concurrent scrapes, so that an older sample of a counter never replaces a newer one.
    sampling: Mutex<()>,
}

/// A partition that this node leads.
struct LedPartition {
    labels: PartitionLabels,
    state: Replication,
    lags: Vec<FollowerLag>,
}

/// The lag of a consumer group in one topic.
#[derive(Clone, Copy)]
struct ConsumerLag {
    records: u64,
    ms: Option<u64>,
}

/// The verdict on a consumer group.
struct GroupStatus {
    group: Arc<str>,
    status: Status,
    is_problem: bool,
    /// The number of groups before it that have the same tenant and the same status.
    rank_in_tenant: usize,
}

/// The lag of the groups that this node coordinates. The default is a failed measurement.
#[derive(Default)]
struct Measurement {
    /// The largest lags.
    lags: Vec<(GroupLabels, ConsumerLag)>,
    /// How many others the limits leave out.
    omitted: usize,
    statuses: Vec<GroupStatus>,
    omitted_statuses: usize,
    groups_seen: BTreeMap<(Tenant, Status), usize>,
    /// The groups for whose history there is no room.
    unwatched: usize,
    is_complete: bool,
}

impl MetricSampler {
    pub(super) fn new(limits: MetricLimits, broker: Broker) -> Self {
        MetricSampler {
            limits,
            broker,
            sampling: Mutex::new(()),
        }
    }

    /// Updates the metrics of topics and partitions for a scrape. It visits every partition, so it belongs on a thread
    /// that may block.
    pub(in crate::admin) fn sample(&self) {
        let _ordered = self.sampling.lock().unwrap_or_else(PoisonError::into_inner);
        let view = self.broker.view();
        self.sample_topics(&view);
        self.sample_partitions(&view);
    }

    /// Measures the lag of the consumer groups that this node coordinates, again and again.
    pub(super) async fn measure_consumer_lag(&self, groups: &GroupService) {
        if self.limits.max_consumer_lags == 0 {
            return std::future::pending().await;
        }

        loop {
            let started = Instant::now();
            let measured = timeout(MAX_MEASUREMENT, self.collect_lags(groups)).await;
            // After a failure the series disappear, because old values would look current.
            self.publish(measured.unwrap_or_default());

            let pause = (started.elapsed() * PAUSE_FACTOR).min(MAX_MEASUREMENT);
            sleep(pause.max(self.limits.consumer_lag_interval)).await;
        }
    }

    fn publish(&self, measurement: Measurement) {
        let metrics = &self.broker.metrics().consumer;
        metrics.incomplete.set((!measurement.is_complete).into());
        metrics.unwatched.set_len(measurement.unwatched);
        self.report_omitted(SeriesKind::ConsumerLag, measurement.omitted);
        self.report_omitted(SeriesKind::ConsumerStatus, measurement.omitted_statuses);

        let records = measurement
            .lags
            .iter()
            .map(|(labels, lag)| (labels.clone(), lag.records as f64));
        metrics.lag_records.replace(records);

        let seconds = measurement
            .lags
            .into_iter()
            .filter_map(|(labels, lag)| Some((labels, lag.ms? as f64 / 1e3)));
        metrics.lag_seconds.replace(seconds);

        let statuses = measurement.statuses.into_iter().map(|judged| {
            let labels = GroupStatusLabels {
                group: judged.group,
                status: judged.status.name(),
            };
            (labels, 1.0)
        });
        metrics.status.replace(statuses);
    }

    async fn collect_lags(&self, groups: &GroupService) -> Measurement {
        let mut result = Measurement::default();
        let listings = match groups.list_coordinated().await {
            Ok(listings) => listings,
            Err(error) => {
                debug!(%error, "cannot list the consumer groups; their lag is not reported");
                return result;
            }
        };
        let names: BTreeSet<&str> = listings
            .iter()
            .map(|listing| listing.group.as_str())
            .collect();
        groups.histories().keep_only(&names);

        result.is_complete = true;
        let mut failed_leaders = BTreeSet::new();
        for chunk in listings.chunks(limits::ADMIN_GROUPS_AT_ONCE) {
            let mut described = Vec::with_capacity(chunk.len());
            let mut owners = Vec::with_capacity(chunk.len());
            for listing in chunk {
                // An error means that the group or its coordinator has gone away in the meantime.
                if let Ok(group) = groups.read_local(&listing.group).await {
                    described.push(group);
                    owners.push(&listing.owner);
                }
            }

            groups
                .compute_lag_skipping(&mut described, &mut failed_leaders)
                .await;
            for (mut group, owner) in described.into_iter().zip(owners) {
                if !groups.histories().record(&mut group, owner) {
                    result.unwatched += 1;
                }
                result.add_group(group.summarize(), owner);
            }
            result.apply_limit(self.limits.max_consumer_lags);
        }

        result
    }

    fn sample_topics(&self, view: &View) {
        let usage = |topic: &Arc<Topic>| (topic.name.clone(), statistics::local_usage(view, topic));
        let mut topics: Vec<_> = view.catalog.topics.values().map(usage).collect();
        let omitted = keep_largest(&mut topics, self.limits.max_topics, |(_, usage)| {
            usage.size_bytes + usage.bytes_in + usage.bytes_out
        });
        self.report_omitted(SeriesKind::Topic, omitted);

        let series = |value: fn(&TopicUsage) -> u64| {
            topics.iter().map(move |(topic, usage)| {
                (
                    TopicLabels {
                        topic: topic.clone(),
                    },
                    value(usage) as f64,
                )
            })
        };

        let metrics = &self.broker.metrics().topic;
        metrics.bytes_in.replace(series(|rates| rates.bytes_in));
        metrics.records_in.replace(series(|rates| rates.records_in));
        metrics.bytes_out.replace(series(|rates| rates.bytes_out));
        metrics
            .records_out
            .replace(series(|rates| rates.records_out));
        metrics.size.replace(series(|rates| rates.size_bytes));
        let remote = series(|rates| rates.remote_bytes).filter(|(_, bytes)| *bytes > 0.0);
        metrics.remote_size.replace(remote);
    }

    fn sample_partitions(&self, view: &View) {
        let me = self.broker.settings().node;
        let metrics = self.broker.metrics();
        let mut led = Vec::new();
        let min_isr = self.broker.settings().min_insync_replicas;
        let mut observers = 0;
        let mut serving = 0;
        let mut outside = 0;
        let mut led_count = 0;
        let counts = statistics::count_partitions(view, min_isr, |topic, number, state| {
            let partition = &topic.partitions[number];
            if state.leader == me {
                led_count += 1;
                observers += partition.observers.len();
                serving += view.serving_observers(partition).count();
            }

            if state.leader == me && partition.is_ranked {
                let zones = view.catalog.leader_zones(topic.config(LEADER_ZONES));
                outside += usize::from(view.catalog.zone_rank(&zones, me) > 0);
            }

            let has_series = match self.limits.partitions {
                PartitionSeries::Auto => {
                    state.missing > 0 || led_count <= self.limits.max_partitions
                }
                PartitionSeries::Problems => state.missing > 0,
                PartitionSeries::All => true,
                PartitionSeries::None => false,
            };

            // A second series with the labels of the metadata log would make the scrape invalid.
            if state.leader == me && has_series && &*topic.name != METADATA_TOPIC {
                let name = topic.name.clone();
                led.push(LedPartition::new(view, name, number, state.clone()));
            }
            state.leader == me
        });
        metrics.zone.observers.set_len(observers);
        metrics.zone.lagging_observers.set_len(observers - serving);
        metrics.zone.outside_leaders.set_len(outside);
        metrics
            .rebalance
            .in_maintenance
            .set_unsigned(u64::from(view.catalog.is_in_maintenance(me)));
        let gauges = &metrics.replication;
        gauges.offline.set_unsigned(counts.offline);
        gauges
            .under_replicated
            .set_unsigned(counts.under_replicated);
        gauges.under_min_isr.set_unsigned(counts.under_min_isr);
        gauges.reassigning.set_unsigned(counts.reassigning);

        // A changing selection of healthy partitions would give Prometheus new series at every scrape.
        if self.limits.partitions == PartitionSeries::Auto && led_count > self.limits.max_partitions
        {
            led.retain(|partition| partition.state.missing > 0);
        }
        let omitted = keep_largest(&mut led, self.limits.max_partitions, |partition| {
            let longest = partition.lags.iter().map(|lag| lag.age).max();
            (partition.state.missing, longest)
        });
        self.report_omitted(SeriesKind::Partition, omitted);

        let voters = &view.catalog.meta_voters;
        let metadata = Replication::of(view, GroupUid::META, voters.clone(), voters.len());
        let metadata = metadata.filter(|state| state.leader == me);
        let is_short = metadata.as_ref().is_some_and(|state| state.missing > 0);
        metrics.metadata.under_replicated.set(is_short.into());
        led.extend(metadata.map(|state| LedPartition::new(view, METADATA_TOPIC.into(), 0, state)));

        let sizes = led
            .iter()
            .map(|partition| (partition.labels.clone(), partition.state.in_sync as f64));
        gauges.isr_size.replace(sizes);
        let lags = |value: fn(&FollowerLag) -> u64| {
            led.iter()
                .flat_map(move |partition| partition.follower_series(value))
        };
        gauges.follower_lag_entries.replace(lags(|lag| lag.entries));
        gauges
            .follower_lag_ms
            .replace(lags(|lag| lag.age.as_millis() as u64));
    }

    fn report_omitted(&self, kind: SeriesKind, count: usize) {
        self.broker.metrics().node.omitted.at(kind).set_len(count);
    }
}

impl LedPartition {
    fn new(view: &View, topic: Arc<str>, partition: usize, state: Replication) -> LedPartition {
        let status = view.groups.get(&state.group);
        LedPartition {
            labels: PartitionLabels { topic, partition },
            lags: status.map_or_else(Vec::new, |status| status.follower_lags()),
            state,
        }
    }

    /// Returns one series per follower. A node that replaces its replica has two; the one further behind counts.
    fn follower_series(
        &self,
        value: fn(&FollowerLag) -> u64,
    ) -> impl Iterator<Item = (FollowerLabels, f64)> {
        let replicas = self.state.replicas.iter();
        let followers = replicas.filter(|node| **node != self.state.leader);
        followers.map(move |node| {
            let labels = FollowerLabels {
                topic: self.labels.topic.clone(),
                partition: self.labels.partition,
                follower: node.0,
            };
            let lags = self.lags.iter().filter(|lag| lag.node == *node);
            (labels, lags.map(value).max().unwrap_or(0) as f64)
        })
    }
}

impl Measurement {
    fn add_group(&mut self, row: GroupLag, owner: &Tenant) {
        if row.unknown > 0 {
            self.is_complete = false;
        }
        if row.group.len() > MAX_GROUP_NAME_BYTES {
            self.omitted += row.topics.len();
            self.omitted_statuses += 1;
            return;
        }

        let group: Arc<str> = row.group.as_str().into();
        let seen = self
            .groups_seen
            .entry((owner.clone(), row.status()))
            .or_default();
        self.statuses.push(GroupStatus {
            group: group.clone(),
            status: row.status(),
            is_problem: row.is_problem(),
            rank_in_tenant: *seen,
        });
        *seen += 1;

        for topic in row.topics {
            let Some(records) = topic.lag else { continue };
            let labels = GroupLabels {
                group: group.clone(),
                topic: topic.topic.into(),
            };
            let ms = topic.lag_ms;
            self.lags.push((labels, ConsumerLag { records, ms }));
        }
    }

    /// Keeps the largest lags, and the statuses that are problems. Among those the tenants take turns, so that one
    /// tenant's broken groups cannot silence the alerts of another.
    fn apply_limit(&mut self, limit: u32) {
        self.omitted += keep_largest(&mut self.lags, limit, |(_, lag)| lag.records);
        self.omitted_statuses += keep_largest(&mut self.statuses, limit, |group| {
            (
                group.is_problem,
                Reverse(group.rank_in_tenant),
                Reverse(group.status),
            )
        });
    }
}

/// Keeps the `limit` largest items, the earlier one among equals. Returns how many were dropped.
fn keep_largest<T, K: Ord>(items: &mut Vec<T>, limit: u32, size: impl Fn(&T) -> K) -> usize {
    let dropped = items.len().saturating_sub(limit as usize);
    if dropped > 0 {
        items.sort_by_cached_key(|item| Reverse(size(item)));
        items.truncate(limit as usize);
    }
    dropped
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::LagVerdict;

    use super::*;

    #[test]
    fn the_broken_groups_of_one_tenant_do_not_crowd_out_the_problem_of_another() {
        let mut groups = vec![("hostile", Status::DataLost); 50];
        groups.extend([("idle", Status::Ok), ("shop", Status::Slow)]);

        let mut measurement = Measurement::default();
        for (tenant, status) in groups {
            let verdict = LagVerdict {
                status: status.name().to_owned(),
                is_problem: status != Status::Ok,
                ..LagVerdict::default()
            };
            let row = GroupLag {
                group: tenant.to_owned(),
                verdict: Some(verdict),
                ..GroupLag::default()
            };
            measurement.add_group(row, &Tenant::named(tenant));
            measurement.apply_limit(3);
        }

        let kept: Vec<&str> = measurement
            .statuses
            .iter()
            .map(|judged| &*judged.group)
            .collect();
        assert_eq!(kept, ["hostile", "shop", "hostile"]);
        assert_eq!(measurement.omitted_statuses, 49);
    }
}
