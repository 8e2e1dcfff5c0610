//! InitProducerId: allocates a unique id for an idempotent producer.

use std::time::Duration;

use chronik_core::security::ResourceType;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};

use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// The request's own timeout is about transactions.
const TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_EPOCH: i16 = 0;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let access = Access::of(context);
    let checked = match &request.transactional_id {
        Some(id) => access.check(authorization::transactional_id(id)),
        None => access.check_cluster_or_any(ResourceType::Topic),
    };
    if let Err(denied) = checked {
        return error_response(denied.into());
    }
    if request.transactional_id.is_some() {
        return error_response(ErrorCode::InvalidRequest);
    }
    // A client that had an id gets a new one as well: that is always right, and no state is needed for it.
    match context.broker().proposals().new_producer_id(TIMEOUT).await {
        Ok(id) => InitProducerIdResponse::default()
            .with_producer_id(ProducerId(id))
            .with_producer_epoch(FIRST_EPOCH),
        // The only error that clients of every version retry.
        Err(_) => error_response(ErrorCode::CoordinatorLoadInProgress),
    }
}

fn error_response(error: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse::default()
        .with_error_code(error.number())
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1)
}
