//! The requests of consumer groups, classic protocol.

use std::time::Duration;

use bytes::Bytes;
use chronik_client::{Broker, ClientError, decode, millis, text, topic_name};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, FindCoordinatorRequest, GroupId,
    HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest,
    SyncGroupRequest,
};
use kafka_protocol::protocol::Encodable;

use super::Connection;

/// The assignment strategy that the members use.
const STRATEGY: &str = "range";
/// The version of subscriptions and assignments, which precedes each of them.
const CONSUMER_PROTOCOL_VERSION: i16 = 0;

/// For each partition the committed offset, if there is one.
pub(crate) type Committed = Vec<(i32, Option<u64>)>;

/// The JoinGroup response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Joined {
    pub(crate) error: i16,
    pub(crate) generation: i32,
    pub(crate) member: String,
    /// All members; sent only to the group leader.
    pub(crate) members: Vec<String>,
}

/// What a coordinator is looked up by.
#[derive(Clone, Debug)]
pub(crate) enum CoordinatorKey {
    Group(&'static str),
    TransactionalId(String),
}

pub(crate) fn find_coordinator(
    connection: &mut Connection,
    key: &CoordinatorKey,
    timeout: Duration,
) -> Result<Option<Broker>, ClientError> {
    let (key_type, key) = match key {
        CoordinatorKey::Group(group) => (0, *group),
        CoordinatorKey::TransactionalId(id) => (1, id.as_str()),
    };
    let request = FindCoordinatorRequest::default()
        .with_key_type(key_type)
        .with_key(text(key));
    let response = connection.call(2, &request, timeout)?;

    Ok(
        (connection.observe(response.error_code) == 0).then(|| Broker {
            id: response.node_id.0,
            host: response.host.to_string(),
            port: response.port,
        }),
    )
}

pub(crate) fn join_group(
    connection: &mut Connection,
    group: &str,
    member: &str,
    topic: &str,
    session_timeout: Duration,
    timeout: Duration,
) -> Result<Joined, ClientError> {
    let subscription = ConsumerProtocolSubscription::default()
        .with_topics(vec![text(topic)])
        .with_user_data(Some(Bytes::new()));
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text(STRATEGY))
        .with_metadata(encode_versioned(&subscription));
    let request = JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(millis(session_timeout))
        .with_rebalance_timeout_ms(millis(session_timeout))
        .with_member_id(text(member))
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let response = connection.call(5, &request, timeout)?;
    let members = response.members.iter();

    Ok(Joined {
        error: connection.observe(response.error_code),
        generation: response.generation_id,
        member: response.member_id.to_string(),
        members: members.map(|member| member.member_id.to_string()).collect(),
    })
}

/// Submits the group leader's assignments and returns this member's own.
pub(crate) fn sync_group(
    connection: &mut Connection,
    group: &str,
    (generation, member): (i32, &str),
    assignments: &[(String, Bytes)],
    timeout: Duration,
) -> Result<Result<Bytes, i16>, ClientError> {
    let assignments = assignments.iter().map(|(member, assignment)| {
        SyncGroupRequestAssignment::default()
            .with_member_id(text(member))
            .with_assignment(assignment.clone())
    });
    let request = SyncGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id(generation)
        .with_member_id(text(member))
        .with_assignments(assignments.collect());
    let response = connection.call(3, &request, timeout)?;
    Ok(match connection.observe(response.error_code) {
        0 => Ok(response.assignment),
        error => Err(error),
    })
}

pub(crate) fn heartbeat(
    connection: &mut Connection,
    group: &str,
    (generation, member): (i32, &str),
    timeout: Duration,
) -> Result<i16, ClientError> {
    let request = HeartbeatRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id(generation)
        .with_member_id(text(member));
    let response = connection.call(3, &request, timeout)?;
    Ok(connection.observe(response.error_code))
}

pub(crate) fn leave_group(
    connection: &mut Connection,
    group: &str,
    member: &str,
    timeout: Duration,
) -> Result<i16, ClientError> {
    let request = LeaveGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(text(member));
    let response = connection.call(1, &request, timeout)?;
    Ok(connection.observe(response.error_code))
}

/// Commits offsets in one topic; returns the lowest partition error, or 0.
pub(crate) fn commit_offsets(
    connection: &mut Connection,
    group: &str,
    (generation, member): (i32, &str),
    topic: &str,
    offsets: &[(i32, u64)],
    timeout: Duration,
) -> Result<i16, ClientError> {
    let partitions = offsets.iter().map(|(partition, offset)| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(*partition)
            .with_committed_offset(offset.cast_signed())
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(generation)
        .with_member_id(text(member))
        .with_topics(vec![topic]);
    let response = connection.call(7, &request, timeout)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let errors = partitions.map(|partition| connection.observe(partition.error_code));
    Ok(errors.filter(|error| *error != 0).min().unwrap_or(0))
}

/// The committed offsets of these partitions, or an error code.
pub(crate) fn committed_offsets(
    connection: &mut Connection,
    group: &str,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> Result<Result<Committed, i16>, ClientError> {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(partitions.to_vec());
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(Some(vec![topic]));
    let response = connection.call(5, &request, timeout)?;
    if connection.observe(response.error_code) != 0 {
        return Ok(Err(response.error_code));
    }

    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let offsets = partitions.map(|partition| {
        let offset = u64::try_from(partition.committed_offset).ok();
        match connection.observe(partition.error_code) {
            0 => Ok((partition.partition_index, offset)),
            error => Err(error),
        }
    });
    Ok(offsets.collect())
}

pub(crate) fn encode_assignment(topic: &str, partitions: &[i32]) -> Bytes {
    let topic = TopicPartition::default()
        .with_topic(topic_name(topic))
        .with_partitions(partitions.to_vec());
    let assignment = ConsumerProtocolAssignment::default()
        .with_assigned_partitions(vec![topic])
        .with_user_data(Some(Bytes::new()));
    encode_versioned(&assignment)
}

pub(crate) fn decode_assignment(bytes: &Bytes) -> Result<Vec<i32>, ClientError> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let after_version = bytes.slice(bytes.len().min(size_of::<i16>())..);
    let assignment: ConsumerProtocolAssignment = decode(after_version, CONSUMER_PROTOCOL_VERSION)?;
    let topics = assignment.assigned_partitions.into_iter();
    Ok(topics.flat_map(|topic| topic.partitions).collect())
}

fn encode_versioned(message: &impl Encodable) -> Bytes {
    let mut bytes = CONSUMER_PROTOCOL_VERSION.to_be_bytes().to_vec();
    let encoded = message.encode(&mut bytes, CONSUMER_PROTOCOL_VERSION);
    encoded.expect("only fields of this version are set");
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn assignments_round_trip(partitions in proptest::collection::vec(any::<i32>(), 0..9)) {
            let bytes = encode_assignment("t", &partitions);
            prop_assert_eq!(decode_assignment(&bytes).unwrap(), partitions);
        }

        #[test]
        fn arbitrary_assignments_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_assignment(&bytes.into());
        }
    }
}
