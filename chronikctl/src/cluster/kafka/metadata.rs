//! Nodes, topics and partitions from Metadata.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{DescribeQuorumRequest, MetadataRequest, MetadataResponse};

use super::lookup::name_of;
use super::{node_id, node_ids};
use crate::cluster::placement::ledger::Ledger;
use crate::cluster::sources::is_disconnected;
use crate::cluster::{
    Cluster, Node, NodeId, NodeState, Partition, Reading, Sources, Topic, Want, Why,
};
use crate::exit::Failure;
use crate::kafka::{check, observers};

pub(crate) async fn load_topics(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    want: &Want,
) -> Result<(), Failure> {
    let metadata = sources.metadata(cluster, want.topics.as_deref()).await?;
    if want.topics.is_some() {
        for topic in &metadata.topics {
            check(topic.error_code, &format!("topic {}", name_of(topic)), None)?;
        }
    }

    cluster.set_topics(metadata.topics.iter().map(read_topic).collect());
    update_nodes(cluster, &metadata);
    Ok(())
}

/// Refreshes some topics. One that has been deleted stays until the next full pass.
pub(crate) async fn update_topics(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    names: &[String],
) -> Result<(), Failure> {
    let metadata = sources.metadata(cluster, Some(names)).await?;
    for described in metadata.topics.iter().filter(|topic| topic.error_code == 0) {
        if let Some(topic) = cluster.topic_mut(&name_of(described)) {
            topic.update_layout(read_topic(described));
        }
    }
    Ok(())
}

/// Lists the brokers, and tries each of them.
pub(crate) async fn load_nodes(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let metadata = sources.metadata(cluster, Some(&[])).await?;
    update_nodes(cluster, &metadata);

    // With KRaft, Metadata names a random broker as the controller.
    let has_quorum = sources
        .kafka()
        .await?
        .offers(&DescribeQuorumRequest::default());
    if !has_quorum {
        cluster.controller =
            Reading::measured_or(node_id(metadata.controller_id.0), Why::Unreachable);
    }

    let probe = MetadataRequest::default().with_topics(Some(Vec::new()));
    let mut probes: BTreeMap<NodeId, MetadataRequest> = cluster
        .listed_nodes()
        .map(|node| (node, probe.clone()))
        .collect();
    let mut outcomes = sources.send_each(probes.clone()).await?;

    // A broken connection may date from before the broker's restart, so only a new one counts.
    probes.retain(|node, _| outcomes.get(node).is_some_and(is_disconnected));
    outcomes.extend(sources.send_each(probes).await?);

    // A file that cannot be read must not keep the nodes from being shown. The commands that depend on it report it.
    let marks = Ledger::read_maintenance(sources.session, &cluster.id).unwrap_or_default();
    for node in &mut cluster.nodes {
        node.maintenance_ms = marks
            .get(&node.id)
            .map(|since_ms| sources.now_ms().saturating_sub(*since_ms));
        if let Some(outcome) = outcomes.remove(&node.id) {
            node.error = outcome.err().map(|failure| failure.error.message);
            node.state = if node.error.is_some() {
                NodeState::UnreachableFromHere
            } else {
                NodeState::Up
            };
        }
    }
    Ok(())
}

/// A dead broker vanishes from Metadata, so every id in a replica list is expected.
fn update_nodes(cluster: &mut Cluster, metadata: &MetadataResponse) {
    let mut expected: BTreeSet<NodeId> = metadata
        .brokers
        .iter()
        .filter_map(|broker| node_id(broker.node_id.0))
        .collect();
    for (_, partition) in cluster.partitions() {
        expected.extend(partition.replicas.iter().chain(&partition.observers));
    }

    let mut known: BTreeMap<NodeId, Node> = cluster
        .nodes
        .drain(..)
        .map(|node| (node.id, node))
        .collect();
    for id in expected {
        let mut node = known.remove(&id).unwrap_or_default();
        node.id = id;
        match metadata
            .brokers
            .iter()
            .find(|broker| node_id(broker.node_id.0) == Some(id))
        {
            Some(broker) => {
                node.address = Some(format!("{}:{}", broker.host, broker.port));
                node.rack = broker.rack.as_ref().map(ToString::to_string);
                if node.state == NodeState::Down {
                    node.state = NodeState::Up;
                    node.error = None;
                }
            }
            None => {
                node.state = NodeState::Down;
                node.error = Some(
                    "it has replicas, but the cluster does not list it as a live broker".to_owned(),
                );
                node.disks = Reading::Unknown(Why::Unreachable);
            }
        }
        cluster.nodes.push(node);
    }
}

pub(crate) fn read_topic(topic: &MetadataResponseTopic) -> Topic {
    let mut partitions: Vec<Partition> = topic.partitions.iter().map(read_partition).collect();
    partitions.sort_unstable_by_key(|partition| partition.index);
    Topic {
        name: name_of(topic),
        id: if topic.topic_id.is_nil() {
            String::new()
        } else {
            topic.topic_id.to_string()
        },
        is_internal: topic.is_internal,
        partitions,
        ..Topic::default()
    }
}

fn read_partition(partition: &MetadataResponsePartition) -> Partition {
    Partition {
        index: partition.partition_index,
        leader: node_id(partition.leader_id.0),
        leader_epoch: partition.leader_epoch,
        replicas: node_ids(partition.replica_nodes.iter().map(|node| node.0)),
        in_sync: node_ids(partition.isr_nodes.iter().map(|node| node.0)),
        observers: node_ids(observers(partition)),
        ..Partition::default()
    }
}
