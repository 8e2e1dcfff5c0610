//! Summarizes librdkafka's statistics, to show whether time is spent in the client, on the wire or in the broker.

use std::collections::BTreeMap;

use rdkafka::statistics::{Statistics, Window};
use serde::{Deserialize, Serialize};

use crate::measurement_window::Window as MeasurementWindow;

/// A latency or size over the reports of the measurement window: means weighted by count, the worst percentiles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct Spread {
    pub(crate) count: u64,
    pub(crate) mean: f64,
    /// The highest median of any reporting interval.
    pub(crate) p50_worst: f64,
    pub(crate) p99_worst: f64,
    pub(crate) max: f64,
}

/// The sum of all reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientStatistics {
    /// Waiting in the producer's own queue for a batch to be made.
    pub(crate) queue_us: Spread,
    /// Waiting for the socket.
    pub(crate) socket_us: Spread,
    /// Time from the socket write to the response: network and broker.
    pub(crate) broker_us: Spread,
    pub(crate) throttle_us: Spread,
    pub(crate) batch_bytes: Spread,
    pub(crate) batch_messages: Spread,
    /// Peak number of callbacks waiting for a poll thread.
    pub(crate) reply_queue_max: u64,
    /// Latest cumulative counts by client.
    latest: BTreeMap<String, Counts>,
    pub(crate) reports: u64,
    pub(crate) unreadable: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    wire: Wire,
    /// The count in the first report, or zero at client creation if there is only one report. The difference gives a
    /// rate even if the load ended between two reports.
    wire_before: Wire,
    retries: u64,
    timeouts: u64,
    disconnects: i64,
}

/// Bytes in both directions, with a timestamp from the client's own clock.
#[derive(Clone, Copy, Debug, Default)]
struct Wire {
    at_us: i64,
    bytes: i64,
}

impl ClientStatistics {
    /// Takes one report of one client, which has arrived at `now_ns`.
    pub(crate) fn add(&mut self, json: &[u8], now_ns: u64, window: &MeasurementWindow) {
        let Ok(report) = serde_json::from_slice::<Statistics>(json) else {
            self.unreadable += 1;
            return;
        };
        self.take(report, now_ns, window);
    }

    fn take(&mut self, report: Statistics, now_ns: u64, window: &MeasurementWindow) {
        self.reports += 1;
        let waiting = u64::try_from(report.replyq).unwrap_or(0);
        self.reply_queue_max = self.reply_queue_max.max(waiting);
        let wire = Wire {
            at_us: report.ts,
            bytes: report.tx_bytes + report.rx_bytes,
        };
        let before = self.latest.get(&report.name);
        let mut counts = Counts {
            wire,
            wire_before: match before {
                None => Wire {
                    at_us: report.ts - report.age,
                    bytes: 0,
                },
                Some(only) if only.wire_before.bytes == 0 => only.wire,
                Some(latest) => latest.wire_before,
            },
            ..Counts::default()
        };

        // Latencies and batch sizes cover the time since the client's previous report. If that began in the warm-up, they
        // include connection setup and the first requests to a cold broker, which the run's percentiles leave out.
        let covered_us = before.map_or(report.age, |before| report.ts - before.wire.at_us);
        let covered_ns = u64::try_from(covered_us).unwrap_or(0) * 1_000;
        let is_measured =
            report.client_type == "producer" && window.contains(now_ns.saturating_sub(covered_ns));

        for broker in report.brokers.values() {
            counts.retries += broker.txretries;
            counts.timeouts += broker.req_timeouts;
            counts.disconnects += broker.disconnects.unwrap_or(0);
            if is_measured && broker.nodeid >= 0 {
                self.queue_us.add(broker.int_latency.as_ref(), 1.0);
                self.socket_us.add(broker.outbuf_latency.as_ref(), 1.0);
                self.broker_us.add(broker.rtt.as_ref(), 1.0);
                // The only one in milliseconds.
                self.throttle_us.add(broker.throttle.as_ref(), 1e3);
            }
        }

        if is_measured {
            for topic in report.topics.values() {
                self.batch_bytes.add(Some(&topic.batchsize), 1.0);
                self.batch_messages.add(Some(&topic.batchcnt), 1.0);
            }
        }
        self.latest.insert(report.name, counts);
    }

