//! `chronikctl group seek`: resets the committed offsets of a consumer group without members.

use std::collections::BTreeMap;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};

use super::describe::{committed, coordinator, describe};
use crate::args::Consent;
use crate::commands::position::LogPosition;
use crate::commands::topic::{Item, Offsets, items};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, text, topic_name};
use crate::mutate::{self, Plan};
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    /// Only this topic; defaults to all topics in which the group has committed offsets
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Only this partition of the topic
    #[arg(long, value_name = "NUMBER", requires = "topic")]
    partition: Option<i32>,
    /// Target: start, end, an offset, an age such as 10m, or a time such as 2026-11-21T18:55:40Z or @EPOCH_MS
    #[arg(long, value_name = "POSITION", value_parser = LogPosition::parse)]
    to: LogPosition,
    #[command(flatten)]
    consent: Consent,
}

/// New offsets, by topic and partition.
type TopicOffsets = BTreeMap<String, Offsets>;

pub(crate) const OFFSET_COMMIT: i16 = 7;
/// The generation id of a commit made from outside the group.
const NO_GENERATION: i32 = -1;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let coordinator = coordinator(&mut kafka, &args.group).await?;
    let described = describe(&mut kafka, coordinator, &args.group).await?;
    let before = committed(&mut kafka, coordinator, &args.group).await?;
    let wanted = wanted(&mut kafka, args, &before).await?;
    let mut plan = Plan::new(
        session,
        &cluster_id,
        format!("reset the offsets of group {}", args.group),
    );
    let members = described.members.len();
    plan.check(
        "GROUP_NOT_EMPTY",
        members == 0,
        super::describe_members(&args.group, members),
    );

    for (topic, offsets) in &wanted {
        for (partition, to) in offsets {
            let from = before.get(topic).and_then(|offsets| offsets.get(partition));
            let from = from.map_or("none".to_owned(), i64::to_string);
            plan.change(format!("{topic}/{partition}: {from} -> {to}"));
        }
    }

    let act = async {
        commit(&mut kafka, coordinator, &args.group, &wanted).await?;
        let after = committed(&mut kafka, coordinator, &args.group).await?;
        Ok(verified(&cluster_id, &wanted, &after))
    };
    mutate::execute(session, &args.consent, plan, act).await
}

/// Returns the group's target offsets, within the offset bounds of each log.
async fn wanted(
    kafka: &mut Kafka,
    args: &Args,
    before: &BTreeMap<String, BTreeMap<i32, i64>>,
) -> Result<TopicOffsets, Failure> {
    let topics: Vec<String> = match &args.topic {
        Some(topic) => vec![topic.clone()],
        None => before.keys().cloned().collect(),
    };
    if topics.is_empty() {
        let message = format!("group {} has no committed offsets", args.group);
        return Err(Failure::usage(message).hint("name a topic with --topic"));
    }

    let mut positions = TopicOffsets::new();
    for topic in topics {
        let resolved = args
            .to
            .find(kafka, &topic, args.partition)
            .await?
            .into_iter();
        let offsets = resolved.map(|(partition, found)| (partition, found.at));
        positions.insert(topic, offsets.collect());
    }

    Ok(positions)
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

async fn commit(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
    wanted: &TopicOffsets,
) -> Result<(), Failure> {
    let request = commit_request(group, wanted);
    let response = kafka.call(coordinator, OFFSET_COMMIT, &request).await?;
    for topic in response.topics {
        for partition in topic.partitions {
            let what = format!("{}/{}", *topic.name, partition.partition_index);
            check(partition.error_code, &what, None)?;
        }
    }
    Ok(())
}

fn verified(
    cluster_id: &str,
    wanted: &TopicOffsets,
    after: &BTreeMap<String, BTreeMap<i32, i64>>,
) -> Report {
    let mut outcomes = Vec::new();
    for (topic, offsets) in wanted {
        for (partition, to) in offsets {
            let now = after.get(topic).and_then(|offsets| offsets.get(partition));
            let place = now.map_or("none".to_owned(), i64::to_string);
            let otherwise =
                (now != Some(to)).then(|| format!("committed offset is {place}, expected {to}"));
            outcomes.push(Item::accepted(&format!("{topic}/{partition}"), otherwise));
        }
    }

    items(cluster_id, "partition", "reset", outcomes)
}
