//! DeleteRecords: moves the start of partitions' logs forward.

use chronik_core::catalog::Topic;
use chronik_core::catalog::topic_config::LogConfig;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use tokio::time::{Instant, timeout_at};

use super::convert::timeout;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// "All that is committed."
const HIGH_WATERMARK: i64 = -1;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let mut topics = Vec::with_capacity(request.topics.len());
    for requested in request.topics {
        let topic = context.broker().topic(&requested.name);
        let mut partitions = Vec::with_capacity(requested.partitions.len());
        for partition in requested.partitions {
            let trimmed = timeout_at(deadline, trim(context, topic.as_deref(), &partition)).await;
            partitions.push(row(
                partition.partition_index,
                trimmed.unwrap_or(Err(ErrorCode::RequestTimedOut)),
            ));
        }
        topics.push(
            DeleteRecordsTopicResult::default()
                .with_name(requested.name)
                .with_partitions(partitions),
        );
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

async fn trim(
    context: &RequestContext,
    topic: Option<&Topic>,
    requested: &DeleteRecordsPartition,
) -> Result<i64, ErrorCode> {
    if topic.is_some_and(|topic| topic.internal) {
        return Err(ErrorCode::InvalidTopic);
    }
    let index = usize::try_from(requested.partition_index).ok();
    let partition = index
        .zip(topic)
        .and_then(|(index, topic)| topic.partitions.get(index));
    let group = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?.group;
    // A compact-only topic keeps the newest value of each key forever, so its records must not be deleted this way.
    let config = topic.map(|topic| LogConfig::of(topic, 0));
    if config.is_some_and(|config| config.compaction.is_some() && !config.deletes) {
        return Err(ErrorCode::PolicyViolation);
    }
    if requested.offset < HIGH_WATERMARK {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    context
        .broker()
        .offsets()
        .trim(group, requested.offset)
        .await
        .map_err(|error| (&error).into())
}

fn row(index: i32, low_watermark: Result<i64, ErrorCode>) -> DeleteRecordsPartitionResult {
    let row = DeleteRecordsPartitionResult::default().with_partition_index(index);
    match low_watermark {
        Ok(low_watermark) => row.with_low_watermark(low_watermark),
        Err(error) => row.with_low_watermark(-1).with_error_code(error.number()),
    }
}
