//! Estimates what the loads of a command will ask of a cluster, and decides whether that needs the user's consent.

use std::collections::BTreeMap;

use bytesize::ByteSize;

use crate::cli::Mode;
use crate::plan::{Drive, Plan};
use crate::units::grouped;

const BYTES_MAX: f64 = (1u64 << 30) as f64;
const PARTITIONS_MAX: f64 = 100.0;
const CONNECTIONS_MAX: f64 = 10_000.0;
/// The lengths, the offset and the timestamp that a batch stores with each record.
const RECORD_OVERHEAD_BYTES: f64 = 12.0;

/// What all runs of one load ask of their cluster. Compression and retention are not deducted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Demand {
    /// Only the cluster's speed limits the load, so its bytes are unknown.
    is_unlimited: bool,
    /// Before replication.
    written_bytes: f64,
    replication_factor: Option<u32>,
    read_bytes: f64,
    connections: f64,
    partitions: f64,
    /// Loads with the same first topic share their partitions.
    first_topic: Option<String>,
}

impl Demand {
    pub(crate) fn estimate(plan: &Plan, runs: u32) -> Self {
        let mut demand = Self {
            replication_factor: plan.replication_factor,
            first_topic: plan.topics.first().cloned(),
            ..Self::default()
        };
        if plan.creates_topics {
            demand.partitions = plan.topics.len() as f64 * f64::from(plan.partitions);
        }

        let Some(messages) = count_messages(plan) else {
            demand.is_unlimited = true;
            return demand;
        };
        let messages = messages * f64::from(runs);
        let bytes = messages * mean_record_bytes(plan);

        if plan.writes_records() {
            demand.written_bytes = bytes;
        }
        if plan.has_consumers() {
            demand.read_bytes = bytes * f64::from(plan.groups);
        }
        if plan.mode == Mode::Connect {
            demand.connections = messages;
        }
        demand
    }
}

/// Returns the messages of one run with its warm-up, or `None` if their number depends on the cluster's speed.
fn count_messages(plan: &Plan) -> Option<f64> {
    if plan.is_search || plan.mode == Mode::Metadata {
        return None;
    }

    let warmup_s = plan.warmup.longest().as_secs_f64();
    let run_s = warmup_s + plan.duration.as_secs_f64();
    if plan.mode == Mode::Consume {
        let rate = plan.consume_rate?;
        let counted = plan.messages.unwrap_or(u64::MAX) as f64;
        return Some((rate * run_s).min(rate * warmup_s + counted));
    }

    match (&plan.drive, plan.messages) {
        (Drive::Open { profile, .. }, None) => Some(profile.messages_within(run_s)),
        (Drive::Open { profile, .. }, Some(counted)) => {
            Some(profile.messages_within(warmup_s) + counted as f64)
        }
        (Drive::Closed { .. }, Some(counted)) if warmup_s == 0.0 => Some(counted as f64),
        (Drive::Closed { .. }, _) => None,
    }
}

fn mean_record_bytes(plan: &Plan) -> f64 {
    let content_bytes = match &plan.payloads {
        Some(payloads) => payloads.mean_record_bytes(),
        None => plan.size.mean_bytes() + plan.key.mean_bytes(),
    };
    content_bytes + RECORD_OVERHEAD_BYTES
}

