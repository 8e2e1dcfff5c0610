//! Where the requests of Chronik's nodes have spent their time, from the difference between two samples of their counters.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::v1::{ClusterView, LatencyBucket, NodeSample};
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::admin;
use crate::session::Session;

/// The span that counts as "now", unless the operator chooses another one.
pub(crate) const RECENT: Duration = Duration::from_secs(60);
/// A node takes a sample this often, so a span may have to begin this much earlier.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Number of requests by the bounds of their latency in microseconds.
pub(crate) type Buckets = BTreeMap<(u64, u64), u64>;

/// One node during a span of time. A mean is null if nothing was measured.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct NodeLatency {
    pub(crate) node_id: u64,
    /// Why the node's figures are unknown.
    pub(crate) error: Option<String>,
    /// The time that the figures cover.
    pub(crate) span_ms: u64,
    pub(crate) produce: Option<ProduceLatency>,
    /// The mean time of a write to its log, as a leader or as a follower.
    pub(crate) disk_write_ms: Option<f64>,
    /// The mean time of a read from its disk for a fetch.
    pub(crate) disk_read_ms: Option<f64>,
    /// The mean round-trip time to each other node.
    pub(crate) round_trip_ms: BTreeMap<u64, f64>,
    /// For how long each quota has muted connections, summed over all of them.
    pub(crate) throttled_ms: BTreeMap<String, u64>,
    pub(crate) pressure: Option<Pressure>,
}

/// Produce requests. Percentiles do not add up, so the phases are means.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct ProduceLatency {
    pub(crate) requests: u64,
    pub(crate) p99_ms: f64,
    pub(crate) mean_ms: f64,
    pub(crate) check_ms: f64,
    pub(crate) queue_ms: f64,
    pub(crate) fsync_ms: f64,
    /// Only the time after the leader's own fsync.
    pub(crate) followers_ms: f64,
    /// The pause that a byte rate imposes before the next request is read. It is not part of the mean.
    pub(crate) throttle_ms: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    Check,
    Queue,
    Fsync,
    Followers,
    Throttle,
}

/// The share of the time during which some task of the node's machine has waited for each resource.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub(crate) struct Pressure {
    pub(crate) cpu_percent: f64,
    pub(crate) io_percent: f64,
    pub(crate) memory_percent: f64,
}

/// A number of events and the sum of their durations.
#[derive(Clone, Copy, Default)]
struct Total {
    count: u64,
    us: u64,
}

/// Measures every node over at least `span`, or since it has started.
pub(crate) async fn load(
    session: &Session,
    view: &ClusterView,
    span: Duration,
) -> Vec<NodeLatency> {
    let within_ms = (span + SAMPLE_INTERVAL).as_millis() as u64;
    let nodes = view.nodes.iter().map(|row| async move {
        if !row.reachable {
            return NodeLatency::unknown(row.node_id, "it is unreachable");
        }
        match admin::node_samples(session, row.node_id, within_ms).await {
            Ok(listed) => match listed.samples.as_slice() {
                [first, .., last] => NodeLatency::between(row.node_id, first, last),
                _ => NodeLatency::unknown(row.node_id, "it has taken no sample in this time"),
            },
            Err(failure) => NodeLatency::unknown(row.node_id, &failure.error.message),
        }
    });
    join_all(nodes).await
}

impl NodeLatency {
    fn unknown(node_id: u64, why: &str) -> NodeLatency {
        NodeLatency {
            node_id,
            error: Some(why.to_owned()),
            ..NodeLatency::default()
        }
    }

    fn between(node_id: u64, first: &NodeSample, last: &NodeSample) -> NodeLatency {
        let mut round_trip_ms = BTreeMap::new();
        for now in &last.round_trips {
            let mut total = Total::new(now.count, now.total_us);
            if let Some(before) = first
                .round_trips
                .iter()
                .find(|before| before.node_id == now.node_id)
            {
                total = total.since(Total::new(before.count, before.total_us));
            }
            if let Some(mean_ms) = total.mean_ms() {
                round_trip_ms.insert(now.node_id, mean_ms);
            }
        }

        let mut throttled_ms = BTreeMap::new();
        for now in &last.throttles {
            let before = first
                .throttles
                .iter()
                .find(|before| before.quota == now.quota);
            let added_us = now
                .total_us
                .saturating_sub(before.map_or(0, |before| before.total_us));
            if added_us > 0 {
                throttled_ms.insert(now.quota.clone(), added_us / 1000);
            }
        }

        let writes =
            Total::new(last.fsyncs, last.fsync_us).since(Total::new(first.fsyncs, first.fsync_us));
        NodeLatency {
            node_id,
            error: None,
            span_ms: last.uptime_ms.saturating_sub(first.uptime_ms),
            produce: ProduceLatency::between(first, last, &throttled_ms),
            disk_write_ms: writes.mean_ms(),
            disk_read_ms: phase_mean_ms(first, last, "fetch read"),
            round_trip_ms,
            throttled_ms,
            pressure: Pressure::between(first, last),
        }
    }
}

