//! The requests of a hostile tenant. Each has a test of its own, and `tenants/neighbours.rs` sends them all at once.

use std::net::SocketAddr;

use chronik_client::{requests, text, topic_name};
use chronik_local::Security;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use uuid::Uuid;

use crate::support::security::{TIMEOUT, log_in};
use crate::support::transactional_producer::LONG_MS;

pub(crate) const LEADER_LIST: &str = "leader.replication.throttled.replicas";
pub(crate) const FOLLOWER_LIST: &str = "follower.replication.throttled.replicas";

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

pub(crate) fn join_with_metadata(group: &str, metadata_bytes: usize) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(vec![0; metadata_bytes].into());
    JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(LONG_MS)
        .with_rebalance_timeout_ms(LONG_MS)
        .with_protocol_type(text("connect"))
        .with_protocols(vec![protocol])
}

pub(crate) fn init_request(name: &TransactionalId) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(Some(name.clone()))
        .with_transaction_timeout_ms(LONG_MS)
}

pub(crate) fn one_topic_under_many_names(topic_id: Uuid, names: usize) -> MetadataRequest {
    let topics = (0..names).map(|number| {
        MetadataRequestTopic::default()
            .with_topic_id(topic_id)
            .with_name(Some(topic_name(&number.to_string())))
    });
    MetadataRequest::default().with_topics(Some(topics.collect()))
}

/// For a user without ACLs each key is refused with a message, so the response is larger than the buffers of a socket.
pub(crate) fn find_many_coordinators() -> FindCoordinatorRequest {
    let keys = (0..60_000).map(|number| text(&number.to_string()));
    FindCoordinatorRequest::default().with_coordinator_keys(keys.collect())
}

/// Appends so many replicas on one node to a topic's [`LEADER_LIST`].
pub(crate) fn append_throttled_replicas(
    topic: &str,
    node: i32,
    count: usize,
) -> IncrementalAlterConfigsRequest {
    const APPEND: i8 = 2;
    const TOPIC: i8 = 2;

    let replicas = Vec::from_iter((0..count).map(|partition| format!("{partition}:{node}")));
    let config = AlterableConfig::default()
        .with_name(text(LEADER_LIST))
        .with_config_operation(APPEND)
        .with_value(Some(text(&replicas.join(","))));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// Requests for 100 topics each, whose configs together exceed a user's share of the catalog.
pub(crate) fn bulky_topics(prefix: &str) -> impl Iterator<Item = CreateTopicsRequest> {
    (0..7).map(move |batch| {
        let list = "x".repeat(32_000);
        let configs = [(LEADER_LIST, list.as_str()), (FOLLOWER_LIST, list.as_str())];
        let topics = (0..100).map(|number| {
            requests::new_topic(&format!("{prefix}-{batch}-{number}"), 1, 1, &configs)
        });
        requests::create_topics(topics, TIMEOUT)
    })
}

pub(crate) fn delete_unknown_groups(prefix: &str, count: usize) -> DeleteGroupsRequest {
    let names = (0..count).map(|number| GroupId(text(&format!("{prefix}-{number}"))));
    DeleteGroupsRequest::default().with_groups_names(names.collect())
}

/// Fails to log in under 40 names at the same time.
pub(crate) fn guess_user_names(address: SocketAddr, security: &Security) {
    std::thread::scope(|scope| {
        for number in 0..40 {
            let guess = security.user(&format!("user-{number}"), "guess");
            scope.spawn(move || assert!(log_in(address, &guess).is_err()));
        }
    });
}
