//! EndTxn: commits or aborts a transaction. The response waits for the decision, not for the markers.

use chronik_core::transaction::{Outcome, ProducerEpoch};
use chronik_core::transaction_coordinator::TransactionError;
use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse, ProducerId};

use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// From this version on, clients know PRODUCER_FENCED.
const FENCED_FROM: i16 = 2;
/// From this version on, every transaction ends with a new epoch (KIP-890).
const RAISES_EPOCH_FROM: i16 = 5;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: EndTxnRequest,
) -> EndTxnResponse {
    match end(context, request).await {
        Ok(next) => EndTxnResponse::default()
            .with_producer_id(ProducerId(next.id))
            .with_producer_epoch(next.epoch),
        Err(error) => {
            context.count_error(error);
            EndTxnResponse::default().with_error_code(error.number())
        }
    }
}

async fn end(context: &RequestContext, request: EndTxnRequest) -> Result<ProducerEpoch, ErrorCode> {
    let id = &request.transactional_id;
    Access::of(context).check(authorization::transactional_id(id))?;
    let producer = ProducerEpoch {
        id: request.producer_id.0,
        epoch: request.producer_epoch,
    };
    let outcome = if request.committed {
        Outcome::Commit
    } else {
        Outcome::Abort
    };
    let transactions = context.transactions();
    let raises_epoch = context.version() >= RAISES_EPOCH_FROM;
    let connection = transactions.connection(context.client().connected_at);
    let ended = transactions.end(id, producer, outcome, raises_epoch, connection);

    ended.await.map_err(|error| {
        if error == TransactionError::StaleConnection {
            context.mark_connection_stale();
        }
        ErrorCode::of_transaction(error, context.version() >= FENCED_FROM)
    })
}
