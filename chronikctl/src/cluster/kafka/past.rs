//! Reconstructs past traffic from the offsets at past times, so that a chart does not open empty.
//!
//! It trusts the timestamps that producers have set.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{EARLIEST, LATEST};
use serde::{Deserialize, Serialize};

use super::offsets::{Answers, Query, polling_replica};
use crate::cluster::{Cluster, Sources, Topic};

/// Records per second, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PastRates {
    /// Of all topics except the internal ones, for the times at which each of them is known.
    pub(crate) total: Vec<Point>,
    pub(crate) topics: BTreeMap<String, Vec<Point>>,
}

/// The mean rate in the interval that ends at `at_ms`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) at_ms: u64,
    pub(crate) value: f64,
}

/// Each time needs its own request, because a broker rejects a request that repeats a partition.
const TIMES: u64 = 12;
const MAX_PARTITIONS: usize = 2_000;
/// Searching by time reads from disk. A slow cluster gets a shorter history.
const MAX_SEARCH_MS: u64 = 5_000;

pub(crate) async fn load(
    sources: &mut Sources<'_>,
    cluster: &Cluster,
    span: Duration,
) -> PastRates {
    let all_topics = cluster
        .topics
        .iter()
        .filter(|topic| !topic.is_internal)
        .count();
    let topics = choose_topics(cluster);
    let mut query = Query::default();
    for topic in &topics {
        for partition in &topic.partitions {
            if let Some(leader) = partition.leader {
                query.add(leader, &topic.name, partition.index);
            }
        }
    }

    let replica = polling_replica(cluster);
    let starts = query.send(sources, replica, EARLIEST).await;
    let ends = query.send(sources, replica, LATEST).await;
    let now_ms = sources.now_ms();
    let step_ms = (span.as_millis() as u64 / TIMES).max(1);

    // For each topic, the records since the time that was searched last.
    let mut counted = vec![Some(0); topics.len()];
    let mut past = PastRates::default();
    for step in 0..TIMES {
        sources.obey_throttle().await;
        if sources.now_ms() > now_ms + MAX_SEARCH_MS {
            break;
        }
        let at_ms = now_ms.saturating_sub(step * step_ms);
        let found = query
            .send(sources, replica, at_ms.saturating_sub(step_ms) as i64)
            .await;

        let mut rates = Vec::new();
        for (topic, later) in topics.iter().zip(&mut counted) {
            let since = count_records_since(topic, &found, &starts, &ends);
            if let (Some(since), Some(later)) = (since, *later) {
                let value = since.saturating_sub(later) as f64 * 1000.0 / step_ms as f64;
                past.topics
                    .entry(topic.name.clone())
                    .or_default()
                    .insert(0, Point { at_ms, value });
                rates.push(value);
            }
            *later = since;
        }
        if rates.len() == all_topics {
            past.total.insert(
                0,
                Point {
                    at_ms,
                    value: rates.iter().sum(),
                },
            );
        }
    }
    past
}

fn choose_topics(cluster: &Cluster) -> Vec<&Topic> {
    let mut room = MAX_PARTITIONS;
    let mut chosen = Vec::new();
    for topic in &cluster.topics {
        if !topic.is_internal && topic.partitions.len() <= room {
            room -= topic.partitions.len();
            chosen.push(topic);
        }
    }
    chosen
}

fn count_records_since(
    topic: &Topic,
    found: &Answers,
    starts: &Answers,
    ends: &Answers,
) -> Option<u64> {
    let mut records: u64 = 0;
    for partition in &topic.partitions {
        let read = |answers: &Answers| answers.get(partition.leader, &topic.name, partition.index);
        let offset = read(found)?;
        if offset > 0 && offset == read(starts)? {
            // Retention may have deleted records of this time.
            return None;
        }
        if offset >= 0 {
            records = records.saturating_add(read(ends)?.max(offset).abs_diff(offset));
        }
    }
    Some(records)
}
