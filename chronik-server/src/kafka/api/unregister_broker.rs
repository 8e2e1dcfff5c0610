//! UnregisterBroker: permanently removes a node that no longer hosts any replica.

use std::time::Duration;

use kafka_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use super::convert::{node_id, text};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

const TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let node = node_id(request.broker_id);
    let (error, message) = match context
        .broker()
        .reassignments()
        .remove_node(node, TIMEOUT)
        .await
    {
        Ok(Ok(())) => (ErrorCode::None, None),
        Ok(Err(error)) => (ErrorCode::from(&error), Some(error.to_string())),
        Err(error) => (ErrorCode::from(&error), Some(error.to_string())),
    };
    UnregisterBrokerResponse::default()
        .with_error_code(error.number())
        .with_error_message(message.as_deref().map(text))
}
