//! DescribeConfigs: every key of a topic, node or group, with its value and where it comes from.

use chronik_admin::CTL_CLIENT_ID;
use chronik_core::catalog::zones::ZONE_KEYS;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};

use super::config_entries::{self, Detail, Resource, Source};
use super::convert::{deduplicate, error_text};
use crate::kafka::authorization::Access;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

type Described = Result<Vec<DescribeConfigsResourceResult>, (ErrorCode, String)>;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let detail = Detail {
        synonyms: request.include_synonyms,
        documentation: request.include_documentation,
    };
    let resources = deduplicate(request.resources, |resource| {
        (resource.resource_type, resource.resource_name.clone())
    });
    let access = Access::of(context);
    let results = resources
        .into_iter()
        .map(|resource| result(context, &access, resource, detail));
    DescribeConfigsResponse::default().with_results(results.collect())
}

fn result(
    context: &RequestContext,
    access: &Access<'_>,
    resource: DescribeConfigsResource,
    detail: Detail,
) -> DescribeConfigsResult {
    let described = describe(context, access, &resource, detail);
    let result = DescribeConfigsResult::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name);
    match described {
        Ok(mut entries) => {
            // A null or empty key list selects all keys.
            let keys = resource.configuration_keys;
            if let Some(mut keys) = keys.filter(|keys| !keys.is_empty()) {
                keys.sort_unstable();
                entries.retain(|entry| keys.binary_search(&entry.name).is_ok());
            } else if context.client_id() != CTL_CLIENT_ID {
                // MirrorMaker copies inherited values too, and Kafka would reject these keys.
                let own = match resource.resource_type {
                    config_entries::TOPIC => Source::Topic,
                    _ => Source::Cluster,
                };
                entries.retain(|entry| {
                    entry.config_source == own.number() || !ZONE_KEYS.contains(&entry.name.as_str())
                });
            }

            result.with_error_message(None).with_configs(entries)
        }
        Err((error, message)) => result
            .with_error_code(error.number())
            .with_error_message(Some(error_text(&message))),
    }
}

fn describe(
    context: &RequestContext,
    access: &Access<'_>,
    resource: &DescribeConfigsResource,
    detail: Detail,
) -> Described {
    let broker = context.broker();
    let name = &resource.resource_name;
    config_entries::authorize(access, resource.resource_type, name)?;
    match Resource::from_number(resource.resource_type) {
        Some(Resource::Topic) => match broker.topic(name) {
            Some(topic) => Ok(config_entries::of_topic(&topic, broker, detail)),
            None => Err((
                ErrorCode::UnknownTopicOrPartition,
                format!("there is no topic {name:?}"),
            )),
        },
        Some(Resource::Node) if name.is_empty() => Ok(config_entries::of_cluster(broker, detail)),
        Some(Resource::Node) => {
            config_entries::check_own_node(broker, name)?;
            Ok(config_entries::of_node(context, detail))
        }
        Some(Resource::Loggers) => {
            config_entries::check_own_node(broker, name)?;
            Ok(config_entries::of_loggers(context, detail))
        }
        Some(Resource::Group) => {
            config_entries::check_group_id(name)?;
            Ok(config_entries::of_group(name, broker, detail))
        }
        None => {
            let message = format!(
                "resources of type {} have no configs",
                resource.resource_type
            );
            Err((ErrorCode::InvalidRequest, message))
        }
    }
}
