//! Reads the settings of a topic, a broker or the cluster through the Kafka protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use chronik_admin::v1::Setting;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::exit::Failure;
use crate::kafka::{Kafka, outcome, text};

/// The topic or node that settings belong to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Resource {
    Topic(String),
    Node(u64),
    /// The defaults of topics.
    Cluster,
}

/// Stands for the value of a sensitive setting.
pub(crate) const SECRET: &str = "(secret)";
/// The source of a setting that was set on one running broker.
pub(crate) const BROKER_OVERRIDE: &str = "operator";

/// Kafka's resource types for topics and brokers.
pub(crate) const TOPIC: i8 = 2;
pub(crate) const NODE: i8 = 4;
/// Kafka's config sources for the own values of a topic and of a running broker, and for a cluster-wide default. A lower
/// number takes precedence.
const TOPIC_OVERRIDE: i8 = 1;
const NODE_OVERRIDE: i8 = 2;
const CLUSTER_DEFAULT: i8 = 3;

/// The values of a resource's settings by name. A value that the brokers do not tell is missing.
#[derive(Default)]
pub(crate) struct Layers {
    pub(crate) present: BTreeMap<String, String>,
    /// The value that each setting has once the resource no longer sets it.
    pub(crate) after_reset: BTreeMap<String, String>,
}

impl Resource {
    /// Returns the settings in effect.
    pub(crate) async fn read(&self, kafka: &mut Kafka) -> Result<Vec<Setting>, Failure> {
        match self {
            Resource::Topic(topic) => topic_settings(kafka, topic).await,
            Resource::Node(node) => {
                broker_settings(kafka, i32::try_from(*node).unwrap_or(i32::MAX)).await
            }
            Resource::Cluster => cluster_defaults(kafka).await,
        }
    }

    /// Returns the settings as this broker knows them. Those of a node are known only to that node.
    pub(crate) async fn read_at(
        &self,
        kafka: &mut Kafka,
        broker: i32,
    ) -> Result<Vec<Setting>, Failure> {
        match self {
            Resource::Topic(topic) => {
                let response = kafka.send(broker, &request(TOPIC, topic)).await?;
                read(response.results, "topic", topic)
            }
            Resource::Node(_) => self.read(kafka).await,
            Resource::Cluster => broker_settings(kafka, broker).await,
        }
    }

    pub(crate) async fn read_layers(&self, kafka: &mut Kafka) -> Result<Layers, Failure> {
        match self {
            Resource::Topic(topic) => topic_layers(kafka, topic).await,
            Resource::Node(node) => {
                let broker = i32::try_from(*node).unwrap_or(i32::MAX);
                broker_layers(kafka, broker, NODE_OVERRIDE).await
            }
            Resource::Cluster => {
                let mut layers = Err(no_node());
                for broker in kafka.nodes() {
                    layers = broker_layers(kafka, broker, CLUSTER_DEFAULT).await;
                    if layers.is_ok() {
                        break;
                    }
                }
                layers
            }
        }
    }

    /// The source of the settings that are set on the resource itself.
    pub(crate) fn source(&self) -> &'static str {
        match self {
            Resource::Topic(_) => "topic",
            Resource::Node(_) => BROKER_OVERRIDE,
            Resource::Cluster => "cluster",
        }
    }
}

/// Whether a setting of a broker or a client holds a password or a private key, judging by its name.
pub(crate) fn is_secret(name: &str) -> bool {
    let endings = [
        "password",
        "secret",
        "jaas.config",
        "oauthbearer.config",
        ".key",
        ".key.pem",
    ];
    endings.iter().any(|ending| name.ends_with(ending))
}

/// Ignores the order and the spacing of a list, and the spelling of a fraction or a boolean.
pub(crate) fn is_same_value(one: &str, other: &str) -> bool {
    if let (Ok(one), Ok(other)) = (one.parse::<i64>(), other.parse::<i64>()) {
        return one == other;
    }
    if let (Ok(one), Ok(other)) = (one.parse::<f64>(), other.parse::<f64>()) {
        return one.total_cmp(&other).is_eq();
    }

    let [one, other] = [one, other].map(|list| {
        let mut items = Vec::from_iter(list.split(',').map(|item| item.trim().to_lowercase()));
        items.sort_unstable();
        items
    });
    one == other
}

/// Returns the settings of a topic that have no effect. Chronik says so in their documentation.
pub(crate) async fn keys_without_effect(
    kafka: &mut Kafka,
    topic: &str,
) -> Result<BTreeSet<String>, Failure> {
    let request = request(TOPIC, topic).with_include_documentation(true);
    let response = kafka.send_any(&request).await?;
    let configs = response.results.iter().flat_map(|result| &result.configs);
    let ignored = configs.filter(|config| {
        let documentation = config.documentation.as_deref().unwrap_or_default();
        documentation.starts_with("No effect")
    });
    Ok(ignored.map(|config| config.name.to_string()).collect())
}

/// Returns a topic's effective settings from any broker.
pub(crate) async fn topic_settings(
    kafka: &mut Kafka,
    topic: &str,
) -> Result<Vec<Setting>, Failure> {
    let request = request(TOPIC, topic);
    let response = kafka.send_any(&request).await?;
    read(response.results, "topic", topic)
}

