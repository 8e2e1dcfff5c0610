//! OffsetCommit: writes a group's offsets to the log before acknowledging them.

use chronik_core::consumer_group::GroupError;
use chronik_core::consumer_group::message::{
    CommitRequest, CommittedPartition, CommittedTopic, TopicOutcome,
};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};

use super::convert::{member, topic_name};
use crate::broker::View;
use crate::kafka::authorization::{self, Access, Denied};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    mut request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let requested = std::mem::take(&mut request.topics);
    let access = Access::of(context);
    let group = access.check(authorization::group(&request.group_id));
    let check = |topic: &OffsetCommitRequestTopic| {
        group.and_then(|()| access.check(authorization::topic(&topic.name)))
    };
    let rights: Vec<Result<(), Denied>> = requested.iter().map(check).collect();
    let known = known_partitions(access.view(), &requested, &rights);
    drop(access);
    let commit = CommitRequest {
        group: request.group_id.to_string(),
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
        retention_ms: u64::try_from(request.retention_time_ms).ok(),
        topics: known,
    };
    let is_denied = group.is_err() || (!rights.is_empty() && rights.iter().all(Result::is_err));
    let result = match is_denied {
        true => Ok(Vec::new()),
        false => context.coordinator().commit_offsets(commit).await,
    };
    OffsetCommitResponse::default().with_topics(topic_responses(requested, rights, result))
}

/// Filters the commit down to the partitions that exist, of the topics that the client may read.
fn known_partitions(
    view: &View,
    requested: &[OffsetCommitRequestTopic],
    rights: &[Result<(), Denied>],
) -> Vec<CommittedTopic> {
    let known = |(topic, right): (&OffsetCommitRequestTopic, &Result<(), Denied>)| {
        let count = view
            .catalog
            .topic(&topic.name)
            .filter(|_| right.is_ok())
            .map_or(0, |known| known.partitions.len());
        let exists = |partition: &&OffsetCommitRequestPartition| {
            (0..count as i32).contains(&partition.partition_index)
        };
        CommittedTopic {
            topic: topic.name.to_string(),
            partitions: topic
                .partitions
                .iter()
                .filter(exists)
                .map(committed)
                .collect(),
        }
    };
    requested.iter().zip(rights).map(known).collect()
}

fn committed(partition: &OffsetCommitRequestPartition) -> CommittedPartition {
    CommittedPartition {
        partition: partition.partition_index,
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: partition
            .committed_metadata
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
    }
}

/// Returns a result for every requested partition, in request order; those that were not passed to the coordinator are
/// denied or do not exist.
fn topic_responses(
    requested: Vec<OffsetCommitRequestTopic>,
    rights: Vec<Result<(), Denied>>,
    result: Result<Vec<TopicOutcome>, GroupError>,
) -> Vec<OffsetCommitResponseTopic> {
    let mut outcomes = result.map(Vec::into_iter);
    let topics = requested.into_iter().zip(rights).map(|(topic, right)| {
        let mut decided = match &mut outcomes {
            Ok(outcomes) => Ok(outcomes
                .next()
                .map(|outcome| outcome.partitions)
                .unwrap_or_default()
                .into_iter()
                .peekable()),
            Err(error) => Err(*error),
        };
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let error = match (right, &mut decided) {
                (Err(denied), _) => denied.into(),
                (Ok(()), Err(error)) => ErrorCode::from(*error),
                (Ok(()), Ok(decided)) => match decided.next_if(|(decided, _)| *decided == index) {
                    Some((_, error)) => error.map_or(ErrorCode::None, ErrorCode::from),
                    None => ErrorCode::UnknownTopicOrPartition,
                },
            };
            OffsetCommitResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(error.number())
        });
        let partitions = partitions.collect();
        OffsetCommitResponseTopic::default()
            .with_name(topic_name(&topic.name))
            .with_partitions(partitions)
    });
    topics.collect()
}
