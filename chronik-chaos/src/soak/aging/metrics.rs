//! Reads from the nodes' metrics what they do in the background, how much state they hold, and when caches are full.

use std::collections::BTreeMap;

use chronik_local::probe;

use super::{Activity, Aging, CACHES, Failure};

const MIB: f64 = 1_048_576.0;
/// Scrapes are out of step with the rounds, so that they see every phase of one.
const ROUNDS_PER_SCRAPE: f64 = 0.7;
/// The remote cache evicts whole blocks, so it stays somewhat below its limit.
const REMOTE_CACHE_FULL: f64 = 0.8;

const COUNTERS: [(Activity, &str); 11] = [
    (
        Activity::TransactionsTimedOut,
        "chronik_transaction_aborts_total{cause=\"timeout\"}",
    ),
    (
        Activity::ConnectionsClosed,
        "chronik_kafka_connections_closed_total",
    ),
    (Activity::Logins, "chronik_auth_logins_total"),
    (
        Activity::Reauthentications,
        "chronik_kafka_reauthentications_total",
    ),
    (
        Activity::WalBytesMoved,
        "chronik_wal_moved_bytes_total{rule=\"small_batches\"}",
    ),
    // With much padding, this rule moves the records before they reach the end of the window.
    (
        Activity::WalBytesMoved,
        "chronik_wal_moved_bytes_total{rule=\"waste\"}",
    ),
    (Activity::ObjectsUploaded, "chronik_tier_uploads_total"),
    (
        Activity::ObjectsDeleted,
        "chronik_tier_deleted_objects_total",
    ),
    (
        Activity::RemoteBytesServed,
        "chronik_remote_served_bytes_total",
    ),
    (
        Activity::SnapshotsTaken,
        "chronik_snapshot_create_seconds_count",
    ),
    (Activity::BytesScrubbed, "chronik_scrub_bytes_total"),
];

/// Each is summed over the nodes, so that it does not change when leadership moves.
const GAUGES: [(&str, &str); 9] = [
    ("connections", "chronik_kafka_connections"),
    ("fetch_sessions", "chronik_fetch_sessions"),
    ("groups", "chronik_consumer_groups"),
    ("transactional_ids", "chronik_transaction_ids"),
    ("open_transactions", "chronik_partition_open_transactions"),
    ("raft_groups", "chronik_raft_groups"),
    ("cold_files", "chronik_cold_files"),
    ("tier_objects", "chronik_tier_objects"),
    ("wal_index", "chronik_wal_index_bytes"),
];

/// The pools of `chronik_pool_usage_ratio` that the workloads use. They are recorded in millionths.
const POOLS: [&str; 4] = ["producers", "group_members", "group_offsets", "catalog"];

pub(super) fn observe_metrics(aging: &Aging) -> Result<(), Failure> {
    let mut last_counters = vec![[0; COUNTERS.len()]; aging.admin_endpoints.len()];

    aging.repeat_rounds(aging.spec.round.0.mul_f64(ROUNDS_PER_SCRAPE), |_| {
        let mut pages = Vec::new();
        for (index, admin) in aging.admin_endpoints.iter().enumerate() {
            let Some(page) = probe::http_ok(admin, "/metrics") else {
                continue;
            };

            for ((activity, series), last) in COUNTERS.into_iter().zip(&mut last_counters[index]) {
                let value = sum_series(&page, series).unwrap_or(0.0) as u64;
                // After a restart, the node counts from zero again.
                aging.count(activity, value.checked_sub(*last).unwrap_or(value));
                *last = value;
            }
            if index == 0 {
                note_full_caches(aging, &page);
            }
            pages.push(page);
        }

        if pages.len() == aging.admin_endpoints.len() {
            for (name, value) in read_gauges(&pages.concat()) {
                aging.state().gauges.entry(name).or_default().push(value);
            }
        }
        Ok(())
    })
}

/// Only the remote cache has a gauge. The other two evict only when they are full, so they count as full once the node
/// has accepted, or read from its disk, twice their size.
fn note_full_caches(aging: &Aging, page: &str) {
    let spec = aging.spec;
    let thresholds_mib = [
        (
            "chronik_topic_bytes_in_total",
            2.0 * f64::from(spec.tail_cache_mib),
        ),
        (
            "chronik_wal_served_bytes_total",
            2.0 * f64::from(spec.read_cache_mib),
        ),
        (
            "chronik_remote_cache_bytes",
            REMOTE_CACHE_FULL * f64::from(spec.remote_cache_mib),
        ),
    ];

    let now_s = aging.clients.journal.clock.elapsed().as_secs();
    for (cache, (series, threshold_mib)) in CACHES.into_iter().zip(thresholds_mib) {
        if sum_series(page, series).is_some_and(|bytes| bytes >= threshold_mib * MIB) {
            let mut state = aging.state();
            state
                .observations
                .caches_full_at_s
                .entry(cache.to_owned())
                .or_insert(now_s);
        }
    }
}

fn read_gauges(pages: &str) -> BTreeMap<String, f64> {
    let series_count = pages.lines().filter(|line| !line.starts_with('#')).count();
    let mut gauges = BTreeMap::from([("series".to_owned(), series_count as f64)]);

    for (name, series) in GAUGES {
        if let Some(value) = sum_series(pages, series) {
            gauges.insert(name.to_owned(), value);
        }
    }
    for pool in POOLS {
        if let Some(ratio) = sum_series(
            pages,
            &format!("chronik_pool_usage_ratio{{pool=\"{pool}\"}}"),
        ) {
            gauges.insert(format!("{pool}_pool"), (ratio * 1e6).round());
        }
    }
    gauges
}

/// Adds up all series with this name, which may include labels; `None` if there is none.
fn sum_series(page: &str, name: &str) -> Option<f64> {
    page.lines()
        .filter_map(|line| line.strip_prefix(name))
        .filter(|rest| rest.starts_with([' ', '{']))
        .filter_map(|rest| rest.rsplit_once(' ')?.1.parse::<f64>().ok())
        .reduce(|sum, value| sum + value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_named_series_are_summed(noise in ".*", value: u32) {
            let page = format!("# {noise}\nup{{a=\"b c\"}} {value}\nup 1\nup_total 5\n");
            prop_assert_eq!(sum_series(&page, "up"), Some(f64::from(value) + 1.0));
            prop_assert_eq!(sum_series(&page, "down"), None);
        }
    }
}
