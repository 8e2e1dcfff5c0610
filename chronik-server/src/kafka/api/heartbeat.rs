//! Heartbeat: keeps a member's session alive and tells it whether to rejoin.

use chronik_core::consumer_group::message::HeartbeatRequest as GroupHeartbeat;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

use super::convert::member;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let error = serve(context, request).await;
    // This is how every member learns of a rebalance.
    if error != ErrorCode::RebalanceInProgress {
        context.meter().count_error(error.number());
    }
    HeartbeatResponse::default().with_error_code(error.number())
}

async fn serve(context: &RequestContext, request: HeartbeatRequest) -> ErrorCode {
    if let Err(denied) = Access::of(context).check(authorization::group(&request.group_id)) {
        return ErrorCode::from(denied);
    }

    let heartbeat = GroupHeartbeat {
        group: request.group_id.to_string(),
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id,
    };
    let error = context.coordinator().heartbeat(heartbeat).await.err();
    error.map_or(ErrorCode::None, ErrorCode::from)
}
