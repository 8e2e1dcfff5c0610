//! DeleteTopics: by name, or from version 6 on by name or id.

use std::collections::BTreeMap;

use chronik_core::catalog::CatalogError;
use chronik_core::ids::TopicId;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, TopicName};

use super::convert::{repeated, text, timeout, topic_id, topic_name, uuid};
use crate::broker::{ProposeError, View};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

const BY_ID_FROM: i16 = 6;

/// An error code and message.
type Rejection = (ErrorCode, String);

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
    let view = context.broker().view();
    let mut requested: Vec<RequestedTopic> = match context.version() >= BY_ID_FROM {
        true => request
            .topics
            .into_iter()
            .map(|topic| resolve(&view, topic))
            .collect(),
        false => request
            .topic_names
            .into_iter()
            .map(|name| by_name(&view, name))
            .collect(),
    };
    let found = |requested: &RequestedTopic| requested.found.as_ref().ok().copied();
    let duplicates = repeated(requested.iter().filter_map(found));
    for requested in &mut requested {
        if found(requested).is_some_and(|id| duplicates.binary_search(&id).is_ok()) {
            let message = "the request names this topic more than once".to_owned();
            requested.found = Err((ErrorCode::InvalidRequest, message));
        }
    }
    let ids: Vec<TopicId> = requested.iter().filter_map(found).collect();
    let deleted = delete(context, ids, request.timeout_ms).await;
    let results = requested
        .into_iter()
        .map(|requested| result(requested, &deleted));
    DeleteTopicsResponse::default().with_responses(results.collect())
}

async fn delete(
    context: &RequestContext,
    ids: Vec<TopicId>,
    timeout_ms: i32,
) -> Result<BTreeMap<TopicId, Option<CatalogError>>, ProposeError> {
    if ids.is_empty() {
        return Ok(BTreeMap::new());
    }
    let results = context
        .broker()
        .topics()
        .delete(ids.clone(), timeout(timeout_ms))
        .await?;
    Ok(ids
        .into_iter()
        .zip(results.into_iter().map(Result::err))
        .collect())
}

fn resolve(view: &View, topic: DeleteTopicState) -> RequestedTopic {
    let id = topic_id(topic.topic_id);
    match topic.name {
        Some(name) if id == TopicId::ZERO => by_name(view, name),
        Some(name) => {
            let message = "specify either the topic name or the topic id, not both".to_owned();
            RequestedTopic {
                name: Some(name),
                id,
                found: Err((ErrorCode::InvalidRequest, message)),
            }
        }
        None => by_id(view, id),
    }
}

fn by_name(view: &View, name: TopicName) -> RequestedTopic {
    let found = match view.catalog.topic(&name) {
        Some(topic) => deletable(topic.id, topic.internal),
        None => Err((
            ErrorCode::UnknownTopicOrPartition,
            "there is no such topic".to_owned(),
        )),
    };
    let id = found.as_ref().copied().unwrap_or(TopicId::ZERO);
    RequestedTopic {
        name: Some(name),
        id,
        found,
    }
}

fn by_id(view: &View, id: TopicId) -> RequestedTopic {
    match view.catalog.topic_by_id(id) {
        Some(topic) => RequestedTopic {
            name: Some(topic_name(&topic.name)),
            id,
            found: deletable(id, topic.internal),
        },
        None => RequestedTopic {
            name: None,
            id,
            found: Err((
                ErrorCode::UnknownTopicId,
                "there is no such topic".to_owned(),
            )),
        },
    }
}

fn deletable(id: TopicId, internal: bool) -> Result<TopicId, Rejection> {
    match internal {
        true => Err((
            ErrorCode::InvalidTopic,
            "this operation is not allowed on an internal topic".to_owned(),
        )),
        false => Ok(id),
    }
}

fn result(
    requested: RequestedTopic,
    deleted: &Result<BTreeMap<TopicId, Option<CatalogError>>, ProposeError>,
) -> DeletableTopicResult {
    let rejection = match (requested.found, deleted) {
        (Err(rejection), _) => Some(rejection),
        (Ok(_), Err(error)) => Some((error.into(), error.to_string())),
        (Ok(id), Ok(deleted)) => {
            let error = deleted.get(&id).and_then(Option::as_ref);
            error.map(|error| (error.into(), error.to_string()))
        }
    };
    let result = DeletableTopicResult::default()
        .with_name(requested.name)
        .with_topic_id(uuid(requested.id));
    match rejection {
        Some((error, message)) => result
            .with_error_code(error.number())
            .with_error_message(Some(text(&message))),
        None => result.with_error_message(None),
    }
}
