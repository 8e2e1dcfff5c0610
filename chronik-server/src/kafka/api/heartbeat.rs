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
    if let Err(denied) = Access::of(context).check(authorization::group(&request.group_id)) {
        return HeartbeatResponse::default().with_error_code(ErrorCode::from(denied).number());
    }

    let heartbeat = GroupHeartbeat {
        group: request.group_id.to_string(),
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id,
    };
    let error = context.coordinator().heartbeat(heartbeat).await.err();
    HeartbeatResponse::default()
        .with_error_code(error.map_or(ErrorCode::None, ErrorCode::from).number())
}
