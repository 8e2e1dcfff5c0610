//! Describes the groups of the protocols that came after the classic one: consumer (KIP-848), streams (KIP-1071) and share
//! (KIP-932). Each function leaves out the groups that have another protocol.

use chronik_admin::Code;
use chronik_admin::lag::{CONSUMER, NO_OFFSET, SHARE, STREAMS};
use chronik_admin::v1::{Group, GroupMember, GroupOffset};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup;
use kafka_protocol::messages::streams_group_describe_response::{Subtopology, TaskIds};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    StreamsGroupDescribeRequest, StreamsGroupDescribeResponse, consumer_group_describe_response,
    share_group_describe_response, streams_group_describe_response,
};

use super::describe::{Batch, ByGroup, add_assigned, send_batches};
use crate::exit::Failure;
use crate::kafka::{Kafka, check};

pub(super) async fn describe_consumer_groups(
    kafka: &mut Kafka,
    batches: &[Batch],
) -> ByGroup<Group> {
    send_batches(
        kafka,
        batches,
        |ids| ConsumerGroupDescribeRequest::default().with_group_ids(ids),
        |response: ConsumerGroupDescribeResponse, results: &mut ByGroup<Group>| {
            for described in &response.groups {
                add_result(
                    results,
                    described.error_code,
                    CONSUMER,
                    parse_consumer_group(described),
                );
            }
        },
    )
    .await
}

pub(super) async fn describe_streams_groups(
    kafka: &mut Kafka,
    batches: &[Batch],
) -> ByGroup<Group> {
    send_batches(
        kafka,
        batches,
        |ids| StreamsGroupDescribeRequest::default().with_group_ids(ids),
        |response: StreamsGroupDescribeResponse, results: &mut ByGroup<Group>| {
            for described in &response.groups {
                add_result(
                    results,
                    described.error_code,
                    STREAMS,
                    parse_streams_group(described),
                );
            }
        },
    )
    .await
}

pub(super) async fn describe_share_groups(kafka: &mut Kafka, batches: &[Batch]) -> ByGroup<Group> {
    send_batches(
        kafka,
        batches,
        |ids| ShareGroupDescribeRequest::default().with_group_ids(ids),
        |response: ShareGroupDescribeResponse, results: &mut ByGroup<Group>| {
            for described in &response.groups {
                add_result(
                    results,
                    described.error_code,
                    SHARE,
                    parse_share_group(described),
                );
            }
        },
    )
    .await
}

/// A share group has no commits. Its start offset, below which every record is acknowledged, takes their place.
pub(super) async fn fetch_share_offsets(
    kafka: &mut Kafka,
    batches: &[Batch],
) -> ByGroup<Vec<GroupOffset>> {
    send_batches(
        kafka,
        batches,
        |ids| {
            let groups = ids.into_iter().map(|id| {
                DescribeShareGroupOffsetsRequestGroup::default()
                    .with_group_id(id)
                    .with_topics(None)
            });
            DescribeShareGroupOffsetsRequest::default().with_groups(groups.collect())
        },
        |response: DescribeShareGroupOffsetsResponse, results: &mut ByGroup<Vec<GroupOffset>>| {
            for group in &response.groups {
                results.insert(group.group_id.to_string(), parse_share_offsets(group));
            }
        },
    )
    .await
}

fn add_result(results: &mut ByGroup<Group>, error_code: i16, protocol: &str, mut group: Group) {
    // A broker on which the protocol is switched off still offers its requests.
    let absent = [
        ResponseError::GroupIdNotFound.code(),
        ResponseError::UnsupportedVersion.code(),
    ];
    if absent.contains(&error_code) {
        return;
    }

    group.protocol_type = protocol.to_owned();
    group.group_protocol = protocol.to_owned();
    let name = group.group.clone();
    let checked = check(error_code, &format!("group {name}"), None);
    results.insert(name, checked.map(|()| group));
}

