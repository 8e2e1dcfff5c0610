//! The requests of consumer groups, classic protocol.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, GroupId, HeartbeatRequest,
    JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::Encodable;

use crate::{Broker, Call, ClientError, decode, millis, requests, text, topic_name};

/// The assignment strategy that the members use.
const STRATEGY: &str = "range";
/// The version of subscriptions and assignments, which precedes each of them.
const CONSUMER_PROTOCOL_VERSION: i16 = 0;

/// For each partition the committed offset, if there is one.
pub type Committed = Vec<(i32, Option<u64>)>;

/// The JoinGroup response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    pub error: i16,
    pub generation: i32,
    pub member: String,
    /// All members; sent only to the group leader.
    pub members: Vec<String>,
}

/// What a coordinator is looked up by.
#[derive(Clone, Debug)]
pub enum CoordinatorKey {
    Group(&'static str),
    TransactionalId(String),
}

/// Returns the coordinator of a group or a transactional id, or `None` if the broker responds with an error.
pub fn find_coordinator(
    connection: &mut impl Call,
    key: &CoordinatorKey,
    timeout: Duration,
) -> Result<Option<Broker>, ClientError> {
    let request = match key {
        CoordinatorKey::Group(group) => requests::find_group_coordinator(group),
        CoordinatorKey::TransactionalId(id) => requests::find_transaction_coordinator(id),
    };
    let response = connection.call(2, &request, timeout)?;
    if connection.observe(response.error_code) != 0 {
        return Ok(None);
    }

    Ok(Some(Broker {
        id: response.node_id.0,
        host: response.host.to_string(),
        port: response.port,
    }))
}

/// Joins a group as a consumer of one topic; `member` is empty at first.
pub fn join_group(
    connection: &mut impl Call,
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
pub fn sync_group(
    connection: &mut impl Call,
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

/// Sends a member's heartbeat and returns the error code.
pub fn heartbeat(
    connection: &mut impl Call,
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

/// Removes a member from its group and returns the error code.
pub fn leave_group(
    connection: &mut impl Call,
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
pub fn commit_offsets(
    connection: &mut impl Call,
    group: &str,
    (generation, member): (i32, &str),
    topic: &str,
    offsets: &[(i32, u64)],
    timeout: Duration,
) -> Result<i16, ClientError> {
    let offsets = offsets
        .iter()
        .map(|(partition, offset)| (*partition, offset.cast_signed()));
    let request = requests::offset_commit(group, topic, offsets)
        .with_generation_id_or_member_epoch(generation)
        .with_member_id(text(member));
    let response = connection.call(7, &request, timeout)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let errors = partitions.map(|partition| connection.observe(partition.error_code));
    Ok(errors.filter(|error| *error != 0).min().unwrap_or(0))
}

/// The committed offsets of these partitions, or an error code.
pub fn committed_offsets(
    connection: &mut impl Call,
    group: &str,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> Result<Result<Committed, i16>, ClientError> {
    let request = requests::offset_fetch(group, topic, partitions);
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

/// Encodes the partitions of one member, for [`sync_group`].
pub fn encode_assignment(topic: &str, partitions: &[i32]) -> Bytes {
    let topic = TopicPartition::default()
        .with_topic(topic_name(topic))
        .with_partitions(partitions.to_vec());
    let assignment = ConsumerProtocolAssignment::default()
        .with_assigned_partitions(vec![topic])
        .with_user_data(Some(Bytes::new()));
    encode_versioned(&assignment)
}

/// Decodes the partitions that [`sync_group`] returns.
pub fn decode_assignment(bytes: &Bytes) -> Result<Vec<i32>, ClientError> {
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
