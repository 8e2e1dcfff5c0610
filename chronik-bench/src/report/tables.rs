//! The tables that both reports of a result have.

use std::collections::BTreeSet;

use chronik_report::Table;

use crate::leak::Leak;
use crate::model::{BenchResult, Latency};
use crate::statistics::Spread;
use crate::stats;
use crate::threads::{ThreadCost, describe_busiest};
use crate::units::{grouped, latency};

/// Threads below this share of a broker's CPU time are left out of the reports.
const THREAD_SHARE_MIN: f64 = 0.01;

/// A line for each result.
pub(super) fn overview(results: &[&BenchResult]) -> Table {
    let mut table = Table::new([
        "result",
        "load",
        "msg/s",
        "MB/s",
        "read msg/s",
        "latency",
        "p50",
        "p99",
        "p99.9",
        "max",
        "failed",
    ]);

    for result in results {
        let (tag, found) = match result.headline_latency() {
            Some((tag, found)) => (tag, found.clone()),
            None => ("-", Latency::default()),
        };
        table.row([
            result.label().to_owned(),
            result.workload.load(),
            grouped(result.throughput.msgs_per_second),
            format!("{:.1}", result.throughput.payload_mb_per_second),
            grouped(result.throughput.consumed_msgs_per_second),
            tag.to_owned(),
            latency(found.p50),
            latency(found.p99),
            latency(found.p999),
            latency(found.max),
            grouped(result.errors.failed as f64),
        ]);
    }

    table
}

/// One row per latency type and one per broker.
pub(super) fn latencies(result: &BenchResult) -> Table {
    let mut table = Table::new([
        "", "count", "mean", "p50", "p90", "p99", "p99.9", "p99.99", "max",
    ]);
    let section = &result.latency_us;
    let tags = section.by_tag.iter();
    let tags = tags.map(|(tag, found)| (tag.clone(), found));
    let brokers = section.by_broker.iter();
    let brokers = brokers.map(|(id, found)| (format!("broker {id}"), found));
    for (name, found) in tags.chain(brokers) {
        table.row([
            name,
            grouped(found.count as f64),
            latency(found.mean),
            latency(found.p50),
            latency(found.p90),
            latency(found.p99),
            latency(found.p999),
            latency(found.p9999),
            latency(found.max),
        ]);
    }

    table
}

/// Breakdown of request latency as reported by librdkafka.
pub(super) fn decomposition(results: &[&BenchResult]) -> Table {
    let mut table = Table::new([
        "mean (worst p99) of a request",
        "client's queue",
        "its socket",
        "network and broker",
        "throttled",
        "messages per batch",
    ]);

    let cell = |spread: &Spread| match spread.count {
        0 => "-".to_owned(),
        _ => format!("{} ({})", latency(spread.mean), latency(spread.p99_worst)),
    };
    for result in results {
        let parts = &result.decomposition_us;
        table.row([
            result.label().to_owned(),
            cell(&parts.client_queue),
            cell(&parts.client_socket),
            cell(&parts.network_and_broker),
            cell(&parts.throttle),
            grouped(result.batches.messages.mean),
        ]);
    }

    table
}

/// A line for each resource of each process that was watched for growth.
pub(super) fn leaks(leaks: &[Leak]) -> Table {
    let mut table = Table::new([
        "process",
        "resource",
        "per minute",
        "95 % interval",
        "limit",
        "Mann-Kendall z",
        "minutes",
        "full in",
        "verdict",
    ]);

    for leak in leaks {
        let slope = leak.slope;
        table.row([
            leak.subject.clone(),
            leak.resource.clone(),
            leak.amount(slope.value),
            format!("{} to {}", leak.amount(slope.low), leak.amount(slope.high)),
            leak.limit(),
            format!("{:.1}", slope.kendall_z),
            slope.points.to_string(),
            leak.hours_to_exhaustion
                .map_or("-".to_owned(), |hours| format!("{hours:.1} h")),
            leak.verdict().to_owned(),
        ]);
    }

    table
}

/// A line for each process that was sampled.
pub(super) fn costs(results: &[&BenchResult]) -> Table {
    let mut table = Table::new([
        "process",
        "cores",
        "CPU s/GB",
        "CPU s/million",
        "resident MB",
        "disk MB/s",
        "write + fsync",
        "fsyncs/GB",
        "files",
        "threads",
        "busiest thread",
    ]);

    let number = |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{value:.2}"));
    for result in results {
        for resource in &result.resources {
            let name = match results.len() {
                1 => resource.subject.clone(),
                _ => format!("{} {}", result.label(), resource.subject),
            };
            table.row([
                name,
                format!("{:.2}", resource.cores_used),
                number(resource.cpu_s_per_gb),
                number(resource.cpu_s_per_million_msgs),
                format!("{:.0}", resource.resident_max_bytes / 1e6),
                number(resource.disk_written_mb_per_second),
                resource.sync_mean_us.map_or("-".to_owned(), latency),
                resource.syncs_per_gb.map_or("-".to_owned(), grouped),
                grouped(resource.open_files_max),
                grouped(resource.threads_max),
                describe_busiest(&resource.thread_costs),
            ]);
        }
    }

    table
}

/// A line for each thread name of each subject, which is one result or several rounds of it. Figures are medians over the
/// rounds.
pub(crate) fn threads(subjects: &[Vec<&BenchResult>]) -> Table {
    let mut table = Table::new([
        "threads of",
        "name",
        "most per broker",
        "CPU s/GB of all brokers",
        "busiest one, % of its broker's CPU",
    ]);

    for rounds in subjects {
        let all = rounds.iter().flat_map(|result| result.thread_costs());
        let shown = all.filter(|cost| cost.share >= THREAD_SHARE_MIN);
        for name in BTreeSet::from_iter(shown.map(|cost| &cost.name)) {
            let median = |of: fn(&ThreadCost) -> f64, combine: fn(f64, f64) -> f64| {
                let values = rounds.iter().map(|result| {
                    let costs = result.thread_costs().filter(|cost| cost.name == *name);
                    costs.map(of).fold(0.0, combine)
                });
                stats::median(&values.collect::<Vec<_>>())
            };

            let cpu_s_per_gb = median(
                |cost| cost.cpu_s_per_gb.unwrap_or(0.0),
                |sum, cost| sum + cost,
            );
            table.row([
                rounds[0].label().to_owned(),
                name.clone(),
                grouped(median(|cost| f64::from(cost.threads), f64::max)),
                if cpu_s_per_gb > 0.0 {
                    format!("{cpu_s_per_gb:.2}")
                } else {
                    "-".to_owned()
                },
                grouped(median(|cost| cost.busiest_share * 100.0, f64::max)),
            ]);
        }
    }

    table
}