/// Returns the cluster's defaults for topics, from the first broker that responds. Only a broker's
/// own resource has those that are not set.
async fn cluster_defaults(kafka: &mut Kafka) -> Result<Vec<Setting>, Failure> {
    let mut settings = Err(no_node());
    for broker in kafka.nodes() {
        settings = broker_settings(kafka, broker).await;
        if settings.is_ok() {
            break;
        }
    }

    let mut settings = settings?;
    // A broker's own setting hides the cluster's, which the broker without a name has.
    if settings
        .iter()
        .any(|setting| setting.source == BROKER_OVERRIDE)
    {
        let response = kafka.send_any(&request(NODE, "")).await?;
        for hidden in read(response.results, "cluster", "defaults")? {
            if let Some(setting) = settings
                .iter_mut()
                .find(|setting| setting.name == hidden.name)
            {
                setting.value = hidden.value;
                setting.source = hidden.source;
            }
        }
    }

    // Chronik's throttle is shown by `rebalance status`.
    if kafka.is_chronik() {
        settings.retain(|setting| !setting.name.ends_with("throttled.rate"));
    }
    settings.retain(|setting| setting.change != "restart" || setting.source == "cluster");
    Ok(settings)
}

/// Returns a broker's own settings through the Kafka protocol.
pub(crate) async fn broker_settings(kafka: &mut Kafka, node: i32) -> Result<Vec<Setting>, Failure> {
    let name = node.to_string();
    let response = kafka.send(node, &request(NODE, &name)).await?;
    read(response.results, "node", &name)
}

fn no_node() -> Failure {
    Failure::new(
        chronik_admin::Code::Unreachable,
        "the cluster lists no node",
    )
}

async fn topic_layers(kafka: &mut Kafka, topic: &str) -> Result<Layers, Failure> {
    let mut layers = Layers::default();
    for setting in topic_settings(kafka, topic).await? {
        if !setting.default.is_empty() {
            layers
                .after_reset
                .insert(setting.name.clone(), setting.default);
        }
        layers.present.insert(setting.name, setting.value);
    }
    Ok(layers)
}

/// Ignores the values of the sources that take precedence over `source`.
async fn broker_layers(kafka: &mut Kafka, broker: i32, source: i8) -> Result<Layers, Failure> {
    let node = broker.to_string();
    let mut layers = Layers::default();
    for result in kafka.send(broker, &request(NODE, &node)).await?.results {
        outcome(
            result.error_code,
            "node",
            &node,
            result.error_message.as_ref(),
        )?;
        for config in &result.configs {
            // Synonyms are in the order of precedence. One with another name has another unit.
            let find_from = |first_source: i8| {
                let mut synonyms = config.synonyms.iter();
                let synonym = synonyms.find(|synonym| {
                    synonym.name == config.name && synonym.source >= first_source
                })?;
                Some((config.name.to_string(), synonym.value.as_ref()?.to_string()))
            };
            layers.present.extend(find_from(source));
            layers.after_reset.extend(find_from(source + 1));
        }
    }
    Ok(layers)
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
        SECRET.to_owned()
    } else {
        value.unwrap_or_default()
    };

    // Synonyms are in the order of precedence. Without its own value a topic inherits the next one, and a broker's last
    // one is the built-in default.
    let default = if is_topic {
        config
            .synonyms
            .iter()
            .find(|synonym| synonym.source != TOPIC_OVERRIDE)
    } else {
        config
            .synonyms
            .iter()
            .rfind(|synonym| synonym.name == config.name)
    };
    let default = match default.and_then(|synonym| synonym.value.as_ref()) {
        Some(default) => default.to_string(),
        // Kafka omits a default that it keeps in another unit, such as that of retention.ms in log.retention.hours.
        None if config.config_source == TOPIC_OVERRIDE => String::new(),
        None => value.clone(),
    };
    let from = match config.config_source {
        TOPIC_OVERRIDE => "topic",
        CLUSTER_DEFAULT => "cluster",
        NODE_OVERRIDE => BROKER_OVERRIDE,
        4 => "node",
        _ => "default",
    };

    Setting {
        name: config.name.to_string(),
        default,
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

impl fmt::Display for Resource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resource::Topic(topic) => write!(formatter, "topic {topic}"),
            Resource::Node(node) => write!(formatter, "node {node}"),
            Resource::Cluster => formatter.write_str("cluster"),
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::describe_configs_response::DescribeConfigsSynonym;

    use super::*;

    #[test]
    fn the_default_of_a_topic_is_what_it_would_inherit() {
        let default = |synonyms: &[(i8, &str)]| {
            let synonyms = synonyms.iter().map(|(source, value)| {
                DescribeConfigsSynonym::default()
                    .with_source(*source)
                    .with_value(Some(text(value)))
            });
            let config = DescribeConfigsResourceResult::default()
                .with_config_source(TOPIC_OVERRIDE)
                .with_synonyms(synonyms.collect());
            setting(config, true).default
        };

        // The last one is log.retention.hours.
        assert_eq!(default(&[(1, "-1"), (4, "60000"), (5, "168")]), "60000");
        assert_eq!(default(&[(1, "-1")]), "");
    }
}
