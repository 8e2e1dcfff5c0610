//! The steps that all changes of a consumer group's committed offsets share.

use chronik_admin::v1::Group;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetDeleteRequest};

use super::Plan;
use super::items::Item;
use crate::cluster::groups::requests::{TopicOffsets, commit, committed};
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
}

impl Move {
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

pub(crate) fn find_offset(offsets: &TopicOffsets, topic: &str, partition: i32) -> Option<i64> {
    offsets.get(topic)?.get(&partition).copied()
}

pub(crate) fn describe_offset(offset: Option<i64>) -> String {
    offset.map_or("none".to_owned(), |offset| offset.to_string())
}

pub(crate) fn check_no_members(plan: &mut Plan, group: &Group) {
    let name = &group.group;
    let message = match group.members.len() as u64 {
        0 => format!("group {name} has no active members"),
        count => format!(
            "group {name} is active: stop its {} first",
            plural(count, "consumer")
        ),
    };
    plan.check("GROUP_NOT_EMPTY", group.members.is_empty(), message);
}

/// Commits and deletes offsets. Returns an item for each move, from what the coordinator reports afterwards.
pub(crate) async fn execute(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
    moves: &[Move],
) -> Result<Vec<Item>, Failure> {
    let mut commits = TopicOffsets::new();
    let mut deletions = Vec::new();
    for step in moves {
        match step.to {
            Some(to) => {
                _ = commits
                    .entry(step.topic.clone())
                    .or_default()
                    .insert(step.partition, to)
            }
            None => deletions.push(step),
        }
    }

    if !commits.is_empty() {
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
