//! DeleteRecords: moves the start of partitions' logs forward.

use chronik_core::catalog::Topic;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_fault::injected;
use futures_util::future::join_all;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use tokio::time::{Instant, timeout_at};

use super::changes;
use super::convert::{group_of, timeout};
use crate::kafka::authorization::Access;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;
use crate::limits::CONCURRENT_PARTITIONS;

/// "All that is committed."
const HIGH_WATERMARK: i64 = -1;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let access = Access::of(context);
    let mut trims = Vec::new();
    for requested in &request.topics {
        let topic = match access.view().catalog.topic(&requested.name) {
            Some(topic) if injected!(AuthorizationSkipped) => Ok(&**topic),
            _ => access.find_topic(&requested.name),
        };
        for partition in &requested.partitions {
            trims.push((topic, partition));
        }
    }

    let mut rows = Vec::with_capacity(trims.len());
    for together in trims.chunks(CONCURRENT_PARTITIONS) {
        let mut pending = Vec::with_capacity(together.len());
        for &(topic, partition) in together {
            pending.push(async move {
                let trimmed = timeout_at(deadline, trim(context, topic, partition)).await;
                let trimmed = trimmed.unwrap_or(Err(ErrorCode::RequestTimedOut));
                row(partition.partition_index, trimmed)
            });
        }
        rows.extend(join_all(pending).await);
    }

    let mut rows = rows.into_iter();
    let topics = request.topics.iter().map(|requested| {
        DeleteRecordsTopicResult::default()
            .with_name(requested.name.clone())
            .with_partitions(rows.by_ref().take(requested.partitions.len()).collect())
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}

async fn trim(
    context: &RequestContext,
    topic: Result<&Topic, ErrorCode>,
    requested: &DeleteRecordsPartition,
) -> Result<i64, ErrorCode> {
    let topic = topic?;
    if topic.internal {
        return Err(ErrorCode::InvalidTopic);
    }

    let index = requested.partition_index;
    let offset = requested.offset;
    let group = group_of(topic, index)?;

    // A compact-only topic keeps the newest value of each key forever, so its records must not be deleted this way.
    let config = LogConfig::of(topic);
    if config.compaction.is_some() && !config.deletes {
        return Err(ErrorCode::PolicyViolation);
    }
    if offset < HIGH_WATERMARK {
        return Err(ErrorCode::OffsetOutOfRange);
    }

    let event = changes::topic_event(context, &topic.name)
        .detail(format_args!("partition {index} below offset {offset}"));
    let change = changes::begin(context, vec![event])
        .await
        .map_err(|(error, _)| error)?;
    let trimmed = context.broker().offsets().trim(group, offset).await;
    let trimmed = trimmed.map_err(|error| ErrorCode::from(&error));
    changes::finish(change, [trimmed.err().unwrap_or(ErrorCode::None)]);
    trimmed
}

fn row(index: i32, low_watermark: Result<i64, ErrorCode>) -> DeleteRecordsPartitionResult {
    let row = DeleteRecordsPartitionResult::default().with_partition_index(index);
    match low_watermark {
        Ok(low_watermark) => row.with_low_watermark(low_watermark),
        Err(error) => row.with_low_watermark(-1).with_error_code(error.number()),
    }
}
