//! DeleteTopics: by name, or from version 6 on by name or id.

use chronik_core::ids::TopicId;
use chronik_core::security::Operation;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, TopicName};

use super::convert::{code_and_message, repeated, timeout, topic_id, topic_name, uuid};
use super::{changes, mutation_quota};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::{ErrorCode, Rejection, rejection};
use crate::kafka::quota::Strictness;
use crate::kafka::request_context::RequestContext;

const BY_ID_FROM: i16 = 6;
/// Earlier versions do not know THROTTLING_QUOTA_EXCEEDED.
const STRICT_QUOTA_FROM: i16 = 5;

/// A topic as the client named it, and what it resolves to.
struct RequestedTopic {
    name: Option<TopicName>,
    id: TopicId,
    found: Result<TopicId, Rejection>,
}

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let access = Access::of(context);
    let mut requested: Vec<RequestedTopic> = if context.version() >= BY_ID_FROM {
        request
            .topics
            .into_iter()
            .map(|topic| resolve(&access, topic))
            .collect()
    } else {
        request
            .topic_names
            .into_iter()
            .map(|name| by_name(&access, name))
            .collect()
    };
    let found = |requested: &RequestedTopic| requested.found.as_ref().ok().copied();
    let duplicates = repeated(requested.iter().filter_map(found));
    let strictness = Strictness::of_version(context.version(), STRICT_QUOTA_FROM);

    for requested in &mut requested {
        if found(requested).is_some_and(|id| duplicates.binary_search(&id).is_ok()) {
            let message = "the request names this topic more than once".to_owned();
            requested.found = Err((ErrorCode::InvalidRequest, message));
        }
        if let Some(topic) = found(requested).and_then(|id| access.view().catalog.topic_by_id(id))
            && let Err(refused) = mutation_quota::admit(context, topic.partitions.len(), strictness)
        {
            requested.found = Err(refused);
        }
    }

    let deleted = delete(context, &requested, request.timeout_ms).await;
    let mut deleted = deleted.into_iter();
    let results = requested.into_iter().map(|requested| {
        let result = requested
            .found
            .and_then(|_| deleted.next().expect("one result per deletion"));
        let (error, message) = code_and_message(&result);
        DeletableTopicResult::default()
            .with_name(requested.name)
            .with_topic_id(uuid(requested.id))
            .with_error_code(error)
            .with_error_message(message)
    });
    DeleteTopicsResponse::default().with_responses(results.collect())
}

/// Returns one result for each topic that was found.
async fn delete(
    context: &RequestContext,
    requested: &[RequestedTopic],
    timeout_ms: i32,
) -> Vec<Result<(), Rejection>> {
    let mut ids = Vec::new();
    let mut events = Vec::new();
    for topic in requested {
        if let (Ok(id), Some(name)) = (&topic.found, &topic.name) {
            ids.push(*id);
            events.push(changes::topic_event(context, name));
        }
    }

    let count = ids.len();
    if count == 0 {
        return Vec::new();
    }

    let change = match changes::begin(context, events).await {
        Ok(change) => change,
        Err(rejection) => return vec![Err(rejection); count],
    };
    let topics = context.broker().topics();
    let results: Vec<_> = match topics.delete(ids, timeout(timeout_ms)).await {
        Ok(results) => results
            .into_iter()
            .map(|result| result.map(drop).map_err(rejection))
            .collect(),
        Err(error) => vec![Err(rejection(error)); count],
    };
    changes::finish(change, results.iter().map(changes::error_of));
    results
}

fn resolve(access: &Access<'_>, topic: DeleteTopicState) -> RequestedTopic {
    let id = topic_id(topic.topic_id);
    match topic.name {
        Some(name) if id == TopicId::ZERO => by_name(access, name),
        Some(name) => {
            let message = "specify either the topic name or the topic id, not both".to_owned();
            RequestedTopic {
                name: Some(name),
                id,
                found: Err((ErrorCode::InvalidRequest, message)),
            }
        }
        None => by_id(access, id),
    }
}

fn by_name(access: &Access<'_>, name: TopicName) -> RequestedTopic {
    let found = find_by_name(access, &name);
    let id = found.as_ref().copied().unwrap_or(TopicId::ZERO);
    RequestedTopic {
        name: Some(name),
        id,
        found,
    }
}

fn find_by_name(access: &Access<'_>, name: &str) -> Result<TopicId, Rejection> {
    let resource = authorization::topic(name);
    let topic = access.view().catalog.topic(name);
    if topic.is_some() {
        access.check(resource)?;
    }
    access.check_operation(Operation::Describe, resource)?;
    let topic = topic.ok_or_else(|| no_such_topic(ErrorCode::UnknownTopicOrPartition))?;
    deletable(topic.id, topic.internal)
}

fn by_id(access: &Access<'_>, id: TopicId) -> RequestedTopic {
    let Some(topic) = access.view().catalog.topic_by_id(id) else {
        let found = Err(no_such_topic(ErrorCode::UnknownTopicId));
        return RequestedTopic {
            name: None,
            id,
            found,
        };
    };

    let resource = authorization::topic(&topic.name);
    let checked = access.check(resource).map_err(Rejection::from);
    let may_know_name = checked.is_ok()
        || access
            .check_operation(Operation::Describe, resource)
            .is_ok();

    RequestedTopic {
        name: if may_know_name {
            Some(topic_name(&topic.name))
        } else {
            None
        },
        id,
        found: checked.and_then(|()| deletable(id, topic.internal)),
    }
}

fn no_such_topic(error: ErrorCode) -> Rejection {
    (error, "there is no such topic".to_owned())
}

fn deletable(id: TopicId, internal: bool) -> Result<TopicId, Rejection> {
    if internal {
        return Err((
            ErrorCode::InvalidTopic,
            "this operation is not allowed on an internal topic".to_owned(),
        ));
    }
    Ok(id)
}
