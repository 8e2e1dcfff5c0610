//! The settings of all topics and brokers from DescribeConfigs.

use std::collections::BTreeMap;

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;

use crate::cluster::configs::{NODE, TOPIC};
use crate::cluster::{Cluster, Part, Reading, Sources, TopicConfig, Why};
use crate::exit::Failure;
use crate::kafka::{check, text};

/// The response has about 40 settings for each topic.
pub(crate) const TOPICS_PER_REQUEST: usize = 500;
/// Kafka's config sources for a topic's own value, and for the dynamic values of one broker and of all brokers.
pub(crate) const TOPIC_SOURCES: &[i8] = &[1];
const BROKER_SOURCES: &[i8] = &[2, 3];

pub(crate) async fn load_all_topics(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let names: Vec<String> = cluster
        .topics
        .iter()
        .map(|topic| topic.name.clone())
        .collect();
    load_topics(sources, cluster, &names).await
}

pub(crate) async fn load_new_topics(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let new = cluster
        .topics
        .iter()
        .filter(|topic| topic.config.why_unknown() == Some(Why::NotLoaded));
    let names: Vec<String> = new.map(|topic| topic.name.clone()).collect();
    load_topics(sources, cluster, &names).await
}

/// Rights are given by topic, so this fails only if no topic's settings can be read.
pub(crate) async fn load_topics(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    names: &[String],
) -> Result<(), Failure> {
    let mut last_failure = None;
    for names in names.chunks(TOPICS_PER_REQUEST) {
        sources.obey_throttle().await;
        let response = sources
            .kafka()
            .await?
            .send_any(&request(TOPIC, names))
            .await?;
        for result in &response.results {
            let Some(topic) = cluster.topic_mut(&result.resource_name) else {
                continue;
            };
            match check(result.error_code, &format!("topic {}", topic.name), None) {
                Ok(()) => topic.config = Reading::Measured(read_topic(result)),
                Err(failure) => {
                    topic.config = Reading::Unknown(Why::of(&failure));
                    last_failure = Some(failure);
                }
            }
        }
    }

    if let Some(failure) = last_failure {
        cluster.record_failure(Part::Configs, &failure);
        if cluster
            .topics
            .iter()
            .all(|topic| topic.config.known().is_none())
        {
            return Err(failure);
        }
    }
    Ok(())
}

pub(crate) async fn load_nodes(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let requests = cluster
        .listed_nodes()
        .map(|node| (node, request(NODE, &[node.to_string()])))
        .collect();
    let mut outcomes = sources
        .send_each::<DescribeConfigsRequest>(requests)
        .await?;

    let mut last_failure = None;
    for node in &mut cluster.nodes {
        node.overrides = Reading::Unknown(Why::Unreachable);
        match outcomes.remove(&node.id) {
            Some(Ok(response)) => {
                for result in &response.results {
                    check(result.error_code, &format!("node {}", node.id), None)?;
                    node.overrides = Reading::Measured(read_overrides(result, BROKER_SOURCES));
                }
            }
            Some(Err(failure)) => last_failure = Some(failure),
            None => {}
        }
    }

    if let Some(failure) = last_failure {
        cluster.record_failure(Part::NodeConfigs, &failure);
    }
    Ok(())
}

pub(crate) fn request(resource_type: i8, names: &[String]) -> DescribeConfigsRequest {
    let resources = names.iter().map(|name| {
        DescribeConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(name))
            .with_configuration_keys(None)
    });
    DescribeConfigsRequest::default().with_resources(resources.collect())
}

fn read_topic(result: &DescribeConfigsResult) -> TopicConfig {
    let policy = value_of(result, "cleanup.policy");
    TopicConfig {
        overrides: read_overrides(result, TOPIC_SOURCES),
        min_insync_replicas: value_of(result, "min.insync.replicas").parse().unwrap_or(1),
        compacts: policy.contains("compact"),
        deletes: policy.contains("delete"),
        is_tiered: value_of(result, "remote.storage.enable") == "true",
    }
}

fn value_of<'a>(result: &'a DescribeConfigsResult, name: &str) -> &'a str {
    let config = result
        .configs
        .iter()
        .find(|config| config.name.as_str() == name);
    config
        .and_then(|config| config.value.as_deref())
        .unwrap_or_default()
        .trim()
}

pub(crate) fn read_overrides(
    result: &DescribeConfigsResult,
    sources: &[i8],
) -> BTreeMap<String, String> {
    let mut overrides = BTreeMap::new();
    for config in &result.configs {
        if sources.contains(&config.config_source) {
            let value = if config.is_sensitive {
                "(secret)"
            } else {
                config.value.as_deref().unwrap_or_default()
            };
            overrides.insert(config.name.to_string(), value.to_owned());
        }
    }
    overrides
}
