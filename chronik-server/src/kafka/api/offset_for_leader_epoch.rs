//! OffsetForLeaderEpoch: the end offset of an epoch, so that a client can detect log truncation.

use chronik_core::catalog::Topic;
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

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let access = Access::of(context);
    let mut topics = Vec::with_capacity(request.topics.len());
    for requested in request.topics {
        let topic = access.find_topic(&requested.topic);
        let mut partitions = Vec::with_capacity(requested.partitions.len());
        for partition in requested.partitions {
            let end = end_of(context, topic, &partition).await;
            partitions.push(row(partition.partition, end));
        }
        topics.push(
            OffsetForLeaderTopicResult::default()
                .with_topic(requested.topic)
                .with_partitions(partitions),
        );
    }

    OffsetForLeaderEpochResponse::default().with_topics(topics)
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
