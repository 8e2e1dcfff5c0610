//! `chronikctl config get`: a topic's settings through the Kafka protocol, a node's as the node itself reports them.

use std::fmt;

use chronik_admin::client::Client;
use chronik_admin::v1::{NodeConfigRequest, Setting};
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use schemars::JsonSchema;
use serde::Serialize;

use super::{ResourceArgs, readable_value};
use crate::cluster::admin;
use crate::context::Kind;
use crate::exit::Failure;
use crate::kafka::{Kafka, outcome, text};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, note};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    resource: ResourceArgs,
    /// Only these settings
    #[arg(value_name = "SETTING")]
    names: Vec<String>,
    /// Only settings that differ from their default
    #[arg(long)]
    changed: bool,
}

/// Settings of one topic or node.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Settings {
    /// `topic orders`, `node 2` or `cluster`.
    resource: String,
    settings: Vec<Setting>,
}

/// The topic or node that the settings belong to.
pub(crate) enum Resource<'a> {
    Topic(&'a str),
    Node(u64),
    /// The defaults of topics.
    Cluster,
}

const DESCRIBE_CONFIGS: i16 = 2;
/// Kafka's resource types for topics and brokers.
const TOPIC: i8 = 2;
pub(super) const NODE: i8 = 4;
/// Kafka's config source for a cluster-wide default.
const CLUSTER_DEFAULT: i8 = 3;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let of = args.resource.of();
    let (cluster_id, settings) = match of {
        Resource::Topic(topic) => {
            let mut kafka = session.verified_kafka().await?;
            let settings = topic_settings(&mut kafka, topic).await?;
            (kafka.cluster_id, settings)
        }
        Resource::Node(node) => node_settings(session, node).await?,
        Resource::Cluster => {
            let mut kafka = session.verified_kafka().await?;
            let settings = cluster_defaults(&mut kafka, None).await?;
            (kafka.cluster_id, settings)
        }
    };
    let chosen = chosen(settings, args)?;
    if chosen.is_empty() {
        note("all settings have their default values");
    }

    Ok(render(&cluster_id, &of, chosen))
}

fn chosen(settings: Vec<Setting>, args: &Args) -> Result<Vec<Setting>, Failure> {
    let is_known = |name: &&String| settings.iter().any(|setting| setting.name == **name);
    if let Some(unknown) = args.names.iter().find(|name| !is_known(name)) {
        let message = format!("there is no setting {unknown:?}");
        return Err(Failure::new(chronik_admin::Code::NotFound, message)
            .hint("omit the name to list all settings"));
    }

    let is_wanted = |setting: &Setting| {
        let is_named = args.names.is_empty() || args.names.contains(&setting.name);
        let is_changed = !args.changed || setting.source != "default";
        is_named && is_changed
    };
    Ok(settings.into_iter().filter(is_wanted).collect())
}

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

/// Returns a node's configuration: all of it through the admin API, or without that API, what the Kafka protocol
/// exposes.
async fn node_settings(session: &Session, node: u64) -> Result<(String, Vec<Setting>), Failure> {
    if session.settings.context.kind == Kind::Kafka {
        let mut kafka = session.verified_kafka().await?;
        let broker = i32::try_from(node).unwrap_or(i32::MAX);
        let settings = broker_settings(&mut kafka, broker).await?;
        return Ok((kafka.cluster_id, settings));
    }

    let (_, view) = admin::view(session).await?;
    admin::find_node(&view, node)?;
    let call = |client: Client| async move {
        let request = NodeConfigRequest {
            node_id: Some(node),
        };
        client.with_timeout(client.node().config(request)).await
    };
    let (_, config) = session.query(call).await?;
    Ok((view.cluster_id, config.settings))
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

/// Formats settings for human and machine-readable output.
pub(crate) fn render(cluster_id: &str, of: &Resource<'_>, settings: Vec<Setting>) -> Report {
    let columns = [
        Column::text("setting"),
        Column::text("value"),
        Column::text("default"),
        Column::text("source"),
        Column::text("change requires").wide(),
        Column::text("description").wide(),
    ];
    let mut table = Table::new(&columns);

    for setting in &settings {
        let from = match setting.source.as_str() {
            "default" => Cell::toned(Tone::Dim, "default"),
            from => Cell::toned(Tone::Good, from),
        };
        let some = |text: &String| Cell::maybe(Some(text).filter(|text| !text.is_empty()));
        let value = |text: &String| match of {
            Resource::Topic(_) | Resource::Cluster => some(&readable_value(&setting.name, text)),
            Resource::Node(_) => some(text),
        };

        table.row(vec![
            setting.name.as_str().into(),
            value(&setting.value),
            value(&setting.default),
            from,
            some(&setting.change),
            some(&setting.description),
        ]);
    }

    let settings = Settings {
        resource: of.to_string(),
        settings,
    };
    let mut report = Report::of("Settings", cluster_id, &settings);
    report.rows = Rows::Field("settings");
    report.tables.push(table);
    report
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
