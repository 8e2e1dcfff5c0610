//! Deletion of an empty group, or of single offsets.

use std::collections::BTreeSet;

use super::append::Purpose;
use super::coordinator::Context;
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::message::{DeleteOffsetsRequest, Reply, TopicOutcome};
use super::records::Record;
use super::subscription::CONSUMER;
use crate::coordinator::Ticket;

pub(super) fn delete_group(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    group_id: &str,
) {
    match groups.get_mut(group_id) {
        None => context.reply(ticket, Reply::DeleteGroup(Err(GroupError::GroupIdNotFound))),
        Some(group) => delete_empty_group(group, context, ticket),
    }
}

pub(super) fn delete_offsets(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: DeleteOffsetsRequest,
) {
    match groups.get_mut(&request.group) {
        None => context.reply(
            ticket,
            Reply::DeleteOffsets(Err(GroupError::GroupIdNotFound)),
        ),
        Some(group) => delete_unsubscribed_offsets(group, context, ticket, request.topics),
    }
}

fn delete_empty_group(group: &mut ConsumerGroup, context: &mut Context<'_>, ticket: Ticket) {
    let rejection = match group.phase {
        Phase::Empty if group.pending_members.is_empty() => None,
        Phase::Deleting => Some(GroupError::GroupIdNotFound),
        _ => Some(GroupError::NonEmptyGroup),
    };
    if let Some(error) = rejection {
        return context.reply(ticket, Reply::DeleteGroup(Err(error)));
    }

    let mut records = group.modern_tombstones(context);
    for (topic, partition) in group.known_offsets(context) {
        records.push(group.offset_tombstone(&topic, partition));
    }

    records.push(Record::Group {
        group: group.id.clone(),
        value: None,
    });
    group.enter(Phase::Deleting, context.now_ms);

    let purpose = Purpose::DeleteGroup {
        group: group.id.clone(),
        ticket,
    };
    group.store(context, records, purpose);
}

fn delete_unsubscribed_offsets(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    topics: Vec<(String, Vec<i32>)>,
) {
    let is_subscribed = match subscription_filter(group) {
        Ok(is_subscribed) => is_subscribed,
        Err(error) => return context.reply(ticket, Reply::DeleteOffsets(Err(error))),
    };
    let mut records = Vec::new();
    let mut outcome = Vec::new();
    let mut known = group.known_offsets(context);
    for (topic, partitions) in topics {
        let error = if is_subscribed(&topic) {
            Some(GroupError::GroupSubscribedToTopic)
        } else {
            None
        };
        let mut key = (topic.clone(), 0);
        for partition in &partitions {
            key.1 = *partition;
            // Removing the key gives a repeated partition only one tombstone.
            if error.is_none() && known.remove(&key) {
                records.push(group.offset_tombstone(&topic, *partition));
            }
        }
        let partitions = partitions
            .into_iter()
            .map(|partition| (partition, error))
            .collect();
        outcome.push(TopicOutcome { topic, partitions });
    }

    if records.is_empty() {
        return context.reply(ticket, Reply::DeleteOffsets(Ok(outcome)));
    }

    let purpose = Purpose::DeleteOffsets {
        group: group.id.clone(),
        ticket,
        outcome,
    };
    group.store(context, records, purpose);
}

/// Returns a predicate for the topics whose offsets cannot be deleted because members subscribe to them.
fn subscription_filter(group: &ConsumerGroup) -> Result<impl Fn(&str) -> bool + use<>, GroupError> {
    let topics = match group.phase {
        Phase::Deleting => return Err(GroupError::GroupIdNotFound),
        Phase::Empty => Some(BTreeSet::new()),
        _ if group.protocol_type.as_deref() == Some(CONSUMER) => group.subscribed_topics(),
        _ => return Err(GroupError::NonEmptyGroup),
    };
    Ok(move |topic: &str| topics.as_ref().is_none_or(|topics| topics.contains(topic)))
}
