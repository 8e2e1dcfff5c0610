//! ConsumerGroupHeartbeat: a member joins, reports what it owns, learns its assignment, and leaves.

use chronik_fault::injected;

use super::assignor::Assignor;
use super::group::{ModernGroup, PAUSED_EPOCH};
use super::migrate;
use super::pattern::compile;
use super::state::member_bytes;
use crate::catalog::GroupKey;
use crate::consumer_group::coordinator::Context;
use crate::consumer_group::error::GroupError;
use crate::consumer_group::group::{ConsumerGroup, Phase};
use crate::consumer_group::groups::Groups;
use crate::consumer_group::message::*;
use crate::consumer_group::records::TEXT_BYTES_MAX;
use crate::consumer_group::records::modern::{Current, MemberInfo, Progress};
use crate::coordinator::Ticket;

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// The heartbeat interval of a member that waits for its first target, or for a partition.
const WAITING_INTERVAL_MS: u64 = 100;

pub(in crate::consumer_group) fn heartbeat(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: &ConsumerHeartbeatRequest,
) {
    if let Err(error) = serve(groups, context, ticket, request) {
        context.reply(ticket, Reply::ConsumerHeartbeat(Err(error)));
    }
    groups.advance(context, &request.group);
}

fn serve(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: &ConsumerHeartbeatRequest,
) -> Result<(), GroupError> {
    check_request(request)?;
    let member_id = &request.member.member_id;
    let free_bytes = groups.room_for_members(&request.group, &request.tenant);
    let (modern, assignment_changed) = if request.epoch == JOIN_EPOCH {
        let group = groups.get_or_new(&request.group, &request.tenant, context.now_ms)?;
        (join(group, context, request, free_bytes)?, true)
    } else {
        let group = groups.get_mut(&request.group);
        let Phase::Modern(modern) = &mut group.ok_or(GroupError::GroupIdNotFound)?.phase else {
            return Err(GroupError::UnknownMemberId);
        };
        let has_changed = update(modern, context, request, free_bytes)?;
        (&mut **modern, has_changed)
    };

    let mut response = ConsumerHeartbeatResponse {
        epoch: request.epoch,
        interval_ms: 0,
        assignment: None,
    };
    if request.epoch >= JOIN_EPOCH {
        let current = &modern.state().currents[member_id];
        // After an error a client sends every field again, because it may have missed a response.
        let may_have_missed =
            request.rebalance_timeout_ms.is_some() || request.epoch != current.epoch;
        if assignment_changed || may_have_missed {
            response.assignment = Some(current.assigned.keys().copied().collect());
        }
        response.interval_ms = interval_ms(modern, context, &request.group, member_id);
        response.epoch = current.epoch;
    }

    let reply = Reply::ConsumerHeartbeat(Ok(response));
    modern.reply_when_durable(context, member_id, ticket, reply);
    Ok(())
}

fn check_request(request: &ConsumerHeartbeatRequest) -> Result<(), GroupError> {
    let MemberRef {
        member_id,
        instance_id,
    } = &request.member;
    let ids = || [&request.group, member_id].into_iter().chain(instance_id);
    let mut texts = ids()
        .chain([&request.client_id, &request.client_host])
        .chain(request.rack_id.iter().chain(&request.pattern))
        .chain(request.topics.iter().flatten());
    let is_complete = match request.epoch {
        JOIN_EPOCH => {
            request.rebalance_timeout_ms.is_some()
                && (request.topics.is_some() || request.pattern.is_some())
                && request.owned.as_ref().is_none_or(Partitions::is_empty)
        }
        PAUSED_EPOCH => instance_id.is_some(),
        epoch => epoch >= LEAVE_EPOCH,
    };

    if !is_complete || ids().any(String::is_empty) || texts.any(|text| text.len() > TEXT_BYTES_MAX)
    {
        return Err(GroupError::InvalidRequest);
    }

    match request.assignor.as_deref().map(Assignor::from_name) {
        Some(None) => Err(GroupError::UnsupportedAssignor),
        _ => Ok(()),
    }
}

/// A member that the group knows may join again; it then owns nothing.
fn join<'a>(
    group: &'a mut ConsumerGroup,
    context: &mut Context<'_>,
    request: &ConsumerHeartbeatRequest,
    free_bytes: usize,
) -> Result<&'a mut ModernGroup, GroupError> {
    let member_id = &request.member.member_id;
    let instance_id = request.member.instance_id.as_deref();
    let mut size = group.members.len();
    let mut before = None;
    if let Phase::Modern(modern) = &group.phase {
        let state = modern.state();
        let holder = state.holder_of(instance_id).unwrap_or(member_id);
        size = state.members.len();
        before = state.members.get(holder);

        // A classic static member never says that it has stopped.
        if holder != member_id
            && before.is_some_and(|member| {
                member.classic.is_none() && state.currents[holder].epoch != PAUSED_EPOCH
            })
        {
            return Err(GroupError::UnreleasedInstanceId);
        }
    }

    let is_new =
        before.is_none() && instance_id.is_none_or(|id| group.members.holder_of(id).is_none());
    if is_new && size >= context.config.group_size_max {
        return Err(GroupError::GroupMaxSizeReached);
    }

    let info = updated_info(&MemberInfo::default(), request);
    check_info(member_id, before, &info, free_bytes)?;

    // Kafka assigns named topics one heartbeat before the matches of a new pattern, and librdkafka's tests expect that.
    let resolves_later = is_new && !info.topics.is_empty();
    let modern = migrate::upgrade(group, context)?;
    modern.put_member(context.now_ms, member_id, info);
    if !resolves_later && free_bytes > 0 {
        modern.resolve_pattern(context, member_id, &request.may_describe);
    }

    modern.ensure_targets(context, free_bytes);
    modern.reconcile(context, member_id, JOIN_EPOCH, Some(&Partitions::new()));
    modern.renew_session(context, member_id);
    Ok(modern)
}

