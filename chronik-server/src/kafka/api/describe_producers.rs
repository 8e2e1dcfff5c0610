//! DescribeProducers: the idempotent producers that a replica knows, and where their transactions began.

use std::collections::{HashMap, HashSet};

use chronik_core::catalog::Topic;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse, ProducerId};

use super::convert::group_of;
use crate::broker::{self, GroupError, Source};
use crate::kafka::authorization::Access;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let access = Access::of(context);
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut seen: HashMap<_, HashSet<i32>> = HashMap::new();
    for requested in request.topics {
        let topic = access.find_topic(&requested.name);
        let seen = seen.entry(requested.name.clone()).or_default();
        let mut partitions = Vec::new();
        for index in requested.partition_indexes {
            // Otherwise four bytes of a request could be worth a megabyte of its response, any number of times.
            if seen.insert(index) {
                let row = PartitionResponse::default().with_partition_index(index);
                partitions.push(match describe(context, topic, index).await {
                    Ok(producers) => row.with_active_producers(producers),
                    Err(error) => row.with_error_code(error.number()),
                });
            }
        }
        let topic = TopicResponse::default().with_name(requested.name);
        topics.push(topic.with_partitions(partitions));
    }

    DescribeProducersResponse::default().with_topics(topics)
}

async fn describe(
    context: &RequestContext,
    topic: Result<&Topic, ErrorCode>,
    index: i32,
) -> Result<Vec<ProducerState>, ErrorCode> {
    let group = group_of(topic?, index)?;
    match context
        .broker()
        .offsets()
        .producers(group, Source::Own)
        .await
    {
        Ok(states) => Ok(states.iter().map(to_kafka).collect()),
        // The partition exists, on other nodes.
        Err(GroupError::Unknown) => Err(ErrorCode::NotLeaderOrFollower),
        Err(error) => Err((&error).into()),
    }
}

fn to_kafka(state: &broker::ProducerState) -> ProducerState {
    let batch = state.producer.batches.last();
    let marker = state.producer.marker.as_ref();
    let last_timestamp = match (batch, marker) {
        (Some(batch), Some(marker)) if marker.offset < batch.last_offset => batch.max_timestamp,
        (_, Some(marker)) => marker.timestamp_ms,
        (batch, None) => batch.map_or(-1, |batch| batch.max_timestamp),
    };

    ProducerState::default()
        .with_producer_id(ProducerId(state.id))
        .with_producer_epoch(state.producer.epoch.into())
        .with_last_sequence(batch.map_or(-1, |batch| batch.last_sequence))
        .with_last_timestamp(last_timestamp)
        .with_coordinator_epoch(marker.map_or(-1, |marker| marker.coordinator_epoch))
        .with_current_txn_start_offset(state.open.map_or(-1, |open| open.first_offset))
}
