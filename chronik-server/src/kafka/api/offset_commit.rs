//! OffsetCommit: writes a group's offsets to the log before acknowledging them.

use chronik_core::consumer_group::message::{
    CommitRequest, CommittedPartition, CommittedTopic, TopicOutcome,
};
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse, TopicName};

use super::convert::{member, topic_name};
use crate::kafka::authorization::{self, Access, Denied};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let topics = request.topics.iter().map(|topic| CommittedTopic {
        topic: topic.name.to_string(),
        partitions: topic.partitions.iter().map(committed).collect(),
    });
    let mut commit = CommitRequest {
        group: request.group_id.to_string(),
        tenant: context.tenant(),
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
        retention_ms: u64::try_from(request.retention_time_ms).ok(),
        topics: topics.collect(),
    };
    let requested = Requested::authorize(&Access::of(context), Ok(()), &mut commit);
    let result = if requested.is_denied() {
        Ok(Vec::new())
    } else {
        context.coordinator().commit_offsets(commit).await
    };
    let partition = |(index, error): (i32, ErrorCode)| {
        context.meter().count_error(error.number());
        OffsetCommitResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(error.number())
    };
    let topics = requested
        .errors(result.map_err(ErrorCode::from))
        .map(|(name, partitions)| {
            OffsetCommitResponseTopic::default()
                .with_name(name)
                .with_partitions(partitions.into_iter().map(partition).collect())
        });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

fn committed(partition: &OffsetCommitRequestPartition) -> CommittedPartition {
    CommittedPartition {
        partition: partition.partition_index,
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: partition
            .committed_metadata
            .as_deref()
            .unwrap_or_default()
            .to_owned(),
    }
}

/// The topics and partitions of a commit, in request order, with the client's rights on them.
pub(super) struct Requested {
    group: Result<(), Denied>,
    topics: Vec<(TopicName, Vec<i32>, Result<(), Denied>)>,
}

impl Requested {
    /// Filters the commit down to the partitions that exist, of the topics that the client may read. `first` is the
    /// result of a check that precedes the group's.
    pub(super) fn authorize(
        access: &Access<'_>,
        first: Result<(), Denied>,
        commit: &mut CommitRequest,
    ) -> Requested {
        let group = first.and_then(|()| access.check(authorization::group(&commit.group)));
        let topics = commit
            .topics
            .iter_mut()
            .map(|CommittedTopic { topic, partitions }| {
                let right = group.and_then(|()| access.check(authorization::topic(topic)));
                let indexes = partitions
                    .iter()
                    .map(|partition| partition.partition)
                    .collect();
                let known = if right.is_ok() {
                    access.view().catalog.topic(topic)
                } else {
                    None
                };
                let count = known.map_or(0, |known| known.partitions.len());
                partitions.retain(|partition| (0..count as i32).contains(&partition.partition));
                (topic_name(topic), indexes, right)
            });

        Requested {
            group,
            topics: topics.collect(),
        }
    }

    pub(super) fn is_denied(&self) -> bool {
        let mut rights = self.topics.iter().map(|(.., right)| right);
        self.group.is_err() || (!self.topics.is_empty() && rights.all(Result::is_err))
    }

    /// Returns a result for every requested partition; those that were not passed to the coordinator are denied or do
    /// not exist.
    pub(super) fn errors(
        self,
        result: Result<Vec<TopicOutcome>, ErrorCode>,
    ) -> impl Iterator<Item = (TopicName, Vec<(i32, ErrorCode)>)> {
        let mut outcomes = result.map(Vec::into_iter);
        self.topics.into_iter().map(move |(name, indexes, right)| {
            let mut decided = match &mut outcomes {
                Ok(outcomes) => Ok(outcomes
                    .next()
                    .map(|outcome| outcome.partitions)
                    .unwrap_or_default()
                    .into_iter()
                    .peekable()),
                Err(error) => Err(*error),
            };

            let partitions = indexes.into_iter().map(|index| {
                let error = match (right, &mut decided) {
                    (Err(denied), _) => denied.into(),
                    (Ok(()), Err(error)) => *error,
                    (Ok(()), Ok(decided)) => {
                        match decided.next_if(|(decided, _)| *decided == index) {
                            Some((_, error)) => error.map_or(ErrorCode::None, ErrorCode::from),
                            None => ErrorCode::UnknownTopicOrPartition,
                        }
                    }
                };
                (index, error)
            });
            (name, partitions.collect())
        })
    }
}
