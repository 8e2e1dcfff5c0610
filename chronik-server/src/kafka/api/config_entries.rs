//! The configs of topics, nodes and groups as clients see them: name, value, where it comes from.

use std::sync::Arc;

use chronik_core::catalog::topic_config::{ConfigKey, KEYS, Kind};
use chronik_core::catalog::{GroupKey, Topic};
use chronik_core::consumer_group::records::TEXT_BYTES_MAX;
use chronik_core::security;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsSynonym,
};

use super::convert::text;
use super::loggers;
use crate::broker::Broker;
use crate::kafka::authorization::{self, Access, Denied};
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::node_settings::StaticConfig;
use crate::kafka::request_context::RequestContext;

/// Kafka's types of resource.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const BROKER_LOGGER: i8 = 8;
pub(super) const CLIENT_METRICS: i8 = 16;
pub(super) const GROUP: i8 = 32;

/// Both stand for the cluster's one throttle of reassignments, on whichever broker they are set.
pub(super) const THROTTLE_RATES: [&str; 2] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
];

/// A value of a config, with the name under which it was set.
pub(super) type Value<'a> = (&'a str, String, Source);

/// What a config belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Topic,
    /// With an empty name, the cluster.
    Node,
    Loggers,
    /// A consumer group, which need not exist.
    Group,
}

/// Where a value comes from, by Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub(super) enum Source {
    Topic = 1,
    Node = 2,
    Cluster = 3,
    StaticNode = 4,
    Default = 5,
    Logger = 6,
    Group = 8,
}

/// What a client wants to know besides names and values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Detail {
    pub(super) synonyms: bool,
    pub(super) documentation: bool,
}

impl Resource {
    pub(super) fn from_number(number: i8) -> Option<Resource> {
        match number {
            TOPIC => Some(Resource::Topic),
            BROKER => Some(Resource::Node),
            BROKER_LOGGER => Some(Resource::Loggers),
            GROUP => Some(Resource::Group),
            _ => None,
        }
    }
}

/// Checks the right on a resource of any type that Kafka knows, also if it has no configs here.
pub(super) fn authorize(access: &Access<'_>, resource_type: i8, name: &str) -> Result<(), Denied> {
    match (Resource::from_number(resource_type), resource_type) {
        (Some(Resource::Topic), _) => access.check(authorization::topic(name)),
        (Some(Resource::Node | Resource::Loggers), _) | (None, CLIENT_METRICS) => {
            access.check(security::Resource::CLUSTER)
        }
        (Some(Resource::Group), _) => access.check(authorization::group(name)),
        // The caller rejects it.
        (None, _) => Ok(()),
    }
}

/// Clients send a request about a broker to that broker.
pub(super) fn check_own_node(broker: &Broker, name: &str) -> Result<(), Rejection> {
    let own = broker.settings().node;
    if name.parse() != Ok(own.0) {
        return Err((
            ErrorCode::InvalidRequest,
            format!("this is node {own}, not {name:?}"),
        ));
    }
    Ok(())
}

pub(super) fn check_group_id(name: &str) -> Result<(), Rejection> {
    match name.len() {
        1..=TEXT_BYTES_MAX => Ok(()),
        _ => Err((
            ErrorCode::InvalidRequest,
            "the group id is empty or too long".to_owned(),
        )),
    }
}

impl Source {
    pub(super) const fn number(self) -> i8 {
        self as i8
    }
}

pub(super) fn of_topic(
    topic: &Topic,
    broker: &Broker,
    detail: Detail,
) -> Vec<DescribeConfigsResourceResult> {
    let replicas = topic.replication_factor();
    let describe = |row: &'static ConfigKey| {
        let own = topic.configs.get(row.name);
        let own = own.map(|value| (row.name, value.to_string(), Source::Topic));
        let inherited = inherited(row, topic.defaults.get(row.name), replicas, broker);
        let values = own.into_iter().chain(inherited).collect();
        entry(row.name, row.kind, row.description, values, detail)
    };
    KEYS.iter().map(describe).collect()
}

/// The defaults of topics that the cluster sets.
pub(super) fn of_cluster(broker: &Broker, detail: Detail) -> Vec<DescribeConfigsResourceResult> {
    let mut entries = topic_defaults(broker, detail);
    entries.retain(|entry| entry.config_source == Source::Cluster.number());
    entries
}

/// The defaults of topics, the reassignment throttle, and the part of a node's configuration that Kafka's clients know
/// by name. The latter is read-only here: a node is configured by its file, environment and flags.
pub(super) fn of_node(
    context: &RequestContext,
    detail: Detail,
) -> Vec<DescribeConfigsResourceResult> {
    let fixed = context.kafka().node().configs.iter().cloned();
    let fixed = fixed.chain(derived_configs(context));
    let fixed = fixed.map(|(name, kind, value)| {
        let values = vec![(name, value, Source::StaticNode)];
        let documentation = "Set by the node's own configuration.";
        entry(name, kind, documentation, values, detail).with_read_only(true)
    });
    let mut entries = topic_defaults(context.broker(), detail);
    entries.extend(fixed);

    if let Some(rate) = context.broker().view().catalog.throttle {
        entries.extend(THROTTLE_RATES.map(|name| {
            let values = vec![(name, rate.to_string(), Source::Node)];
            let documentation =
                "The cluster's one throttle of reassignments, in bytes per second and node.";
            entry(name, Kind::Long, documentation, values, detail)
        }));
    }

    entries.sort_unstable_by(|first, second| first.name.cmp(&second.name));
    entries
}

