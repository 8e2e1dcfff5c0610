//! Applies `controller_mutation_rate` (KIP-599) for the APIs that create and delete partitions. As in Kafka, a change
//! is charged once it is authorized and valid.

use crate::broker::TopicSpec;
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::quota::Strictness;
use crate::kafka::request_context::RequestContext;

pub(super) fn admit(
    context: &RequestContext,
    partitions: usize,
    strictness: Strictness,
) -> Result<(), Rejection> {
    if context.throttle().admit_mutation(partitions, strictness) {
        return Ok(());
    }
    let message = "the quota controller_mutation_rate is exceeded; retry after the throttle time";
    Err((ErrorCode::ThrottlingQuotaExceeded, message.to_owned()))
}

/// Returns a result for each topic, and removes those that are refused. Invalid topics stay, to fail later.
pub(super) async fn admit_topics(
    context: &RequestContext,
    specs: &mut Vec<TopicSpec>,
    strictness: Strictness,
) -> Vec<Result<(), Rejection>> {
    if !context.throttle().has_mutation_quota() {
        return vec![Ok(()); specs.len()];
    }

    let plans = context.topics().plan_all(specs).await.into_iter();
    let results = plans.map(|plan| match plan {
        Ok(topic) => admit(context, topic.partitions.len(), strictness),
        Err(_) => Ok(()),
    });
    let results = Vec::from_iter(results);
    let mut is_admitted = results.iter().map(Result::is_ok);
    specs.retain(|_| is_admitted.next() == Some(true));
    results
}
