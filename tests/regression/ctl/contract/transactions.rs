//! The transactions of a fake cluster: `payments-1` is open, and node 1 coordinates it.

use chronik_client::{text, topic_name};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::*;

use super::cluster::FakeCluster;

const ID: &str = "payments-1";
const ABORT: &str = "InitProducerId";
/// The coordinator's clock is in the year 2100, so the age is zero in every run.
const STARTED_AT_MS: i64 = 4_102_444_800_000;
pub(super) const LAST_STABLE_OFFSET: i64 = 60;

pub(super) fn list(
    cluster: &FakeCluster,
    node: u64,
    _: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let response = ListTransactionsResponse::default();
    let open = list_transactions_response::TransactionState::default()
        .with_transactional_id(TransactionalId(text(ID)));
    match node {
        1 => response.with_transaction_states(vec![open]),
        // It is taking over the transactions of node 3.
        2 if !cluster.is_reachable(3) => {
            response.with_error_code(ResponseError::CoordinatorLoadInProgress.code())
        }
        _ => response,
    }
}

pub(super) fn describe(
    cluster: &FakeCluster,
    _: u64,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let states = request.transactional_ids.into_iter().map(|id| {
        let state = TransactionState::default()
            .with_transactional_id(id)
            .with_producer_id(ProducerId(1_000))
            .with_producer_epoch(4)
            .with_transaction_timeout_ms(900_000)
            .with_transaction_start_time_ms(STARTED_AT_MS);

        if state.transactional_id.as_str() != ID {
            state.with_error_code(ResponseError::TransactionalIdNotFound.code())
        } else if cluster.has_changed(ABORT) {
            state.with_transaction_state(text("CompleteAbort"))
        } else {
            let topic = TopicData::default()
                .with_topic(topic_name("orders"))
                .with_partitions(vec![0]);
            state
                .with_transaction_state(text("Ongoing"))
                .with_topics(vec![topic])
        }
    });
    DescribeTransactionsResponse::default().with_transaction_states(states.collect())
}

pub(super) fn fence(
    cluster: &FakeCluster,
    _: u64,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    if request.transactional_id.is_none() {
        return InitProducerIdResponse::default().with_producer_id(1.into());
    }
    cluster.change(ABORT);
    InitProducerIdResponse::default().with_error_code(ResponseError::ConcurrentTransactions.code())
}
