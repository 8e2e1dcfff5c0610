//! Reads the newest and the oldest records of a topic, to find out whether an earlier load wrote them.

use std::ops::Range;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use rdkafka::error::KafkaError;
use rdkafka::message::Message;

use super::end_offsets::EndOffsetTracker;
use super::reader::assigned;
use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::topic::{Cluster, Offsets, TopicLayout};
use crate::workload::read_stamp;

/// How many offsets are read at either end of each partition. The last few may be transaction markers, which no consumer
/// receives.
const SAMPLED_OFFSETS: i64 = 16;
const POLL_SLICE: Duration = Duration::from_millis(50);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the sampled records of a topic say about who uses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SampledRecords {
    /// There are some, and all of them carry the header of this tool.
    Ours,
    /// At least this record does not carry the header.
    Foreign {
        partition: i32,
        offset: i64,
    },
    Absent,
    Unreadable {
        reason: String,
    },
}

/// Reads both ends of every partition, without joining a consumer group or committing an offset.
pub(crate) fn sample_records(
    cluster: &Cluster,
    client: &ClientSettings,
    topic: &TopicLayout,
) -> Result<SampledRecords, BenchError> {
    let newest = read_ranges(cluster, client, topic, |log| {
        log.start.max(log.end - SAMPLED_OFFSETS)..log.end
    })?;
    if newest != SampledRecords::Ours {
        return Ok(newest);
    }

    // After one load with --write-to-existing, the newest records of an application's topic are ours too.
    let oldest = read_ranges(cluster, client, topic, |log| {
        log.start..log.end.min(log.start + SAMPLED_OFFSETS)
    })?;
    if oldest == SampledRecords::Absent {
        return Ok(newest);
    }
    Ok(oldest)
}

fn read_ranges(
    cluster: &Cluster,
    client: &ClientSettings,
    topic: &TopicLayout,
    choose_range: impl Fn(Range<i64>) -> Range<i64>,
) -> Result<SampledRecords, BenchError> {
    let mut from = Offsets::new();
    let mut to = Offsets::new();
    for partition in 0..topic.partitions as i32 {
        let (start, end) = cluster.watermarks(&topic.name, partition)?;
        let key = (topic.name.clone(), partition);
        let range = choose_range(start..end);
        from.insert(key.clone(), range.start);
        to.insert(key, range.end);
    }

    let mut ends = EndOffsetTracker::new(&from, &to);
    if ends.are_reached() {
        return Ok(SampledRecords::Absent);
    }

    // Records of open and aborted transactions also show who writes to the topic.
    let isolation = ("isolation.level".to_owned(), "read_uncommitted".to_owned());
    let client = client.clone().with_user(vec![isolation]).without_commits();
    let (statistics, _unused) = sync_channel(1);
    let group = "chronik-bench-read-back-0";
    let consumer = assigned(&client, group, &ends.positions(), statistics)?;

    let mut found = SampledRecords::Absent;
    let mut last_progress = Instant::now();
    let mut last_error = None;
    while !ends.are_reached() {
        let polled = consumer.poll(POLL_SLICE);
        let now = Instant::now();
        match polled {
            Some(Ok(message)) => {
                if read_stamp(&message).is_err() {
                    return Ok(SampledRecords::Foreign {
                        partition: message.partition(),
                        offset: message.offset(),
                    });
                }
                found = SampledRecords::Ours;
            }
            Some(Err(KafkaError::PartitionEOF(partition))) => ends.on_eof(partition, now),
            Some(Err(error)) => last_error = Some(error.to_string()),
            None => {}
        }

        // Progress is counted in offsets: another load may keep adding records while one partition does not respond.
        let unread = ends.unread();
        ends.poll_positions(&consumer, now);
        if ends.unread() < unread {
            last_progress = now;
        } else if now - last_progress > IDLE_TIMEOUT {
            let reason = last_error.unwrap_or_else(|| format!("no response for {IDLE_TIMEOUT:?}"));
            return Ok(SampledRecords::Unreadable { reason });
        }
    }

    Ok(found)
}
