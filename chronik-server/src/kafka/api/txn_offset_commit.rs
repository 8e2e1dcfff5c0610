//! TxnOffsetCommit: writes a group's offsets as part of a producer's transaction. They count once it commits.

use chronik_core::consumer_group::message::{
    CommitRequest, CommittedPartition, CommittedTopic, Enlistment, TopicOutcome,
};
use chronik_core::transaction::{Enlist, EnlistError, ProducerEpoch};
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestPartition;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};

use super::convert::member;
use super::offset_commit::Requested;
use crate::coordinator::OFFSETS_TOPIC;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// Older clients do not know COORDINATOR_LOAD_IN_PROGRESS in this response (KAFKA-7296).
const LOADING_FROM: i16 = 2;
const ABORTABLE_FROM: i16 = 4;
/// Before this version, the client adds the partition with AddOffsetsToTxn (KIP-890).
const ADDS_PARTITION_FROM: i16 = 5;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let topics = request.topics.iter().map(|topic| CommittedTopic {
        topic: topic.name.to_string(),
        partitions: topic.partitions.iter().map(committed).collect(),
    });
    let mut commit = CommitRequest {
        group: request.group_id.to_string(),
        tenant: context.tenant(),
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
        retention_ms: None,
        topics: topics.collect(),
    };

    let id = request.transactional_id.to_string();
    let access = Access::of(context);
    let may_write = access.check(authorization::transactional_id(&id));
    let requested = Requested::authorize(&access, may_write, &mut commit);
    drop(access);

    let producer = ProducerEpoch {
        id: request.producer_id.0,
        epoch: request.producer_epoch,
    };
    let result = if commit
        .topics
        .iter()
        .all(|topic| topic.partitions.is_empty())
    {
        Ok(Vec::new())
    } else {
        enlist_and_commit(context, id, producer, commit).await
    };

    let result = result.map_err(|error| match error {
        ErrorCode::CoordinatorLoadInProgress if context.version() < LOADING_FROM => {
            ErrorCode::CoordinatorNotAvailable
        }
        ErrorCode::TransactionAbortable if context.version() < ABORTABLE_FROM => {
            ErrorCode::InvalidTxnState
        }
        error => error,
    });

    let partition = |(index, error): (i32, ErrorCode)| {
        context.meter().count_error(error.number());
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(error.number())
    };
    let topics = requested.errors(result).map(|(name, partitions)| {
        TxnOffsetCommitResponseTopic::default()
            .with_name(name)
            .with_partitions(partitions.into_iter().map(partition).collect())
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

/// Enlists first: no wait may come between the check of the generation and the append.
async fn enlist_and_commit(
    context: &RequestContext,
    transactional_id: String,
    producer: ProducerEpoch,
    commit: CommitRequest,
) -> Result<Vec<TopicOutcome>, ErrorCode> {
    let coordinator = context.coordinator();
    let leadership = coordinator.leadership(&commit.group)?;
    let enlist = Enlist {
        transactional_id,
        producer,
        partition: leadership.group,
        adds_partition: context.version() >= ADDS_PARTITION_FROM,
    };

    let transactions = context.broker().transactions();
    let granted = transactions
        .enlist(enlist, OFFSETS_TOPIC.into(), leadership.partition as i32)
        .await;
    let grant = granted.map_err(|error| match error {
        EnlistError::Unavailable => ErrorCode::CoordinatorLoadInProgress,
        error => ErrorCode::from(&error),
    })?;
    let enlistment = Enlistment { producer, grant };
    Ok(coordinator
        .commit_transactional_offsets(leadership, commit, enlistment)
        .await?)
}

fn committed(partition: &TxnOffsetCommitRequestPartition) -> CommittedPartition {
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
