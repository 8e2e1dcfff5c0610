//! Puts an error code into a response, in the place where a broker would.

use bytes::Bytes;
use chronik_client::topic_name;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnResponse, AddPartitionsToTxnResponse, ConsumerGroupHeartbeatResponse,
    EndTxnResponse, FindCoordinatorResponse, HeartbeatResponse, InitProducerIdResponse,
    JoinGroupResponse, LeaveGroupResponse, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse, ProduceResponse, SyncGroupResponse, TxnOffsetCommitResponse,
};

use crate::message::{RequestBody, ResponseBody};
use crate::request::{Partition, Request};
use crate::shared::Shared;
use crate::{ErrorCode, Rule, error_codes};

/// The response of a coordinator that fails the whole request. Returns `None` for the APIs whose partitions fail one by
/// one.
pub(crate) fn fail_request(request: &Request, ErrorCode(code): ErrorCode) -> Option<ResponseBody> {
    Some(match &request.body {
        RequestBody::JoinGroup(body) => ResponseBody::JoinGroup(
            JoinGroupResponse::default()
                .with_error_code(code)
                .with_member_id(body.member_id.clone()),
        ),
        RequestBody::SyncGroup(_) => {
            ResponseBody::SyncGroup(SyncGroupResponse::default().with_error_code(code))
        }
        RequestBody::Heartbeat(_) => {
            ResponseBody::Heartbeat(HeartbeatResponse::default().with_error_code(code))
        }
        RequestBody::LeaveGroup(_) => {
            ResponseBody::LeaveGroup(LeaveGroupResponse::default().with_error_code(code))
        }
        RequestBody::ConsumerGroupHeartbeat(_) => ResponseBody::ConsumerGroupHeartbeat(
            ConsumerGroupHeartbeatResponse::default().with_error_code(code),
        ),
        RequestBody::InitProducerId(_) => ResponseBody::InitProducerId(
            InitProducerIdResponse::default()
                .with_error_code(code)
                .with_producer_epoch(-1),
        ),
        RequestBody::AddOffsetsToTxn(_) => {
            ResponseBody::AddOffsetsToTxn(AddOffsetsToTxnResponse::default().with_error_code(code))
        }
        RequestBody::EndTxn(_) => {
            ResponseBody::EndTxn(EndTxnResponse::default().with_error_code(code))
        }
        RequestBody::OffsetCommit(body) => {
            let mut response = OffsetCommitResponse::default();
            for topic in &body.topics {
                let partitions = topic.partitions.iter().map(|partition| {
                    OffsetCommitResponsePartition::default()
                        .with_partition_index(partition.partition_index)
                        .with_error_code(code)
                });
                response.topics.push(
                    OffsetCommitResponseTopic::default()
                        .with_name(topic.name.clone())
                        .with_partitions(partitions.collect()),
                );
            }
            ResponseBody::OffsetCommit(response)
        }
        RequestBody::TxnOffsetCommit(body) => {
            let mut response = TxnOffsetCommitResponse::default();
            for topic in &body.topics {
                let partitions = topic.partitions.iter().map(|partition| {
                    TxnOffsetCommitResponsePartition::default()
                        .with_partition_index(partition.partition_index)
                        .with_error_code(code)
                });
                response.topics.push(
                    TxnOffsetCommitResponseTopic::default()
                        .with_name(topic.name.clone())
                        .with_partitions(partitions.collect()),
                );
            }
            ResponseBody::TxnOffsetCommit(response)
        }
        RequestBody::AddPartitionsToTxn(body) => {
            let mut response = AddPartitionsToTxnResponse::default();
            for topic in &body.v3_and_below_topics {
                let partitions = topic.partitions.iter().map(|partition| {
                    AddPartitionsToTxnPartitionResult::default()
                        .with_partition_index(*partition)
                        .with_partition_error_code(code)
                });
                response.results_by_topic_v3_and_below.push(
                    AddPartitionsToTxnTopicResult::default()
                        .with_name(topic.name.clone())
                        .with_results_by_partition(partitions.collect()),
                );
            }
            ResponseBody::AddPartitionsToTxn(response)
        }
        RequestBody::OffsetFetch(body) => {
            ResponseBody::OffsetFetch(fail_offset_fetch(body, request.version, code))
        }
        RequestBody::FindCoordinator(_) if request.version < 4 => ResponseBody::FindCoordinator(
            FindCoordinatorResponse::default()
                .with_error_code(code)
                .with_node_id((-1).into())
                .with_port(-1),
        ),
        RequestBody::FindCoordinator(body) => {
            let coordinators = body.coordinator_keys.iter().map(|key| {
                Coordinator::default()
                    .with_key(key.clone())
                    .with_error_code(code)
                    .with_node_id((-1).into())
                    .with_port(-1)
            });
            ResponseBody::FindCoordinator(
                FindCoordinatorResponse::default().with_coordinators(coordinators.collect()),
            )
        }
        _ => return None,
    })
}

