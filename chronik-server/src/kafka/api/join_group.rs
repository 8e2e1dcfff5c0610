//! JoinGroup: adds a member and responds when the join phase of the rebalance completes.

use bytes::Bytes;
use chronik_core::consumer_group::message::{
    FirstJoin, JoinError, JoinRequest, Joined, JoinedMember, Protocol, StableLeader,
};
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::convert::text;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// From this version on a client rejoins with the member id it is given (KIP-394).
const MEMBER_ID_REQUIRED_FROM: i16 = 4;
/// From this version on the protocol may be null in the response.
const NULL_PROTOCOL_FROM: i16 = 7;
/// From this version on the group leader can be told to skip the assignment (KIP-814).
const SKIP_FROM: i16 = 9;
const NO_GENERATION: i32 = -1;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let version = context.version();
    if let Err(denied) = Access::of(context).check(authorization::group(&request.group_id)) {
        return rejected(context, denied.into(), "");
    }

    match context
        .coordinator()
        .join(join_request(context, request))
        .await
    {
        Ok(joined) => accepted(version, joined),
        Err(JoinError { error, member_id }) => rejected(context, error.into(), &member_id),
    }
}

fn rejected(context: &RequestContext, error: ErrorCode, member_id: &str) -> JoinGroupResponse {
    // Every first join gets MEMBER_ID_REQUIRED.
    if error != ErrorCode::MemberIdRequired {
        context.meter().count_error(error.number());
    }

    let version = context.version();
    JoinGroupResponse::default()
        .with_error_code(error.number())
        .with_generation_id(NO_GENERATION)
        .with_protocol_name(nullable(version, None))
        .with_protocol_type(None)
        .with_member_id(text(member_id))
}

fn join_request(context: &RequestContext, request: JoinGroupRequest) -> JoinRequest {
    let version = context.version();
    let protocol =
        |protocol: kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol| {
            Protocol {
                name: protocol.name.to_string(),
                // A slice would keep the whole request in memory, and the member is charged only for this part.
                metadata: Bytes::copy_from_slice(&protocol.metadata),
            }
        };

    JoinRequest {
        group: request.group_id.to_string(),
        tenant: context.tenant(),
        member_id: request.member_id.to_string(),
        instance_id: request.group_instance_id.map(|id| id.to_string()),
        client_id: context.client_id().to_owned(),
        client_host: format!("/{}", context.client().address.ip()),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type.to_string(),
        protocols: request.protocols.into_iter().map(protocol).collect(),
        first_join: if version >= MEMBER_ID_REQUIRED_FROM {
            FirstJoin::RequireMemberId
        } else {
            FirstJoin::Admit
        },
        stable_leader: if version >= SKIP_FROM {
            StableLeader::SkipsAssignment
        } else {
            StableLeader::NotAnnounced
        },
        fresh_id: Uuid::new_v4().as_u128(),
    }
}

fn accepted(version: i16, joined: Joined) -> JoinGroupResponse {
    let member = |member: JoinedMember| {
        JoinGroupResponseMember::default()
            .with_member_id(text(&member.member_id))
            .with_group_instance_id(member.instance_id.as_deref().map(text))
            .with_metadata(member.metadata)
    };
    JoinGroupResponse::default()
        .with_generation_id(joined.generation)
        .with_protocol_type(joined.protocol_type.as_deref().map(text))
        .with_protocol_name(nullable(version, joined.protocol_name.as_deref().map(text)))
        .with_leader(text(&joined.leader))
        .with_skip_assignment(joined.skip_assignment)
        .with_member_id(text(&joined.member_id))
        .with_members(joined.members.into_iter().map(member).collect())
}

fn nullable(version: i16, name: Option<StrBytes>) -> Option<StrBytes> {
    if version >= NULL_PROTOCOL_FROM {
        name
    } else {
        Some(name.unwrap_or_default())
    }
}
