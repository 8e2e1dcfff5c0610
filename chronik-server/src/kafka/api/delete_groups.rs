//! DeleteGroups: deletes empty groups and their committed offsets.

use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};

use super::changes;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let access = Access::of(context);
    let mut results = Vec::with_capacity(request.groups_names.len());
    for GroupId(id) in request.groups_names {
        let code = match access.check(authorization::group(&id)) {
            Ok(()) => delete(context, &id).await,
            Err(denied) => denied.into(),
        };
        results.push(
            DeletableGroupResult::default()
                .with_group_id(GroupId(id))
                .with_error_code(code.number()),
        );
    }

    DeleteGroupsResponse::default().with_results(results)
}

async fn delete(context: &RequestContext, id: &str) -> ErrorCode {
    let event = changes::event(context, format_args!("group:{id}"));
    let delete = async {
        let deleted = context.coordinator().delete_group(id.to_owned()).await;
        deleted.map_err(|error| (ErrorCode::from(error), String::new()))
    };
    changes::error_of(&changes::run(context, event, delete).await)
}
