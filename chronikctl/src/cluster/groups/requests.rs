//! Single requests about consumer groups in the Kafka protocol.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::v1::{Group, GroupSummary};
use chronik_client::requests::find_group_coordinator;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, GroupId, ListGroupsRequest, ListGroupsResponse, OffsetCommitRequest,
    OffsetFetchRequest, OffsetFetchResponse,
};

use super::describe::describe_groups;
use crate::cluster::kafka::lookup::Offsets;
use crate::exit::Failure;
use crate::kafka::{Kafka, check, rejection, text, topic_name};

/// The state of a group that its coordinator does not know.
pub(super) const DEAD: &str = "Dead";
/// The generation id of a commit made from outside the group.
const NO_GENERATION: i32 = -1;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Offsets, by topic and partition.
pub(crate) type TopicOffsets = BTreeMap<String, Offsets>;

/// The committed offsets of a group.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Commits {
    pub(crate) offsets: TopicOffsets,
    /// The text that a consumer has committed with an offset, by `TOPIC/PARTITION`. Kafka Streams keeps its stream time there.
    pub(crate) metadata: BTreeMap<String, String>,
}

#[derive(Default)]
pub(crate) struct GroupList {
    /// By name.
    pub(crate) groups: Vec<GroupSummary>,
    /// The brokers whose groups are missing.
    pub(crate) failures: BTreeMap<i32, Failure>,
}

/// Asks every broker for the groups that it coordinates.
pub(crate) async fn list(kafka: &mut Kafka) -> GroupList {
    let requests: Vec<_> = kafka
        .nodes()
        .into_iter()
        .map(|node| (node, ListGroupsRequest::default()))
        .collect();
    let mut list = GroupList::default();
    for (node, response) in kafka.send_each(requests).await {
        match response.and_then(|response| parse_list(node, response)) {
            Ok(groups) => list.groups.extend(groups),
            Err(failure) => {
                list.failures.insert(node, failure);
            }
        }
    }

    // Two brokers may list a group while it moves between them.
    list.groups.sort_by(|a, b| a.group.cmp(&b.group));
    list.groups.dedup_by(|a, b| a.group == b.group);
    list
}

pub(crate) async fn list_on_broker(
    kafka: &mut Kafka,
    node: i32,
) -> Result<Vec<GroupSummary>, Failure> {
    parse_list(node, kafka.send(node, &ListGroupsRequest::default()).await?)
}

fn parse_list(node: i32, response: ListGroupsResponse) -> Result<Vec<GroupSummary>, Failure> {
    check(response.error_code, &format!("broker {node}"), None)?;
    let groups = response.groups.into_iter().map(|group| GroupSummary {
        group: group.group_id.to_string(),
        state: group.group_state.to_string(),
        protocol_type: group.protocol_type.to_string(),
        group_protocol: group.group_type.to_lowercase(),
        coordinator: node as u64,
    });
    Ok(groups.collect())
}

pub(crate) async fn coordinator(kafka: &mut Kafka, group: &str) -> Result<i32, Failure> {
    let response = kafka.send_any(&find_group_coordinator(group)).await?;
    let subject = format!("the coordinator of {group}");
    check(
        response.error_code,
        &subject,
        response.error_message.as_deref(),
    )?;
    Ok(response.node_id.0)
}

/// Returns the members and commits of a group, which need not exist.
pub(crate) async fn describe(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
) -> Result<Group, Failure> {
    let listings = [GroupSummary {
        group: group.to_owned(),
        coordinator: coordinator as u64,
        ..GroupSummary::default()
    }];
    Box::pin(describe_groups(kafka, &listings)).await.remove(0)
}

/// Returns a group's coordinator and its description. Like every Kafka client, it waits for a coordinator that is still
/// being elected or loading its state.
pub(crate) async fn find_and_describe(
    kafka: &mut Kafka,
    group: &str,
) -> Result<(i32, Group), Failure> {
    let deadline = Instant::now() + kafka.timeout();
    loop {
        let failure = match coordinator(kafka, group).await {
            Ok(node) => match describe(kafka, node, group).await {
                Ok(described) => return Ok((node, described)),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };

        if !failure.error.retryable || Instant::now() >= deadline {
            return Err(failure);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

pub(crate) fn exists(group: &Group) -> bool {
    group.state != DEAD || !group.offsets.is_empty()
}

pub(crate) fn unknown_group(name: &str) -> Failure {
    rejection(
        ResponseError::GroupIdNotFound.code(),
        &format!("group {name}"),
        None,
    )
}

/// Returns all committed offsets of a group.
pub(crate) async fn committed(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
) -> Result<TopicOffsets, Failure> {
    Ok(read_commits(kafka, coordinator, group).await?.offsets)
}

pub(crate) async fn read_commits(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
) -> Result<Commits, Failure> {
    let response = kafka
        .send(coordinator, &offset_fetch_request(group))
        .await?;
    parse_commits(group, &response)
}

pub(super) fn offset_fetch_request(group: &str) -> OffsetFetchRequest {
    OffsetFetchRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(None)
}

pub(super) fn parse_commits(
    group: &str,
    response: &OffsetFetchResponse,
) -> Result<Commits, Failure> {
    check(response.error_code, &format!("offsets of {group}"), None)?;

    let mut commits = Commits::default();
    for topic in &response.topics {
        let offsets = commits.offsets.entry(topic.name.to_string()).or_default();
        for partition in &topic.partitions {
            if partition.error_code != 0 || partition.committed_offset < 0 {
                continue;
            }
            offsets.insert(partition.partition_index, partition.committed_offset);
            if let Some(metadata) = &partition.metadata
                && !metadata.is_empty()
            {
                let name = format!("{}/{}", topic.name.as_str(), partition.partition_index);
                commits.metadata.insert(name, metadata.to_string());
            }
        }
    }
    Ok(commits)
}

/// Builds a commit from outside the group.
pub(crate) fn commit_request(group: &str, wanted: &TopicOffsets) -> OffsetCommitRequest {
    let topic = |(topic, offsets): (&String, &Offsets)| {
        let partition = |(partition, offset): (&i32, &i64)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*partition)
                .with_committed_offset(*offset)
                .with_committed_leader_epoch(-1)
        };
        OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(offsets.iter().map(partition).collect())
    };
    OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(NO_GENERATION)
        .with_topics(wanted.iter().map(topic).collect())
}

pub(crate) async fn commit(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
    wanted: &Commits,
) -> Result<(), Failure> {
    let mut request = commit_request(group, &wanted.offsets);
    for topic in &mut request.topics {
        for partition in &mut topic.partitions {
            let name = format!("{}/{}", topic.name.as_str(), partition.partition_index);
            if let Some(metadata) = wanted.metadata.get(&name) {
                partition.committed_metadata = Some(text(metadata));
            }
        }
    }

    let response = kafka.send(coordinator, &request).await?;
    for topic in response.topics {
        for partition in topic.partitions {
            let what = format!("{}/{}", *topic.name, partition.partition_index);
            check(partition.error_code, &what, None)?;
        }
    }
    Ok(())
}

pub(crate) async fn delete(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
) -> Result<(), Failure> {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(group))]);
    for result in kafka.send(coordinator, &request).await?.results {
        check(result.error_code, &format!("group {group}"), None)?;
    }
    Ok(())
}
