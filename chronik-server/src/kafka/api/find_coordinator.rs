//! FindCoordinator: returns the coordinator node of a consumer group or a transactional id.

use std::sync::Arc;

use chronik_core::catalog::Node;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;

use super::convert::{broker_id, deduplicate, error_text, text};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const NO_NODE: BrokerId = BrokerId(-1);
/// From this version on a request has several keys, and the response is a list.
const MANY_FROM: i16 = 4;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let access = Access::of(context);
    if context.version() < MANY_FROM {
        let found = find(context, &access, request.key_type, request.key).await;
        context.meter().count_error(found.error_code);
        return FindCoordinatorResponse::default()
            .with_error_code(found.error_code)
            .with_error_message(found.error_message)
            .with_node_id(found.node_id)
            .with_host(found.host)
            .with_port(found.port);
    }

    let keys = deduplicate(request.coordinator_keys, Clone::clone);
    let mut coordinators = Vec::with_capacity(keys.len());
    for key in keys {
        let found = find(context, &access, request.key_type, key).await;
        context.meter().count_error(found.error_code);
        coordinators.push(found);
    }
    FindCoordinatorResponse::default().with_coordinators(coordinators)
}

async fn find(
    context: &RequestContext,
    access: &Access<'_>,
    key_type: i8,
    key: StrBytes,
) -> Coordinator {
    let checked = match key_type {
        GROUP => access.check(authorization::group(&key)),
        TRANSACTION => access.check(authorization::transactional_id(&key)),
        _ => Ok(()),
    };
    if let Err((error, message)) = checked.map_err(Rejection::from) {
        return error_response(key, error, &message);
    }

    let node = match find_node(context, key_type, &key).await {
        Ok(node) => node,
        Err((error, message)) => return error_response(key, error, &message),
    };
    let Some((host, port)) = context.address_of(&node) else {
        let listener = context.identity().listener();
        let message = format!(
            "the coordinator, node {}, has no listener `{listener}`",
            node.id
        );
        return error_response(key, ErrorCode::CoordinatorNotAvailable, &message);
    };

    Coordinator::default()
        .with_key(key)
        .with_node_id(broker_id(node.id))
        .with_host(text(host))
        .with_port(port.into())
}

async fn find_node(
    context: &RequestContext,
    key_type: i8,
    key: &str,
) -> Result<Arc<Node>, Rejection> {
    match key_type {
        GROUP => {
            let node = context.coordinator().find(key).await;
            node.map_err(|error| (error.into(), error.to_string()))
        }
        TRANSACTION => {
            let node = context.transactions().find(key).await;
            node.map_err(|error| (ErrorCode::of_transaction(error, true), error.to_string()))
        }
        _ => {
            let message = "only group and transaction coordinators are supported";
            Err((ErrorCode::InvalidRequest, message.to_owned()))
        }
    }
}

fn error_response(key: StrBytes, error: ErrorCode, message: &str) -> Coordinator {
    Coordinator::default()
        .with_key(key)
        .with_node_id(NO_NODE)
        .with_port(-1)
        .with_error_code(error.number())
        .with_error_message(Some(error_text(message)))
}
