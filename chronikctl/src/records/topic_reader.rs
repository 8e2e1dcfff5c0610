//! Reads records that are known to exist from a topic's leaders, and follows the changes of leadership.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::Code;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use tokio::time::sleep;
use uuid::Uuid;

use super::{Fetch, Fetched, Isolation};
use crate::cluster::kafka::lookup::{Offsets, find_with_reconnect, leaders, name_of};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, is_retriable};

/// A broker waits only if it has to download the records.
const WAIT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct TopicReader {
    topic: String,
    topic_id: Uuid,
    leaders: BTreeMap<i32, i32>,
    partition_bytes: i32,
}

impl TopicReader {
    pub(crate) fn new(topic: &MetadataResponseTopic, partition_bytes: i32) -> TopicReader {
        TopicReader {
            topic: name_of(topic),
            topic_id: topic.topic_id,
            leaders: leaders(topic),
            partition_bytes,
        }
    }

    /// Fetches from one leader. Each result has batches, aborted ones included, or says that the offset is out of range.
    /// There is at least one result, unless `offsets` is empty.
    pub(crate) async fn fetch(
        &mut self,
        kafka: &mut Kafka,
        offsets: &Offsets,
    ) -> Result<Vec<Fetched>, Failure> {
        let Some((&partition, offset)) = offsets.first_key_value() else {
            return Ok(Vec::new());
        };

        let deadline = Instant::now() + kafka.timeout();
        loop {
            // A silent leader uses up the whole timeout in one attempt, so always allow another one.
            let is_last = Instant::now() >= deadline;
            if let Some(&leader) = self.leaders.get(&partition) {
                let fetched = self.fetch_from(kafka, leader, offsets).await?;
                if !fetched.is_empty() {
                    return Ok(fetched);
                }
            }

            if is_last {
                let name = format!("{}/{partition}", self.topic);
                let message =
                    format!("no leader of {name} serves its records from offset {offset}");
                return Err(Failure::new(Code::NoLeader, message)
                    .hint(format!("chronikctl explain partition {name}")));
            }
            sleep(RETRY_INTERVAL).await;
            self.refresh(kafka).await?;
        }
    }

    /// Looks up the leaders again. Fails if the name has passed to a new topic, in which the offsets mean other records.
    pub(crate) async fn refresh(&mut self, kafka: &mut Kafka) -> Result<(), Failure> {
        let topic = find_with_reconnect(kafka, &self.topic).await?;
        if topic.topic_id != self.topic_id {
            let message = format!("topic {} has been recreated meanwhile", self.topic);
            return Err(Failure::new(Code::Stale, message));
        }

        self.leaders = leaders(&topic);
        Ok(())
    }

    /// Leaves out the partitions for which another attempt may do better.
    async fn fetch_from(
        &self,
        kafka: &mut Kafka,
        leader: i32,
        offsets: &Offsets,
    ) -> Result<Vec<Fetched>, Failure> {
        let mut led = offsets.clone();
        led.retain(|partition, _| self.leaders.get(partition) == Some(&leader));
        let fetch = Fetch {
            topic: &self.topic,
            offsets: led,
            wait: WAIT,
            partition_bytes: self.partition_bytes,
            isolation: Isolation::ReadUncommitted,
        };
        let mut fetched = match fetch.send(kafka, leader).await {
            Err(failure) if failure.error.retryable => Vec::new(),
            fetched => fetched?,
        };

        for data in &fetched {
            if !data.is_out_of_range() && !is_retriable(data.error_code) {
                check(
                    data.error_code,
                    &format!("{}/{}", self.topic, data.partition),
                    None,
                )?;
            }
        }
        fetched.retain(|data| {
            offsets.contains_key(&data.partition)
                && (data.is_out_of_range() || !data.batches.is_empty())
        });
        Ok(fetched)
    }
}
