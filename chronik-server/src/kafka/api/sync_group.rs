//! SyncGroup: the group leader submits the assignments, and each member receives its own.

use bytes::Bytes;
use chronik_core::consumer_group::message::SyncRequest;
use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};

use super::convert::{member, text};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// From this version on a client must send its protocol type and name.
const PROTOCOL_FROM: i16 = 5;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    let access = Access::of(context);
    let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    let result = if context.version() >= PROTOCOL_FROM && !names_protocol {
        Err(ErrorCode::InconsistentGroupProtocol)
    } else if let Err(denied) = access.check(authorization::group(&request.group_id)) {
        Err(denied.into())
    } else {
        drop(access);
        let synced = context.coordinator().sync(sync_request(request)).await;
        synced.map_err(ErrorCode::from)
    };

    match result {
        Ok(synced) => SyncGroupResponse::default()
            .with_protocol_type(synced.protocol_type.as_deref().map(text))
            .with_protocol_name(synced.protocol_name.as_deref().map(text))
            .with_assignment(synced.assignment),
        Err(error) => {
            context.meter().count_error(error.number());
            SyncGroupResponse::default().with_error_code(error.number())
        }
    }
}

fn sync_request(request: SyncGroupRequest) -> SyncRequest {
    SyncRequest {
        group: request.group_id.to_string(),
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id,
        protocol_type: request.protocol_type.map(|name| name.to_string()),
        protocol_name: request.protocol_name.map(|name| name.to_string()),
        assignments: request
            .assignments
            .into_iter()
            .map(|assignment| {
                // A slice would keep the whole request in memory, and the member is charged only for this part.
                let bytes = Bytes::copy_from_slice(&assignment.assignment);
                (assignment.member_id.to_string(), bytes)
            })
            .collect(),
    }
}
