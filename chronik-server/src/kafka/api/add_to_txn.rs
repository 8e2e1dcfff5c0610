//! AddPartitionsToTxn and AddOffsetsToTxn: a client without KIP-890 enlists the partitions of its transaction.

use chronik_core::transaction::ProducerEpoch;
use chronik_core::transaction_coordinator::Participant;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
};

use super::convert::group_of;
use crate::coordinator::{OFFSETS_TOPIC, partition_index};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// From this version on, clients know PRODUCER_FENCED.
const FENCED_FROM: i16 = 2;

/// Adds all partitions or none.
pub(in crate::kafka) async fn partitions(
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let access = Access::of(context);
    let id = request.v3_and_below_transactional_id;
    let topics = request.v3_and_below_topics;
    let allowed = access.check(authorization::transactional_id(&id));
    let mut found: Vec<Result<Participant, ErrorCode>> = Vec::new();
    for asked in &topics {
        let topic = match allowed {
            Ok(()) => access.find_topic(&asked.name),
            Err(denied) => Err(denied.into()),
        };
        found.extend(asked.partitions.iter().map(|&partition| match topic? {
            // As in Kafka. Only coordinators write to these topics.
            topic if topic.internal => Err(ErrorCode::TopicAuthorizationFailed),
            topic => Ok(Participant {
                group: group_of(topic, partition)?,
                topic: topic.name.clone(),
                partition,
            }),
        }));
    }

    let producer = ProducerEpoch {
        id: request.v3_and_below_producer_id.0,
        epoch: request.v3_and_below_producer_epoch,
    };
    let participants: Result<Vec<_>, _> = found.iter().cloned().collect();
    let shared = match (allowed, participants) {
        (Ok(()), Ok(participants)) => add(context, &id, producer, participants).await,
        _ => ErrorCode::OperationNotAttempted,
    };
    let mut errors = found.into_iter().map(|found| found.err().unwrap_or(shared));
    let results = topics.into_iter().map(|topic| {
        let results = topic
            .partitions
            .iter()
            .zip(&mut errors)
            .map(|(&index, error)| {
                context.count_error(error);
                AddPartitionsToTxnPartitionResult::default()
                    .with_partition_index(index)
                    .with_partition_error_code(error.number())
            });
        AddPartitionsToTxnTopicResult::default()
            .with_results_by_partition(results.collect())
            .with_name(topic.name)
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results.collect())
}

/// Adds the partition of the offsets topic that stores the group.
pub(in crate::kafka) async fn offsets(
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let producer = ProducerEpoch {
        id: request.producer_id.0,
        epoch: request.producer_epoch,
    };
    let error = match find_offsets_partition(context, &request).await {
        Ok(participant) => {
            add(
                context,
                &request.transactional_id,
                producer,
                vec![participant],
            )
            .await
        }
        Err(error) => error,
    };
    context.count_error(error);
    AddOffsetsToTxnResponse::default().with_error_code(error.number())
}

async fn find_offsets_partition(
    context: &RequestContext,
    request: &AddOffsetsToTxnRequest,
) -> Result<Participant, ErrorCode> {
    let access = Access::of(context);
    access.check(authorization::transactional_id(&request.transactional_id))?;
    access.check(authorization::group(&request.group_id))?;
    if context.broker().topic(OFFSETS_TOPIC).is_none() {
        context.coordinator().find(&request.group_id).await?;
    }

    let topic = context.broker().topic(OFFSETS_TOPIC);
    let topic = topic.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let partition = partition_index(&request.group_id, topic.partitions.len()) as i32;
    Ok(Participant {
        group: group_of(&topic, partition)?,
        topic: topic.name.clone(),
        partition,
    })
}

async fn add(
    context: &RequestContext,
    id: &str,
    producer: ProducerEpoch,
    participants: Vec<Participant>,
) -> ErrorCode {
    let transactions = context.transactions();
    let connection = Some(transactions.connection(context.client().connected_at));
    let added = transactions.add(id.to_owned(), producer, participants, connection);
    match added.await {
        Ok(_) => ErrorCode::None,
        Err(error) => ErrorCode::of_transaction(error, context.version() >= FENCED_FROM),
    }
}
