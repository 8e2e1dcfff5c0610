//! ListTransactions: the transactional ids that this node coordinates.

use chronik_core::transaction_coordinator::{Description, Filter, Phase};
use chronik_regex::{Regex, compile_anchored};
use kafka_protocol::messages::list_transactions_response::TransactionState;
use kafka_protocol::messages::{
    ListTransactionsRequest, ListTransactionsResponse, ProducerId, TransactionalId,
};

use super::convert::text;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// States that Kafka knows and that no id has here.
const TRANSIENT_STATES: [&str; 2] = ["PrepareEpochFence", "Dead"];
/// Limits of a pattern and of its compiled form, which bound the time per byte of an id.
const PATTERN_BYTES_MAX: usize = 1 << 10;
const COMPILED_BYTES_MAX: usize = 64 << 10;
const LONG_ID_BYTES: usize = 256;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let access = Access::of(context);
    let listed = match list(context, &access, &request).await {
        Ok(listed) => listed,
        Err(error) => return ListTransactionsResponse::default().with_error_code(error.number()),
    };
    let states = listed.into_iter().map(|description| {
        TransactionState::default()
            .with_transactional_id(TransactionalId(text(&description.id)))
            .with_producer_id(ProducerId(description.producer.id))
            .with_transaction_state(text(description.phase.name()))
    });

    let mut unknown = request.state_filters;
    unknown.retain(|name| {
        let mut known = Phase::ALL
            .map(Phase::name)
            .into_iter()
            .chain(TRANSIENT_STATES);
        !known.any(|known| known == name.as_str())
    });
    ListTransactionsResponse::default()
        .with_unknown_state_filters(unknown)
        .with_transaction_states(states.collect())
}

async fn list(
    context: &RequestContext,
    access: &Access<'_>,
    request: &ListTransactionsRequest,
) -> Result<Vec<Description>, ErrorCode> {
    let pattern = request.transactional_id_pattern.as_deref();
    let pattern = pattern.filter(|pattern| !pattern.is_empty());
    let pattern = pattern.map(compile).transpose()?;
    let states = &request.state_filters;
    let is_wanted = |phase: &Phase| states.iter().any(|name| name.as_str() == phase.name());
    let filter = Filter {
        phases: if states.is_empty() {
            None
        } else {
            Some(Phase::ALL.into_iter().filter(is_wanted).collect())
        },
        producer_ids: request.producer_id_filters.iter().map(|id| id.0).collect(),
        open_longer_than_ms: u64::try_from(request.duration_filter).ok(),
    };
    let all = context.transactions().list(filter).await;
    let mut listed = Vec::new();

    for transaction in all.map_err(|error| ErrorCode::of_transaction(error, true))? {
        // There may be millions, and a pattern takes long on a long one.
        if pattern.is_some() && transaction.id.len() > LONG_ID_BYTES {
            tokio::task::yield_now().await;
        } else {
            tokio::task::consume_budget().await;
        }
        if access.allows(authorization::transactional_id(&transaction.id))
            && pattern
                .as_ref()
                .is_none_or(|regex| regex.is_match(&transaction.id))
        {
            listed.push(transaction);
        }
    }

    Ok(listed)
}

/// A pattern must match the whole id.
fn compile(pattern: &str) -> Result<Regex, ErrorCode> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(ErrorCode::InvalidRegularExpression);
    }
    compile_anchored(pattern, COMPILED_BYTES_MAX).map_err(|_| ErrorCode::InvalidRegularExpression)
}
