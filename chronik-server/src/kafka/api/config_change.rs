//! Logic shared by both APIs that alter configs: resolving the resource, validating values and applying them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::topic_config::{self, Kind};
use chronik_core::catalog::{CatalogError, GroupChanges, GroupKey, Topic};
use chronik_core::throttle::MIN_REASSIGNMENT_RATE;

use super::config_entries::{self, Resource, THROTTLE_RATES};
use super::{changes, loggers};
use crate::broker::{Broker, ProposeError};
use crate::kafka::error_code::{ErrorCode, Rejection, rejection};
use crate::kafka::request_context::RequestContext;

/// Keys, as the client names them, with their new values; `None` resets a key to its default.
pub(super) type Changes = BTreeMap<String, Option<String>>;

/// These requests carry no timeout of their own.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// What a request changes.
pub(super) enum Target {
    Topic(Arc<Topic>),
    /// The defaults of topics.
    Cluster,
    /// The reassignment throttle; all else about a node is read-only.
    Node,
    /// This node's log filter.
    Loggers,
    Group(String),
}

impl Target {
    pub(super) fn find(
        broker: &Broker,
        resource_type: i8,
        name: &str,
    ) -> Result<Target, Rejection> {
        match Resource::from_number(resource_type) {
            Some(Resource::Topic) => broker.topic(name).map(Target::Topic).ok_or_else(|| {
                (
                    ErrorCode::UnknownTopicOrPartition,
                    format!("there is no topic {name:?}"),
                )
            }),
            Some(Resource::Node) if name.is_empty() => Ok(Target::Cluster),
            Some(Resource::Node) => {
                config_entries::check_own_node(broker, name).map(|()| Target::Node)
            }
            Some(Resource::Loggers) => {
                config_entries::check_own_node(broker, name).map(|()| Target::Loggers)
            }
            Some(Resource::Group) => {
                config_entries::check_group_id(name).map(|()| Target::Group(name.to_owned()))
            }
            None => Err((
                ErrorCode::InvalidRequest,
                format!("resources of type {resource_type} have no configs"),
            )),
        }
    }

    /// The keys that AlterConfigs resets unless it sets them.
    pub(super) fn keys(&self) -> Result<Vec<String>, Rejection> {
        match self {
            Target::Topic(topic) => Ok(topic.configs.keys().map(ToString::to_string).collect()),
            Target::Cluster => {
                let names = topic_config::KEYS
                    .iter()
                    .filter_map(|key| key.broker_name());
                Ok(names.map(str::to_owned).collect())
            }
            Target::Node => Ok(THROTTLE_RATES.map(str::to_owned).to_vec()),
            Target::Group(_) => Ok(GroupKey::ALL.map(|key| key.name().to_owned()).into()),
            Target::Loggers => {
                let message = "log levels are changed with IncrementalAlterConfigs".to_owned();
                Err((ErrorCode::InvalidRequest, message))
            }
        }
    }

    /// The current value of a list, to which items are added or from which they are removed.
    pub(super) fn list(&self, broker: &Broker, name: &str) -> Result<String, Rejection> {
        let view = broker.view();
        let found = match self {
            Target::Topic(topic) => {
                let key = topic_config::definition(name).map_err(invalid_config)?;
                Some((key, topic.config(name)))
            }
            Target::Cluster => topic_config::key_of_broker_name(name).map(|key| {
                let value = view.catalog.topic_defaults.get(key.name);
                (key, value.map(|value| &**value))
            }),
            Target::Node | Target::Loggers | Target::Group(_) => None,
        };

        match found {
            Some((key, value)) if key.kind == Kind::List => {
                Ok(value.unwrap_or(key.default).to_owned())
            }
            _ => Err(invalid_config(format!(
                "{name} is not a list; it can only be set or deleted"
            ))),
        }
    }

    /// Validates all changes, and applies them unless `validate_only`. Resetting an unknown config does nothing:
    /// MirrorMaker deletes every key that has its default on the source, whichever version that is.
    pub(super) async fn apply(
        &self,
        context: &RequestContext,
        changes: Changes,
        validate_only: bool,
    ) -> Result<(), Rejection> {
        match self {
            Target::Topic(topic) => change_topic(context, topic, changes, validate_only).await,
            Target::Cluster => change_defaults(context, changes, validate_only).await,
            Target::Node => change_throttle(context, changes, validate_only).await,
            Target::Group(group) => change_group(context, group, changes, validate_only).await,
            Target::Loggers => change_loggers(context, changes, validate_only).await,
        }
    }
}

/// Proposes only the changes that differ from the current values.
async fn change_topic(
    context: &RequestContext,
    topic: &Topic,
    mut changes: Changes,
    validate_only: bool,
) -> Result<(), Rejection> {
    for (key, value) in &changes {
        if let Some(value) = value {
            topic_config::check(key, value).map_err(invalid_config)?;
        }
    }

    changes
        .retain(|key, value| topic.configs.get(key.as_str()).map(|set| &**set) != value.as_deref());
    if changes.is_empty() {
        return Ok(());
    }

    if validate_only {
        let wanted = changes
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_deref()));
        let view = context.broker().view();
        let configs = view.catalog.changed_configs(Some(topic), wanted);
        return configs.map(drop).map_err(rejection);
    }

    let event = changes::topic_event(context, &topic.name).detail(describe(&changes));
    let topics = context.topics();
    let set = topics.set_configs(topic.id, changes.into_iter().collect(), CHANGE_TIMEOUT);
    changes::run(context, event, flatten(set)).await
}

