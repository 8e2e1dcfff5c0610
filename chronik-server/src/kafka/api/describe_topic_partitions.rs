//! DescribeTopicPartitions: the partitions of topics, in pages ordered by topic name and partition index.

use chronik_core::catalog::{Partition, name};
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};

use super::convert::{topic_name, uuid};
use super::metadata;
use crate::broker::View;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// Kafka's default of `max.request.partition.size.limit`.
const MAX_PAGE_PARTITIONS: i32 = 2_000;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let access = Access::of(context);
    let (first_topic, first_index) = match &request.cursor {
        Some(cursor) => (cursor.topic_name.as_str(), cursor.partition_index),
        None => ("", 0),
    };
    let mut names = Vec::from_iter(request.topics.iter().map(|topic| topic.name.as_str()));
    names.sort_unstable();
    names.dedup();

    let mut response = DescribeTopicPartitionsResponse::default();
    let lacks_cursor =
        request.cursor.is_some() && !names.is_empty() && !names.contains(&first_topic);
    if first_index < 0 || lacks_cursor {
        let invalid = names
            .iter()
            .map(|name| failed(name, ErrorCode::InvalidRequest));
        return response.with_topics(invalid.collect());
    }

    if names.is_empty() {
        let all = access.view().catalog.topics.keys().map(|name| &**name);
        names.extend(all.filter(|name| access.allows(authorization::topic(name))));
    }

    let mut room = request
        .response_partition_limit
        .clamp(1, MAX_PAGE_PARTITIONS) as usize;
    names.retain(|name| *name >= first_topic);
    await_leaders(context, &access, &names).await;

    let view = context.broker().view();
    for name in names {
        let topic = match access.find_topic(name) {
            Ok(topic) => topic,
            Err(error) => {
                response.topics.push(failed(name, error));
                continue;
            }
        };

        let first = if name == first_topic {
            first_index as usize
        } else {
            0
        };
        let end = topic.partitions.len().min(first + room);
        if room > 0 {
            let page = topic.partitions.iter().enumerate().take(end).skip(first);
            let page = page.map(|(index, entry)| partition(context, &view, index, entry));
            let operations = access.operations_if(true, authorization::topic(name));
            response.topics.push(
                DescribeTopicPartitionsResponseTopic::default()
                    .with_name(Some(topic_name(name)))
                    .with_topic_id(uuid(topic.id))
                    .with_is_internal(topic.internal)
                    .with_partitions(page.collect())
                    .with_topic_authorized_operations(operations),
            );
        }

        if end < topic.partitions.len() {
            let next = Cursor::default().with_topic_name(topic_name(name));
            return response.with_next_cursor(Some(next.with_partition_index(end as i32)));
        }
        room -= end.saturating_sub(first);
    }

    response
}

/// Like Metadata, waits briefly for partitions that are electing a leader.
async fn await_leaders(context: &RequestContext, access: &Access<'_>, names: &[&str]) {
    let mut partitions = Vec::new();
    for name in names {
        if partitions.len() < MAX_PAGE_PARTITIONS as usize
            && access.allows(authorization::topic(name))
            && let Some(topic) = access.view().catalog.topic(name)
        {
            partitions.extend(&topic.partitions);
        }
    }

    context
        .broker()
        .leadership()
        .await_leaders(partitions)
        .await;
}

fn failed(topic: &str, error: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    let error = match error {
        ErrorCode::UnknownTopicOrPartition if name::check(topic).is_err() => {
            ErrorCode::InvalidTopic
        }
        error => error,
    };
    DescribeTopicPartitionsResponseTopic::default()
        .with_name(Some(topic_name(topic)))
        .with_error_code(error.number())
}

/// As in Kafka, a partition without a leader is no error here. Raft needs no list of eligible leaders.
fn partition(
    context: &RequestContext,
    view: &View,
    index: usize,
    partition: &Partition,
) -> DescribeTopicPartitionsResponsePartition {
    let described = metadata::describe_partition(context, view, index, partition);
    DescribeTopicPartitionsResponsePartition::default()
        .with_partition_index(described.partition_index)
        .with_leader_id(described.leader_id)
        .with_leader_epoch(described.leader_epoch)
        .with_replica_nodes(described.replica_nodes)
        .with_isr_nodes(described.isr_nodes)
        .with_eligible_leader_replicas(Some(Vec::new()))
        .with_last_known_elr(Some(Vec::new()))
}
