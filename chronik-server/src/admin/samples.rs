//! The last hour of a node's main counters, so that a dashboard's charts open with history.

use std::collections::VecDeque;
use std::fs;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chronik_admin::v1::{HostPressure, NodeSample, PhaseTime, RoundTripTime, ThrottleTime};

use crate::telemetry::metrics::{FetchPhase, Label, Metrics, PeerNode, ProducePhase, QuotaKind};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// One hour.
const MAX_SAMPLES: usize = 360;

/// The newest samples, oldest first. They are kept in memory only.
#[derive(Default)]
pub(super) struct SampleLog {
    samples: Mutex<VecDeque<NodeSample>>,
}

impl SampleLog {
    pub(super) fn push(&self, sample: NodeSample) {
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Returns the samples of the `within_ms` before `current` (all of them if that is 0), followed by `current`.
    pub(super) fn list_until(&self, current: NodeSample, within_ms: u64) -> Vec<NodeSample> {
        let from_ms = match within_ms {
            0 => 0,
            _ => current.uptime_ms.saturating_sub(within_ms),
        };

        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let mut listed: Vec<NodeSample> = samples
            .iter()
            .filter(|sample| (from_ms..current.uptime_ms).contains(&sample.uptime_ms))
            .cloned()
            .collect();
        listed.push(current);
        listed
    }
}

/// Returns the time that requests have spent in each phase since the process started.
pub(super) fn read_phase_times(metrics: &Metrics) -> Vec<PhaseTime> {
    let produce = &metrics.produce.latency;
    let fetch = &metrics.fetch.latency;
    let histograms = [
        ("produce total", produce.at(ProducePhase::Total)),
        ("produce fsync", produce.at(ProducePhase::Fsync)),
        ("produce followers", produce.at(ProducePhase::Followers)),
        ("produce queue", produce.at(ProducePhase::Queue)),
        ("produce check", produce.at(ProducePhase::Check)),
        ("fetch plan", fetch.at(FetchPhase::Plan)),
        ("fetch read", fetch.at(FetchPhase::Read)),
    ];

    histograms
        .into_iter()
        .map(|(phase, histogram)| PhaseTime {
            phase: phase.to_owned(),
            count: histogram.count(),
            total_us: histogram.sum_us(),
        })
        .collect()
}

/// Leaves out the last series of the metric, which all nodes with large ids share.
pub(super) fn read_round_trips(metrics: &Metrics) -> Vec<RoundTripTime> {
    let mut round_trips = Vec::new();
    for node_id in 0..PeerNode::COUNT as u64 - 1 {
        let histogram = metrics.peer.round_trip.at(PeerNode(node_id));
        let count = histogram.count();
        if count > 0 {
            round_trips.push(RoundTripTime {
                node_id,
                count,
                total_us: histogram.sum_us(),
            });
        }
    }
    round_trips
}

/// Returns the quotas that have slowed down producers or consumers.
pub(super) fn read_throttle_times(metrics: &Metrics) -> Vec<ThrottleTime> {
    let mut throttles = Vec::new();
    for kind in [
        QuotaKind::ProducerByteRate,
        QuotaKind::ConsumerByteRate,
        QuotaKind::RequestPercentage,
        QuotaKind::WalBacklog,
    ] {
        let total = metrics.quota.throttle_time.at(kind).total();
        if !total.is_zero() {
            throttles.push(ThrottleTime {
                quota: QuotaKind::text(kind.position()),
                total_us: total.as_micros() as u64,
            });
        }
    }
    throttles
}

/// Returns `None` if the kernel has no pressure stall information.
pub(super) fn read_host_pressure() -> Option<HostPressure> {
    Some(HostPressure {
        cpu_us: read_stall_time("/proc/pressure/cpu")?,
        io_us: read_stall_time("/proc/pressure/io")?,
        memory_us: read_stall_time("/proc/pressure/memory")?,
    })
}

fn read_stall_time(path: &str) -> Option<u64> {
    parse_stall_time(&fs::read_to_string(path).ok()?)
}

/// Returns the microseconds during which at least one task has waited for the resource.
fn parse_stall_time(text: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with("some "))?;
    let (_, total) = line.rsplit_once("total=")?;
    total.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(seconds: u64) -> NodeSample {
        NodeSample {
            uptime_ms: seconds * 1000,
            ..NodeSample::default()
        }
    }

    #[test]
    fn the_log_keeps_one_hour_and_ends_with_the_current_sample() {
        let log = SampleLog::default();
        for step in 1..=1000 {
            log.push(sample(step * 10));
        }

        let all = log.list_until(sample(10_005), 0);
        assert_eq!(all.len(), MAX_SAMPLES + 1);
        assert_eq!(all[0], sample(6_410));
        let recent = log.list_until(sample(10_005), 20_000);
        assert_eq!(recent, [9_990, 10_000, 10_005].map(sample));
    }

    #[test]
    fn the_stall_time_is_that_of_some_tasks() {
        let text = "some avg10=1.50 avg60=0.20 avg300=0.00 total=1234\nfull avg10=0.00 total=7\n";
        assert_eq!(parse_stall_time(text), Some(1234));
        assert_eq!(parse_stall_time("some total="), None);
        assert_eq!(parse_stall_time(""), None);
    }
}
