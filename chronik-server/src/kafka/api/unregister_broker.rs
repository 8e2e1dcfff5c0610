//! UnregisterBroker: permanently removes a node that no longer hosts any replica.

use std::time::Duration;

use kafka_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use super::changes;
use super::convert::{error_text, node_id};
use crate::kafka::error_code::{Rejection, rejection};
use crate::kafka::request_context::RequestContext;

/// Covers the membership changes that take the vote from a voter of the metadata log.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let node = node_id(request.broker_id);
    let event = changes::event(context, format_args!("node:{}", request.broker_id.0));
    let remove = async {
        let removed = context.broker().reassignments().remove_node(node, TIMEOUT);
        removed.await.map_err(rejection)?.map_err(rejection)
    };
    match changes::run(context, event, remove).await {
        Ok(()) => UnregisterBrokerResponse::default().with_error_message(None),
        Err(rejection) => refuse(rejection),
    }
}

pub(in crate::kafka) fn refuse((error, message): Rejection) -> UnregisterBrokerResponse {
    UnregisterBrokerResponse::default()
        .with_error_code(error.number())
        .with_error_message(Some(error_text(&message)))
}
