//! DescribeGroups: state and members of classic groups.

use chronik_core::consumer_group::message::{
    GroupDescription, GroupKind, GroupState, MemberDescription,
};
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};

use super::convert::{deduplicate, error_text, text};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

/// From this version on an unknown group is an error; earlier versions report it as Dead.
const NOT_FOUND_FROM: i16 = 6;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let access = Access::of(context);
    let requested = deduplicate(request.groups, Clone::clone);
    let coordinator = context
        .coordinator()
        .for_reading(requested.iter().map(|id| id.as_str()));
    let mut groups = Vec::with_capacity(requested.len());
    for GroupId(id) in requested {
        let resource = authorization::group(&id);
        let found = match access.check(resource) {
            Ok(()) => coordinator
                .describe(id.to_string())
                .await
                .map_err(ErrorCode::from),
            Err(denied) => Err(denied.into()),
        };

        let mut described = match found {
            Ok(Some(group)) if group.kind() == GroupKind::Classic => described(group),
            // Admin clients then try ConsumerGroupDescribe.
            Ok(_) => unknown(context.version(), &id),
            Err(error) => DescribedGroup::default().with_error_code(error.number()),
        };
        let with_operations = request.include_authorized_operations && described.error_code == 0;
        described.authorized_operations = access.operations_if(with_operations, resource);
        groups.push(described.with_group_id(GroupId(id)));
    }

    DescribeGroupsResponse::default().with_groups(groups)
}

fn unknown(version: i16, id: &str) -> DescribedGroup {
    let dead = DescribedGroup::default().with_group_state(text(GroupState::Dead.name()));
    if version < NOT_FOUND_FROM {
        return dead;
    }
    dead.with_error_code(ErrorCode::GroupIdNotFound.number())
        .with_error_message(Some(error_text(&format!("there is no classic group {id}"))))
}

fn described(group: GroupDescription) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_state(text(group.state.name()))
        .with_protocol_type(text(&group.protocol_type))
        .with_protocol_data(text(&group.protocol_name))
        .with_members(group.members.into_iter().map(described_member).collect())
}

fn described_member(member: MemberDescription) -> DescribedGroupMember {
    DescribedGroupMember::default()
        .with_member_id(text(&member.member.member_id))
        .with_group_instance_id(member.member.instance_id.as_deref().map(text))
        .with_client_id(text(&member.client_id))
        .with_client_host(text(&member.client_host))
        .with_member_metadata(member.metadata)
        .with_member_assignment(member.assignment)
}
