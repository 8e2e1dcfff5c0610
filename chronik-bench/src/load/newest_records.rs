//! Reads the newest records of a topic, to find out whether an earlier load wrote them.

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

/// How many offsets are read at the end of each partition. The last few may be transaction markers, which no consumer
/// receives.
const NEWEST_OFFSETS: i64 = 16;
const POLL_SLICE: Duration = Duration::from_millis(50);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the newest records of a topic say about who uses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NewestRecords {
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

/// Reads the end of every partition, without joining a consumer group or committing an offset.
pub(crate) fn read_newest_records(
    cluster: &Cluster,
    client: &ClientSettings,
    topic: &TopicLayout,
) -> Result<NewestRecords, BenchError> {
    let mut from = Offsets::new();
    let mut to = Offsets::new();
    for partition in 0..topic.partitions as i32 {
        let (start, end) = cluster.watermarks(&topic.name, partition)?;
        let key = (topic.name.clone(), partition);
        from.insert(key.clone(), start.max(end - NEWEST_OFFSETS));
        to.insert(key, end);
    }

    let mut ends = EndOffsetTracker::new(&from, &to);
    if ends.are_reached() {
        return Ok(NewestRecords::Absent);
    }

    // Records of open and aborted transactions also show who writes to the topic.
    let isolation = ("isolation.level".to_owned(), "read_uncommitted".to_owned());
    let client = client.clone().with_user(vec![isolation]).without_commits();
    let (statistics, _unused) = sync_channel(1);
    let group = "chronik-bench-read-back-0";
    let consumer = assigned(&client, group, &ends.positions(), statistics)?;

    let mut found = NewestRecords::Absent;
    let mut last_progress = Instant::now();
    let mut last_error = None;
    while !ends.are_reached() {
        let polled = consumer.poll(POLL_SLICE);
        let now = Instant::now();
        match polled {
            Some(Ok(message)) => {
                if read_stamp(&message).is_err() {
                    return Ok(NewestRecords::Foreign {
                        partition: message.partition(),
                        offset: message.offset(),
                    });
                }
                found = NewestRecords::Ours;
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
            return Ok(NewestRecords::Unreadable { reason });
        }
    }

    Ok(found)
}
