//! Reads the members and the committed offsets of many groups, in batches and from all coordinators at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_admin::Code;
use chronik_admin::lag::NO_OFFSET;
use chronik_admin::v1::{Group, GroupMember, GroupOffset, GroupSummary};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerProtocolAssignment, DescribeGroupsRequest, GroupId,
    OffsetFetchRequest, consumer_group_describe_response, describe_groups_response,
};

use super::requests::{DEAD, TopicOffsets, offset_fetch_request, parse_commits};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, text};

const GROUPS_PER_REQUEST: usize = 100;
/// The protocol type of groups whose members are assigned partitions, and the name of the protocol of KIP-848.
const CONSUMER: &str = "consumer";

/// A result for each group, by its name.
type ByGroup<T> = BTreeMap<String, Result<T, Failure>>;

/// Groups that have the same coordinator.
struct Batch {
    node: i32,
    ids: Vec<GroupId>,
}

/// Returns the groups in the same order, without the bounds of their logs. One that does not exist is `Dead`.
pub(super) async fn describe_groups(
    kafka: &mut Kafka,
    listings: &[GroupSummary],
) -> Vec<Result<Group, Failure>> {
    let mut described = describe_classic(kafka, &split_into_batches(listings.iter())).await;

    // DescribeGroups reports a group with the consumer protocol as dead.
    if kafka.offers(&ConsumerGroupDescribeRequest::default()) {
        let dead = listings
            .iter()
            .filter(|listing| matches!(described.get(&listing.group), Some(Ok(group)) if group.state == DEAD));
        let batches = split_into_batches(dead);
        described.extend(describe_consumer_protocol(kafka, &batches).await);
    }

    let readable = listings
        .iter()
        .filter(|listing| matches!(described.get(&listing.group), Some(Ok(_))));
    let batches = split_into_batches(readable);
    let mut commits = fetch_commits(kafka, &batches).await;

    listings
        .iter()
        .map(|listing| -> Result<Group, Failure> {
            let mut group = take_result(&mut described, &listing.group)?;
            group.coordinator = listing.coordinator;

            // We do not read the members of these. A streams group is judged by its commits, and a share group has none.
            if matches!(listing.protocol_type.as_str(), "share" | "streams") {
                group.state.clone_from(&listing.state);
                group.protocol_type.clone_from(&listing.protocol_type);
            }
            add_commits(&mut group, take_result(&mut commits, &listing.group)?);
            Ok(group)
        })
        .collect()
}

fn split_into_batches<'a>(listings: impl Iterator<Item = &'a GroupSummary>) -> Vec<Batch> {
    let mut by_node: BTreeMap<i32, Vec<GroupId>> = BTreeMap::new();
    for listing in listings {
        by_node
            .entry(listing.coordinator as i32)
            .or_default()
            .push(GroupId(text(&listing.group)));
    }

    let mut batches = Vec::new();
    for (node, ids) in by_node {
        batches.extend(ids.chunks(GROUPS_PER_REQUEST).map(|ids| Batch {
            node,
            ids: ids.to_vec(),
        }));
    }
    batches
}

impl Batch {
    fn fail<T>(&self, results: &mut ByGroup<T>, failure: &Failure) {
        for id in &self.ids {
            results.insert(id.to_string(), Err(failure.clone()));
        }
    }
}

fn take_result<T>(results: &mut ByGroup<T>, group: &str) -> Result<T, Failure> {
    results.remove(group).unwrap_or_else(|| {
        Err(Failure::new(
            Code::Internal,
            format!("the coordinator's response lacks group {group}"),
        ))
    })
}

