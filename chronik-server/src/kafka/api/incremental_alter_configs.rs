//! IncrementalAlterConfigs: sets, deletes, appends to or subtracts from individual config keys.

use chronik_core::catalog::Topic;
use chronik_core::catalog::topic_config::{self, Kind};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::config_change::{self, Changes};
use super::config_entries::{self, Resource};
use super::convert::{repeated, text};
use crate::kafka::authorization::Access;
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

/// Kafka's `AlterConfigOp.OpType` codes.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const THROTTLES: [&str; 3] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let duplicates = repeated(request.resources.iter().map(key));
    let access = Access::of(context);
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let changed = match duplicates.binary_search(&key(&resource)) {
            Ok(_) => Err((
                ErrorCode::InvalidRequest,
                "the request names this resource more than once".to_owned(),
            )),
            Err(_) => alter(context, &access, &resource, request.validate_only).await,
        };
        let response = AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name);
        responses.push(match changed {
            Ok(()) => response.with_error_message(None),
            Err((error, message)) => response
                .with_error_code(error.number())
                .with_error_message(Some(text(&message))),
        });
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

async fn alter(
    context: &RequestContext,
    access: &Access<'_>,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), Rejection> {
    config_entries::authorize(access, resource.resource_type, &resource.resource_name)?;
    let configs: Vec<&AlterableConfig> = resource
        .configs
        .iter()
        .filter(|config| !deletes_throttle(config))
        .collect();
    let is_node = Resource::from_number(resource.resource_type) == Some(Resource::Node);
    if is_node && configs.is_empty() && !resource.configs.is_empty() {
        return Ok(());
    }
    let topic = config_change::topic(
        context.broker(),
        resource.resource_type,
        &resource.resource_name,
    )?;
    if let Some(name) = repeated(resource.configs.iter().map(|config| config.name.clone())).first()
    {
        return Err((
            ErrorCode::InvalidRequest,
            format!("{name} is altered more than once"),
        ));
    }
    let mut changes = Changes::new();
    for config in configs {
        edit(&topic, config, &mut changes)?;
    }
    config_change::apply(context, &topic, changes, validate_only).await
}

/// Kafka's tools end every reassignment by removing the throttles that they may have set. Reassignments are throttled
/// differently here, so none of these is ever set.
fn deletes_throttle(config: &AlterableConfig) -> bool {
    config.config_operation == DELETE && THROTTLES.contains(&&*config.name)
}

fn edit(topic: &Topic, config: &AlterableConfig, changes: &mut Changes) -> Result<(), Rejection> {
    let name: &str = &config.name;
    // Unknown keys included: MirrorMaker deletes every key that has its default on the source, whichever version that is.
    if config.config_operation == DELETE {
        changes.insert(name.to_owned(), None);
        return Ok(());
    }
    let row = topic_config::definition(name)
        .map_err(|error| (ErrorCode::InvalidConfig, error.to_string()))?;
    let Some(value) = config.value.as_deref() else {
        return Err((ErrorCode::InvalidRequest, format!("{name} has no value")));
    };
    let is_edit = matches!(config.config_operation, APPEND | SUBTRACT);
    if is_edit && row.kind != Kind::List {
        return Err((
            ErrorCode::InvalidConfig,
            format!("{name} is not a list; it can only be set or deleted"),
        ));
    }
    let current = topic.configs.get(name).map_or(row.default, |value| value);
    match config.config_operation {
        SET => config_change::set(changes, name, value),
        APPEND => config_change::set(changes, name, &append_items(current, value)),
        SUBTRACT => config_change::set(changes, name, &subtract_items(current, value)),
        other => Err((
            ErrorCode::InvalidRequest,
            format!("unknown config operation {other}"),
        )),
    }
}

fn append_items(list: &str, added: &str) -> String {
    let mut items: Vec<&str> = items(list).collect();
    for item in self::items(added) {
        if !items.contains(&item) {
            items.push(item);
        }
    }
    items.join(",")
}

fn subtract_items(list: &str, removed: &str) -> String {
    let kept: Vec<&str> = items(list)
        .filter(|item| items(removed).all(|removed| removed != *item))
        .collect();
    kept.join(",")
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

fn key(resource: &AlterConfigsResource) -> (i8, StrBytes) {
    (resource.resource_type, resource.resource_name.clone())
}