pub(super) fn of_loggers(
    context: &RequestContext,
    detail: Detail,
) -> Vec<DescribeConfigsResourceResult> {
    let levels = loggers::levels(&context.kafka().node().log.targets());
    let describe = |(name, level): (String, String)| {
        let values = vec![(name.as_str(), level, Source::Logger)];
        let documentation = "The least severity that is logged, until the node restarts.";
        entry(&name, Kind::Text, documentation, values, detail)
    };
    levels.into_iter().map(describe).collect()
}

pub(super) fn of_group(
    group: &str,
    broker: &Broker,
    detail: Detail,
) -> Vec<DescribeConfigsResourceResult> {
    let view = broker.view();
    let settings = broker.settings();
    let describe = |key: GroupKey| {
        let default = match key {
            GroupKey::HeartbeatInterval => settings.consumer_heartbeat_interval,
            GroupKey::SessionTimeout => settings.consumer_session_timeout,
        };
        let own = view.catalog.group_configs.get(group, key);
        let own = own.map(|ms| (key.name(), ms.to_string(), Source::Group));
        let default = (key.name(), default.as_millis().to_string(), Source::Default);
        let values = own.into_iter().chain([default]).collect();
        entry(key.name(), Kind::Int, key.description(), values, detail)
    };
    GroupKey::ALL.map(describe).into()
}

/// The read-only configs that depend on the catalog or on the client's listener.
fn derived_configs(context: &RequestContext) -> Vec<StaticConfig> {
    let broker = context.broker();
    let listener = &context.client().listener;
    let (host, port) = listener.advertised();
    let protocol = listener.settings().protocol.name().to_uppercase();
    let listen = &listener.settings().listen;
    let topics = broker.topics();
    let number = |name, value: u32| (name, Kind::Int, value.to_string());
    let internal_factor = topics.internal_replication_factor();
    let mut configs = vec![
        (
            "advertised.listeners",
            Kind::List,
            format!("{protocol}://{host}:{port}"),
        ),
        ("listeners", Kind::List, format!("{protocol}://{listen}")),
        number(
            "default.replication.factor",
            topics.default_replication_factor(),
        ),
        number("offsets.topic.replication.factor", internal_factor),
        number(
            "transaction.state.log.min.isr",
            broker
                .settings()
                .min_insync_replicas
                .unwrap_or(topics.default_replication_factor() / 2 + 1),
        ),
        number("transaction.state.log.replication.factor", internal_factor),
    ];

    let view = broker.view();
    let own = view.catalog.nodes.get(&broker.settings().node);
    let rack = own.and_then(|node| node.rack.clone());
    configs.extend(rack.map(|rack| ("broker.rack", Kind::Text, rack)));
    configs
}

fn topic_defaults(broker: &Broker, detail: Detail) -> Vec<DescribeConfigsResourceResult> {
    let view = broker.view();
    let describe = |row: &'static ConfigKey| {
        let name = row.broker_name()?;
        let values = inherited(row, view.catalog.topic_defaults.get(row.name), None, broker);
        Some(entry(name, row.kind, row.description, values, detail))
    };
    KEYS.iter().filter_map(describe).collect()
}

/// The values of a key that a topic does not set: the cluster's default if there is one, and the built-in default.
pub(super) fn inherited(
    row: &ConfigKey,
    of_cluster: Option<&Arc<str>>,
    replicas: Option<usize>,
    broker: &Broker,
) -> Vec<Value<'static>> {
    let name = row.broker_name().unwrap_or(row.name);
    let of_cluster = of_cluster.map(|value| (name, value.to_string(), Source::Cluster));
    let built_in = (
        name,
        broker.topics().default_config(row, replicas),
        Source::Default,
    );
    of_cluster.into_iter().chain([built_in]).collect()
}

/// `values` is not empty, and its first one is in effect.
fn entry(
    name: &str,
    kind: Kind,
    documentation: &str,
    values: Vec<Value<'_>>,
    detail: Detail,
) -> DescribeConfigsResourceResult {
    let (_, value, source) = &values[0];
    let documentation = if detail.documentation {
        Some(text(documentation))
    } else {
        None
    };
    let entry = DescribeConfigsResourceResult::default()
        .with_name(text(name))
        .with_value(Some(text(value)))
        .with_config_source(source.number())
        .with_config_type(type_number(kind))
        .with_documentation(documentation);

    if detail.synonyms {
        entry.with_synonyms(values.into_iter().map(synonym).collect())
    } else {
        entry
    }
}

fn synonym((name, value, source): Value<'_>) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym::default()
        .with_name(text(name))
        .with_value(Some(text(&value)))
        .with_source(source.number())
}

fn type_number(kind: Kind) -> i8 {
    match kind {
        Kind::Boolean => 1,
        Kind::Text => 2,
        Kind::Int => 3,
        Kind::Long => 5,
        Kind::Double => 6,
        Kind::List => 7,
    }
}
