//! Builds the common Kafka requests for one topic, without I/O.
//!
//! Each function sets what a client must set and leaves the rest at the protocol's defaults. A caller that needs more
//! adds it with the request's `with_` methods, and sends the request in the version of its choice.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, DeleteTopicsRequest, FetchRequest, FindCoordinatorRequest,
    GroupId, ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
};

use crate::{millis, text, topic_name};

/// The ListOffsets timestamp that asks for the end of a log.
pub const LATEST: i64 = -1;
/// The ListOffsets timestamp that asks for the start of a log.
pub const EARLIEST: i64 = -2;

const ACKS_ALL: i16 = -1;
/// The replica id of a client that is not a broker.
const CONSUMER: BrokerId = BrokerId(-1);
const GROUP_KEY_TYPE: i8 = 0;
const TRANSACTION_KEY_TYPE: i8 = 1;

/// Appends a batch to each of these partitions with `acks=all`. The broker waits up to `timeout` for the replicas.
pub fn produce(
    topic: &str,
    batches: impl IntoIterator<Item = (i32, Bytes)>,
    timeout: Duration,
) -> ProduceRequest {
    ProduceRequest::default()
        .with_acks(ACKS_ALL)
        .with_timeout_ms(millis(timeout))
        .with_topic_data(vec![produce_topic(topic, batches)])
}

pub(crate) fn produce_topic(
    topic: &str,
    batches: impl IntoIterator<Item = (i32, Bytes)>,
) -> TopicProduceData {
    let partitions = batches.into_iter().map(|(partition, batch)| {
        PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch))
    });
    TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(partitions.collect())
}

/// Reads each of these partitions from its offset, as a consumer without a fetch session. The broker does not wait for
/// records.
pub fn fetch(
    topic: &str,
    offsets: impl IntoIterator<Item = (i32, i64)>,
    partition_max_bytes: i32,
) -> FetchRequest {
    FetchRequest::default()
        .with_replica_id(CONSUMER)
        .with_topics(vec![fetch_topic(topic, offsets, partition_max_bytes)])
}

pub(crate) fn fetch_topic(
    topic: &str,
    offsets: impl IntoIterator<Item = (i32, i64)>,
    partition_max_bytes: i32,
) -> FetchTopic {
    let partitions = offsets.into_iter().map(|(partition, offset)| {
        FetchPartition::default()
            .with_partition(partition)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(partition_max_bytes)
    });
    FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(partitions.collect())
}

/// Asks for the offset of a timestamp, of [`EARLIEST`] or of [`LATEST`] in each of these partitions.
pub fn list_offsets(
    topic: &str,
    partitions: impl IntoIterator<Item = i32>,
    timestamp: i64,
) -> ListOffsetsRequest {
    let partitions = partitions.into_iter().map(|partition| {
        ListOffsetsPartition::default()
            .with_partition_index(partition)
            .with_timestamp(timestamp)
    });
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    ListOffsetsRequest::default()
        .with_replica_id(CONSUMER)
        .with_topics(vec![topic])
}

/// Asks for the coordinator of a consumer group, in versions up to 3.
pub fn find_group_coordinator(group: &str) -> FindCoordinatorRequest {
    FindCoordinatorRequest::default()
        .with_key_type(GROUP_KEY_TYPE)
        .with_key(text(group))
}

/// Asks for the coordinator of a transactional id, in versions 1 to 3.
pub fn find_transaction_coordinator(transactional_id: &str) -> FindCoordinatorRequest {
    FindCoordinatorRequest::default()
        .with_key_type(TRANSACTION_KEY_TYPE)
        .with_key(text(transactional_id))
}

/// Commits an offset for each of these partitions, as a client that is not a member of the group.
pub fn offset_commit(
    group: &str,
    topic: &str,
    offsets: impl IntoIterator<Item = (i32, i64)>,
) -> OffsetCommitRequest {
    let partitions = offsets.into_iter().map(|(partition, offset)| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset)
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic])
}

/// Asks for a group's committed offsets in these partitions, in versions up to 7.
pub fn offset_fetch(group: &str, topic: &str, partitions: &[i32]) -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(partitions.to_vec());
    OffsetFetchRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(Some(vec![topic]))
}

/// Describes a topic for [`create_topics`]. A count of -1 stands for the cluster's default.
pub fn new_topic(
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
) -> CreatableTopic {
    let configs = configs.iter().map(|(key, value)| {
        CreatableTopicConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)))
    });
    CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(configs.collect())
}

/// Creates these topics. The broker waits up to `timeout` for them.
pub fn create_topics(
    topics: impl IntoIterator<Item = CreatableTopic>,
    timeout: Duration,
) -> CreateTopicsRequest {
    CreateTopicsRequest::default()
        .with_topics(topics.into_iter().collect())
        .with_timeout_ms(millis(timeout))
}

/// Deletes these topics, in versions up to 5. The broker waits up to `timeout` for the deletion.
pub fn delete_topics(names: &[impl AsRef<str>], timeout: Duration) -> DeleteTopicsRequest {
    let names = names.iter().map(|name| topic_name(name.as_ref()));
    DeleteTopicsRequest::default()
        .with_topic_names(names.collect())
        .with_timeout_ms(millis(timeout))
}
