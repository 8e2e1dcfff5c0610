//! Requests that give a group coordinator much work or much state.

use chronik_client::{requests, text, topic_name};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, JoinGroupRequest, OffsetCommitRequest,
};

pub(crate) fn join_with_protocols(group: &str, count: usize) -> JoinGroupRequest {
    let protocols = (0..count)
        .map(|number| JoinGroupRequestProtocol::default().with_name(text(&format!("p{number}"))));
    JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(30_000)
        .with_rebalance_timeout_ms(30_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(protocols.collect())
}

/// The heartbeat of a member with the consumer protocol that owns no partitions.
pub(crate) fn member_heartbeat(
    group: &str,
    member: usize,
    epoch: i32,
) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(text(&format!("member-{member}")))
        .with_member_epoch(epoch)
        .with_topic_partitions(Some(Vec::new()))
}

pub(crate) fn member_join(
    group: &str,
    member: usize,
    topics: &[String],
) -> ConsumerGroupHeartbeatRequest {
    let names = topics.iter().map(|topic| topic_name(topic));
    member_heartbeat(group, member, 0)
        .with_rebalance_timeout_ms(300_000)
        .with_subscribed_topic_names(Some(names.collect()))
}

/// Commits an offset with 4 KiB of metadata for each partition.
pub(crate) fn bulky_commit(
    group: &str,
    topic: &str,
    partitions: i32,
    offset: i64,
) -> OffsetCommitRequest {
    let offsets = (0..partitions).map(|partition| (partition, offset));
    let mut request = requests::offset_commit(group, topic, offsets);
    for partition in &mut request.topics[0].partitions {
        partition.committed_metadata = Some(text(&"m".repeat(4_096)));
    }
    request
}
