//! Heartbeats: a member renews its session and learns whether it has to rejoin.

use super::coordinator::Context;
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::message::{HeartbeatRequest, Reply};
use super::modern::classic;
use crate::coordinator::Ticket;

pub(super) fn heartbeat(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: HeartbeatRequest,
) {
    let free_bytes = groups.room_of_owner(&request.group);
    let result = match groups.get_mut(&request.group) {
        None => Err(GroupError::UnknownMemberId),
        Some(group) if matches!(group.phase, Phase::Modern(_)) => {
            classic::heartbeat(group, context, &request, free_bytes)
        }
        Some(group) => renew_session(group, context.now_ms, &request),
    };
    context.reply(ticket, Reply::Heartbeat(result));
    groups.advance(context, &request.group);
}

fn renew_session(
    group: &mut ConsumerGroup,
    now_ms: u64,
    request: &HeartbeatRequest,
) -> Result<(), GroupError> {
    group.check_member(&request.member)?;
    if request.generation != group.generation {
        return Err(GroupError::IllegalGeneration);
    }

    let is_preparing = matches!(group.phase, Phase::Preparing { .. });
    let member_id = &request.member.member_id;
    // A new member's join timeout is longer than a session timeout; only its first JoinGroup response ends it.
    if !group.members.expect(member_id).is_new {
        group.members.renew_session(member_id, now_ms);
    }

    if is_preparing {
        Err(GroupError::RebalanceInProgress)
    } else {
        Ok(())
    }
}
