//! ListConfigResources: the resources that have configs.

use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};

use super::config_entries::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use super::convert::{deduplicate, text};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// Before this version the API lists only subscriptions to client metrics.
const TYPES_FROM: i16 = 1;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let types = if request.resource_types.is_empty() && context.version() >= TYPES_FROM {
        vec![GROUP, BROKER_LOGGER, BROKER, TOPIC]
    } else {
        deduplicate(request.resource_types, |resource_type| *resource_type)
    };
    let view = context.broker().view();
    let mut resources = Vec::new();
    for resource_type in types {
        let resource = |name: &str| {
            ConfigResource::default()
                .with_resource_type(resource_type)
                .with_resource_name(text(name))
        };
        match resource_type {
            TOPIC => resources.extend(view.catalog.topics.keys().map(|name| resource(name))),
            BROKER | BROKER_LOGGER => {
                let nodes = view.advertised_nodes();
                resources.extend(nodes.map(|node| resource(&node.id.to_string())));
            }
            GROUP => resources.extend(view.catalog.group_configs.groups().map(resource)),
            CLIENT_METRICS => {}
            _ => return refuse(ErrorCode::UnsupportedVersion),
        }
    }

    ListConfigResourcesResponse::default().with_config_resources(resources)
}

pub(in crate::kafka) fn refuse(error: ErrorCode) -> ListConfigResourcesResponse {
    ListConfigResourcesResponse::default().with_error_code(error.number())
}