async fn change_defaults(
    context: &RequestContext,
    changes: Changes,
    validate_only: bool,
) -> Result<(), Rejection> {
    let mut defaults = Changes::new();
    for (name, value) in changes {
        match (topic_config::key_of_broker_name(&name), &value) {
            (None, None) => {}
            (None, Some(_)) => return Err(not_settable(&name)),
            (Some(key), set) => {
                if let Some(set) = set {
                    topic_config::check(key.name, set).map_err(invalid_config)?;
                }
                defaults.insert(key.name.to_owned(), value);
            }
        }
    }

    if defaults.is_empty() {
        return Ok(());
    }

    let event = changes::event(context, "cluster").detail(describe(&defaults));
    let defaults = Vec::from_iter(defaults);
    let view = context.broker().view();
    let checked = view.catalog.changed_topic_defaults(&defaults);
    checked.map_err(rejection)?;
    if validate_only {
        return Ok(());
    }

    let set = context
        .broker()
        .topics()
        .set_defaults(defaults, CHANGE_TIMEOUT);
    changes::run(context, event, flatten(set)).await
}

/// The lower of the rates that are set becomes the throttle; deleting a rate without setting one removes it.
async fn change_throttle(
    context: &RequestContext,
    changes: Changes,
    validate_only: bool,
) -> Result<(), Rejection> {
    let mut rates = Vec::new();
    for (name, value) in &changes {
        let Some(value) = value else { continue };
        if !THROTTLE_RATES.contains(&name.as_str()) {
            return Err(not_settable(name));
        }
        let rate = value.trim().parse::<i64>().ok();
        let rate = rate.and_then(|rate| u64::try_from(rate).ok());
        let malformed = || {
            invalid_config(format!(
                "{name}={value:?} is not a number of bytes per second"
            ))
        };
        rates.push(rate.ok_or_else(malformed)?.max(MIN_REASSIGNMENT_RATE));
    }

    if validate_only
        || !THROTTLE_RATES
            .iter()
            .any(|name| changes.contains_key(*name))
    {
        return Ok(());
    }

    let limit = rates.into_iter().min();
    let detail = limit.map_or_else(|| "none".to_owned(), |rate| rate.to_string());
    let event =
        changes::event(context, "cluster").detail(format!("reassignment throttle {detail}"));
    let reassignments = context.broker().reassignments();
    let set = reassignments.set_throttle(limit, None, CHANGE_TIMEOUT);
    changes::run(context, event, flatten(set)).await
}

async fn change_group(
    context: &RequestContext,
    group: &str,
    mut changes: Changes,
    validate_only: bool,
) -> Result<(), Rejection> {
    changes.retain(|name, value| value.is_some() || GroupKey::from_name(name).is_some());
    let mut parsed = GroupChanges::new();
    for (name, value) in &changes {
        let unknown = || invalid_config(format!("unknown group config {name:?}"));
        let key = GroupKey::from_name(name).ok_or_else(unknown)?;
        let allowed = key.allowed();
        let value = value.as_deref();
        let number = value.and_then(|value| value.trim().parse::<u32>().ok());
        if value.is_some() && !number.is_some_and(|number| allowed.contains(&number)) {
            return Err(invalid_config(format!(
                "{name} must be a number in {allowed:?}"
            )));
        }
        parsed.push((key, number));
    }

    if parsed.is_empty() || validate_only {
        return Ok(());
    }

    let event = changes::event(context, format!("group:{group}")).detail(describe(&changes));
    let topics = context.topics();
    let set = topics.set_group_configs(group.to_owned(), parsed, CHANGE_TIMEOUT);
    changes::run(context, event, flatten(set)).await
}

async fn change_loggers(
    context: &RequestContext,
    changes: Changes,
    validate_only: bool,
) -> Result<(), Rejection> {
    let log = &context.kafka().node().log;
    let filter = log.targets();
    let mut levels = Vec::new();
    for (name, level) in &changes {
        levels.push(loggers::parse_change(&filter, name, level.as_deref())?);
    }

    if validate_only || levels.is_empty() {
        return Ok(());
    }

    let node = format!("node:{}", context.broker().settings().node);
    let event = changes::event(context, node).detail(describe(&changes));
    let set = async {
        log.set_targets(&levels);
        Ok(())
    };
    changes::run(context, event, set).await
}

async fn flatten(
    proposal: impl Future<Output = Result<Result<(), CatalogError>, ProposeError>>,
) -> Result<(), Rejection> {
    proposal.await.map_err(rejection)?.map_err(rejection)
}

/// For the audit log. Validated configs hold no secret.
fn describe(changes: &Changes) -> String {
    let described = changes
        .iter()
        .map(|(key, value)| format!("{key}={}", value.as_deref().unwrap_or("(default)")));
    described.collect::<Vec<_>>().join(", ")
}

fn not_settable(name: &str) -> Rejection {
    invalid_config(match topic_config::key_of_broker_name(name) {
        Some(_) => format!("{name} can only be set for the whole cluster; use --entity-default"),
        None if THROTTLE_RATES.contains(&name) => {
            format!("{name} can only be set on a broker; it then applies to all")
        }
        None => format!(
            "{name} is read-only or unknown; change the node's configuration file, environment or flags and restart it"
        ),
    })
}

fn invalid_config(error: impl std::fmt::Display) -> Rejection {
    (ErrorCode::InvalidConfig, error.to_string())
}
