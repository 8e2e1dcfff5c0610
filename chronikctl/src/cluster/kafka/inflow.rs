//! The mean rate of writes to each partition over a past span: the records since its start, times their mean size.
//!
//! It trusts the timestamps that producers have set.

use std::time::Duration;

use chronik_admin::Code;
use chronik_admin::v1::TopicInflow;
use chronik_client::requests;
use chronik_records::batch;

use super::offsets::{self, Answers, Query, polling_replica};
use super::{configs, sizes};
use crate::cluster::{
    self, Cluster, Part, Partition, PartitionSet, Reading, Sources, Topic, Want, Why, totals,
};
use crate::exit::Failure;
use crate::kafka::check;
use crate::output::note;
use crate::session::Session;

/// The rate of a partition that could not be measured.
const UNKNOWN: i64 = -1;
/// Searching by time reads from disk, so the requests of one round ask about this many partitions.
const PARTITIONS_PER_ROUND: usize = 2_000;
/// How much of a compacted or tiered topic is read to learn the size of its records.
const SAMPLE_RECORDS: i64 = 100;
const SAMPLE_BYTES: i32 = 256 << 10;

/// Measures these topics, or all. Idle topics are left out.
pub(crate) async fn measure(
    session: &Session,
    topics: Option<Vec<String>>,
    over: Duration,
) -> Result<Vec<TopicInflow>, Failure> {
    let mut want = Want::of(&[Part::Topics, Part::Configs, Part::Offsets, Part::Sizes]);
    if topics.is_none() {
        want.parts.insert(Part::HiddenTopics);
    }
    want.topics = topics;
    let cluster = cluster::load(session, &want).await?;
    // Hidden topics would pass for idle ones.
    cluster.require(Part::HiddenTopics)?;

    let mut sources = Box::new(Sources::new(session));
    let over_ms = u64::try_from(over.as_millis()).unwrap_or(u64::MAX);
    let since_ms = cluster.at_ms.saturating_sub(over_ms);
    let mut found = search_by_time(&mut sources, &cluster, since_ms).await;

    let mut inflows = Vec::new();
    for topic in &cluster.topics {
        let record_rates: Vec<Option<f64>> = topic
            .partitions
            .iter()
            .map(|partition| mean_rate(&found, &topic.name, partition, cluster.at_ms, over_ms))
            .collect();

        let sampled_bytes = match sample_record_bytes(&mut sources, topic, &record_rates).await {
            Ok(bytes) => bytes,
            Err(failure) => {
                found.failure = Some(failure);
                None
            }
        };
        let mut inflow = TopicInflow {
            topic: topic.name.clone(),
            bytes_per_second: Vec::new(),
        };
        for (partition, rate) in topic.partitions.iter().zip(record_rates) {
            inflow.bytes_per_second.push(
                match (
                    rate,
                    stored_record_bytes(topic, partition).or(sampled_bytes),
                ) {
                    (Some(rate), _) if rate <= 0.0 => 0,
                    (Some(rate), Some(bytes)) => (rate * bytes) as i64,
                    _ => UNKNOWN,
                },
            );
        }
        if inflow.bytes_per_second.iter().any(|rate| *rate != 0) {
            inflows.push(inflow);
        }
    }

    if let Some(failure) = found.failure {
        let mut rates = inflows.iter().flat_map(|inflow| &inflow.bytes_per_second);
        if !rates.any(|rate| *rate > 0) && failure.error.code == Code::PermissionDenied {
            return Err(failure);
        }
        note(&format!(
            "warning: some traffic could not be measured: {}",
            failure.error.message
        ));
    }
    Ok(inflows)
}

/// Sets the records and bytes produced per second of all topics in the model to their means over a past span. It needs
/// `Part::Sizes` for the size of records. Unlike a sample, a mean counts a burst that has just ended.
pub(crate) async fn load_mean_rates(session: &Session, cluster: &mut Cluster, over: Duration) {
    let mut sources = Box::new(Sources::new(session));
    let mut partitions = PartitionSet::new();
    for topic in &cluster.topics {
        let indexes = topic.partitions.iter().map(|partition| partition.index);
        partitions.insert(topic.name.clone(), indexes.collect());
    }
    offsets::load(&mut sources, cluster, &partitions).await;

    // The admin API has counted the size of records. Without it, the settings say whether the stored size tells that.
    let has_admin = cluster.admin.is_some();
    if !has_admin && let Err(failure) = configs::load_all_topics(&mut sources, cluster).await {
        cluster.record_failure(Part::Configs, &failure);
    }

    let now_ms = sources.now_ms();
    let over_ms = u64::try_from(over.as_millis()).unwrap_or(u64::MAX);
    let found = search_by_time(&mut sources, cluster, now_ms.saturating_sub(over_ms)).await;
    let why = found.failure.as_ref().map_or(Why::Unreachable, Why::of);
    for topic in &mut cluster.topics {
        for partition in &mut topic.partitions {
            let rate = mean_rate(&found, &topic.name, partition, now_ms, over_ms);
            partition.records_per_second = Reading::measured_or(rate, why);
        }

        if !has_admin {
            topic.record_bytes = sizes::estimate_record_bytes(topic);
        }
        let estimated = totals::estimate_rates(topic);
        topic.rates.records_in = estimated.records_in;
        topic.rates.bytes_in = if has_admin {
            totals::estimate_bytes_in(topic, estimated.records_in)
        } else {
            estimated.bytes_in
        };
    }

    if let Some(failure) = &found.failure {
        cluster.record_failure(Part::Rates, failure);
    }
}

