//! InitProducerId: allocates a unique id for an idempotent producer, or the next epoch of a transactional id.

use std::time::Duration;

use chronik_core::security::ResourceType;
use chronik_core::transaction::ProducerEpoch;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};

use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// The request's own timeout is about transactions.
const TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_EPOCH: i16 = 0;
/// From this version on, clients know PRODUCER_FENCED.
const FENCED_FROM: i16 = 4;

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

    if let Some(id) = &request.transactional_id {
        return match init_transactional(context, id, &request).await {
            Ok(producer) => InitProducerIdResponse::default()
                .with_producer_id(ProducerId(producer.id))
                .with_producer_epoch(producer.epoch),
            Err(error) => {
                context.count_error(error);
                error_response(error)
            }
        };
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

async fn init_transactional(
    context: &RequestContext,
    id: &str,
    request: &InitProducerIdRequest,
) -> Result<ProducerEpoch, ErrorCode> {
    let expected = match (request.producer_id.0, request.producer_epoch) {
        (-1, -1) => None,
        (-1, _) | (_, -1) => return Err(ErrorCode::InvalidRequest),
        (id, epoch) => Some(ProducerEpoch { id, epoch }),
    };
    let timeout_ms = request.transaction_timeout_ms;
    let producer = context
        .transactions()
        .init(id, context.tenant(), timeout_ms, expected)
        .await;
    producer.map_err(|error| ErrorCode::of_transaction(error, context.version() >= FENCED_FROM))
}

fn error_response(error: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse::default()
        .with_error_code(error.number())
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1)
}