fn fail_offset_fetch(request: &OffsetFetchRequest, version: i16, code: i16) -> OffsetFetchResponse {
    let mut response = OffsetFetchResponse::default();
    match version {
        ..=1 => {
            for topic in request.topics.iter().flatten() {
                let partitions = topic.partition_indexes.iter().map(|index| {
                    OffsetFetchResponsePartition::default()
                        .with_partition_index(*index)
                        .with_committed_offset(-1)
                        .with_error_code(code)
                });
                response.topics.push(
                    OffsetFetchResponseTopic::default()
                        .with_name(topic.name.clone())
                        .with_partitions(partitions.collect()),
                );
            }
        }
        2..=7 => response.error_code = code,
        8.. => {
            for group in &request.groups {
                response.groups.push(
                    OffsetFetchResponseGroup::default()
                        .with_group_id(group.group_id.clone())
                        .with_error_code(code),
                );
            }
        }
    }
    response
}

/// Changes the broker's response so that the topics of the rule fail.
pub(crate) fn fail_partitions(
    response: &mut ResponseBody,
    request: &Request,
    rule: &Rule,
    code: ErrorCode,
    shared: &Shared,
) {
    match response {
        // With any other code, the batches were taken out of the request.
        ResponseBody::Produce(body) if error_codes::follows_append(code) => {
            let topics = body
                .responses
                .iter_mut()
                .filter(|topic| rule.covers_topic(&shared.topic(&topic.name, topic.topic_id).name));
            for partition in topics.flat_map(|topic| &mut topic.partition_responses) {
                if partition.error_code == 0 {
                    *partition = failed_batch(partition.index, code);
                }
            }
        }
        // The broker got the request, so its fetch session stays in step with the client's. It sends the dropped records
        // again, because only a request moves the fetch offset.
        ResponseBody::Fetch(body) if body.error_code == 0 => {
            body.responses.retain(|topic| {
                !rule.covers_topic(&shared.topic(&topic.topic, topic.topic_id).name)
            });
            for partitions in request
                .partitions
                .chunk_by(|left, right| left.topic == right.topic)
            {
                let topic = &partitions[0].topic;
                if !rule.covers_topic(&topic.name) {
                    continue;
                }

                let failed = partitions.iter().map(|partition| {
                    PartitionData::default()
                        .with_partition_index(partition.index)
                        .with_error_code(code.0)
                        .with_high_watermark(-1)
                        .with_records(Some(Bytes::new()))
                });
                body.responses.push(
                    FetchableTopicResponse::default()
                        .with_topic(topic_name(&topic.name))
                        .with_topic_id(topic.id)
                        .with_partitions(failed.collect()),
                );
            }
        }
        ResponseBody::ListOffsets(body) => {
            let topics = body
                .topics
                .iter_mut()
                .filter(|topic| rule.covers_topic(&topic.name));
            for partition in topics.flat_map(|topic| &mut topic.partitions) {
                partition.error_code = code.0;
                partition.offset = -1;
                partition.timestamp = -1;
                partition.leader_epoch = -1;
            }
        }
        ResponseBody::Metadata(body) => {
            let topics = body.topics.iter_mut().filter(|topic| {
                topic
                    .name
                    .as_ref()
                    .is_some_and(|name| rule.covers_topic(name))
            });
            for partition in topics.flat_map(|topic| &mut topic.partitions) {
                partition.error_code = code.0;
                partition.leader_id = (-1).into();
            }
        }
        _ => {}
    }
}

/// Adds the result of a batch that the broker never got.
pub(crate) fn add_refused_batch(
    response: &mut ProduceResponse,
    partition: &Partition,
    code: ErrorCode,
) {
    let topic = &partition.topic;
    let failed = failed_batch(partition.index, code);
    let existing = response.responses.iter_mut().rfind(|entry| {
        entry.topic_id == topic.id && (!topic.id.is_nil() || entry.name.as_str() == &*topic.name)
    });
    match existing {
        Some(entry) => entry.partition_responses.push(failed),
        None => response.responses.push(
            TopicProduceResponse::default()
                .with_name(topic_name(&topic.name))
                .with_topic_id(topic.id)
                .with_partition_responses(vec![failed]),
        ),
    }
}

fn failed_batch(index: i32, code: ErrorCode) -> PartitionProduceResponse {
    PartitionProduceResponse::default()
        .with_index(index)
        .with_error_code(code.0)
        .with_base_offset(-1)
}
