//! Reads the members and the committed offsets of many groups, in batches and from all coordinators at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_admin::Code;
use chronik_admin::lag::{CONSUMER, NO_OFFSET, SHARE};
use chronik_admin::v1::{Group, GroupMember, GroupOffset, GroupSummary};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, DescribeGroupsRequest, DescribeGroupsResponse, GroupId,
    OffsetFetchRequest, OffsetFetchResponse, describe_groups_response,
};

use super::protocols;
use super::requests::{DEAD, TopicOffsets, offset_fetch_request, parse_commits};
use crate::exit::Failure;
use crate::kafka::{Kafka, Versioned, check, text};

const GROUPS_PER_REQUEST: usize = 100;
/// The name of the protocol of DescribeGroups. Each later protocol has the name of its protocol type.
const CLASSIC: &str = "classic";

/// A result for each group, by its name.
pub(super) type ByGroup<T> = BTreeMap<String, Result<T, Failure>>;

/// Groups that have the same coordinator.
pub(super) struct Batch {
    node: i32,
    ids: Vec<GroupId>,
}

/// Returns the groups in the same order, without the bounds of their logs. One that does not exist is `Dead`.
pub(super) async fn describe_groups(
    kafka: &mut Kafka,
    listings: &[GroupSummary],
) -> Vec<Result<Group, Failure>> {
    let batches = split_into_batches(listings.iter());
    let mut described = describe_classic(kafka, &batches).await;

    // DescribeGroups reports the groups of all later protocols as dead.
    let batches = select(listings, &described, is_dead);
    described.extend(Box::pin(protocols::describe_consumer_groups(kafka, &batches)).await);
    let batches = select(listings, &described, is_dead);
    described.extend(Box::pin(protocols::describe_streams_groups(kafka, &batches)).await);
    let batches = select(listings, &described, is_dead);
    described.extend(Box::pin(protocols::describe_share_groups(kafka, &batches)).await);

    let batches = select(listings, &described, |group| group.group_protocol != SHARE);
    let mut offsets = Box::pin(fetch_commits(kafka, &batches)).await;
    let batches = select(listings, &described, |group| group.group_protocol == SHARE);
    offsets.extend(Box::pin(protocols::fetch_share_offsets(kafka, &batches)).await);

    listings
        .iter()
        .map(|listing| -> Result<Group, Failure> {
            let mut group = take_result(&mut described, &listing.group)?;
            group.coordinator = listing.coordinator;

            // A group of a familiar protocol is dead if it has been deleted since it was listed.
            let protocol = listing.group_protocol.as_str();
            if is_dead(&group) && !matches!(protocol, "" | CLASSIC | CONSUMER) {
                let message = format!("cannot describe {protocol} group {}", group.group);
                return Err(Failure::new(Code::Internal, message));
            }

            group
                .offsets
                .extend(take_result(&mut offsets, &listing.group)?);
            merge_offsets(&mut group.offsets);
            Ok(group)
        })
        .collect()
}

fn is_dead(group: &Group) -> bool {
    group.state == DEAD
}

