//! ConsumerGroupDescribe: epochs, members and assignments of groups with the consumer protocol.

use chronik_core::consumer_group::message::{AssignedTopic, MemberDescription};
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, GroupId,
};

use super::convert::{deduplicate, error_text, text, topic_name, uuid};
use crate::coordinator::CoordinatorHandle;
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let access = Access::of(context);
    let requested = deduplicate(request.group_ids, Clone::clone);
    let coordinator = context
        .coordinator()
        .for_reading(requested.iter().map(|id| id.as_str()));
    let mut groups = Vec::with_capacity(requested.len());
    for GroupId(id) in requested {
        let found = describe(&coordinator, &access, &id).await;
        let with_operations = request.include_authorized_operations && found.is_ok();
        let operations = access.operations_if(with_operations, authorization::group(&id));
        let described = found.unwrap_or_else(|(error, message)| {
            DescribedGroup::default()
                .with_error_code(error.number())
                .with_error_message(Some(error_text(&message)))
        });
        let described = described.with_authorized_operations(operations);
        groups.push(described.with_group_id(GroupId(id)));
    }

    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

async fn describe(
    coordinator: &CoordinatorHandle,
    access: &Access<'_>,
    id: &str,
) -> Result<DescribedGroup, Rejection> {
    access.check(authorization::group(id))?;
    let found = coordinator.describe(id.to_owned()).await;
    let found = found.map_err(|error| (ErrorCode::from(error), error.to_string()))?;
    // For a classic group too: admin clients then try DescribeGroups.
    let Some((epochs, group)) = found.and_then(|group| Some((group.epochs?, group))) else {
        let message = format!("there is no group {id} with the consumer protocol");
        return Err((ErrorCode::GroupIdNotFound, message));
    };

    for details in group
        .members
        .iter()
        .filter_map(|member| member.details.as_ref())
    {
        for topic in details.assigned.iter().chain(&details.target) {
            access.check(authorization::topic(&topic.name))?;
        }
    }

    Ok(DescribedGroup::default()
        .with_group_state(text(group.state.name()))
        .with_group_epoch(epochs.group)
        .with_assignment_epoch(epochs.assignment)
        .with_assignor_name(text(&group.protocol_name))
        .with_members(group.members.into_iter().map(described_member).collect()))
}

fn described_member(member: MemberDescription) -> Member {
    let details = member.details.unwrap_or_default();
    Member::default()
        .with_member_id(text(&member.member.member_id))
        .with_instance_id(member.member.instance_id.as_deref().map(text))
        .with_rack_id(details.rack_id.as_deref().map(text))
        .with_member_epoch(details.epoch)
        .with_client_id(text(&member.client_id))
        .with_client_host(text(&member.client_host))
        .with_subscribed_topic_names(
            details
                .topics
                .iter()
                .map(|topic| topic_name(topic))
                .collect(),
        )
        .with_subscribed_topic_regex(details.pattern.as_deref().map(text))
        .with_assignment(assignment(details.assigned))
        .with_target_assignment(assignment(details.target))
        .with_member_type(i8::from(!details.is_classic))
}

fn assignment(topics: Vec<AssignedTopic>) -> Assignment {
    let topics = topics.into_iter().map(|topic| {
        TopicPartitions::default()
            .with_topic_id(uuid(topic.id))
            .with_topic_name(topic_name(&topic.name))
            .with_partitions(topic.partitions)
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
