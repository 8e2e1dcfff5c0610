//! DescribeCluster: the brokers and the controller.

use std::sync::Arc;

use chronik_core::catalog::Node;
use chronik_core::ids::GroupUid;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

use super::convert::{CLUSTER_OPERATIONS, OPERATIONS_OMITTED, broker_id, text};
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
        .with_cluster_id(text(&view.catalog.cluster_id))
        .with_cluster_authorized_operations(OPERATIONS_OMITTED);
    if request.endpoint_type != BROKERS {
        let error = match request.endpoint_type {
            CONTROLLERS => ErrorCode::MismatchedEndpointType,
            _ => ErrorCode::UnsupportedEndpointType,
        };
        return response
            .with_error_code(error.number())
            .with_error_message(Some(text("only the broker endpoint type is supported")));
    }
    let controller = view
        .reachable_leader(GroupUid::META)
        .node
        .unwrap_or(context.broker().settings().node);
    let operations = match request.include_cluster_authorized_operations {
        true => CLUSTER_OPERATIONS,
        false => OPERATIONS_OMITTED,
    };
    response
        .with_controller_id(broker_id(controller))
        .with_brokers(view.advertised_nodes().map(broker).collect())
        .with_cluster_authorized_operations(operations)
}

fn broker(node: &Arc<Node>) -> DescribeClusterBroker {
    DescribeClusterBroker::default()
        .with_broker_id(broker_id(node.id))
        .with_host(text(&node.kafka_host))
        .with_port(node.kafka_port.into())
        .with_rack(node.rack.as_deref().map(text))
}
