//! The requests of a transactional producer, in both dialects.

use std::time::Duration;

use bytes::Bytes;
use chronik_client::{Call, ClientError, first_entry, millis, requests, text, topic_name};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId,
    InitProducerIdRequest, ProducerId, TransactionalId, TxnOffsetCommitRequest,
};

use super::{Connection, error_code};

/// Longer than a Chronik coordinator holds a request that waits for markers.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
const BROKER_TIMEOUT: Duration = Duration::from_millis(1_200);

/// An error code, and what the response holds if that code is 0.
pub(crate) type Answer<T> = Result<(i16, T), ClientError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// librdkafka and Java 3: the client adds partitions, and keeps its epoch across transactions.
    Old,
    /// KIP-890: a write adds its partition, and EndTxn raises the epoch.
    New,
}

/// A transactional id with one producer id and epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    id: TransactionalId,
    dialect: Dialect,
    pub(crate) producer_id: i64,
    pub(crate) epoch: i16,
}

impl Session {
    /// Fences the earlier producers of this id, and ends their transaction.
    pub(crate) fn init(
        connection: &mut Connection,
        id: &str,
        dialect: Dialect,
        transaction_timeout: Duration,
    ) -> Answer<Session> {
        let id = TransactionalId(text(id));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(millis(transaction_timeout));
        let response = connection.call(4, &request, REQUEST_TIMEOUT)?;
        let session = Session {
            id,
            dialect,
            producer_id: response.producer_id.0,
            epoch: response.producer_epoch,
        };
        Ok((connection.observe(response.error_code), session))
    }

    pub(crate) fn add_partition(
        &self,
        connection: &mut Connection,
        (topic, partition): (&str, i32),
    ) -> Answer<()> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(ProducerId(self.producer_id))
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let response = connection.call(3, &request, REQUEST_TIMEOUT)?;
        let result =
            first_entry(first_entry(response.results_by_topic_v3_and_below)?.results_by_partition)?;
        Ok((connection.observe(result.partition_error_code), ()))
    }

    /// Returns the batch's base offset.
    pub(crate) fn produce(
        &self,
        connection: &mut Connection,
        (topic, partition): (&str, i32),
        batch: &Bytes,
    ) -> Answer<i64> {
        let request = requests::produce(topic, [(partition, batch.clone())], BROKER_TIMEOUT)
            .with_transactional_id(Some(self.id.clone()));
        let response = connection.call(self.version(8, 12), &request, REQUEST_TIMEOUT)?;
        let result = first_entry(first_entry(response.responses)?.partition_responses)?;
        Ok((connection.observe(result.error_code), result.base_offset))
    }

    pub(crate) fn add_offsets(&self, connection: &mut Connection, group: &str) -> Answer<()> {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_group_id(GroupId(text(group)));
        let response = connection.call(3, &request, REQUEST_TIMEOUT)?;
        Ok((connection.observe(response.error_code), ()))
    }

    /// Commits an offset as a consumer that is no member of the group.
    pub(crate) fn commit_offset(
        &self,
        connection: &mut Connection,
        group: &str,
        (topic, partition): (&str, i32),
        offset: u64,
    ) -> Answer<()> {
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset.cast_signed());
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id.clone())
            .with_group_id(GroupId(text(group)))
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let response = connection.call(self.version(3, 5), &request, REQUEST_TIMEOUT)?;
        let result = first_entry(first_entry(response.topics)?.partitions)?;
        Ok((connection.observe(result.error_code), ()))
    }

    /// Returns the session of the next transaction.
    pub(crate) fn end(&self, connection: &mut Connection, commits: bool) -> Answer<Session> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_committed(commits);
        let response = connection.call(self.version(3, 5), &request, REQUEST_TIMEOUT)?;
        let mut next = self.clone();
        if self.dialect == Dialect::New {
            next.producer_id = response.producer_id.0;
            next.epoch = response.producer_epoch;
        }

        Ok((connection.observe(response.error_code), next))
    }

    fn version(&self, old: i16, new: i16) -> i16 {
        match self.dialect {
            Dialect::Old => old,
            Dialect::New => new,
        }
    }
}

/// A group's committed offset, if it has one; an error while a transaction may still change it.
pub(crate) fn stable_offset(
    connection: &mut Connection,
    group: &str,
    (topic, partition): (&str, i32),
) -> Answer<Option<u64>> {
    let request = requests::offset_fetch(group, topic, &[partition]).with_require_stable(true);
    let response = connection.call(7, &request, REQUEST_TIMEOUT)?;
    if connection.observe(response.error_code) != error_code::NONE {
        return Ok((response.error_code, None));
    }

    let result = first_entry(first_entry(response.topics)?.partitions)?;
    Ok((
        connection.observe(result.error_code),
        u64::try_from(result.committed_offset).ok(),
    ))
}