async fn describe_classic(kafka: &mut Kafka, batches: &[Batch]) -> ByGroup<Group> {
    let mut requests = Vec::new();
    for batch in batches {
        requests.push((
            batch.node,
            DescribeGroupsRequest::default().with_groups(batch.ids.clone()),
        ));
    }
    let responses = kafka.send_each(requests).await;

    let mut results = ByGroup::new();
    for (batch, (_, response)) in batches.iter().zip(responses) {
        match response {
            Ok(response) => {
                for group in &response.groups {
                    results.insert(group.group_id.to_string(), parse_classic(group));
                }
            }
            Err(failure) => batch.fail(&mut results, &failure),
        }
    }
    results
}

fn parse_classic(described: &describe_groups_response::DescribedGroup) -> Result<Group, Failure> {
    let mut group = Group {
        group: described.group_id.to_string(),
        state: described.group_state.to_string(),
        protocol_type: described.protocol_type.to_string(),
        protocol: described.protocol_data.to_string(),
        group_protocol: "classic".to_owned(),
        ..Group::default()
    };
    check(
        described.error_code,
        &format!("group {}", group.group),
        None,
    )?;

    for (index, member) in described.members.iter().enumerate() {
        group.members.push(GroupMember {
            member_id: member.member_id.to_string(),
            instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
        });

        if group.protocol_type == CONSUMER
            && let Some(assignment) = parse_assignment(&member.member_assignment)
        {
            for topic in &assignment.assigned_partitions {
                add_assigned(
                    &mut group,
                    topic.topic.as_str(),
                    &topic.partitions,
                    Some(index as u32),
                );
            }
        }
    }
    Ok(group)
}

/// Another client wrote these bytes. They start with a version, and all versions so far have the same fields.
fn parse_assignment(bytes: &Bytes) -> Option<ConsumerProtocolAssignment> {
    let after_version = bytes.slice(bytes.len().min(size_of::<i16>())..);
    chronik_client::decode(after_version, 0).ok()
}

/// Leaves out the groups that do not have the consumer protocol.
async fn describe_consumer_protocol(kafka: &mut Kafka, batches: &[Batch]) -> ByGroup<Group> {
    let mut requests = Vec::new();
    for batch in batches {
        requests.push((
            batch.node,
            ConsumerGroupDescribeRequest::default().with_group_ids(batch.ids.clone()),
        ));
    }
    let responses = kafka.send_each(requests).await;

    let absent = [
        ResponseError::GroupIdNotFound.code(),
        ResponseError::UnsupportedVersion.code(),
    ];
    let mut results = ByGroup::new();
    for (batch, (_, response)) in batches.iter().zip(responses) {
        match response {
            Ok(response) => {
                for group in response
                    .groups
                    .iter()
                    .filter(|group| !absent.contains(&group.error_code))
                {
                    results.insert(group.group_id.to_string(), parse_consumer_protocol(group));
                }
            }
            Err(failure) if failure.is_not_offered() => {}
            Err(failure) => batch.fail(&mut results, &failure),
        }
    }
    results
}