/// Returns what these loads together will do beyond the limits, or `None` if they need no consent.
pub(super) fn describe_excess(demands: &[Demand], default_replicas: u32) -> Option<String> {
    let mut stored_bytes = 0.0;
    let mut partitions_by_topic = BTreeMap::new();
    for demand in demands {
        let replicas = demand.replication_factor.unwrap_or(default_replicas);
        stored_bytes += demand.written_bytes * f64::from(replicas);
        let partitions = partitions_by_topic
            .entry(&demand.first_topic)
            .or_insert(0.0);
        *partitions = demand.partitions.max(*partitions);
    }
    let partitions: f64 = partitions_by_topic.values().sum();
    let read_bytes: f64 = demands.iter().map(|demand| demand.read_bytes).sum();
    let connections: f64 = demands.iter().map(|demand| demand.connections).sum();

    let mut effects = Vec::new();
    if demands.iter().any(|demand| demand.is_unlimited) {
        effects.push("run with no rate limit".to_owned());
    }
    if stored_bytes > BYTES_MAX {
        let size = ByteSize(stored_bytes as u64);
        effects.push(format!("write about {size} including replicas"));
    }
    if read_bytes > BYTES_MAX {
        effects.push(format!("read about {}", ByteSize(read_bytes as u64)));
    }
    if partitions > PARTITIONS_MAX {
        effects.push(format!("create up to {} partitions", grouped(partitions)));
    }
    if connections > CONNECTIONS_MAX {
        effects.push(format!("open {} connections", grouped(connections)));
    }

    if effects.is_empty() {
        return None;
    }
    Some(effects.join(" and "))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Cli;

    fn estimate(arguments: &str) -> Demand {
        let line = format!("chronik-bench -b nowhere:1 {arguments}");
        let run = Cli::parse_from(line.split_whitespace()).run;
        Demand::estimate(&Plan::of(&run.load).unwrap(), run.repeat.unwrap_or(1))
    }

    #[test]
    fn small_loads_need_no_consent() {
        for arguments in [
            "--rate 200 --duration 30s",
            "--rate 5k --mode e2e",
            "--rate 10k --replication-factor 1",
            "--rate 10 --duration 8h",
            "--rate 100 --topics 10 --partitions 10",
            "--rate 100 --topic t --no-create --topics 40",
            "--rate 100 --messages 1k",
            "--rate-profile step:100@70s,10M@1s",
            "--messages 1k --warmup 0s",
            "--mode connect --rate 50",
            "--mode consume --topic t --consume-rate 100 --messages 1k",
        ] {
            let excess = describe_excess(&[estimate(arguments)], 3);
            assert_eq!(excess, None, "{arguments}");
        }
    }

    #[test]
    fn large_loads_need_consent_whichever_option_makes_them_large() {
        for (arguments, effect) in [
            ("--rate 10M --topics 40", "1.8 TiB"),
            ("--rate 1 --topics 40", "240 partitions"),
            ("--rate 1 --partitions 101", "101 partitions"),
            ("--rate 10k", "write"),
            ("--rate 5k --repeat 2", "write"),
            ("--rate 10 --message-size 900k", "write"),
            ("--rate 1M --message-size 1", "write"),
            ("--rate 100 --duration 1d", "write"),
            ("--rate 100 --messages 1M --duration 1s", "write"),
            ("--rate 1M --messages 1", "write"),
            ("--rate 5k --warmup auto --duration 1s", "write"),
            ("--rate-profile step:1@1s,10k@1s", "write"),
            ("--rate-profile ramp:1..20k@65s", "write"),
            ("--rate-profile burst:1@9s,100k@1s", "write"),
            ("--rate 1k --mode fanout --groups 50", "read"),
            ("--mode consume --topic t --consume-rate 10M", "read"),
            ("--mode connect --rate 1k", "65,000 connections"),
            ("", "no rate limit"),
            ("--messages 1", "no rate limit"),
            ("--mode consume --topic t", "no rate limit"),
            ("--mode metadata --messages 9 --warmup 0s", "no rate limit"),
        ] {
            let excess = describe_excess(&[estimate(arguments)], 3).unwrap_or_default();
            assert!(excess.contains(effect), "{arguments}: {excess}");
        }
    }

    #[test]
    fn loads_add_up_and_a_shared_topic_counts_once() {
        for (arguments, needs_consent) in [
            ("--rate 4k", true),
            ("--rate 1 --partitions 60", true),
            ("--rate 1 --partitions 60 --topic shared", false),
        ] {
            let excess = describe_excess(&[estimate(arguments), estimate(arguments)], 3);
            assert_eq!(excess.is_some(), needs_consent, "{arguments}");
        }
    }
}
