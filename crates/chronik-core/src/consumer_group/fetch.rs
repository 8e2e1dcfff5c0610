//! Fetching committed offsets: what the log holds, and -1 where it holds nothing.

use std::collections::BTreeSet;

use super::coordinator::Context;
use super::error::GroupError;
use super::group::Phase;
use super::groups::Groups;
use super::image::GroupImage;
use super::message::{FetchRequest, FetchedPartition, FetchedTopic, Reply, Stability};
use crate::coordinator::Ticket;

/// Only a group with the consumer protocol checks who fetches.
pub(super) fn check_member(groups: &Groups, request: &FetchRequest) -> Result<(), GroupError> {
    let phase = groups.get(&request.group).map(|group| &group.phase);
    match (phase, &request.member) {
        (Some(Phase::Modern(modern)), Some((id, epoch))) => modern.check_fetch(id, *epoch),
        _ => Ok(()),
    }
}

/// Whether the fetch requires stable offsets, and commits of its group are in flight.
pub(super) fn must_wait(groups: &Groups, request: &FetchRequest) -> bool {
    let group = groups.get(&request.group);
    request.stability == Stability::Required
        && group.is_some_and(|group| !group.offsets_in_flight.is_empty())
}

pub(super) fn fetch(context: &mut Context<'_>, ticket: Ticket, request: FetchRequest) {
    let image = context.image.group(&request.group);
    let mut unstable = BTreeSet::new();
    if request.stability == Stability::Required {
        let pending = context.image.pending.keys_of(&request.group);
        unstable.extend(pending.map(|key| (key.topic.as_str(), key.partition)));
    }

    let topics = match &request.topics {
        None => all_topics(image),
        Some(topics) => topics.clone(),
    };
    let fetched = topics.into_iter().map(|(topic, partitions)| {
        let partitions = partitions
            .into_iter()
            .map(|partition| {
                let is_unstable = unstable.contains(&(topic.as_str(), partition));
                fetched(image, is_unstable, &topic, partition)
            })
            .collect();
        FetchedTopic { topic, partitions }
    });
    let reply = Reply::FetchOffsets(Ok(fetched.collect()));
    context.reply(ticket, reply);
}

fn all_topics(image: Option<&GroupImage>) -> Vec<(String, Vec<i32>)> {
    let offsets = image.into_iter().flat_map(|image| &image.offsets);
    offsets
        .map(|(topic, partitions)| (topic.clone(), partitions.keys().copied().collect()))
        .collect()
}

fn fetched(
    image: Option<&GroupImage>,
    is_unstable: bool,
    topic: &str,
    partition: i32,
) -> FetchedPartition {
    let nothing = FetchedPartition {
        partition,
        offset: -1,
        leader_epoch: -1,
        metadata: String::new(),
        error: None,
    };

    if is_unstable {
        return FetchedPartition {
            error: Some(GroupError::UnstableOffsetCommit),
            ..nothing
        };
    }
    let Some(value) = image.and_then(|image| image.offset(topic, partition)) else {
        return nothing;
    };

    FetchedPartition {
        offset: value.offset,
        leader_epoch: value.leader_epoch,
        metadata: value.metadata.clone(),
        ..nothing
    }
}