    /// Wire throughput of all clients together, in both directions.
    pub(crate) fn wire_bytes_per_second(&self) -> f64 {
        let clients = self.latest.values();
        clients
            .map(|counts| {
                let first = counts.wire_before;
                let last = counts.wire;
                if last.at_us > first.at_us {
                    (last.bytes - first.bytes) as f64 * 1e6 / (last.at_us - first.at_us) as f64
                } else {
                    0.0
                }
            })
            .sum()
    }

    pub(crate) fn retries(&self) -> u64 {
        self.latest.values().map(|counts| counts.retries).sum()
    }

    pub(crate) fn timeouts(&self) -> u64 {
        self.latest.values().map(|counts| counts.timeouts).sum()
    }

    pub(crate) fn disconnects(&self) -> u64 {
        let total: i64 = self.latest.values().map(|counts| counts.disconnects).sum();
        u64::try_from(total).unwrap_or(0)
    }
}

impl Spread {
    fn add(&mut self, window: Option<&Window>, scale: f64) {
        let Some(window) = window.filter(|window| window.cnt > 0) else {
            return;
        };
        let count = window.cnt as u64;
        let sum = self.mean * self.count as f64 + window.sum as f64 * scale;
        self.count += count;
        self.mean = sum / self.count as f64;
        self.p50_worst = self.p50_worst.max(window.p50 as f64 * scale);
        self.p99_worst = self.p99_worst.max(window.p99 as f64 * scale);
        self.max = self.max.max(window.max as f64 * scale);
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::statistics::Broker;

    use super::*;

    #[test]
    fn spreads_weigh_by_count() {
        let mut spread = Spread::default();
        let window = |cnt, sum, p99, max| Window {
            cnt,
            sum,
            p99,
            max,
            ..Window::default()
        };
        spread.add(Some(&window(10, 100, 20, 30)), 1.0);
        spread.add(Some(&window(30, 900, 40, 50)), 1.0);
        spread.add(Some(&window(0, 0, 99, 99)), 1.0);
        spread.add(None, 1.0);
        assert_eq!((spread.count, spread.mean), (40, 25.0));
        assert_eq!((spread.p99_worst, spread.max), (40.0, 50.0));
    }

    #[test]
    fn a_load_that_ends_between_two_reports_is_not_diluted() {
        let mut statistics = ClientStatistics::default();
        for (name, second, bytes) in [("a", 1, 0), ("a", 2, 500), ("a", 5, 2_000), ("b", 3, 70)] {
            let report = Statistics {
                name: name.to_owned(),
                ts: second * 1_000_000,
                tx_bytes: bytes,
                rx_bytes: bytes,
                ..Statistics::default()
            };
            statistics.take(report, 0, &MeasurementWindow::undecided());
        }

        assert_eq!(statistics.wire_bytes_per_second(), 1_000.0);
    }

    #[test]
    fn the_warm_up_is_left_out_of_the_latencies() {
        let window = MeasurementWindow::fixed(5_000_000_000, 15_000_000_000);
        let mut statistics = ClientStatistics::default();
        // The second report arrives in the window, but covers two seconds of the warm-up.
        for (second, rtt_us) in [(3_u32, 250_000), (6, 90_000), (9, 4_000), (12, 6_000)] {
            let broker = Broker {
                rtt: Some(Window {
                    cnt: 1,
                    sum: rtt_us,
                    ..Window::default()
                }),
                ..Broker::default()
            };
            let report = Statistics {
                client_type: "producer".to_owned(),
                ts: i64::from(second) * 1_000_000,
                age: i64::from(second) * 1_000_000,
                brokers: [("broker".to_owned(), broker)].into(),
                ..Statistics::default()
            };
            statistics.take(report, u64::from(second) * 1_000_000_000, &window);
        }

        assert_eq!(statistics.broker_us.mean, 5_000.0);
    }

    #[test]
    fn garbage_is_counted() {
        let mut statistics = ClientStatistics::default();
        statistics.add(b"{", 0, &MeasurementWindow::undecided());
        assert_eq!(statistics.unreadable, 1);
    }
}
