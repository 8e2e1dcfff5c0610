//! The steps that all changes of a consumer group's committed offsets share.

use std::slice;

use chronik_admin::CheckCode;
use chronik_admin::lag::SHARE;
use chronik_admin::v1::Group;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetDeleteRequest};

use super::items::Item;
use super::{Plan, Value};
use crate::cluster::groups::memberless::find_committers;
use crate::cluster::groups::readers::is_consuming;
use crate::cluster::groups::requests::{Commits, TopicOffsets, commit, committed};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, text, topic_name};
use crate::output::plural;

/// The planned change of one committed offset. `None` stands for no commit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) from: Option<i64>,
    pub(crate) to: Option<i64>,
    /// What is committed together with `to`.
    pub(crate) metadata: Option<String>,
}

impl Move {
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

pub(crate) fn find_offset(offsets: &TopicOffsets, topic: &str, partition: i32) -> Option<i64> {
    offsets.get(topic)?.get(&partition).copied()
}

/// Returns a commit as the journal keeps it.
pub(crate) fn find_value(commits: &Commits, topic: &str, partition: i32) -> Value {
    let Some(offset) = find_offset(&commits.offsets, topic, partition) else {
        return Value::Absent;
    };
    match commits
        .metadata
        .get(&format!("{topic}/{partition}"))
        .cloned()
    {
        Some(metadata) => Value::Commit { offset, metadata },
        None => Value::Number(offset),
    }
}

pub(crate) fn describe_offset(offset: Option<i64>) -> String {
    offset.map_or("none".to_owned(), |offset| offset.to_string())
}

/// Checks that no consumer of the group is running. With `only_topic`, the consumers of other topics may go on.
pub(crate) async fn check_not_consuming(
    plan: &mut Plan,
    kafka: &mut Kafka,
    group: &Group,
    only_topic: Option<&str>,
) {
    let mut topics: Vec<String> = group
        .offsets
        .iter()
        .map(|offset| offset.topic.clone())
        .collect();
    topics.retain(|topic| only_topic.is_none_or(|only| only == topic));
    let committers = Box::pin(find_committers(kafka, slice::from_ref(group), &topics)).await;
    let has_members = match only_topic {
        Some(topic) => is_consuming(group, topic),
        None => !group.members.is_empty(),
    };

    let name = &group.group;
    let message = if has_members {
        let consumers = plural(group.members.len() as u64, "consumer");
        format!("group {name} is active: stop its {consumers} first")
    } else if !committers.is_empty() {
        format!(
            "group {name} has no members, but an application keeps committing to it, as Flink does: stop it, and wait until its next commit is overdue"
        )
    } else if let Some(topic) = only_topic {
        format!("group {name} is not consuming topic {topic}")
    } else {
        format!("group {name} has no active members")
    };
    plan.check(
        CheckCode::GroupNotEmpty,
        !has_members && committers.is_empty(),
        message,
    );
}

/// A share group's offsets are changed with requests of their own, which this tool does not send.
pub(crate) fn refuse_share_group(group: &Group) -> Result<(), Failure> {
    if group.protocol_type != SHARE {
        return Ok(());
    }
    let message = format!(
        "{} is a share group, whose offsets chronikctl cannot change",
        group.group
    );
    Err(Failure::not_offered(message).hint("use kafka-share-groups.sh"))
}

/// Commits and deletes offsets. Returns an item for each move, from what the coordinator reports afterwards.
pub(crate) async fn execute(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
    moves: &[Move],
) -> Result<Vec<Item>, Failure> {
    let mut commits = Commits::default();
    let mut deletions = Vec::new();
    for step in moves {
        match step.to {
            Some(to) => {
                let offsets = commits.offsets.entry(step.topic.clone()).or_default();
                offsets.insert(step.partition, to);
                if let Some(metadata) = &step.metadata {
                    commits.metadata.insert(step.name(), metadata.clone());
                }
            }
            None => deletions.push(step),
        }
    }

    if !commits.offsets.is_empty() {
        commit(kafka, coordinator, group, &commits).await?;
    }
    if !deletions.is_empty() {
        delete_offsets(kafka, coordinator, group, &deletions).await?;
    }

    let after = committed(kafka, coordinator, group).await?;
    let items = moves.iter().map(|step| {
        let now = find_offset(&after, &step.topic, step.partition);
        let mismatch = if now == step.to {
            None
        } else {
            Some(format!(
                "committed offset is {}, expected {}",
                describe_offset(now),
                describe_offset(step.to)
            ))
        };
        Item::accepted(&step.name(), mismatch)
    });
    Ok(items.collect())
}

async fn delete_offsets(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
    moves: &[&Move],
) -> Result<(), Failure> {
    let mut request = OffsetDeleteRequest::default().with_group_id(GroupId(text(group)));
    for of_topic in moves.chunk_by(|first, second| first.topic == second.topic) {
        let partitions = of_topic.iter().map(|step| {
            OffsetDeleteRequestPartition::default().with_partition_index(step.partition)
        });
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(topic_name(&of_topic[0].topic))
            .with_partitions(partitions.collect());
        request.topics.push(topic);
    }

    let response = kafka.send(coordinator, &request).await?;
    check(
        response.error_code,
        &format!("deleting offsets of group {group}"),
        None,
    )?;
    for topic in &response.topics {
        for partition in &topic.partitions {
            check(
                partition.error_code,
                &format!("{}/{}", topic.name.as_str(), partition.partition_index),
                None,
            )?;
        }
    }
    Ok(())
}
