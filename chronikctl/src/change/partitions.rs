//! The requests that move a partition's leadership or its replicas.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ElectLeadersRequest, MetadataResponse,
};

use crate::change::verify::Rejections;
use crate::cluster::NodeId;
use crate::exit::Failure;
use crate::kafka::{Kafka, check, topic_name};

/// Kafka's election type for a preferred leader election.
const PREFERRED: i8 = 0;
/// Kafka's error code for a partition that already has its preferred leader.
const NOT_NEEDED: i16 = 84;
/// Kafka's error code for the cancellation of a reassignment that has ended.
const NOT_REASSIGNING: i16 = 85;

/// A partition that is not led by its preferred leader.
pub(crate) struct ElectionTarget {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) leader: i32,
    pub(crate) preferred: i32,
    /// Whether the preferred leader is in the ISR.
    pub(crate) is_in_sync: bool,
}

impl ElectionTarget {
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

pub(crate) fn not_preferred(metadata: &MetadataResponse) -> Vec<ElectionTarget> {
    let mut found = Vec::new();
    for topic in &metadata.topics {
        let name = topic
            .name
            .as_ref()
            .map(|name| name.to_string())
            .unwrap_or_default();
        for partition in &topic.partitions {
            let leader = partition.leader_id;
            let preferred = partition.replica_nodes.first();
            // A leaderless partition has no leader to transfer leadership from.
            if let Some(preferred) =
                preferred.filter(|preferred| leader.0 >= 0 && **preferred != leader)
            {
                found.push(ElectionTarget {
                    topic: name.clone(),
                    partition: partition.partition_index,
                    leader: leader.0,
                    preferred: preferred.0,
                    is_in_sync: partition.isr_nodes.contains(preferred),
                });
            }
        }
    }

    found.sort_by(|first, second| {
        (&first.topic, first.partition).cmp(&(&second.topic, second.partition))
    });
    found
}

/// Elects the preferred leaders of these partitions, each given by its topic and number.
pub(crate) async fn elect<'a>(
    kafka: &mut Kafka,
    wanted: impl IntoIterator<Item = (&'a str, i32)>,
) -> Result<Rejections, Failure> {
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, number) in wanted {
        by_topic.entry(topic).or_default().push(number);
    }

    let topics = by_topic.into_iter().map(|(topic, partitions)| {
        TopicPartitions::default()
            .with_topic(topic_name(topic))
            .with_partitions(partitions)
    });
    let request = ElectLeadersRequest::default()
        .with_election_type(PREFERRED)
        .with_topic_partitions(Some(topics.collect()))
        .with_timeout_ms(kafka.timeout_ms());
    let response = kafka.send_controller(&request).await?;
    check(response.error_code, "preferred leader election", None)?;

    let mut errors = Rejections::new();
    for topic in response.replica_election_results {
        let name = topic.topic.to_string();
        for result in topic.partition_result {
            let message = result
                .error_message
                .as_ref()
                .map(|message| message.to_string());
            let what = format!("{name}/{}", result.partition_id);
            match check(result.error_code, &what, message.as_deref()) {
                Err(failure) if result.error_code != NOT_NEEDED => {
                    errors.insert(what, failure);
                }
                _ => {}
            }
        }
    }

    Ok(errors)
}

pub(crate) async fn reassign(
    kafka: &mut Kafka,
    topic: &str,
    number: i32,
    to: &[i32],
) -> Result<(), Failure> {
    let to: Vec<NodeId> = to.iter().map(|node| *node as NodeId).collect();
    match reassign_all(kafka, [(topic, number, Some(to.as_slice()))])
        .await?
        .pop_first()
    {
        Some((_, failure)) => Err(failure),
        None => Ok(()),
    }
}

/// Gives each partition, by its topic and number, new replicas. Without replicas, its reassignment is cancelled.
pub(crate) async fn reassign_all<'a>(
    kafka: &mut Kafka,
    wanted: impl IntoIterator<Item = (&'a str, i32, Option<&'a [NodeId]>)>,
) -> Result<Rejections, Failure> {
    let mut by_topic: BTreeMap<&str, Vec<ReassignablePartition>> = BTreeMap::new();
    for (topic, number, to) in wanted {
        let replicas = to.map(|nodes| nodes.iter().map(|node| BrokerId(*node as i32)).collect());
        let partition = ReassignablePartition::default()
            .with_partition_index(number)
            .with_replicas(replicas);
        by_topic.entry(topic).or_default().push(partition);
    }

    let topics = by_topic.into_iter().map(|(topic, partitions)| {
        ReassignableTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions)
    });
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(kafka.timeout_ms())
        .with_topics(topics.collect());
    let response = kafka.send_controller(&request).await?;
    check(
        response.error_code,
        "reassignment",
        response.error_message.as_deref(),
    )?;

    let mut errors = Rejections::new();
    for topic in &response.responses {
        for result in &topic.partitions {
            let name = format!("{}/{}", topic.name.as_str(), result.partition_index);
            if result.error_code != NOT_REASSIGNING
                && let Err(failure) =
                    check(result.error_code, &name, result.error_message.as_deref())
            {
                errors.insert(name, failure);
            }
        }
    }
    Ok(errors)
}