fn parse_consumer_group(described: &consumer_group_describe_response::DescribedGroup) -> Group {
    let mut group = Group {
        group: described.group_id.to_string(),
        state: described.group_state.to_string(),
        protocol: described.assignor_name.to_string(),
        epoch: Some(described.group_epoch),
        ..Group::default()
    };

    for (index, member) in (0..).zip(&described.members) {
        group.members.push(GroupMember {
            member_id: member.member_id.to_string(),
            instance_id: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
        });

        for topic in &member.assignment.topic_partitions {
            add_assigned(
                &mut group,
                topic.topic_name.as_str(),
                &topic.partitions,
                Some(index),
            );
        }
        // A partition that its previous owner has not released yet is assigned to no member, but it counts.
        for topic in &member.target_assignment.topic_partitions {
            add_assigned(
                &mut group,
                topic.topic_name.as_str(),
                &topic.partitions,
                None,
            );
        }
    }
    group
}

fn parse_streams_group(described: &streams_group_describe_response::DescribedGroup) -> Group {
    let mut group = Group {
        group: described.group_id.to_string(),
        state: described.group_state.to_string(),
        epoch: Some(described.group_epoch),
        ..Group::default()
    };
    let subtopologies = described
        .topology
        .as_ref()
        .and_then(|topology| topology.subtopologies.as_deref())
        .unwrap_or_default();

    for (index, member) in (0..).zip(&described.members) {
        group.members.push(GroupMember {
            member_id: member.member_id.to_string(),
            instance_id: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
        });
        add_tasks(
            &mut group,
            subtopologies,
            &member.assignment.active_tasks,
            Some(index),
        );
        add_tasks(
            &mut group,
            subtopologies,
            &member.target_assignment.active_tasks,
            None,
        );
    }
    group
}

/// A task reads the partition with its number in every source topic of its subtopology.
fn add_tasks(
    group: &mut Group,
    subtopologies: &[Subtopology],
    tasks: &[TaskIds],
    member: Option<u32>,
) {
    for task in tasks {
        let Some(subtopology) = subtopologies
            .iter()
            .find(|subtopology| subtopology.subtopology_id == task.subtopology_id)
        else {
            continue;
        };

        let repartition_topics = subtopology
            .repartition_source_topics
            .iter()
            .map(|topic| &topic.name);
        for topic in subtopology.source_topics.iter().chain(repartition_topics) {
            add_assigned(group, topic.as_str(), &task.partitions, member);
        }
    }
}

fn parse_share_group(described: &share_group_describe_response::DescribedGroup) -> Group {
    let mut group = Group {
        group: described.group_id.to_string(),
        state: described.group_state.to_string(),
        protocol: described.assignor_name.to_string(),
        epoch: Some(described.group_epoch),
        ..Group::default()
    };

    // The first member of a partition counts as its owner, which must not change with the order of the response.
    let mut members: Vec<&share_group_describe_response::Member> =
        described.members.iter().collect();
    members.sort_by(|a, b| a.member_id.as_str().cmp(b.member_id.as_str()));
    for (index, member) in (0..).zip(members) {
        group.members.push(GroupMember {
            member_id: member.member_id.to_string(),
            instance_id: None,
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
        });
        for topic in &member.assignment.topic_partitions {
            add_assigned(
                &mut group,
                topic.topic_name.as_str(),
                &topic.partitions,
                Some(index),
            );
        }
    }
    group
}

fn parse_share_offsets(
    group: &DescribeShareGroupOffsetsResponseGroup,
) -> Result<Vec<GroupOffset>, Failure> {
    let subject = format!("offsets of {}", group.group_id.as_str());
    check(group.error_code, &subject, None)?;

    let mut offsets = Vec::new();
    for topic in &group.topics {
        for partition in &topic.partitions {
            match check(partition.error_code, &subject, None) {
                // The topic has been deleted.
                Err(failure) if failure.error.code == Code::NotFound => continue,
                checked => checked?,
            }
            offsets.push(GroupOffset {
                topic: topic.topic_name.to_string(),
                partition: partition.partition_index.cast_unsigned(),
                committed: partition.start_offset.max(NO_OFFSET),
                share_lag: u64::try_from(partition.lag).ok(),
                ..GroupOffset::default()
            });
        }
    }
    Ok(offsets)
}
