//! DescribeCluster: the brokers and the controller.

use chronik_core::catalog::Node;
use chronik_core::security::Resource;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

use super::convert::{broker_id, text};
use super::metadata::controller;
use crate::kafka::authorization::Access;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// The endpoint types that a client may request.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let view = context.broker().view();
    let response = DescribeClusterResponse::default()
        .with_error_message(None)
        .with_endpoint_type(request.endpoint_type)
        .with_cluster_id(text(&view.catalog.cluster_id));
    if request.endpoint_type != BROKERS {
        let error = match request.endpoint_type {
            CONTROLLERS => ErrorCode::MismatchedEndpointType,
            _ => ErrorCode::UnsupportedEndpointType,
        };
        return response
            .with_error_code(error.number())
            .with_error_message(Some(text("only the broker endpoint type is supported")));
    }

    let is_requested = request.include_cluster_authorized_operations;
    let operations = Access::of(context).operations_if(is_requested, Resource::CLUSTER);

    // A node that has been unreachable for too long to be advertised counts as fenced.
    let advertised = Vec::from_iter(view.advertised_nodes().map(|node| node.id));
    let brokers = view.catalog.nodes.values().filter_map(|node| {
        let is_fenced = !advertised.contains(&node.id);
        let is_listed = !is_fenced || request.include_fenced_brokers;
        if !is_listed {
            return None;
        }

        let broker = broker(context, node)?;
        Some(broker.with_is_fenced(is_fenced))
    });

    response
        .with_controller_id(controller(context, &view))
        .with_brokers(brokers.collect())
        .with_cluster_authorized_operations(operations)
}

fn broker(context: &RequestContext, node: &Node) -> Option<DescribeClusterBroker> {
    let (host, port) = context.address_of(node)?;
    let broker = DescribeClusterBroker::default()
        .with_broker_id(broker_id(node.id))
        .with_host(text(host))
        .with_port(port.into())
        .with_rack(node.rack.as_deref().map(text));
    Some(broker)
}
