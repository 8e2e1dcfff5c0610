//! DescribeTransactions: the newest transaction of each transactional id.

use chronik_core::transaction_coordinator::Description;
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ProducerId,
};

use super::convert::{deduplicate, text, topic_name};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let access = Access::of(context);
    let requested = deduplicate(request.transactional_ids, Clone::clone);
    let coordinator = context
        .transactions()
        .for_reading(requested.iter().map(|id| id.as_str()));
    let mut states = Vec::new();
    for id in requested {
        let described = match access.check(authorization::transactional_id(&id)) {
            Ok(()) => coordinator
                .describe(id.to_string())
                .await
                .map_err(|error| ErrorCode::of_transaction(error, true)),
            Err(denied) => Err(denied.into()),
        };
        let state = match described {
            Ok(description) => state(&access, description),
            Err(error) => TransactionState::default().with_error_code(error.number()),
        };
        states.push(state.with_transactional_id(id));
    }

    DescribeTransactionsResponse::default().with_transaction_states(states)
}

fn state(access: &Access<'_>, mut description: Description) -> TransactionState {
    let participants = &mut description.participants;
    participants.sort_by(|a, b| a.topic.cmp(&b.topic));
    let topics = participants
        .chunk_by(|a, b| a.topic == b.topic)
        .filter(|topic| access.allows(authorization::topic(&topic[0].topic)))
        .map(|topic| {
            TopicData::default()
                .with_topic(topic_name(&topic[0].topic))
                .with_partitions(
                    topic
                        .iter()
                        .map(|participant| participant.partition)
                        .collect(),
                )
        });

    TransactionState::default()
        .with_transaction_state(text(description.phase.name()))
        .with_transaction_timeout_ms(description.timeout_ms)
        .with_transaction_start_time_ms(description.started_ms.map_or(-1, u64::cast_signed))
        .with_producer_id(ProducerId(description.producer.id))
        .with_producer_epoch(description.producer.epoch)
        .with_topics(topics.collect())
}
