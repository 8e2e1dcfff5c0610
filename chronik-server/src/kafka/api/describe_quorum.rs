//! DescribeQuorum: the metadata group and the progress of its members, presented as a KRaft quorum.

use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};

use super::convert::{broker_id, error_text, text};
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;
use crate::rpc::{Quorum, QuorumMember};

/// The only group that is described, and its only partition.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// The first version with error messages and node endpoints.
const NODES_FROM: i16 = 2;
/// Fetch timestamps are not tracked: the leader pushes entries to its followers.
const NO_TIMESTAMP: i64 = -1;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let quorum = context.broker().leadership().quorum().await;
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            let index = partition.partition_index;
            let is_known = &**topic.topic_name == METADATA_TOPIC && index == 0;
            match &quorum {
                _ if !is_known => failed(index, ErrorCode::UnknownTopicOrPartition),
                Some(quorum) => describe(index, quorum),
                None => failed(index, ErrorCode::LeaderNotAvailable),
            }
        });
        TopicData::default()
            .with_partitions(partitions.collect())
            .with_topic_name(topic.topic_name)
    });

    let response = DescribeQuorumResponse::default()
        .with_error_message(None)
        .with_topics(topics.collect());
    match context.version() {
        NODES_FROM.. => response.with_nodes(nodes(context, quorum.as_ref())),
        _ => response,
    }
}

pub(in crate::kafka) fn refuse((error, message): Rejection) -> DescribeQuorumResponse {
    DescribeQuorumResponse::default()
        .with_error_code(error.number())
        .with_error_message(Some(error_text(&message)))
}

fn describe(index: i32, quorum: &Quorum) -> PartitionData {
    let (voters, observers): (Vec<&QuorumMember>, Vec<&QuorumMember>) =
        quorum.members.iter().partition(|member| member.is_voter);
    let states = |members: Vec<&QuorumMember>| members.into_iter().map(state).collect();
    PartitionData::default()
        .with_error_message(None)
        .with_partition_index(index)
        .with_leader_id(broker_id(quorum.leader))
        .with_leader_epoch(quorum.epoch)
        .with_high_watermark(quorum.committed as i64 + 1)
        .with_current_voters(states(voters))
        .with_observers(states(observers))
}

fn state(member: &QuorumMember) -> ReplicaState {
    ReplicaState::default()
        .with_replica_id(broker_id(member.node))
        .with_log_end_offset(member.matched as i64 + 1)
        .with_last_fetch_timestamp(NO_TIMESTAMP)
        .with_last_caught_up_timestamp(NO_TIMESTAMP)
}

fn failed(index: i32, error: ErrorCode) -> PartitionData {
    PartitionData::default()
        .with_partition_index(index)
        .with_error_code(error.number())
        .with_error_message(Some(text("only partition 0 of __cluster_metadata can be described, and only while it has a leader")))
        .with_leader_id(kafka_protocol::messages::BrokerId(-1))
}

/// Returns the members' addresses on the listener that was asked; a client has no use for their peer ports.
fn nodes(context: &RequestContext, quorum: Option<&Quorum>) -> Vec<Node> {
    let view = context.broker().view();
    let members = quorum.into_iter().flat_map(|quorum| &quorum.members);
    let node = |member: &QuorumMember| {
        let known = view.catalog.nodes.get(&member.node)?;
        let (host, port) = context.address_of(known)?;
        let listener = Listener::default()
            .with_name(text(&context.identity().listener().to_uppercase()))
            .with_host(text(host))
            .with_port(port);
        let node = Node::default()
            .with_node_id(broker_id(member.node))
            .with_listeners(vec![listener]);
        Some(node)
    };
    members.filter_map(node).collect()
}
