//! AlterConfigs: sets the given keys and resets all others to their defaults.

use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{AlterConfigsRequest, AlterConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::config_change::{Changes, Target};
use super::config_entries;
use super::convert::{error_text, repeated};
use crate::kafka::authorization::Access;
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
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

    AlterConfigsResponse::default().with_responses(responses)
}

async fn alter(
    context: &RequestContext,
    access: &Access<'_>,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), Rejection> {
    config_entries::authorize(access, resource.resource_type, &resource.resource_name)?;
    let target = Target::find(
        context.broker(),
        resource.resource_type,
        &resource.resource_name,
    )?;
    let mut changes: Changes = target.keys()?.into_iter().map(|key| (key, None)).collect();
    for config in &resource.configs {
        let Some(value) = &config.value else {
            return Err((
                ErrorCode::InvalidRequest,
                format!("{} has no value", config.name),
            ));
        };
        changes.insert(config.name.to_string(), Some(value.to_string()));
    }

    target.apply(context, changes, validate_only).await
}

fn key(resource: &AlterConfigsResource) -> (i8, StrBytes) {
    (resource.resource_type, resource.resource_name.clone())
}