/// Returns the groups that have been described and meet a condition.
fn select(
    listings: &[GroupSummary],
    described: &ByGroup<Group>,
    condition: fn(&Group) -> bool,
) -> Vec<Batch> {
    let selected = listings.iter().filter(
        |listing| matches!(described.get(&listing.group), Some(Ok(group)) if condition(group)),
    );
    split_into_batches(selected)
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

/// Sends a request for each batch, and collects the results that `parse` finds in the responses. It leaves out the groups
/// of a broker that does not offer the request.
pub(super) async fn send_batches<R: Versioned, T>(
    kafka: &mut Kafka,
    batches: &[Batch],
    build: impl Fn(Vec<GroupId>) -> R,
    parse: impl Fn(R::Response, &mut ByGroup<T>),
) -> ByGroup<T> {
    let mut requests = Vec::new();
    for batch in batches {
        requests.push((batch.node, build(batch.ids.clone())));
    }
    let responses = kafka.send_each(requests).await;

    let mut results = ByGroup::new();
    for (batch, (_, response)) in batches.iter().zip(responses) {
        match response {
            Ok(response) => parse(response, &mut results),
            Err(failure) if failure.is_not_offered() => {}
            Err(failure) => {
                for id in &batch.ids {
                    results.insert(id.to_string(), Err(failure.clone()));
                }
            }
        }
    }
    results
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
    send_batches(
        kafka,
        batches,
        |ids| DescribeGroupsRequest::default().with_groups(ids),
        |response: DescribeGroupsResponse, results: &mut ByGroup<Group>| {
            for group in &response.groups {
                results.insert(group.group_id.to_string(), parse_classic(group));
            }
        },
    )
    .await
}

fn parse_classic(described: &describe_groups_response::DescribedGroup) -> Result<Group, Failure> {
    let mut group = Group {
        group: described.group_id.to_string(),
        state: described.group_state.to_string(),
        protocol_type: described.protocol_type.to_string(),
        protocol: described.protocol_data.to_string(),
        group_protocol: CLASSIC.to_owned(),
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

async fn fetch_commits(kafka: &mut Kafka, batches: &[Batch]) -> ByGroup<Vec<GroupOffset>> {
    let mut commits = send_batches(
        kafka,
        batches,
        |ids| {
            let groups = ids.into_iter().map(|id| {
                OffsetFetchRequestGroup::default()
                    .with_group_id(id)
                    .with_topics(None)
            });
            OffsetFetchRequest::default().with_groups(groups.collect())
        },
        |response: OffsetFetchResponse, results: &mut ByGroup<TopicOffsets>| {
            for group in &response.groups {
                results.insert(group.group_id.to_string(), parse_batched_commits(group));
            }
        },
    )
    .await;

    // Kafka 2.8 has no request for several groups, so they are fetched one by one there.
    let mut names = Vec::new();
    let mut singles = Vec::new();
    for batch in batches {
        for id in &batch.ids {
            if !commits.contains_key(id.as_str()) {
                names.push(id.to_string());
                singles.push((batch.node, offset_fetch_request(id.as_str())));
            }
        }
    }
    let responses = kafka.send_each(singles).await;
    for (name, (_, response)) in names.into_iter().zip(responses) {
        let single = response.and_then(|response| parse_commits(&name, &response));
        commits.insert(name, single.map(|single| single.offsets));
    }

    commits
        .into_iter()
        .map(|(name, topics)| (name, topics.map(list_commits)))
        .collect()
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
pub(super) fn add_assigned(
    group: &mut Group,
    topic: &str,
    partitions: &[i32],
    member: Option<u32>,
) {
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

fn list_commits(commits: TopicOffsets) -> Vec<GroupOffset> {
    let mut list = Vec::new();
    for (topic, offsets) in commits {
        for (partition, committed) in offsets {
            list.push(GroupOffset {
                topic: topic.clone(),
                partition: partition.cast_unsigned(),
                committed,
                ..GroupOffset::default()
            });
        }
    }
    list
}

/// Sorts the commits and the assignments, and merges those of the same partition.
fn merge_offsets(offsets: &mut Vec<GroupOffset>) {
    offsets.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    offsets.dedup_by(|next, kept| {
        if next.topic != kept.topic || next.partition != kept.partition {
            return false;
        }

        kept.committed = kept.committed.max(next.committed);
        kept.share_lag = kept.share_lag.or(next.share_lag);
        if kept.member.is_none() {
            kept.member = next.member;
        } else if next.member != kept.member {
            kept.other_members.extend(next.member);
        }
        true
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
        add_assigned(&mut group, "orders", &[0], Some(4));
        let commits = BTreeMap::from([(0, 70), (2, 5)]);
        group.offsets.extend(list_commits(TopicOffsets::from([(
            "orders".to_owned(),
            commits,
        )])));
        merge_offsets(&mut group.offsets);
        assert_eq!(group.offsets[0].other_members, [4]);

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
