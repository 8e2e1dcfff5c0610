//! Imports results of OpenMessaging Benchmark, as far as `compare` can use them.
//!
//! It does not record the machine, and it measures from the actual send, so latencies are shown but never gated.

use serde::Deserialize;

use crate::audit::{Audit, Entry, Light};
use crate::clock;
use crate::model::{BenchResult, Latency, SCHEMA};
use crate::stats;

const MILLISECOND_US: f64 = 1e3;
/// Placeholder for the missing fingerprint.
const UNKNOWN_MACHINE: &str = "unknown";
const MEASURE_AGAIN: &str = "measure the same workload with chronik-bench";
const BASIS: &str = "actual send (as reported by the original tool)";

/// A result file of OpenMessaging Benchmark. Rates are of intervals, latencies are milliseconds over the whole run.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct OpenMessaging {
    workload: String,
    driver: String,
    #[serde(default)]
    message_size: f64,
    #[serde(default)]
    topics: u32,
    #[serde(default)]
    partitions: u32,
    publish_rate: Vec<f64>,
    #[serde(default)]
    publish_error_rate: Vec<f64>,
    #[serde(default)]
    consume_rate: Vec<f64>,
    #[serde(rename = "aggregatedPublishLatencyAvg")]
    mean_ms: f64,
    #[serde(rename = "aggregatedPublishLatency50pct")]
    p50_ms: f64,
    #[serde(rename = "aggregatedPublishLatency75pct", default)]
    p75_ms: f64,
    #[serde(rename = "aggregatedPublishLatency95pct", default)]
    p95_ms: f64,
    #[serde(rename = "aggregatedPublishLatency99pct")]
    p99_ms: f64,
    #[serde(rename = "aggregatedPublishLatency999pct", default)]
    p999_ms: f64,
    #[serde(rename = "aggregatedPublishLatency9999pct", default)]
    p9999_ms: f64,
    #[serde(rename = "aggregatedPublishLatencyMax")]
    max_ms: f64,
}

/// Imports a result of OpenMessaging Benchmark; `None` if the text is not one.
pub(crate) fn import(text: &str) -> Option<BenchResult> {
    let found: OpenMessaging = serde_json::from_str(text).ok()?;
    Some(found.result())
}

impl OpenMessaging {
    fn result(self) -> BenchResult {
        let mut result = imported(&self.workload, self.message_size);
        result.workload.mode = if self.consume_rate.iter().any(|rate| *rate > 0.0) {
            "mixed"
        } else {
            "produce"
        }
        .to_owned();
        result.workload.load_loop = "rate-limited".to_owned();
        result.target.software = Some(self.driver.clone());
        result.target.topics = self.topics;
        result.target.partitions = self.topics * self.partitions;

        let rate = stats::mean(&self.publish_rate);
        set_rate(&mut result, rate, self.message_size);
        result.throughput.consumed_msgs_per_second = if self.consume_rate.is_empty() {
            0.0
        } else {
            stats::mean(&self.consume_rate)
        };
        result.errors.failed = self.publish_error_rate.iter().sum::<f64>().round() as u64;

        let us = |ms: f64| ms * MILLISECOND_US;
        let found = Latency {
            mean: us(self.mean_ms),
            p50: us(self.p50_ms),
            p75: us(self.p75_ms),
            p95: us(self.p95_ms),
            p99: us(self.p99_ms),
            p999: us(self.p999_ms),
            p9999: us(self.p9999_ms),
            max: us(self.max_ms),
            ..Latency::default()
        };
        set_latency(&mut result, found);
        result
    }
}

fn imported(name: &str, message_bytes: f64) -> BenchResult {
    let mut result = BenchResult {
        schema: SCHEMA.to_owned(),
        name: name.to_owned(),
        complete: true,
        audit: Audit {
            entries: vec![Entry {
                name: "imported result".to_owned(),
                light: Light::Amber,
                detail:
                    "another tool measured it, so its machine, window and accounting are unknown"
                        .to_owned(),
                advice: Some(MEASURE_AGAIN.to_owned()),
            }],
        },
        ..BenchResult::default()
    };
    result.time.started_utc = clock::utc(std::time::SystemTime::UNIX_EPOCH);
    result.fingerprint.class = UNKNOWN_MACHINE.to_owned();
    result.workload.message_bytes_mean = message_bytes;
    result
}

fn set_rate(result: &mut BenchResult, rate: f64, message_bytes: f64) {
    result.throughput.msgs_per_second = rate;
    result.throughput.headline_per_second = rate;
    result.throughput.payload_mb_per_second = rate * message_bytes / 1e6;
}

fn set_latency(result: &mut BenchResult, found: Latency) {
    let tag = "ack-service".to_owned();
    result.latency_us.basis = BASIS.to_owned();
    result.latency_us.headline = Some(tag.clone());
    result.latency_us.by_tag.insert(tag, found);
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN_MESSAGING: &str = r#"{
        "workload": "1-topic-16-partitions-1kb", "driver": "Kafka", "messageSize": 1024, "topics": 1, "partitions": 16,
        "publishRate": [49000.0, 51000.0], "publishErrorRate": [0.0, 0.0], "consumeRate": [50000.0, 50000.0],
        "backlog": [0, 0],
        "aggregatedPublishLatencyAvg": 2.5, "aggregatedPublishLatency50pct": 2.0, "aggregatedPublishLatency75pct": 3.0,
        "aggregatedPublishLatency95pct": 5.0, "aggregatedPublishLatency99pct": 9.0,
        "aggregatedPublishLatency999pct": 20.0, "aggregatedPublishLatency9999pct": 40.0,
        "aggregatedPublishLatencyMax": 80.5, "aggregatedEndToEndLatency99pct": 11.0
    }"#;

    #[test]
    fn open_messaging_is_understood() {
        let result = import(OPEN_MESSAGING).unwrap();
        assert_eq!(result.throughput.headline_per_second, 50_000.0);
        let (tag, found) = result.headline_latency().unwrap();
        assert_eq!(
            (tag, found.p99, found.max),
            ("ack-service", 9_000.0, 80_500.0)
        );
        assert_ne!(result.workload.load_loop, "open", "its latency omits");
        assert_eq!(result.label(), "Kafka");
    }

    #[test]
    fn unknown_formats_are_rejected() {
        for text in ["", "[]", "{}", r#"{"workload": "x", "driver": "y"}"#] {
            assert!(import(text).is_none(), "{text}");
        }
    }
}
