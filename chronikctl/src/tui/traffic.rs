//! The rates and latencies of Chronik's nodes, from the difference between two samples of their counters.

use chronik_admin::v1::{NodeSample, NodeStatus};

use super::series::Metric;
use crate::cluster::latency::{Buckets, add_difference, quantile_ms};

/// What one node or several did between two samples.
#[derive(Default)]
pub(super) struct Traffic {
    /// The number of nodes that have contributed.
    nodes: usize,
    bytes_in: f64,
    bytes_out: f64,
    records_in: f64,
    /// The mean number of CPUs in use.
    busy_cpus: f64,
    produce: Buckets,
    fetch: Buckets,
}

impl Traffic {
    /// Adds the traffic of a node, unless it has restarted between the samples.
    pub(super) fn add(&mut self, before: &NodeSample, now: &NodeSample) {
        if now.uptime_ms <= before.uptime_ms {
            return;
        }

        let seconds = (now.uptime_ms - before.uptime_ms) as f64 / 1000.0;
        self.nodes += 1;
        self.bytes_in += now.produced_bytes.saturating_sub(before.produced_bytes) as f64 / seconds;
        self.bytes_out += now.fetched_bytes.saturating_sub(before.fetched_bytes) as f64 / seconds;
        self.records_in +=
            now.produced_records.saturating_sub(before.produced_records) as f64 / seconds;
        self.busy_cpus += now.cpu_ms.saturating_sub(before.cpu_ms) as f64 / 1000.0 / seconds;
        add_difference(
            &mut self.produce,
            &before.produce_latency,
            &now.produce_latency,
        );
        add_difference(&mut self.fetch, &before.fetch_latency, &now.fetch_latency);
    }

    /// Returns the value of each metric, which is NaN if no node has contributed.
    pub(super) fn list_values(&self) -> [(Metric, f64); 7] {
        let values = [
            (Metric::BytesIn, self.bytes_in),
            (Metric::BytesOut, self.bytes_out),
            (Metric::RecordsIn, self.records_in),
            (Metric::ProduceP99, quantile_ms(&self.produce, 0.99)),
            (Metric::ProduceP50, quantile_ms(&self.produce, 0.5)),
            (Metric::FetchP99, quantile_ms(&self.fetch, 0.99)),
            (Metric::FetchP50, quantile_ms(&self.fetch, 0.5)),
        ];
        if self.nodes == 0 {
            return values.map(|(metric, _)| (metric, f64::NAN));
        }
        values
    }

    pub(super) fn cpu_percent(&self, cpus: u32) -> f64 {
        if self.nodes == 0 || cpus == 0 {
            return f64::NAN;
        }
        (100.0 * self.busy_cpus / f64::from(cpus)).min(100.0)
    }
}

/// Returns the counters of a node's status, so that polls and the node's own history are computed alike.
pub(super) fn sample_status(status: &NodeStatus) -> NodeSample {
    NodeSample {
        uptime_ms: status.uptime_ms,
        produced_records: status.produced_records,
        produced_bytes: status.produced_bytes,
        fetched_bytes: status.fetched_bytes,
        cpu_ms: status.cpu_ms,
        resident_bytes: status.resident_bytes,
        produce_latency: status.produce_latency.clone(),
        fetch_latency: status.fetch_latency.clone(),
        ..NodeSample::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_become_rates_and_a_restart_is_unknown() {
        let sample = |uptime_ms, produced_bytes| NodeSample {
            uptime_ms,
            produced_bytes,
            ..NodeSample::default()
        };
        let mut traffic = Traffic::default();
        traffic.add(&sample(6_000, 900), &sample(1_000, 30));
        assert!(traffic.list_values()[0].1.is_nan());

        traffic.add(&sample(2_000, 150), &sample(4_000, 350));
        traffic.add(&sample(1_000, 0), &sample(2_000, 10));
        assert_eq!(traffic.list_values()[0], (Metric::BytesIn, 110.0));
    }
}
