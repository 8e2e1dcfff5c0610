//! OffsetForLeaderEpoch: the end offset of an epoch, so that a client can detect log truncation.

use chronik_core::catalog::Topic;
use futures_util::stream::{self, StreamExt};
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

use super::convert::group_of;
use crate::broker::EpochEnd;
use crate::kafka::authorization::Access;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;
use crate::limits::CONCURRENT_PARTITIONS;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let access = Access::of(context);
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut lookups = Vec::new();
    for (position, requested) in request.topics.iter().enumerate() {
        topics.push(access.find_topic(&requested.topic));
        for partition in &requested.partitions {
            lookups.push((position, partition.clone()));
        }
    }

    // A leader that has stalled answers only after a ReadIndex round, so the partitions must not wait for each other.
    let rows = stream::iter(lookups)
        .map(|(position, partition)| look_up(context, topics[position], partition))
        .buffered(CONCURRENT_PARTITIONS);
    let rows: Vec<EpochEndOffset> = rows.collect().await;

    let mut rows = rows.into_iter();
    let responses = request.topics.iter().map(|requested| {
        OffsetForLeaderTopicResult::default()
            .with_topic(requested.topic.clone())
            .with_partitions(rows.by_ref().take(requested.partitions.len()).collect())
    });
    OffsetForLeaderEpochResponse::default().with_topics(responses.collect())
}

async fn look_up(
    context: &RequestContext,
    topic: Result<&Topic, ErrorCode>,
    requested: OffsetForLeaderPartition,
) -> EpochEndOffset {
    let end = end_of(context, topic, &requested).await;
    row(requested.partition, end)
}

async fn end_of(
    context: &RequestContext,
    topic: Result<&Topic, ErrorCode>,
    requested: &OffsetForLeaderPartition,
) -> Result<Option<EpochEnd>, ErrorCode> {
    let group = group_of(topic?, requested.partition)?;
    let expected_epoch = if requested.current_leader_epoch >= 0 {
        Some(requested.current_leader_epoch)
    } else {
        None
    };
    let end = context
        .broker()
        .offsets()
        .epoch_end(group, expected_epoch, requested.leader_epoch)
        .await;
    end.map_err(|error| (&error).into())
}

fn row(index: i32, end: Result<Option<EpochEnd>, ErrorCode>) -> EpochEndOffset {
    let row = EpochEndOffset::default().with_partition(index);
    match end {
        Ok(Some(EpochEnd { epoch, end_offset })) => {
            row.with_leader_epoch(epoch).with_end_offset(end_offset)
        }
        Ok(None) => row.with_leader_epoch(-1).with_end_offset(-1),
        Err(error) => row
            .with_error_code(error.number())
            .with_leader_epoch(-1)
            .with_end_offset(-1),
    }
}
