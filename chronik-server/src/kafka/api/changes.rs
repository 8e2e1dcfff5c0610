//! Paces the changes that a request submits, and records them in the audit log. What is rejected before that changes
//! nothing.

use std::fmt::Display;

use kafka_protocol::messages::ApiKey;

use crate::audit::{Change, Event, Outcome};
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;
use crate::telemetry::metrics::Limit;
use crate::telemetry::traces::ErrorName;

/// The APIs whose changes are not in the catalog, and so not subject to `limits.metadata_changes`.
const OUTSIDE_CATALOG: [ApiKey; 4] = [
    ApiKey::DeleteRecords,
    ApiKey::DeleteGroups,
    ApiKey::OffsetDelete,
    ApiKey::ElectLeaders,
];

/// The APIs whose changes are security events.
const SECURITY_CHANGES: [ApiKey; 4] = [
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::AlterUserScramCredentials,
    ApiKey::AlterClientQuotas,
];

/// An event of this request on a resource like `topic:orders`.
pub(super) fn event(context: &RequestContext, resource: impl Display) -> Event {
    let api = context.api();
    let correlation_id = context.header().correlation_id;
    let mut event = context.identity().event(format_args!("{api:?}"), resource);
    if SECURITY_CHANGES.contains(&api) {
        event = event.concerning_security();
    }

    event.request_id(format_args!("{correlation_id}@{:.64}", context.client_id()))
}

pub(super) fn topic_event(context: &RequestContext, name: &str) -> Event {
    event(context, format_args!("topic:{name}"))
}

/// Call this before submitting the changes. It fails with a retriable error if they could not be recorded.
pub(super) async fn begin(
    context: &RequestContext,
    events: Vec<Event>,
) -> Result<Change, Rejection> {
    if !events.is_empty() && !OUTSIDE_CATALOG.contains(&context.api()) {
        context
            .throttle()
            .admit_metadata_change(context.identity())
            .await;
    }
    let begun = context.kafka().auth().audit().begin_changes(events);
    begun.map_err(|full| {
        context.meter().report_limit(Limit::AuditEvents);
        (ErrorCode::RequestTimedOut, full.to_string())
    })
}

/// Takes one error code for each event. Error messages are not recorded, because they may quote the request.
pub(super) fn finish(change: Change, errors: impl IntoIterator<Item = ErrorCode>) {
    let result = |error: ErrorCode| {
        let name = if error == ErrorCode::None {
            None
        } else {
            Some(ErrorName(&error).to_string())
        };
        (outcome(error), name)
    };
    change.finish_each(errors.into_iter().map(result));
}

/// Runs one change between [`begin`] and [`finish`].
pub(super) async fn run<T>(
    context: &RequestContext,
    event: Event,
    submit: impl Future<Output = Result<T, Rejection>>,
) -> Result<T, Rejection> {
    let change = begin(context, vec![event]).await?;
    let result = submit.await;
    finish(change, [error_of(&result)]);
    result
}

pub(super) fn error_of<T>(result: &Result<T, Rejection>) -> ErrorCode {
    match result {
        Ok(_) => ErrorCode::None,
        Err((error, _)) => *error,
    }
}

fn outcome(error: ErrorCode) -> Outcome {
    match error {
        ErrorCode::None => Outcome::Succeeded,
        // The change may still be applied. A client must not be able to hide one behind a timeout of zero.
        ErrorCode::RequestTimedOut
        | ErrorCode::NotController
        | ErrorCode::NotLeaderOrFollower
        | ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::PreferredLeaderNotAvailable => Outcome::Unknown,
        _ => Outcome::Failed,
    }
}