/// Finds the first record at or after a time in each partition that has records.
async fn search_by_time(sources: &mut Sources<'_>, cluster: &Cluster, since_ms: u64) -> Answers {
    let filled = Vec::from_iter(
        cluster
            .partitions()
            .filter(|(_, partition)| partition.records() > Some(0)),
    );
    let mut found = Answers::default();
    for round in filled.chunks(PARTITIONS_PER_ROUND) {
        let mut query = Query::default();
        for (topic, partition) in round {
            if let Some(leader) = partition.leader {
                query.add(leader, &topic.name, partition.index);
            }
        }
        sources.obey_throttle().await;
        query
            .send_into(
                sources,
                polling_replica(cluster),
                since_ms as i64,
                &mut found,
            )
            .await;
    }
    found
}

/// The records per second of a partition, from the result of [`search_by_time`].
fn mean_rate(
    found: &Answers,
    topic: &str,
    partition: &Partition,
    now_ms: u64,
    over_ms: u64,
) -> Option<f64> {
    let first = found.get(partition.leader, topic, partition.index);
    let first_at_ms = found.timestamp_ms(partition.leader, topic, partition.index);
    let first_age_ms = now_ms.saturating_sub(first_at_ms.unwrap_or(0));
    records_per_second(partition, first, first_age_ms, over_ms)
}

/// `first` is the offset of the first record in the span, or -1 if there is none, and `first_age_ms` is its age.
fn records_per_second(
    partition: &Partition,
    first: Option<i64>,
    first_age_ms: u64,
    over_ms: u64,
) -> Option<f64> {
    if partition.records()? == 0 {
        return Some(0.0);
    }
    let first = first?;
    if first < 0 {
        return Some(0.0);
    }

    // If retention has deleted the start of the span, the mean is that of the records that are left. A lower bound keeps
    // one burst, or a timestamp in the future, from passing for a steady rate.
    let is_cut_short = first > 0 && first <= partition.start_offset.get()?;
    let span_ms = if is_cut_short {
        first_age_ms.clamp(over_ms / 12, over_ms)
    } else {
        over_ms
    };
    let records = partition.end_offset.get()?.saturating_sub(first).max(0);
    Some(records as f64 * 1000.0 / span_ms.max(1) as f64)
}

/// In a compacted or tiered topic, the local size says nothing about the number of offsets.
fn stored_record_bytes(topic: &Topic, partition: &Partition) -> Option<f64> {
    let config = topic.config.known()?;
    if config.compacts || config.is_tiered {
        return None;
    }
    Some(partition.size_bytes.get()? as f64 / partition.records()?.max(1) as f64)
}

/// Reads the newest records of one partition that has traffic, if the size of its records is not known otherwise.
async fn sample_record_bytes(
    sources: &mut Sources<'_>,
    topic: &Topic,
    record_rates: &[Option<f64>],
) -> Result<Option<f64>, Failure> {
    let mut partitions = topic.partitions.iter().zip(record_rates);
    let chosen = partitions.find(|(partition, rate)| {
        **rate > Some(0.0) && stored_record_bytes(topic, partition).is_none()
    });
    let Some((partition, _)) = chosen else {
        return Ok(None);
    };
    let Some(leader) = partition.leader else {
        return Ok(None);
    };

    let start = partition.start_offset.get().unwrap_or(0);
    let offset = start.max(partition.end_offset.get().unwrap_or(0) - SAMPLE_RECORDS);
    let request = requests::fetch(&topic.name, [(partition.index, offset)], SAMPLE_BYTES);
    let response = sources.kafka().await?.send(leader as i32, &request).await?;

    let mut bytes = 0.0;
    let mut records = 0.0;
    for fetched in response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
    {
        check(
            fetched.error_code,
            &format!("reading topic {} for the size of its records", topic.name),
            None,
        )?;
        for (header, _) in
            batch::each(fetched.records.as_deref().unwrap_or_default()).map_while(Result::ok)
        {
            bytes += header.len() as f64;
            records += f64::from(header.record_count);
        }
    }
    Ok(if records > 0.0 {
        Some(bytes / records)
    } else {
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_covers_the_span_or_what_retention_has_left_of_it() {
        for (start, first, first_age_ms, rate, case) in [
            (0, Some(400), 60_000, Some(10.0), "steady"),
            (0, Some(400), 10_000, Some(10.0), "a burst"),
            (400, Some(400), 10_000, Some(60.0), "short retention"),
            (400, Some(400), 0, Some(120.0), "a timestamp in the future"),
            (0, Some(-1), 0, Some(0.0), "idle"),
            (1_000, None, 0, Some(0.0), "empty"),
            (0, None, 0, None, "no answer"),
        ] {
            let partition = Partition {
                start_offset: Reading::Measured(start),
                end_offset: Reading::Measured(1_000),
                ..Partition::default()
            };
            assert_eq!(
                records_per_second(&partition, first, first_age_ms, 60_000),
                rate,
                "{case}"
            );
        }
    }
}
