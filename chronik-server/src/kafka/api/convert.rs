//! Conversions between codec types and domain types, shared by several APIs.

use std::collections::HashSet;
use std::hash::Hash;
use std::time::Duration;

use chronik_core::catalog::Topic;
use chronik_core::consumer_group::message::MemberRef;
use chronik_core::ids::{GroupUid, NodeId, TopicId};
use kafka_protocol::messages::{BrokerId, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::kafka::error_code::{ErrorCode, Rejection};

/// The replica id with which a tool asks for what one replica has, whether or not it is the leader.
pub(super) const DEBUGGING_REPLICA: i32 = -2;

/// The default timeout of admin clients.
const MAX_ADMIN_TIMEOUT_MS: i32 = 60_000;

pub(in crate::kafka) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Cuts an error message to the longest string of the protocol. It may quote a client's string of that length.
pub(super) fn error_text(message: &str) -> StrBytes {
    text(&message[..message.floor_char_boundary(i16::MAX as usize)])
}

pub(in crate::kafka) fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

pub(in crate::kafka) fn broker_id(node: NodeId) -> BrokerId {
    BrokerId(i32::try_from(node.0).expect("node ids fit 31 bits"))
}

/// Converts a client's broker id; negative ids match no node.
pub(in crate::kafka) fn node_id(broker: BrokerId) -> NodeId {
    NodeId(u64::try_from(broker.0).unwrap_or(u64::MAX))
}

pub(in crate::kafka) fn uuid(id: TopicId) -> Uuid {
    Uuid::from_bytes(id.0)
}

pub(in crate::kafka) fn member(member_id: StrBytes, instance_id: Option<StrBytes>) -> MemberRef {
    MemberRef {
        member_id: member_id.to_string(),
        instance_id: instance_id.map(|id| id.to_string()),
    }
}

pub(in crate::kafka) fn topic_id(uuid: Uuid) -> TopicId {
    TopicId(uuid.into_bytes())
}

/// The Raft group of the partition that a client names.
pub(super) fn group_of(topic: &Topic, index: i32) -> Result<GroupUid, ErrorCode> {
    let partition = usize::try_from(index)
        .ok()
        .and_then(|index| topic.partitions.get(index));
    Ok(partition.ok_or(ErrorCode::UnknownTopicOrPartition)?.group)
}

/// The two error fields of a result.
pub(super) fn code_and_message<T>(result: &Result<T, Rejection>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (ErrorCode::None.number(), None),
        Err((error, message)) => (error.number(), Some(error_text(message))),
    }
}

/// Converts a client's timeout; negative values mean zero. It is capped, because a request holds memory while it waits.
pub(in crate::kafka) fn timeout(timeout_ms: i32) -> Duration {
    Duration::from_millis(timeout_ms.clamp(0, MAX_ADMIN_TIMEOUT_MS) as u64)
}

/// Returns the elements that occur more than once, which must be rejected as ambiguous.
pub(in crate::kafka) fn repeated<T: Ord + Clone>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    items.sort_unstable();
    let mut duplicates: Vec<T> = items
        .windows(2)
        .filter(|pair| pair[0] == pair[1])
        .map(|pair| pair[0].clone())
        .collect();
    duplicates.dedup();
    duplicates
}

/// Removes duplicates from a request, so that the response size is bounded by the size of the cluster.
pub(in crate::kafka) fn deduplicate<T, K: Eq + Hash>(
    mut requested: Vec<T>,
    key: impl Fn(&T) -> K,
) -> Vec<T> {
    let mut known = HashSet::with_capacity(requested.len());
    requested.retain(|item| known.insert(key(item)));
    requested
}
