//! OffsetDelete: deletes committed offsets, provided that no member is subscribed to the topic.

use chronik_core::consumer_group::message::{DeleteOffsetsRequest, TopicOutcome};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};

use super::changes;
use super::convert::topic_name;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    match delete_allowed(context, request).await {
        Ok(topics) => OffsetDeleteResponse::default().with_topics(topics),
        Err(error) => OffsetDeleteResponse::default().with_error_code(error.number()),
    }
}

async fn delete_allowed(
    context: &RequestContext,
    request: OffsetDeleteRequest,
) -> Result<Vec<OffsetDeleteResponseTopic>, ErrorCode> {
    let access = Access::of(context);
    let group = request.group_id.to_string();
    access.check(authorization::group(&group))?;
    let mut topics = Vec::new();
    let mut responses = Vec::new();
    for topic in request.topics {
        let name = topic.name.to_string();
        let indexes = topic
            .partitions
            .iter()
            .map(|partition| partition.partition_index);
        if let Err(denied) = access.check(authorization::topic(&name)) {
            responses.push(response(&name, indexes.map(|index| (index, denied.into()))));
            continue;
        }
        topics.push((name, indexes.collect::<Vec<i32>>()));
    }

    let event = changes::event(context, format_args!("group:{group}"));
    let event = event.detail(format_args!("{topics:?}"));
    let events = if topics.is_empty() {
        Vec::new()
    } else {
        vec![event]
    };
    let change = changes::begin(context, events)
        .await
        .map_err(|(error, _)| error)?;
    let delete = DeleteOffsetsRequest { group, topics };
    let result = context.coordinator().delete_offsets(delete).await;
    let error = result
        .as_deref()
        .map_or_else(|error| ErrorCode::from(*error), overall_error);
    changes::finish(change, [error]);
    responses.extend(result?.into_iter().map(|outcome| deleted(context, outcome)));
    Ok(responses)
}

/// A request counts as a change if it succeeded for any partition.
fn overall_error(outcomes: &[TopicOutcome]) -> ErrorCode {
    let partitions = outcomes.iter().flat_map(|outcome| &outcome.partitions);
    let errors: Option<Vec<_>> = partitions.map(|(_, error)| *error).collect();
    let first = errors.into_iter().flatten().next();
    first.map_or(ErrorCode::None, ErrorCode::from)
}

fn deleted(context: &RequestContext, outcome: TopicOutcome) -> OffsetDeleteResponseTopic {
    let count = context
        .broker()
        .topic(&outcome.topic)
        .map_or(0, |topic| topic.partitions.len());
    let partition = |(index, error): (i32, Option<_>)| {
        let code = match error {
            Some(error) => ErrorCode::from(error),
            None if (0..count as i32).contains(&index) => ErrorCode::None,
            None => ErrorCode::UnknownTopicOrPartition,
        };
        (index, code)
    };

    response(
        &outcome.topic,
        outcome.partitions.into_iter().map(partition),
    )
}

fn response(
    topic: &str,
    partitions: impl Iterator<Item = (i32, ErrorCode)>,
) -> OffsetDeleteResponseTopic {
    let partition = |(index, error): (i32, ErrorCode)| {
        OffsetDeleteResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(error.number())
    };
    OffsetDeleteResponseTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.map(partition).collect())
}
