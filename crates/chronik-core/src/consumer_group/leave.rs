//! LeaveGroup: members leave, or an operator removes static members by instance id.

use super::coordinator::Context;
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::message::{LeaveRequest, LeftMember, MemberRef, Reply};
use super::modern::classic;
use crate::coordinator::Ticket;

pub(super) fn leave(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: LeaveRequest,
) {
    if let Some(Phase::Modern(modern)) =
        groups.get_mut(&request.group).map(|group| &mut group.phase)
    {
        classic::leave(modern, context, ticket, request.members);
        return groups.advance(context, &request.group);
    }

    let result = match groups.get_mut(&request.group) {
        None => Ok(request
            .members
            .into_iter()
            .map(|member| left(member, Err(GroupError::UnknownMemberId)))
            .collect()),
        Some(group) if matches!(group.phase, Phase::Deleting) => {
            Err(GroupError::CoordinatorNotAvailable)
        }
        Some(group) => Ok(remove_members(group, context, request.members)),
    };
    context.reply(ticket, Reply::Leave(result));
    groups.advance(context, &request.group);
}

fn remove_members(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    members: Vec<MemberRef>,
) -> Vec<LeftMember> {
    members
        .into_iter()
        .map(|member| {
            let result = remove_leaving_member(group, context, &member);
            left(member, result)
        })
        .collect()
}

fn remove_leaving_member(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    member: &MemberRef,
) -> Result<(), GroupError> {
    if group.pending_members.remove(&member.member_id).is_some() {
        return Ok(());
    }

    let member_id = match &member.instance_id {
        // An operator knows a static member's instance id, not its current member id.
        Some(instance_id) if member.member_id.is_empty() => group
            .members
            .holder_of(instance_id)
            .map(str::to_owned)
            .ok_or(GroupError::UnknownMemberId)?,
        _ => {
            group.check_member(member)?;
            member.member_id.clone()
        }
    };
    group.remove_member(context, &member_id);
    group.prepare_unless_preparing(context);
    Ok(())
}

fn left(member: MemberRef, result: Result<(), GroupError>) -> LeftMember {
    LeftMember {
        member,
        error: result.err(),
    }
}
