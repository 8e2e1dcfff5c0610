//! Aborts a transaction: through its coordinator, or in one partition if the coordinator has forgotten it.

use chronik_admin::Code;
use chronik_admin::v1::Transaction;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    InitProducerIdRequest, ProducerId, TransactionalId, WriteTxnMarkersRequest,
};

use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::cluster::transactions::{self, ONGOING, Producer};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, is_retriable, text, topic_name};

/// Fences the producer, upon which the coordinator aborts its transaction. Returns what is left to do if the markers
/// are not written in time.
pub(crate) async fn abort(
    kafka: &mut Kafka,
    planned: &Transaction,
) -> Result<Option<String>, Failure> {
    let id = &planned.transactional_id;
    let has_finished = |now: &Transaction| now.started_at_ms != planned.started_at_ms;

    // The coordinator gives the same answer when it begins the abort and when it is busy. So the state decides whether to
    // ask again: one request too many would also fence the producer that replaces this one.
    let mut was_fenced = false;
    let advance = async || {
        let now = transactions::describe(kafka, id).await?;
        if now.state == ONGOING && !has_finished(&now) {
            fence(kafka, &now).await?;
            was_fenced = true;
        } else if !was_fenced || now.state.ends_with("Commit") {
            return Err(ended_by_itself(id));
        }
        Ok(now)
    };
    let last = poll_until(VERIFY_TIMEOUT, has_finished, advance).await?;

    if has_finished(&last) {
        Ok(None)
    } else if last.state == ONGOING {
        Ok(Some("the coordinator has not aborted it yet".to_owned()))
    } else {
        Ok(Some(
            "it is aborted, but a partition lacks its marker".to_owned(),
        ))
    }
}

async fn fence(kafka: &mut Kafka, transaction: &Transaction) -> Result<(), Failure> {
    let id = &transaction.transactional_id;
    let coordinator = i32::try_from(transaction.coordinator).unwrap_or(i32::MAX);
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(id))))
        .with_transaction_timeout_ms(i32::try_from(transaction.timeout_ms).unwrap_or(i32::MAX));

    let error_code = match kafka.send(coordinator, &request).await {
        Ok(response) => response.error_code,
        // The transaction's state will show whether the request has arrived.
        Err(failure) if failure.error.retryable => return Ok(()),
        Err(failure) => return Err(failure),
    };
    if error_code == ResponseError::ConcurrentTransactions.code() || is_retriable(error_code) {
        return Ok(());
    }
    check(
        error_code,
        &format!("fencing {id:?} (needs Write on the transactional id)"),
        None,
    )
}

fn ended_by_itself(id: &str) -> Failure {
    let message =
        format!("that transaction of {id:?} has ended in the meantime, and may be committed");
    Failure::new(Code::Stale, message).hint("chronikctl txn list")
}

/// Has a partition's leader write an abort marker. Returns what is left to do if the transaction stays open.
pub(crate) async fn abort_hanging(
    kafka: &mut Kafka,
    producer: &Producer,
) -> Result<Option<String>, Failure> {
    let partition = producer.partition_name();

    // The operator may have spent a long time reading the plan.
    let mut forgotten = vec![producer.clone()];
    transactions::retain_forgotten(kafka, &mut forgotten).await?;
    if forgotten.is_empty() {
        let message = format!(
            "the transaction of producer {} in {partition} has changed since the plan",
            producer.producer_id
        );
        return Err(Failure::new(Code::Stale, message).hint("repeat with --dry-run"));
    }

    let topic = WritableTxnMarkerTopic::default()
        .with_name(topic_name(&producer.topic))
        .with_partition_indexes(vec![producer.partition]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(ProducerId(producer.producer_id))
        .with_producer_epoch(i16::try_from(producer.producer_epoch).unwrap_or(i16::MAX))
        // A producer that has never had a marker here has no coordinator epoch.
        .with_coordinator_epoch(producer.coordinator_epoch.max(0))
        .with_transaction_result(false)
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = kafka.send(producer.leader, &request).await?;
    for result in response
        .markers
        .iter()
        .flat_map(|marker| &marker.topics)
        .flat_map(|topic| &topic.partitions)
    {
        check(result.error_code, &partition, None)?;
    }

    let is_open = transactions::producers(kafka, &producer.topic)
        .await?
        .iter()
        .any(|now| {
            now.partition == producer.partition
                && now.transaction_start_offset == producer.transaction_start_offset
        });
    if is_open {
        return Ok(Some("the transaction is still open".to_owned()));
    }
    Ok(None)
}