/// Returns whether the member's assignment has changed.
fn update(
    modern: &mut ModernGroup,
    context: &Context<'_>,
    request: &ConsumerHeartbeatRequest,
    free_bytes: usize,
) -> Result<bool, GroupError> {
    let member_id = &request.member.member_id;
    let (before, current) = modern.find_member(&request.member)?;
    if before.classic.is_some() {
        return Err(GroupError::UnknownMemberId);
    }
    if request.epoch == LEAVE_EPOCH {
        modern.remove_member(context.now_ms, member_id);
        return Ok(false);
    }
    if request.epoch == PAUSED_EPOCH {
        modern.pause_member(member_id);
        modern.renew_session(context, member_id);
        return Ok(false);
    }

    check_epoch(current, request)?;
    let has_fields = request.topics.is_some()
        || request.rebalance_timeout_ms.is_some()
        || request
            .pattern
            .as_ref()
            .or(request.assignor.as_ref())
            .is_some()
        || request.rack_id.is_some();

    if has_fields {
        let info = updated_info(before, request);
        check_info(member_id, Some(before), &info, free_bytes)?;
        modern.put_member(context.now_ms, member_id, info);
    }

    modern.renew_session(context, member_id);
    if free_bytes > 0 {
        modern.resolve_pattern(context, member_id, &request.may_describe);
    }
    modern.update_targets(context, free_bytes);
    Ok(modern.reconcile(context, member_id, request.epoch, request.owned.as_ref()))
}

/// The previous epoch is accepted from a member that has lost a response, and owns nothing that it should not.
fn check_epoch(current: &Current, request: &ConsumerHeartbeatRequest) -> Result<(), GroupError> {
    let holds = |key| current.assigned.contains_key(key) || current.revoking.contains_key(key);
    let has_lost_response = || {
        request.epoch == current.previous_epoch
            && request
                .owned
                .as_ref()
                .is_some_and(|owned| owned.iter().all(holds))
            && !injected!(LostResponseFences)
    };

    if request.epoch == current.epoch || has_lost_response() {
        Ok(())
    } else {
        Err(GroupError::FencedMemberEpoch)
    }
}

/// A field that the request lacks is unchanged, and an empty pattern is none.
fn updated_info(before: &MemberInfo, request: &ConsumerHeartbeatRequest) -> MemberInfo {
    let newest = |new: &Option<String>, old: &Option<String>| new.clone().or_else(|| old.clone());
    MemberInfo {
        instance_id: newest(&request.member.instance_id, &before.instance_id),
        rack_id: newest(&request.rack_id, &before.rack_id),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: request.topics.as_ref().unwrap_or(&before.topics).clone(),
        pattern: newest(&request.pattern, &before.pattern).filter(|text| !text.is_empty()),
        rebalance_timeout_ms: request
            .rebalance_timeout_ms
            .unwrap_or(before.rebalance_timeout_ms),
        assignor: newest(&request.assignor, &before.assignor),
        classic: None,
    }
}

pub(super) fn check_info(
    member_id: &str,
    before: Option<&MemberInfo>,
    info: &MemberInfo,
    free_bytes: usize,
) -> Result<(), GroupError> {
    let new_pattern = info
        .pattern
        .as_ref()
        .filter(|pattern| before.is_none_or(|member| member.pattern.as_ref() != Some(pattern)));
    if new_pattern.is_some_and(|pattern| compile(pattern).is_none()) {
        return Err(GroupError::InvalidRegularExpression);
    }

    let used_bytes = before.map_or(0, |before| member_bytes(member_id, before));
    if member_bytes(member_id, info) <= used_bytes + free_bytes {
        Ok(())
    } else {
        Err(GroupError::NoRoomForMembers)
    }
}

fn interval_ms(modern: &ModernGroup, context: &Context<'_>, group: &str, member_id: &str) -> i32 {
    let set = context
        .catalog
        .group_configs
        .get(group, GroupKey::HeartbeatInterval);
    let usual_ms = set.map_or(context.config.consumer_heartbeat_interval_ms, u64::from);

    let state = modern.state();
    let is_waiting = !state.targets.contains_key(member_id)
        || state.currents[member_id].progress == Progress::Unreleased;
    let limit_ms = if is_waiting {
        WAITING_INTERVAL_MS
    } else {
        modern.group_session_timeout_ms(context) / 3
    };
    i32::try_from(usual_ms.min(limit_ms)).unwrap_or(i32::MAX)
}
