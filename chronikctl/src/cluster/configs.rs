//! Reads the settings of a topic, a broker or the cluster through the Kafka protocol.

use std::fmt;

use chronik_admin::v1::Setting;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;

use crate::exit::Failure;
use crate::kafka::{Kafka, outcome, text};

/// The topic or node that the settings belong to.
pub(crate) enum Resource<'a> {
    Topic(&'a str),
    Node(u64),
    /// The defaults of topics.
    Cluster,
}

const DESCRIBE_CONFIGS: i16 = 2;
/// Kafka's resource types for topics and brokers.
pub(crate) const TOPIC: i8 = 2;
pub(crate) const NODE: i8 = 4;
/// Kafka's config source for a cluster-wide default.
const CLUSTER_DEFAULT: i8 = 3;

/// Returns a topic's effective settings from any broker.
pub(crate) async fn topic_settings(
    kafka: &mut Kafka,
    topic: &str,
) -> Result<Vec<Setting>, Failure> {
    let request = request(TOPIC, topic);
    let response = kafka.call_any(DESCRIBE_CONFIGS, &request).await?;
    read(response.results, "topic", topic)
}

/// The same, from a specific broker.
pub(crate) async fn topic_settings_at(
    kafka: &mut Kafka,
    broker: i32,
    topic: &str,
) -> Result<Vec<Setting>, Failure> {
    let request = request(TOPIC, topic);
    let response = kafka.call(broker, DESCRIBE_CONFIGS, &request).await?;
    read(response.results, "topic", topic)
}

/// Returns the cluster's defaults for topics, from a specific broker or from the first one that responds. Only a broker's
/// own resource has those that are not set.
pub(crate) async fn cluster_defaults(
    kafka: &mut Kafka,
    broker: Option<i32>,
) -> Result<Vec<Setting>, Failure> {
    let mut settings = Err(Failure::new(
        chronik_admin::Code::Unreachable,
        "the cluster lists no node",
    ));
    for broker in broker.map_or_else(|| kafka.nodes(), |broker| vec![broker]) {
        settings = broker_settings(kafka, broker).await;
        if settings.is_ok() {
            break;
        }
    }

    let mut settings = settings?;
    settings
        .retain(|setting| setting.change != "restart" && !setting.name.ends_with("throttled.rate"));
    Ok(settings)
}

/// Returns a broker's own settings through the Kafka protocol.
pub(crate) async fn broker_settings(kafka: &mut Kafka, node: i32) -> Result<Vec<Setting>, Failure> {
    let name = node.to_string();
    let response = kafka
        .call(node, DESCRIBE_CONFIGS, &request(NODE, &name))
        .await?;
    read(response.results, "node", &name)
}

fn request(kind: i8, name: &str) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true)
}

fn read(
    results: Vec<kafka_protocol::messages::describe_configs_response::DescribeConfigsResult>,
    noun: &str,
    name: &str,
) -> Result<Vec<Setting>, Failure> {
    let mut settings = Vec::new();
    for result in results {
        let message = result.error_message.as_ref();
        outcome(result.error_code, noun, name, message)?;
        let is_topic = result.resource_type == TOPIC;
        settings.extend(
            result
                .configs
                .into_iter()
                .map(|config| setting(config, is_topic)),
        );
    }

    settings.sort_by(|first, second| first.name.cmp(&second.name));
    Ok(settings)
}

fn setting(config: DescribeConfigsResourceResult, is_topic: bool) -> Setting {
    let value = config.value.map(|value| value.to_string());
    let value = if config.is_sensitive {
        "(secret)".to_owned()
    } else {
        value.unwrap_or_default()
    };

    // Synonyms are in the order of precedence, and the last one is the built-in default.
    let of_cluster = config
        .synonyms
        .iter()
        .find(|synonym| is_topic && synonym.source == CLUSTER_DEFAULT);
    let default = of_cluster.or(config.synonyms.last());
    let default = default.and_then(|synonym| synonym.value.clone());
    let from = match config.config_source {
        1 => "topic",
        CLUSTER_DEFAULT => "cluster",
        2 | 4 => "node",
        _ => "default",
    };

    Setting {
        name: config.name.to_string(),
        default: default.map_or_else(|| value.clone(), |default| default.to_string()),
        value,
        source: from.to_owned(),
        change: if config.read_only {
            "restart"
        } else {
            "nothing"
        }
        .to_owned(),
        description: String::new(),
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resource::Topic(topic) => write!(formatter, "topic {topic}"),
            Resource::Node(node) => write!(formatter, "node {node}"),
            Resource::Cluster => formatter.write_str("cluster"),
        }
    }
}
