//! Offset commits: by members of the current generation, or by any client while the group has no members.
//!
//! A transactional commit is checked and appended in one step, so a member that has lost its partitions cannot commit
//! (KIP-447).

use chronik_fault::injected;

use super::accounts::{TOPIC_BYTES, offset_bytes, pending_offset_bytes};
use super::append::Purpose;
use super::coordinator::Context;
use super::deleted_topics::current_topic_id;
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::message::{
    CommitRequest, CommittedPartition, Enlistment, MemberRef, Reply, TopicOutcome,
};
use super::records::{OffsetKey, OffsetValue, Record, TEXT_BYTES_MAX};
use crate::catalog::RestorePhase;
use crate::coordinator::Ticket;

/// The record of each offset has a copy of the group id. With an id longer than this, the copies of one commit must fit
/// [`LONG_ID_COPIES_BYTES_MAX`], which is Kafka's limit for the whole commit.
const LONG_ID_BYTES: usize = 256;
/// The bytes of all copies of a long group id in one commit.
pub const LONG_ID_COPIES_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitKind {
    Plain,
    Transactional,
}

pub(super) fn commit(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: CommitRequest,
    transaction: Option<Enlistment>,
) {
    if let Err(error) = check(groups, &request) {
        return context.reply(ticket, Reply::CommitOffsets(Err(error)));
    }

    let free_bytes = groups.room_for_offsets(&request.group, &request.tenant);
    let group = match groups.get_or_new(&request.group, &request.tenant, context.now_ms) {
        Ok(group) => group,
        Err(error) => return context.reply(ticket, Reply::CommitOffsets(Err(error))),
    };

    let kind = transaction.map_or(CommitKind::Plain, |_| CommitKind::Transactional);
    let checked = if injected!(NoGenerationFencing) {
        Ok(())
    } else {
        check_commit(group, context, &request, kind)
    };
    match checked.and_then(|()| check_room(group, context, &request, kind, free_bytes)) {
        Err(error) => context.reply(ticket, Reply::CommitOffsets(Err(error))),
        Ok(bytes) => append_offsets(group, context, ticket, &request, transaction, bytes),
    }

    groups.advance(context, &request.group);
}

/// Commits the offsets of a backup. A request that comes late is refused, because consumers may have moved on since.
///
/// The group may have members, since none has been able to fetch an offset of the topic. Its owner's share does not
/// apply, because one tenant could otherwise hold up the restore for all. The backup bounds what is added.
pub(super) fn restore(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: CommitRequest,
) {
    if !is_for_restored_topics(context, &request) {
        let error = GroupError::CoordinatorLoadInProgress;
        return context.reply(ticket, Reply::CommitOffsets(Err(error)));
    }
    if let Err(error) = check(groups, &request) {
        return context.reply(ticket, Reply::CommitOffsets(Err(error)));
    }

    let group = groups.get_or_new_unlimited(&request.group, &request.tenant, context.now_ms);
    let added_bytes = if matches!(group.phase, Phase::Deleting) {
        Err(GroupError::CoordinatorNotAvailable)
    } else {
        check_room(group, context, &request, CommitKind::Plain, usize::MAX)
    };
    match added_bytes {
        Err(error) => context.reply(ticket, Reply::CommitOffsets(Err(error))),
        Ok(bytes) => append_offsets(group, context, ticket, &request, None, bytes),
    }

    groups.advance(context, &request.group);
}

pub(super) fn awaits_restored_offsets(context: &Context<'_>, topic: &str) -> bool {
    let topic = context.catalog.topic(topic);
    topic.is_some_and(|topic| topic.restore_phase() == RestorePhase::Offsets)
}

fn is_for_restored_topics(context: &Context<'_>, request: &CommitRequest) -> bool {
    let topics = &request.topics;
    !topics.is_empty()
        && topics
            .iter()
            .all(|topic| awaits_restored_offsets(context, &topic.topic))
}

fn check(groups: &Groups, request: &CommitRequest) -> Result<(), GroupError> {
    if request.group.len() > TEXT_BYTES_MAX {
        return Err(GroupError::InvalidGroupId);
    }

    let id_bytes = request.group.len();
    let offsets: usize = request
        .topics
        .iter()
        .map(|topic| topic.partitions.len())
        .sum();
    if id_bytes > LONG_ID_BYTES && id_bytes * offsets > LONG_ID_COPIES_BYTES_MAX {
        return Err(GroupError::InvalidCommitOffsetSize);
    }

    // A commit that names a generation of an unknown group is stale; any other commit may create the group.
    if groups.get(&request.group).is_none() && request.generation >= 0 {
        return Err(GroupError::IllegalGeneration);
    }
    Ok(())
}

fn check_commit(
    group: &mut ConsumerGroup,
    context: &Context<'_>,
    request: &CommitRequest,
    kind: CommitKind,
) -> Result<(), GroupError> {
    if matches!(group.phase, Phase::Deleting) {
        return Err(GroupError::CoordinatorNotAvailable);
    }

    // Before KIP-447, a producer knew nothing about the group's members.
    let is_anonymous = kind == CommitKind::Transactional && request.member == MemberRef::default();
    if request.generation < 0 && (is_anonymous || matches!(group.phase, Phase::Empty)) {
        return Ok(());
    }

    if let Phase::Modern(modern) = &group.phase {
        return match (modern.check_commit(context, request), kind) {
            // Producers do not know the error STALE_MEMBER_EPOCH.
            (Err(GroupError::StaleMemberEpoch), CommitKind::Transactional) => {
                Err(GroupError::IllegalGeneration)
            }
            (checked, _) => checked,
        };
    }

    group.check_member(&request.member)?;
    if request.generation != group.generation {
        return Err(GroupError::IllegalGeneration);
    }

    let is_completing = matches!(group.phase, Phase::Completing { .. });
    group
        .members
        .renew_session(&request.member.member_id, context.now_ms);

    // The member knows the new generation but not yet its assignment.
    if is_completing && kind == CommitKind::Plain {
        Err(GroupError::RebalanceInProgress)
    } else {
        Ok(())
    }
}

