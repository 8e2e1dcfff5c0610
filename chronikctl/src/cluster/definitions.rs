//! Reads how topics are defined: their partitions, their replication factor and their own settings.
//!
//! Unlike the model, which tolerates gaps, these functions fail if any part cannot be read.

use std::collections::BTreeMap;

use chronik_admin::Code;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ListPartitionReassignmentsRequest;

use super::configs::TOPIC;
use super::kafka::configs::{TOPIC_SOURCES, TOPICS_PER_REQUEST, read_overrides, request};
use super::kafka::lookup::name_of;
use crate::exit::Failure;
use crate::kafka::{Kafka, check};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicDefinition {
    pub(crate) partitions: i32,
    /// The lowest replication factor among the partitions. A file may leave it to the cluster.
    pub(crate) replicas: Option<i16>,
    pub(crate) overrides: BTreeMap<String, String>,
}

/// By name.
pub(crate) type TopicDefinitions = BTreeMap<String, TopicDefinition>;

/// Metadata does not mark all topics in which brokers keep their state: `__remote_log_metadata` is one example.
pub(crate) fn has_internal_name(topic: &str) -> bool {
    topic.starts_with("__")
}

/// Returns the names of the topics that this user may describe, except the internal ones.
pub(crate) async fn list_topics(kafka: &mut Kafka) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for topic in kafka.metadata(None).await?.topics {
        let name = name_of(&topic);
        if !topic.is_internal && !has_internal_name(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

/// Leaves out the topics that do not exist.
pub(crate) async fn read_topics(
    kafka: &mut Kafka,
    names: &[String],
) -> Result<TopicDefinitions, Failure> {
    let moving = read_factors_before_reassignment(kafka).await?;

    let mut definitions = TopicDefinitions::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let mut topics = kafka.metadata(Some(names)).await?.topics;
        topics.retain(|topic| topic.error_code != ResponseError::UnknownTopicOrPartition.code());
        if topics.is_empty() {
            continue;
        }
        let existing: Vec<String> = topics.iter().map(name_of).collect();
        let configs = kafka.send_any(&request(TOPIC, &existing)).await?.results;

        for (topic, name) in topics.iter().zip(existing) {
            check(topic.error_code, &format!("topic {name}"), None)?;
            let Some(config) = configs
                .iter()
                .find(|config| config.resource_name.as_str() == name)
            else {
                return Err(Failure::new(
                    Code::Internal,
                    format!("the broker's response lacks the settings of topic {name}"),
                ));
            };
            check(
                config.error_code,
                &format!("the settings of topic {name} (needs DescribeConfigs)"),
                None,
            )?;

            let factors = topic.partitions.iter().map(|partition| {
                let before = moving.get(&format!("{name}/{}", partition.partition_index));
                before.copied().unwrap_or(partition.replica_nodes.len())
            });
            let definition = TopicDefinition {
                partitions: topic.partitions.len() as i32,
                replicas: factors.min().map(|factor| factor as i16),
                overrides: read_overrides(config, TOPIC_SOURCES),
            };
            definitions.insert(name, definition);
        }
    }
    Ok(definitions)
}

/// While a partition moves, Metadata lists both its old and its new replicas. A user who may not describe the cluster
/// gets an empty map.
async fn read_factors_before_reassignment(
    kafka: &mut Kafka,
) -> Result<BTreeMap<String, usize>, Failure> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_topics(None)
        .with_timeout_ms(kafka.timeout_ms());
    let mut factors = BTreeMap::new();
    if !kafka.offers(&request) {
        return Ok(factors);
    }

    for topic in kafka.send_controller(&request).await?.topics {
        for partition in &topic.partitions {
            let name = format!("{}/{}", topic.name.as_str(), partition.partition_index);
            factors.insert(
                name,
                partition
                    .replicas
                    .len()
                    .saturating_sub(partition.adding_replicas.len()),
            );
        }
    }
    Ok(factors)
}
