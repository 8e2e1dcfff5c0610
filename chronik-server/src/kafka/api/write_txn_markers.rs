//! WriteTxnMarkers: an operator aborts the transaction that a producer has open in a partition.
//!
//! The transaction's coordinator aborts it in all its partitions, so that it cannot be torn; one that is already
//! decided keeps its outcome. The marker is written from here only if the coordinator will send none.

use chronik_core::catalog::Topic;
use chronik_core::transaction::{Inquiry, Standing};
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use tokio::time::{Instant, timeout_at};

use super::convert::{group_of, timeout};
use crate::broker::Source;
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

/// The request has no timeout of its own.
const TIMEOUT_MS: i32 = 30_000;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let deadline = Instant::now() + timeout(TIMEOUT_MS);
    let mut errors = Vec::new();
    let aborts = async {
        for marker in &request.markers {
            for asked in &marker.topics {
                let topic = context.broker().topic(&asked.name);
                for &index in &asked.partition_indexes {
                    let aborted = abort(context, marker, topic.as_deref(), index).await;
                    errors.push(aborted.err().unwrap_or(ErrorCode::None));
                }
            }
        }
    };
    _ = timeout_at(deadline, aborts).await;

    let mut errors = errors.into_iter();
    response(&request, || {
        errors.next().unwrap_or(ErrorCode::RequestTimedOut)
    })
}

pub(in crate::kafka) fn refuse(
    request: &WriteTxnMarkersRequest,
    (error, _): Rejection,
) -> WriteTxnMarkersResponse {
    response(request, || error)
}

async fn abort(
    context: &RequestContext,
    marker: &WritableTxnMarker,
    topic: Option<&Topic>,
    index: i32,
) -> Result<(), ErrorCode> {
    if marker.transaction_result {
        return Err(ErrorCode::InvalidRequest);
    }

    let group = group_of(topic.ok_or(ErrorCode::UnknownTopicOrPartition)?, index)?;
    let producers = context
        .broker()
        .offsets()
        .producers(group, Source::Leader)
        .await;
    let producers = producers.map_err(|error| ErrorCode::from(&error))?;
    let producer = producers
        .into_iter()
        .find(|producer| producer.id == marker.producer_id.0);
    let Some(open) = producer.and_then(|producer| producer.open) else {
        return Ok(());
    };
    if marker.producer_epoch < open.producer.epoch {
        return Err(ErrorCode::InvalidProducerEpoch);
    }

    let inquiry = Inquiry {
        producer: open.producer,
        serial: open.serial,
        coordinator: open.coordinator,
    };
    let calls = context.broker().transactions();
    let is_done = match calls.inquire(inquiry, true).await {
        Standing::Ongoing => true,
        Standing::Finished => !calls.mark(vec![group], inquiry.abort()).await.is_empty(),
        Standing::Unknown => false,
    };

    // Admin clients retry this error.
    if is_done {
        Ok(())
    } else {
        Err(ErrorCode::NotLeaderOrFollower)
    }
}

/// Takes the errors in the order of the request's partitions.
fn response(
    request: &WriteTxnMarkersRequest,
    mut next_error: impl FnMut() -> ErrorCode,
) -> WriteTxnMarkersResponse {
    let mut response = WriteTxnMarkersResponse::default();
    for marker in &request.markers {
        let mut result = WritableTxnMarkerResult::default().with_producer_id(marker.producer_id);
        for topic in &marker.topics {
            let partitions = topic.partition_indexes.iter().map(|&index| {
                WritableTxnMarkerPartitionResult::default()
                    .with_partition_index(index)
                    .with_error_code(next_error().number())
            });
            let topic = WritableTxnMarkerTopicResult::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect());
            result.topics.push(topic);
        }
        response.markers.push(result);
    }

    response
}