/// Returns the memory that a commit adds, if it fits. A plain commit that only advances offsets adds none.
///
/// A transaction that only advances offsets needs memory until it ends. It may exceed the owner's share, which shrinks
/// when other tenants grow: they could otherwise stop a running application.
fn check_room(
    group: &ConsumerGroup,
    context: &Context<'_>,
    request: &CommitRequest,
    kind: CommitKind,
    free_bytes: usize,
) -> Result<usize, GroupError> {
    let image = context.image.group(&request.group);
    let mut added_bytes = 0;
    let mut only_advances = true;
    for topic in &request.topics {
        let stored = image.and_then(|image| image.offsets.get(&topic.topic));
        if stored.is_none() && !topic.partitions.is_empty() {
            added_bytes += TOPIC_BYTES;
        }

        for committed in &topic.partitions {
            if rejection(context, &topic.topic, committed).is_some() {
                continue;
            }

            let metadata = &committed.metadata;
            let old = stored.and_then(|stored| stored.get(&committed.partition));
            if old.is_none_or(|old| metadata.len() > old.metadata.len()) {
                only_advances = false;
            }

            added_bytes += if kind == CommitKind::Transactional {
                pending_offset_bytes(&request.group, &topic.topic, metadata)
            } else if let Some(old) = old {
                metadata.len().saturating_sub(old.metadata.len())
            } else {
                offset_bytes(&request.group, &topic.topic, metadata)
            };
        }
    }

    let is_guaranteed = kind == CommitKind::Transactional
        && only_advances
        && added_bytes <= guaranteed_room(group, context);
    if added_bytes > free_bytes && !is_guaranteed {
        return Err(GroupError::NoRoomForOffsets);
    }
    Ok(added_bytes)
}

/// Returns what is left of the room for one pending value per committed offset, which takes twice that offset's memory.
fn guaranteed_room(group: &ConsumerGroup, context: &Context<'_>) -> usize {
    let pending_bytes = context.image.pending.bytes_of(&group.id);
    let committed_bytes = context.image.offsets_bytes(&group.id) - pending_bytes;
    (2 * committed_bytes).saturating_sub(pending_bytes + group.reserved_bytes)
}

fn append_offsets(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: &CommitRequest,
    transaction: Option<Enlistment>,
    reserved_bytes: usize,
) {
    let mut records = Vec::new();
    let mut offsets = Vec::new();
    let mut outcome = Vec::new();
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for committed in &topic.partitions {
            let error = rejection(context, &topic.topic, committed);
            partitions.push((committed.partition, error));
            if error.is_none() {
                records.push(offset_record(
                    group,
                    context,
                    request,
                    &topic.topic,
                    committed,
                ));
                offsets.push((topic.topic.clone(), committed.partition));
            }
        }

        outcome.push(TopicOutcome {
            topic: topic.topic.clone(),
            partitions,
        });
    }

    if records.is_empty() {
        return context.reply(ticket, Reply::CommitOffsets(Ok(outcome)));
    }
    if injected!(CommitAckedEarly) && transaction.is_none() {
        context.reply(ticket, Reply::CommitOffsets(Ok(outcome)));
        let purpose = Purpose::Tombstones {
            group: group.id.clone(),
        };
        return group.store(context, records, purpose);
    }

    for (topic, partition) in &offsets {
        group.start_in_flight(topic, *partition);
    }

    let purpose = Purpose::Commit {
        group: group.id.clone(),
        ticket,
        outcome,
        offsets,
        reserved_bytes,
    };
    group.reserved_bytes += reserved_bytes;
    group.appends_in_flight += 1;
    if let Some(enlistment) = &transaction {
        context
            .open_transactions
            .start_append(enlistment.producer.id, &request.tenant);
    }
    context.append_in(transaction, records, purpose);
}

fn offset_record(
    group: &ConsumerGroup,
    context: &Context<'_>,
    request: &CommitRequest,
    topic: &str,
    committed: &CommittedPartition,
) -> Record {
    let committed_at_ms = i64::try_from(context.now_ms).unwrap_or(i64::MAX);
    let retention_ms = request
        .retention_ms
        .map(|retention_ms| i64::try_from(retention_ms).unwrap_or(i64::MAX));
    Record::Offset {
        key: OffsetKey {
            group: group.id.clone(),
            topic: topic.to_owned(),
            partition: committed.partition,
        },
        value: Some(OffsetValue {
            offset: committed.offset,
            leader_epoch: committed.leader_epoch,
            metadata: committed.metadata.clone(),
            committed_at_ms,
            expires_at_ms: retention_ms
                .map(|retention_ms| committed_at_ms.saturating_add(retention_ms)),
            topic_id: current_topic_id(context.catalog, topic),
        }),
    }
}

fn rejection(
    context: &Context<'_>,
    topic: &str,
    committed: &CommittedPartition,
) -> Option<GroupError> {
    if committed.metadata.len() > context.config.offset_metadata_bytes_max {
        Some(GroupError::OffsetMetadataTooLarge)
    } else if topic.len() > TEXT_BYTES_MAX {
        Some(GroupError::UnknownTopicOrPartition)
    } else {
        None
    }
}
