//! Logic shared by both APIs that alter configs: resolving the resource, validating values and applying them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::{Topic, topic_config};

use super::changes;
use super::config_entries::Resource;
use crate::broker::Broker;
use crate::kafka::error_code::{ErrorCode, Rejection, rejection};
use crate::kafka::request_context::RequestContext;

/// Keys with their new values; `None` resets a key to its default.
pub(super) type Changes = BTreeMap<String, Option<String>>;

/// These requests carry no timeout of their own.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Resolves a resource to its topic; nothing else can be altered over this protocol.
pub(super) fn topic(
    broker: &Broker,
    resource_type: i8,
    name: &str,
) -> Result<Arc<Topic>, Rejection> {
    match Resource::from_number(resource_type) {
        Some(Resource::Topic) => {
            let unknown = || {
                (
                    ErrorCode::UnknownTopicOrPartition,
                    format!("there is no topic {name:?}"),
                )
            };
            broker.topic(name).ok_or_else(unknown)
        }
        Some(Resource::Node) => {
            let message = "broker configs are read-only; change the node's configuration file, environment or flags and restart it".to_owned();
            Err((ErrorCode::InvalidConfig, message))
        }
        None => Err((
            ErrorCode::InvalidRequest,
            format!("resources of type {resource_type} have no configs"),
        )),
    }
}

pub(super) fn set(changes: &mut Changes, key: &str, value: &str) -> Result<(), Rejection> {
    topic_config::check(key, value)
        .map_err(|error| (ErrorCode::InvalidConfig, error.to_string()))?;
    changes.insert(key.to_owned(), Some(value.to_owned()));
    Ok(())
}

/// Proposes only the changes that differ from the current values.
pub(super) async fn apply(
    context: &RequestContext,
    topic: &Topic,
    mut changes: Changes,
    validate_only: bool,
) -> Result<(), Rejection> {
    changes
        .retain(|key, value| topic.configs.get(key.as_str()).map(|set| &**set) != value.as_deref());
    if changes.is_empty() {
        return Ok(());
    }
    if validate_only {
        let wanted = (changes.iter()).map(|(key, value)| (key.as_str(), value.as_deref()));
        let view = context.broker().view();
        let configs = view.catalog.changed_configs(Some(topic), wanted);
        return configs.map(drop).map_err(rejection);
    }
    // These are valid topic configs, none of which is a secret.
    let described = changes
        .iter()
        .map(|(key, value)| format!("{key}={}", value.as_deref().unwrap_or("(default)")));
    let detail = described.collect::<Vec<_>>().join(", ");
    let event = changes::topic_event(context, &topic.name).detail(detail);
    let submit = async {
        let topics = context.broker().topics();
        let set = topics.set_configs(topic.id, changes.into_iter().collect(), CHANGE_TIMEOUT);
        set.await.map_err(rejection)?.map_err(rejection)
    };
    changes::run(context, event, submit).await
}
