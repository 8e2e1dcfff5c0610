//! OffsetFetch: what groups committed. Up to version 7 a request asks for one group, later for many.

use std::collections::{HashMap, HashSet};

use chronik_core::consumer_group::message::{
    FetchRequest, FetchedPartition, FetchedTopic, Stability,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest, OffsetFetchResponse};

use super::convert::{deduplicate, text, topic_name};
use crate::coordinator::CoordinatorHandle;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

const MANY_FROM: i16 = 8;
/// Before this version, a group error is reported per partition.
const GROUP_ERROR_FROM: i16 = 2;

/// A topic's name and partitions.
type Requested = (String, Vec<i32>);
/// A topic's offsets, and the error of those partitions that have none of their own.
type Fetched = (FetchedTopic, ErrorCode);

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let access = Access::of(context);
    let stability = if request.require_stable {
        Stability::Required
    } else {
        Stability::Any
    };
    if context.version() < MANY_FROM {
        let response = single(context, &access, request, stability).await;
        context.meter().count_error(response.error_code);
        return response;
    }

    let requested = deduplicate(request.groups, |group| group.group_id.clone());
    let coordinator = context
        .coordinator()
        .for_reading(requested.iter().map(|group| group.group_id.as_str()));
    let mut groups = Vec::with_capacity(requested.len());
    for group in requested {
        let response = one_of_many(&coordinator, &access, group, stability).await;
        context.meter().count_error(response.error_code);
        groups.push(response);
    }
    OffsetFetchResponse::default().with_groups(groups)
}

async fn single(
    context: &RequestContext,
    access: &Access<'_>,
    request: OffsetFetchRequest,
    stability: Stability,
) -> OffsetFetchResponse {
    let topics: Option<Vec<Requested>> = request.topics.map(|topics| {
        topics
            .into_iter()
            .map(|topic| (topic.name.to_string(), topic.partition_indexes))
            .collect()
    });
    let requested = topics.clone().unwrap_or_default();
    let fetch = FetchRequest {
        group: request.group_id.to_string(),
        topics,
        stability,
        member: None,
    };

    let response = OffsetFetchResponse::default();
    match fetch_allowed(&context.coordinator(), access, fetch).await {
        Ok(topics) => response.with_topics(topics.into_iter().map(single_topic).collect()),
        Err(error) if context.version() < GROUP_ERROR_FROM => response.with_topics(
            requested
                .into_iter()
                .map(|topic| single_topic(error_response(topic, error)))
                .collect(),
        ),
        Err(error) => response.with_error_code(error.number()),
    }
}

async fn one_of_many(
    coordinator: &CoordinatorHandle,
    access: &Access<'_>,
    group: OffsetFetchRequestGroup,
    stability: Stability,
) -> OffsetFetchResponseGroup {
    let topic = |topic: OffsetFetchRequestTopics| (topic.name.to_string(), topic.partition_indexes);
    let GroupId(group_id) = group.group_id;
    let fetch = FetchRequest {
        group: group_id.to_string(),
        topics: group
            .topics
            .map(|topics| topics.into_iter().map(topic).collect()),
        stability,
        // A client outside the group sends neither; some send an empty id.
        member: if group.member_epoch >= 0 {
            Some((
                group.member_id.unwrap_or_default().to_string(),
                group.member_epoch,
            ))
        } else {
            None
        },
    };

    let response = OffsetFetchResponseGroup::default().with_group_id(GroupId(group_id));
    match fetch_allowed(coordinator, access, fetch).await {
        Ok(topics) => response.with_topics(topics.into_iter().map(topic_of_many).collect()),
        Err(error) => response.with_error_code(error.number()),
    }
}

async fn fetch_allowed(
    coordinator: &CoordinatorHandle,
    access: &Access<'_>,
    mut fetch: FetchRequest,
) -> Result<Vec<Fetched>, ErrorCode> {
    access.check(authorization::group(&fetch.group))?;
    let mut denied = Vec::new();
    if let Some(requested) = &mut fetch.topics {
        remove_repeated_partitions(requested);
        let is_denied =
            |(topic, _): &mut Requested| access.check(authorization::topic(topic)).is_err();
        let topics = requested.extract_if(.., is_denied);
        denied
            .extend(topics.map(|topic| error_response(topic, ErrorCode::TopicAuthorizationFailed)));
    }

    let mut topics = coordinator.fetch_offsets(fetch).await?;
    topics.retain(|fetched| access.allows(authorization::topic(&fetched.topic)));
    let allowed = topics.into_iter().map(|topic| (topic, ErrorCode::None));
    Ok(allowed.chain(denied).collect())
}

/// Otherwise four bytes of a request could be worth the 4 KiB of an offset's metadata, any number of times.
fn remove_repeated_partitions(requested: &mut [Requested]) {
    let mut seen: HashMap<&str, HashSet<i32>> = HashMap::new();
    for (topic, partitions) in requested {
        let seen = seen.entry(topic.as_str()).or_default();
        partitions.retain(|partition| seen.insert(*partition));
    }
}

fn error_response((topic, partitions): Requested, error: ErrorCode) -> Fetched {
    let partition = |partition| FetchedPartition {
        partition,
        offset: -1,
        leader_epoch: -1,
        metadata: String::new(),
        error: None,
    };
    let partitions = partitions.into_iter().map(partition).collect();
    (FetchedTopic { topic, partitions }, error)
}

fn single_topic((fetched, error): Fetched) -> OffsetFetchResponseTopic {
    let partition = |found: FetchedPartition| {
        OffsetFetchResponsePartition::default()
            .with_partition_index(found.partition)
            .with_committed_offset(found.offset)
            .with_committed_leader_epoch(found.leader_epoch)
            .with_metadata(Some(text(&found.metadata)))
            .with_error_code(found.error.map_or(error, ErrorCode::from).number())
    };
    OffsetFetchResponseTopic::default()
        .with_name(topic_name(&fetched.topic))
        .with_partitions(fetched.partitions.into_iter().map(partition).collect())
}

fn topic_of_many((fetched, error): Fetched) -> OffsetFetchResponseTopics {
    let partition = |found: FetchedPartition| {
        OffsetFetchResponsePartitions::default()
            .with_partition_index(found.partition)
            .with_committed_offset(found.offset)
            .with_committed_leader_epoch(found.leader_epoch)
            .with_metadata(Some(text(&found.metadata)))
            .with_error_code(found.error.map_or(error, ErrorCode::from).number())
    };
    OffsetFetchResponseTopics::default()
        .with_name(topic_name(&fetched.topic))
        .with_partitions(fetched.partitions.into_iter().map(partition).collect())
}
