//! ListGroups: the groups that this node coordinates.

use std::collections::HashSet;

use chronik_core::consumer_group::message::GroupListing;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{GroupId, ListGroupsRequest, ListGroupsResponse};
use kafka_protocol::protocol::StrBytes;

use super::convert::text;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let access = Access::of(context);
    let types = to_lowercase_set(&request.types_filter);
    let states = to_lowercase_set(&request.states_filter);
    match context.coordinator().list().await {
        Ok(groups) => {
            let wanted = groups
                .into_iter()
                .filter(|group| access.allows(authorization::group(&group.group)))
                .filter(|group| wants(&types, group.kind.name()))
                .filter(|group| wants(&states, group.state.name()));
            ListGroupsResponse::default().with_groups(wanted.map(listed).collect())
        }
        Err(error) => {
            ListGroupsResponse::default().with_error_code(ErrorCode::from(error).number())
        }
    }
}

fn to_lowercase_set(names: &[StrBytes]) -> HashSet<String> {
    names.iter().map(|name| name.to_ascii_lowercase()).collect()
}

/// An empty filter matches everything.
fn wants(filter: &HashSet<String>, value: &str) -> bool {
    filter.is_empty() || filter.contains(&value.to_ascii_lowercase())
}

fn listed(group: GroupListing) -> ListedGroup {
    ListedGroup::default()
        .with_group_id(GroupId(text(&group.group)))
        .with_protocol_type(text(&group.protocol_type))
        .with_group_state(text(group.state.name()))
        .with_group_type(text(group.kind.name()))
}