fn parse_consumer_protocol(
    described: &consumer_group_describe_response::DescribedGroup,
) -> Result<Group, Failure> {
    let mut group = Group {
        group: described.group_id.to_string(),
        state: described.group_state.to_string(),
        protocol_type: CONSUMER.to_owned(),
        protocol: described.assignor_name.to_string(),
        group_protocol: CONSUMER.to_owned(),
        epoch: Some(described.group_epoch),
        ..Group::default()
    };
    check(
        described.error_code,
        &format!("group {}", group.group),
        None,
    )?;

    for (index, member) in described.members.iter().enumerate() {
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
                Some(index as u32),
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
    Ok(group)
}

/// Kafka 2.8 has no request for several groups, so they are fetched one by one there.
async fn fetch_commits(kafka: &mut Kafka, batches: &[Batch]) -> ByGroup<TopicOffsets> {
    let mut requests = Vec::new();
    for batch in batches {
        let groups = batch.ids.iter().map(|id| {
            OffsetFetchRequestGroup::default()
                .with_group_id(id.clone())
                .with_topics(None)
        });
        requests.push((
            batch.node,
            OffsetFetchRequest::default().with_groups(groups.collect()),
        ));
    }
    let responses = kafka.send_each(requests).await;

    let mut results = ByGroup::new();
    let mut singles = Vec::new();
    for (batch, (node, response)) in batches.iter().zip(responses) {
        match response {
            Ok(response) => {
                for group in &response.groups {
                    results.insert(group.group_id.to_string(), parse_batched_commits(group));
                }
            }
            Err(failure) if failure.is_not_offered() => {
                singles.extend(
                    batch
                        .ids
                        .iter()
                        .map(|id| (node, offset_fetch_request(id.as_str()))),
                );
            }
            Err(failure) => batch.fail(&mut results, &failure),
        }
    }

    let names: Vec<String> = singles
        .iter()
        .map(|(_, request)| request.group_id.to_string())
        .collect();
    let responses = kafka.send_each(singles).await;
    for (name, (_, response)) in names.into_iter().zip(responses) {
        let commits = response.and_then(|response| parse_commits(&name, &response));
        results.insert(name, commits);
    }
    results
}

fn parse_batched_commits(group: &OffsetFetchResponseGroup) -> Result<TopicOffsets, Failure> {
    check(
        group.error_code,
        &format!("offsets of {}", group.group_id.as_str()),
        None,
    )?;

    let mut topics = TopicOffsets::new();
    for topic in &group.topics {
        let offsets = topics.entry(topic.name.to_string()).or_default();
        for partition in &topic.partitions {
            if partition.error_code == 0 && partition.committed_offset >= 0 {
                offsets.insert(partition.partition_index, partition.committed_offset);
            }
        }
    }
    Ok(topics)
}

/// An assigned partition counts even without a commit, because a consumer may hang before its first one.
fn add_assigned(group: &mut Group, topic: &str, partitions: &[i32], member: Option<u32>) {
    // No topic has a longer name. A made-up one must not be copied for each of its partitions.
    const MAX_TOPIC_NAME_BYTES: usize = 249;
    if topic.len() > MAX_TOPIC_NAME_BYTES {
        return;
    }

    for partition in partitions {
        group.offsets.push(GroupOffset {
            topic: topic.to_owned(),
            partition: partition.cast_unsigned(),
            committed: NO_OFFSET,
            member,
            ..GroupOffset::default()
        });
    }
}

/// Merges the commits with the assigned partitions into one sorted list.
fn add_commits(group: &mut Group, commits: TopicOffsets) {
    for (topic, offsets) in commits {
        for (partition, committed) in offsets {
            group.offsets.push(GroupOffset {
                topic: topic.clone(),
                partition: partition.cast_unsigned(),
                committed,
                ..GroupOffset::default()
            });
        }
    }

    group
        .offsets
        .sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    group.offsets.dedup_by(|next, kept| {
        let is_same = next.topic == kept.topic && next.partition == kept.partition;
        if is_same {
            kept.committed = kept.committed.max(next.committed);
            kept.member = kept.member.or(next.member);
        }
        is_same
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_counts_if_it_is_assigned_or_has_a_commit() {
        let mut group = Group::default();
        add_assigned(&mut group, "orders", &[1, 0], None);
        add_assigned(&mut group, "orders", &[0], Some(3));
        add_commits(
            &mut group,
            TopicOffsets::from([("orders".to_owned(), BTreeMap::from([(0, 70), (2, 5)]))]),
        );

        let rows: Vec<_> = group
            .offsets
            .iter()
            .map(|offset| (offset.committed, offset.member))
            .collect();
        assert_eq!(rows, [(70, Some(3)), (NO_OFFSET, None), (5, None)]);
    }

    #[test]
    fn an_assignment_that_declares_billions_of_topics_is_ignored() {
        assert!(parse_assignment(&Bytes::from_static(b"\0\0\x7f\xff\xff\xff")).is_none());
    }
}
