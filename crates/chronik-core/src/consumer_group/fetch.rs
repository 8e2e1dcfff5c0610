//! Fetching committed offsets: what the log holds, and -1 where it holds nothing.

use std::collections::BTreeSet;

use super::commit::awaits_restored_offsets;
use super::coordinator::Context;
use super::deleted_topics::is_stale;
use super::error::GroupError;
use super::group::Phase;
use super::groups::Groups;
use super::image::GroupImage;
use super::message::{FetchRequest, FetchedPartition, FetchedTopic, Reply, Stability};
use super::records::OffsetValue;
use crate::catalog::Catalog;
use crate::coordinator::Ticket;

/// Only a group with the consumer protocol checks who fetches.
pub(super) fn check_member(groups: &Groups, request: &FetchRequest) -> Result<(), GroupError> {
    let phase = groups.get(&request.group).map(|group| &group.phase);
    match (phase, &request.member) {
        (Some(Phase::Modern(modern)), Some((id, epoch))) => modern.check_fetch(id, *epoch),
        _ => Ok(()),
    }
}

/// Whether the fetch names a topic whose offsets are yet to come from a backup.
pub(super) fn awaits_restore(context: &Context<'_>, request: &FetchRequest) -> bool {
    let mut topics = request.topics.iter().flatten();
    topics.any(|(name, _)| awaits_restored_offsets(context, name))
}

/// Whether the fetch requires stable offsets, and commits of its group are in flight.
pub(super) fn must_wait(groups: &Groups, request: &FetchRequest) -> bool {
    let group = groups.get(&request.group);
    request.stability == Stability::Required
        && group.is_some_and(|group| !group.offsets_in_flight.is_empty())
}

pub(super) fn fetch(context: &mut Context<'_>, ticket: Ticket, request: FetchRequest) {
    let image = context.image.group(&request.group);
    if image.is_some_and(|image| is_in_doubt(context, image, &request)) {
        let reply = Reply::FetchOffsets(Err(GroupError::CoordinatorLoadInProgress));
        return context.reply(ticket, reply);
    }

    let catalog = context.catalog;
    let mut unstable = BTreeSet::new();
    if request.stability == Stability::Required {
        let pending = context.image.pending.keys_of(&request.group);
        unstable.extend(pending.map(|key| (key.topic.as_str(), key.partition)));
    }

    let topics = match &request.topics {
        None => all_topics(catalog, image),
        Some(topics) => topics.clone(),
    };
    let fetched = topics.into_iter().map(|(topic, partitions)| {
        let partitions = partitions
            .into_iter()
            .map(|partition| {
                let is_unstable = unstable.contains(&(topic.as_str(), partition));
                let value = image
                    .and_then(|image| image.offset(&topic, partition))
                    .filter(|value| !is_stale(catalog, &topic, value));
                fetched(value, is_unstable, partition)
            })
            .collect();
        FetchedTopic { topic, partitions }
    });
    let reply = Reply::FetchOffsets(Ok(fetched.collect()));
    context.reply(ticket, reply);
}

/// Whether the fetch concerns an offset that may only seem stale, because this node's catalog is behind.
fn is_in_doubt(context: &Context<'_>, image: &GroupImage, request: &FetchRequest) -> bool {
    if context.topics_in_doubt.is_empty() {
        return false;
    }

    let mut doubtful = BTreeSet::new();
    for (topic, _, value) in image.offsets() {
        if context.topics_in_doubt.contains(topic) && is_stale(context.catalog, topic, value) {
            doubtful.insert(topic);
        }
    }

    match &request.topics {
        None => !doubtful.is_empty(),
        Some(topics) => topics
            .iter()
            .any(|(topic, _)| doubtful.contains(topic.as_str())),
    }
}

fn all_topics(catalog: &Catalog, image: Option<&GroupImage>) -> Vec<(String, Vec<i32>)> {
    let mut topics = Vec::new();
    for (topic, offsets) in image.into_iter().flat_map(|image| &image.offsets) {
        let partitions: Vec<i32> = offsets
            .iter()
            .filter(|(_, value)| !is_stale(catalog, topic, value))
            .map(|(partition, _)| *partition)
            .collect();
        if !partitions.is_empty() {
            topics.push((topic.clone(), partitions));
        }
    }
    topics
}

fn fetched(value: Option<&OffsetValue>, is_unstable: bool, partition: i32) -> FetchedPartition {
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
    let Some(value) = value else {
        return nothing;
    };

    FetchedPartition {
        offset: value.offset,
        leader_epoch: value.leader_epoch,
        metadata: value.metadata.clone(),
        ..nothing
    }
}
