//! CreatePartitions: more partitions for topics that exist.

use std::sync::Arc;

use chronik_core::catalog::Topic;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use tokio::time::Instant;

use super::convert::{error_text, node_id, repeated, timeout};
use super::{changes, mutation_quota};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::{ErrorCode, Rejection, rejection};
use crate::kafka::quota::Strictness;
use crate::kafka::request_context::RequestContext;

/// Earlier versions do not know THROTTLING_QUOTA_EXCEEDED.
const STRICT_QUOTA_FROM: i16 = 3;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let duplicates = repeated(request.topics.iter().map(|topic| topic.name.0.clone()));
    let access = Access::of(context);
    let mut results = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let extended = match duplicates.binary_search(&topic.name.0) {
            Ok(_) => Err((
                ErrorCode::InvalidRequest,
                "the request names this topic more than once".to_owned(),
            )),
            Err(_) => extend(context, &access, &topic, deadline, request.validate_only).await,
        };
        let result = CreatePartitionsTopicResult::default().with_name(topic.name);
        results.push(match extended {
            Ok(()) => result.with_error_message(None),
            Err((error, message)) => result
                .with_error_code(error.number())
                .with_error_message(Some(error_text(&message))),
        });
    }

    CreatePartitionsResponse::default().with_results(results)
}

async fn extend(
    context: &RequestContext,
    access: &Access<'_>,
    requested: &CreatePartitionsTopic,
    deadline: Instant,
    validate_only: bool,
) -> Result<(), Rejection> {
    access.check(authorization::topic(&requested.name))?;
    let topic = extendable_topic(context, &requested.name)?;
    let total = u32::try_from(requested.count).map_err(|_| {
        (
            ErrorCode::InvalidPartitions,
            "the partition count must be positive".to_owned(),
        )
    })?;

    let nodes = requested.assignments.iter().flatten();
    let assignments: Vec<Vec<_>> = nodes
        .map(|assignment| assignment.broker_ids.iter().copied().map(node_id).collect())
        .collect();
    let topics = context.topics();
    if validate_only {
        let planned = topics.plan_partitions(&topic, total, &assignments).await;
        return planned.map(drop).map_err(rejection);
    }

    if context.throttle().has_mutation_quota()
        && let Ok(added) = topics.plan_partitions(&topic, total, &assignments).await
    {
        let strictness = Strictness::of_version(context.version(), STRICT_QUOTA_FROM);
        mutation_quota::admit(context, added.len(), strictness)?;
    }

    let event =
        changes::topic_event(context, &topic.name).detail(format_args!("{total} partitions"));
    let remaining = deadline.saturating_duration_since(Instant::now());
    let add = async {
        let extended = topics.add_partitions(&topic, total, &assignments, remaining);
        extended.await.map(drop).map_err(rejection)
    };
    changes::run(context, event, add).await
}

fn extendable_topic(context: &RequestContext, name: &str) -> Result<Arc<Topic>, Rejection> {
    match context.broker().topic(name) {
        Some(topic) if topic.internal => Err((
            ErrorCode::InvalidTopic,
            "this operation is not allowed on an internal topic".to_owned(),
        )),
        Some(topic) => Ok(topic),
        None => Err((
            ErrorCode::UnknownTopicOrPartition,
            "there is no such topic".to_owned(),
        )),
    }
}
