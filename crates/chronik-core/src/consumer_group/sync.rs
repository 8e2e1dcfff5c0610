//! SyncGroup: the group leader submits the assignment, and once it is written each member receives its part.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::append::Purpose;
use super::coordinator::Context;
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::message::{Reply, SyncRequest, Synced};
use super::modern::classic;
use crate::coordinator::Ticket;

pub(super) fn sync(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: SyncRequest,
) {
    let group_id = request.group.clone();
    let free_bytes = groups.room_of_owner(&group_id);
    match groups.get_mut(&group_id) {
        None => context.reply(ticket, Reply::Sync(Err(GroupError::UnknownMemberId))),
        Some(group) => {
            sync_member(group, context, ticket, request, free_bytes);
            groups.advance(context, &group_id);
        }
    }
}

fn sync_member(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: SyncRequest,
    free_bytes: usize,
) {
    if let Phase::Modern(modern) = &mut group.phase {
        if let Err(error) = classic::sync(modern, context, ticket, request) {
            context.reply(ticket, Reply::Sync(Err(error)));
        }
        return;
    }
    if let Err(error) = check_sync(group, &request) {
        return context.reply(ticket, Reply::Sync(Err(error)));
    }

    let member_id = &request.member.member_id;
    match group.phase {
        Phase::Completing { storing } => {
            let earlier = group.members.update(member_id, |member| {
                member.has_synced = true;
                member.parked_sync.replace(ticket)
            });
            if let Some(abandoned) = earlier {
                context.reply(abandoned, Reply::Sync(Err(GroupError::RebalanceInProgress)));
            }
            if group.members.is_leader(member_id) && !storing {
                store_assignment(group, context, request.assignments, free_bytes);
            }
        }
        Phase::Stable => {
            let assignment = group.members.update(member_id, |member| {
                member.has_synced = true;
                member.renew(context.now_ms);
                member.assignment.clone()
            });
            context.reply(ticket, Reply::Sync(Ok(sync_response(group, assignment))));
        }
        Phase::Preparing { .. } | Phase::Empty | Phase::Modern(_) | Phase::Deleting => {
            context.reply(ticket, Reply::Sync(Err(GroupError::RebalanceInProgress)));
        }
    }
}

fn check_sync(group: &ConsumerGroup, request: &SyncRequest) -> Result<(), GroupError> {
    group.check_member(&request.member)?;
    // Clients before version 5 do not say which protocol they think they use.
    let differs =
        |theirs: &Option<String>, ours: &Option<String>| theirs.is_some() && theirs != ours;
    if request.generation != group.generation {
        Err(GroupError::IllegalGeneration)
    } else if differs(&request.protocol_type, &group.protocol_type)
        || differs(&request.protocol_name, &group.protocol_name)
    {
        Err(GroupError::InconsistentGroupProtocol)
    } else {
        Ok(())
    }
}

fn store_assignment(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    submitted: Vec<(String, Bytes)>,
    free_bytes: usize,
) {
    let mut assignments: BTreeMap<String, Bytes> = submitted.into_iter().collect();
    assignments.retain(|member_id, _| group.members.contains(member_id));

    let new_bytes: usize = assignments.values().map(Bytes::len).sum();
    let old_bytes: usize = group
        .members
        .values()
        .map(|member| member.assignment.len())
        .sum();

    // Even without room, the members may take over the partitions of those that have left since the stored generation.
    let mut stored_bytes = 0;
    if let Some(image) = context.image.group(&group.id)
        && let Some(stored) = &image.metadata
    {
        for member in &stored.members {
            stored_bytes += member.assignment.len();
        }
    }

    if new_bytes > old_bytes + free_bytes && new_bytes > stored_bytes {
        group.abandon_assignment(context, GroupError::NoRoomForMembers);
        return group.prepare(context);
    }

    let record =
        group.to_record(|member_id, _| assignments.get(member_id).cloned().unwrap_or_default());
    group.phase = Phase::Completing { storing: true };

    let purpose = Purpose::Assignment {
        group: group.id.clone(),
        generation: group.generation,
        assignments,
    };
    group.store(context, vec![record], purpose);
}

pub(super) fn assignment_stored(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    generation: i32,
    mut assignments: BTreeMap<String, Bytes>,
    error: Option<GroupError>,
) {
    if !matches!(group.phase, Phase::Completing { .. }) || group.generation != generation {
        // Another round has started in the meantime and has already notified the members.
        return;
    }
    if let Some(error) = error {
        group.abandon_assignment(context, error);
        return group.prepare(context);
    }

    group.enter(Phase::Stable, context.now_ms);
    let protocol_type = group.protocol_type.clone();
    let protocol_name = group.protocol_name.clone();
    group.members.update_all(|member_id, member| {
        member.assignment = assignments.remove(member_id).unwrap_or_default();
        let Some(ticket) = member.parked_sync.take() else {
            return;
        };
        member.renew(context.now_ms);
        let synced = Synced {
            protocol_type: protocol_type.clone(),
            protocol_name: protocol_name.clone(),
            assignment: member.assignment.clone(),
        };
        context.reply(ticket, Reply::Sync(Ok(synced)));
    });
}

fn sync_response(group: &ConsumerGroup, assignment: Bytes) -> Synced {
    Synced {
        protocol_type: group.protocol_type.clone(),
        protocol_name: group.protocol_name.clone(),
        assignment,
    }
}
