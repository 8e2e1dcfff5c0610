//! IncrementalAlterConfigs: sets, deletes, appends to or subtracts from individual config keys.

use std::collections::HashSet;

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::config_change::{Changes, Target};
use super::config_entries;
use super::convert::{error_text, repeated};
use crate::broker::Broker;
use crate::kafka::authorization::Access;
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

/// Kafka's `AlterConfigOp.OpType` codes.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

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
                .with_error_message(Some(error_text(&message))),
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
    let broker = context.broker();
    let target = Target::find(broker, resource.resource_type, &resource.resource_name)?;
    if let Some(name) = repeated(resource.configs.iter().map(|config| config.name.clone())).first()
    {
        return Err((
            ErrorCode::InvalidRequest,
            format!("{name} is altered more than once"),
        ));
    }

    let mut changes = Changes::new();
    for config in &resource.configs {
        let value = new_value(broker, &target, config)?;
        changes.insert(config.name.to_string(), value);

        // A few bytes of a request can make the node go through a long list, and a request may name many topics.
        if matches!(config.config_operation, APPEND | SUBTRACT) {
            tokio::task::yield_now().await;
        }
    }

    target.apply(context, changes, validate_only).await
}

fn new_value(
    broker: &Broker,
    target: &Target,
    config: &AlterableConfig,
) -> Result<Option<String>, Rejection> {
    let name: &str = &config.name;
    let invalid = |message| Err((ErrorCode::InvalidRequest, message));
    match (config.config_operation, config.value.as_deref()) {
        (DELETE, _) => Ok(None),
        (_, None) => invalid(format!("{name} has no value")),
        (SET, Some(value)) => Ok(Some(value.to_owned())),
        (APPEND | SUBTRACT, _) if matches!(target, Target::Loggers) => {
            invalid("a log level can only be set or deleted".to_owned())
        }
        (APPEND, Some(value)) => Ok(Some(append_items(&target.list(broker, name)?, value))),
        (SUBTRACT, Some(value)) => Ok(Some(subtract_items(&target.list(broker, name)?, value))),
        (other, _) => invalid(format!("unknown config operation {other}")),
    }
}

fn append_items(list: &str, added: &str) -> String {
    let mut result: Vec<&str> = items(list).collect();
    let mut present: HashSet<&str> = result.iter().copied().collect();
    for item in items(added) {
        if present.insert(item) {
            result.push(item);
        }
    }

    result.join(",")
}

fn subtract_items(list: &str, removed: &str) -> String {
    let removed: HashSet<&str> = items(removed).collect();
    let kept: Vec<&str> = items(list).filter(|item| !removed.contains(item)).collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Comparing each item with every other would take hours here.
    #[test]
    fn long_lists_are_changed_in_one_pass() {
        let numbers: Vec<String> = (0..300_000).map(|number| number.to_string()).collect();
        let list = numbers.join(",");

        assert!(append_items(&list, &format!("new, {list},new")) == format!("{list},new"));
        assert_eq!(subtract_items(&format!("a,{list},b"), &list), "a,b");
    }
}