impl ProduceLatency {
    fn between(
        first: &NodeSample,
        last: &NodeSample,
        throttled_ms: &BTreeMap<String, u64>,
    ) -> Option<ProduceLatency> {
        let mut buckets = Buckets::new();
        add_difference(&mut buckets, &first.produce_latency, &last.produce_latency);
        let requests: u64 = buckets.values().sum();
        if requests == 0 {
            return None;
        }

        let quotas = ["producer_byte_rate", "wal_backlog"].into_iter();
        let muted_ms: u64 = quotas.filter_map(|quota| throttled_ms.get(quota)).sum();
        Some(ProduceLatency {
            requests,
            p99_ms: quantile_ms(&buckets, 0.99),
            mean_ms: phase_mean_ms(first, last, "produce total")?,
            check_ms: phase_mean_ms(first, last, "produce check")?,
            queue_ms: phase_mean_ms(first, last, "produce queue")?,
            fsync_ms: phase_mean_ms(first, last, "produce fsync")?,
            followers_ms: phase_mean_ms(first, last, "produce followers")?,
            throttle_ms: muted_ms as f64 / requests as f64,
        })
    }

    /// The mean time that a request costs its producer.
    pub(crate) fn mean_with_throttle_ms(&self) -> f64 {
        self.mean_ms + self.throttle_ms
    }

    pub(crate) fn phase_ms(&self, phase: Phase) -> f64 {
        match phase {
            Phase::Check => self.check_ms,
            Phase::Queue => self.queue_ms,
            Phase::Fsync => self.fsync_ms,
            Phase::Followers => self.followers_ms,
            Phase::Throttle => self.throttle_ms,
        }
    }

    pub(crate) fn longest_phase(&self) -> Phase {
        Phase::ALL
            .into_iter()
            .max_by(|left, right| self.phase_ms(*left).total_cmp(&self.phase_ms(*right)))
            .expect("there are phases")
    }
}

impl Phase {
    pub(crate) const ALL: [Phase; 5] = [
        Phase::Check,
        Phase::Queue,
        Phase::Fsync,
        Phase::Followers,
        Phase::Throttle,
    ];
}

impl Pressure {
    /// From this share on, waiting for the resource slows a node noticeably.
    pub(crate) const HIGH_PERCENT: f64 = 20.0;

    pub(crate) fn between(first: &NodeSample, last: &NodeSample) -> Option<Pressure> {
        let before = first.pressure?;
        let now = last.pressure?;
        if last.uptime_ms <= first.uptime_ms {
            return None;
        }

        let elapsed_us = (last.uptime_ms - first.uptime_ms) as f64 * 1000.0;
        let percent = |waited_us: u64| (100.0 * waited_us as f64 / elapsed_us).min(100.0);
        Some(Pressure {
            cpu_percent: percent(now.cpu_us.saturating_sub(before.cpu_us)),
            io_percent: percent(now.io_us.saturating_sub(before.io_us)),
            memory_percent: percent(now.memory_us.saturating_sub(before.memory_us)),
        })
    }

    pub(crate) fn by_resource(self) -> [(&'static str, f64); 3] {
        [
            ("CPU", self.cpu_percent),
            ("I/O", self.io_percent),
            ("memory", self.memory_percent),
        ]
    }
}

impl Total {
    fn new(count: u64, us: u64) -> Total {
        Total { count, us }
    }

    fn of_phase(sample: &NodeSample, name: &str) -> Total {
        let found = sample.phases.iter().find(|time| time.phase == name);
        found.map_or_else(Total::default, |time| Total::new(time.count, time.total_us))
    }

    fn since(self, before: Total) -> Total {
        Total::new(
            self.count.saturating_sub(before.count),
            self.us.saturating_sub(before.us),
        )
    }

    fn mean_ms(self) -> Option<f64> {
        if self.count == 0 {
            return None;
        }
        Some(self.us as f64 / 1000.0 / self.count as f64)
    }
}

/// The mean time in a phase such as `produce fsync`, if a request has passed it between the samples.
pub(crate) fn phase_mean_ms(first: &NodeSample, last: &NodeSample, name: &str) -> Option<f64> {
    Total::of_phase(last, name)
        .since(Total::of_phase(first, name))
        .mean_ms()
}

pub(crate) fn add_difference(sum: &mut Buckets, before: &[LatencyBucket], now: &[LatencyBucket]) {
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
pub(crate) fn quantile_ms(buckets: &Buckets, quantile: f64) -> f64 {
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

#[cfg(test)]
mod tests {
    use super::*;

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
