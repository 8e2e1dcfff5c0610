//! `chronikctl group export`: writes a group's committed offsets in the form that `group seek --to-file` reads.

use std::collections::BTreeMap;
use std::path::Path;

use chronik_admin::Code;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::args;
use crate::change::document;
use crate::change::topics::PlannedTopics;
use crate::cluster::groups::requests::{TopicOffsets, committed, find_and_describe};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
}

/// Committed offsets. They have a meaning only in the cluster and the topics with these ids.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupOffsets {
    cluster_id: String,
    group: String,
    /// By TOPIC/PARTITION.
    offsets: BTreeMap<String, i64>,
    topic_ids: PlannedTopics,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let commits = read_group(&mut kafka, &args.group).await?;
    let topics: Vec<String> = commits.keys().cloned().collect();

    let mut offsets = BTreeMap::new();
    for (topic, partitions) in commits {
        for (partition, offset) in partitions {
            offsets.insert(format!("{topic}/{partition}"), offset);
        }
    }

    let file = GroupOffsets {
        cluster_id: kafka.cluster_id.clone(),
        group: args.group.clone(),
        offsets,
        topic_ids: PlannedTopics::read(&mut kafka, &topics).await?,
    };
    Ok(Report::of_document("GroupOffsets", &file.cluster_id, &file))
}

/// Returns the committed offsets of a group, which must have some.
pub(super) async fn read_group(kafka: &mut Kafka, group: &str) -> Result<TopicOffsets, Failure> {
    let (coordinator, _) = find_and_describe(kafka, group).await?;
    let mut commits = committed(kafka, coordinator, group).await?;
    commits.retain(|_, offsets| !offsets.is_empty());

    if commits.is_empty() {
        let message =
            format!("group {group} has no committed offsets in a topic that you may describe");
        return Err(Failure::new(Code::NotFound, message).hint("chronikctl group list"));
    }
    Ok(commits)
}

/// Returns the offsets in a file, or those of one topic, provided that they belong to the present topics.
pub(super) async fn read_file(
    kafka: &mut Kafka,
    path: &Path,
    only_topic: Option<&str>,
) -> Result<TopicOffsets, Failure> {
    let file: GroupOffsets = document::read(path)
        .map_err(|failure| failure.hint("chronikctl group export GROUP writes such a file"))?;
    let seek_by_time = "its offsets mean other records here; seek to a time with --to instead";
    if file.cluster_id != kafka.cluster_id {
        let message = format!(
            "{} is from cluster {}, not from cluster {}",
            path.display(),
            file.cluster_id,
            kafka.cluster_id
        );
        return Err(Failure::new(Code::WrongCluster, message).hint(seek_by_time));
    }

    let mut offsets = TopicOffsets::new();
    for (name, offset) in file.offsets {
        let (topic, partition) =
            args::partition(&name).map_err(|cause| document::invalid(path, &cause))?;
        if offset < 0 {
            return Err(document::invalid(
                path,
                &format!("the offset of {name} is negative"),
            ));
        }
        if only_topic.is_none_or(|only| only == topic) {
            offsets.entry(topic).or_default().insert(partition, offset);
        }
    }

    let topics: Vec<String> = offsets.keys().cloned().collect();
    let present = PlannedTopics::read(kafka, &topics).await?;
    if let Some(topic) = file.topic_ids.find_recreated(&present) {
        let message = format!(
            "topic {topic} has been recreated since {} was written",
            path.display()
        );
        return Err(Failure::new(Code::Stale, message).hint(seek_by_time));
    }
    Ok(offsets)
}
