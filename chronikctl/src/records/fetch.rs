//! Fetches record batches of one topic from one broker.

use std::time::Duration;

use bytes::Bytes;
use chronik_client::{AbortedBatches, millis, requests};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::BrokerId;

use super::Isolation;
use crate::cluster::kafka::lookup::{CONSUMER, DEBUGGING_REPLICA, Offsets};
use crate::exit::Failure;
use crate::kafka::{Kafka, check};

/// What to fetch.
pub(crate) struct Fetch<'a> {
    pub(crate) topic: &'a str,
    pub(crate) offsets: Offsets,
    /// How long the broker may wait for the first record.
    pub(crate) wait: Duration,
    pub(crate) partition_bytes: i32,
    pub(crate) isolation: Isolation,
}

/// What a broker returned for one partition.
pub(crate) struct Fetched {
    pub(crate) partition: i32,
    pub(crate) error_code: i16,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable_offset: i64,
    /// Empty unless the fetch asked for committed records only.
    pub(crate) aborted: AbortedBatches,
    /// The last batch may be incomplete.
    pub(crate) batches: Bytes,
}

impl Fetch<'_> {
    pub(crate) async fn send(
        self,
        kafka: &mut Kafka,
        broker: i32,
    ) -> Result<Vec<Fetched>, Failure> {
        self.send_as(kafka, broker, CONSUMER).await
    }

    /// Reads the broker's own replicas, whether or not they have a leader.
    pub(crate) async fn send_stale(
        self,
        kafka: &mut Kafka,
        broker: i32,
    ) -> Result<Vec<Fetched>, Failure> {
        self.send_as(kafka, broker, DEBUGGING_REPLICA).await
    }

    async fn send_as(
        self,
        kafka: &mut Kafka,
        broker: i32,
        replica_id: i32,
    ) -> Result<Vec<Fetched>, Failure> {
        let request = requests::fetch(self.topic, self.offsets, self.partition_bytes)
            .with_replica_id(BrokerId(replica_id))
            .with_max_wait_ms(millis(self.wait))
            .with_min_bytes(1)
            .with_max_bytes(self.partition_bytes * 16)
            .with_isolation_level(self.isolation as i8);
        let response = kafka.send(broker, &request).await?;
        check(response.error_code, self.topic, None)?;

        let mut fetched = Vec::new();
        for data in response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions)
        {
            let aborted = match self.isolation {
                Isolation::ReadCommitted => data.aborted_transactions.unwrap_or_default(),
                Isolation::ReadUncommitted => Vec::new(),
            };
            fetched.push(Fetched {
                partition: data.partition_index,
                error_code: data.error_code,
                high_watermark: data.high_watermark,
                last_stable_offset: data.last_stable_offset,
                aborted: AbortedBatches::new(aborted),
                batches: data.records.unwrap_or_default(),
            });
        }
        Ok(fetched)
    }
}

impl Fetched {
    pub(crate) fn is_out_of_range(&self) -> bool {
        self.error_code == ResponseError::OffsetOutOfRange.code()
    }

    pub(crate) fn is_storage_error(&self) -> bool {
        self.error_code == ResponseError::KafkaStorageError.code()
    }
}
