//! The controller quorum, lagging replicas and reassignments from the Kafka protocol.

use chronik_admin::Code;
use chronik_client::LATEST;
use kafka_protocol::messages::describe_quorum_response::{PartitionData, ReplicaState};
use kafka_protocol::messages::{DescribeQuorumRequest, describe_quorum_request};

use super::offsets::{DEBUGGING_REPLICA, Query};
use super::{node_id, node_ids};
use crate::cluster::{
    Cluster, NodeId, NodeState, Part, Partition, Quorum, QuorumMember, Reading, Reassignment,
    ReplicaLag, Sources, Why, placement,
};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, topic_name};

const METADATA_TOPIC: &str = "__cluster_metadata";
/// A healthy member of the quorum fetches twice a second.
const MAX_QUORUM_LAG_MS: u64 = 5_000;
/// The limit for brokers that give no times.
const MAX_QUORUM_LAG_OFFSETS: i64 = 100;

/// Fails if the broker that answers our requests for metadata has lost contact with the controller quorum. Such a
/// broker goes on answering from its own copy, which may lack topics, partitions and changes of settings.
///
/// There is no way to tell with ZooKeeper, or if the broker refuses the request to this user.
pub(crate) async fn require_current_metadata(kafka: &mut Kafka) -> Result<(), Failure> {
    match Box::pin(describe_quorum(kafka)).await {
        Err(failure) if failure.error.retryable => {
            let message = format!(
                "the metadata of the broker at {} may be outdated: it has not confirmed its contact with the controller quorum",
                kafka.connected_address()
            );
            Err(Failure::new(failure.error.code, message)
                .hint("name another broker with -b, or see chronikctl health"))
        }
        _ => Ok(()),
    }
}

/// The broker forwards this request to the leader of the quorum.
async fn describe_quorum(kafka: &mut Kafka) -> Result<PartitionData, Failure> {
    let topic = describe_quorum_request::TopicData::default()
        .with_topic_name(topic_name(METADATA_TOPIC))
        .with_partitions(vec![describe_quorum_request::PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
    let response = kafka.send_any(&request).await?;
    check(response.error_code, "the metadata log", None)?;

    let log = response
        .topics
        .first()
        .and_then(|topic| topic.partitions.first());
    let log =
        log.ok_or_else(|| Failure::new(Code::Internal, "the response lacks the metadata log"))?;
    check(log.error_code, "the metadata log", None)?;
    Ok(log.clone())
}

pub(crate) async fn load_quorum(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let log = describe_quorum(sources.kafka().await?).await?;

    let read_members = |members: &[ReplicaState]| {
        let mut members: Vec<QuorumMember> = members
            .iter()
            .filter_map(|member| read_member(cluster, &log, member))
            .collect();
        members.sort_by_key(|member| member.id);
        members
    };
    let quorum = Quorum {
        leader: node_id(log.leader_id.0),
        epoch: u64::try_from(log.leader_epoch).unwrap_or(0),
        high_watermark: u64::try_from(log.high_watermark).ok(),
        voters: read_members(&log.current_voters),
        observers: read_members(&log.observers),
    };
    cluster.controller = Reading::measured_or(quorum.leader, Why::Unreachable);
    cluster.quorum = Reading::Measured(quorum);
    Ok(())
}

fn read_member(
    cluster: &Cluster,
    log: &PartitionData,
    member: &ReplicaState,
) -> Option<QuorumMember> {
    let id = node_id(member.replica_id.0)?;

    // The leader gives its present time as its own timestamp, so this machine's clock does not matter.
    let caught_up_at_ms =
        |member: &ReplicaState| u64::try_from(member.last_caught_up_timestamp).ok();
    let now_ms = log.current_voters.iter().filter_map(caught_up_at_ms).max();
    let lag_ms = now_ms.and_then(|now_ms| Some(now_ms.saturating_sub(caught_up_at_ms(member)?)));

    let is_in_sync = if now_ms.is_some() {
        lag_ms.is_some_and(|lag_ms| lag_ms <= MAX_QUORUM_LAG_MS)
    } else {
        // Every member of Chronik's quorum is a broker. A controller of Kafka need not be one.
        let is_alive = cluster
            .node(id)
            .map_or(!cluster.is_chronik, |node| node.state != NodeState::Down);
        is_alive
            && log.high_watermark.saturating_sub(member.log_end_offset) <= MAX_QUORUM_LAG_OFFSETS
    };

    Some(QuorumMember {
        id,
        end_offset: u64::try_from(member.log_end_offset).ok(),
        lag_ms,
        is_in_sync,
    })
}

/// Compares the log ends of the replicas outside the ISR with those of their leaders.
pub(crate) async fn load_lag(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let query = plan_lag_query(cluster);
    let ends = query.send(sources, DEBUGGING_REPLICA, LATEST).await;

    for topic in &mut cluster.topics {
        for partition in &mut topic.partitions {
            let end_on = |node| ends.read(node, &topic.name, partition.index).get();
            let mut lagging = Vec::new();
            for node in out_of_sync(partition) {
                let entries = match (end_on(partition.leader), end_on(Some(node))) {
                    (Some(leader), Some(follower)) => {
                        Reading::Measured(leader.max(follower).abs_diff(follower))
                    }
                    _ => Reading::Unknown(Why::Unreachable),
                };
                lagging.push(ReplicaLag {
                    node,
                    entries,
                    ms: Reading::Unknown(Why::NotOffered),
                });
            }
            partition.lagging = lagging;
        }
    }

    if let Some(failure) = ends.failure {
        cluster.record_failure(Part::ReplicaLag, &failure);
    }
    Ok(())
}

fn plan_lag_query(cluster: &Cluster) -> Query {
    let listed: Vec<NodeId> = cluster.listed_nodes().collect();
    let mut query = Query::default();
    for (topic, partition) in cluster.partitions() {
        let Some(leader) = partition.leader else {
            continue;
        };
        let followers: Vec<NodeId> = out_of_sync(partition)
            .filter(|node| listed.contains(node))
            .collect();
        if !followers.is_empty() {
            for node in followers.into_iter().chain([leader]) {
                query.add(node, &topic.name, partition.index);
            }
        }
    }
    query
}

fn out_of_sync(partition: &Partition) -> impl Iterator<Item = NodeId> {
    partition
        .replicas
        .iter()
        .copied()
        .filter(|node| !partition.in_sync.contains(node))
}

pub(crate) async fn load_reassignments(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let running = placement::reassignments(sources.kafka().await?).await?;
    let running = running.into_iter().map(|moving| Reassignment {
        topic: moving.topic,
        partition: moving.partition,
        adding: node_ids(moving.adding),
        removing: node_ids(moving.removing),
    });
    cluster.reassignments = Reading::Measured(running.collect());
    Ok(())
}
