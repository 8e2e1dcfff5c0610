//! Members with the classic protocol in a group with the consumer protocol, during a rolling change of an application.
//!
//! The member epoch is their generation, and the coordinator assigns: none of them is the group leader. JoinGroup reports
//! what a member owns and reconciles it, SyncGroup returns its assignment, and Heartbeat says when to rejoin.

use super::group::ModernGroup;
use super::heartbeat::check_info;
use super::migrate;
use super::state::with_names;
use crate::consumer_group::coordinator::Context;
use crate::consumer_group::error::GroupError;
use crate::consumer_group::group::{ConsumerGroup, Phase};
use crate::consumer_group::join::new_member_id;
use crate::consumer_group::message::*;
use crate::consumer_group::records::modern::{ClassicInfo, Current, MemberInfo, Progress};
use crate::consumer_group::subscription::{self, CONSUMER};
use crate::coordinator::Ticket;

/// The group must be in [`Phase::Modern`].
pub(in crate::consumer_group) fn join(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: &JoinRequest,
    free_bytes: usize,
) -> Result<(), JoinError> {
    let Phase::Modern(modern) = &mut group.phase else {
        unreachable!("the caller has checked the phase");
    };

    let reject = |error| JoinError {
        error,
        member_id: request.member_id.clone(),
    };
    let (info, owned) = parse_join(modern, context, request).map_err(reject)?;
    let state = modern.state();
    let pending = &mut group.pending_members;
    let is_pending = pending.remove(&request.member_id).is_some();
    let member_id = if request.member_id.is_empty() {
        new_member_id(request)
    } else {
        request.member_id.clone()
    };

    if !request.member_id.is_empty() && !is_pending {
        let member = MemberRef {
            member_id: member_id.clone(),
            instance_id: request.instance_id.clone(),
        };
        find_classic(modern, &member).map_err(reject)?;
    }

    let holder = state.holder_of(request.instance_id.as_deref());
    let before = state.members.get(holder.unwrap_or(&member_id));
    if before.is_none() && state.members.len() + pending.len() >= context.config.group_size_max {
        return Err(reject(GroupError::GroupMaxSizeReached));
    }

    check_info(&member_id, before, &info, free_bytes).map_err(reject)?;
    let is_first = request.member_id.is_empty() && request.instance_id.is_none();
    if is_first && request.first_join == FirstJoin::RequireMemberId {
        let timeout_ms = u64::try_from(request.session_timeout_ms).unwrap_or(0);
        pending.insert(member_id.clone(), context.now_ms.saturating_add(timeout_ms));
        return Err(JoinError {
            error: GroupError::MemberIdRequired,
            member_id,
        });
    }

    // A new member id owns nothing, whatever its client remembers.
    let is_known = state.members.contains_key(&member_id);
    let owned = if is_known { owned } else { Partitions::new() };
    modern.put_member(context.now_ms, &member_id, info);
    modern.renew_session(context, &member_id);
    if is_known {
        // A client whose assignment does not match its new subscription joins again instead of sending heartbeats.
        modern.update_targets(context, free_bytes);
    }

    let known_epoch = modern.state().currents[&member_id].epoch;
    modern.reconcile(context, &member_id, known_epoch, Some(&owned));
    let joined = Joined {
        generation: modern.state().currents[&member_id].epoch,
        protocol_type: Some(CONSUMER.to_owned()),
        protocol_name: Some(request.protocols[0].name.clone()),
        leader: String::new(),
        member_id: member_id.clone(),
        skip_assignment: false,
        members: Vec::new(),
    };
    modern.reply_when_durable(context, &member_id, ticket, Reply::Join(Ok(joined)));
    Ok(())
}

pub(in crate::consumer_group) fn sync(
    modern: &mut ModernGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: SyncRequest,
) -> Result<(), GroupError> {
    let member_id = &request.member.member_id;
    let (classic, current) = find_classic(modern, &request.member)?;
    if request.generation != current.epoch {
        return Err(GroupError::IllegalGeneration);
    }

    let supports = |name: &String| {
        classic
            .protocols
            .iter()
            .any(|protocol| protocol.name == *name)
    };
    let is_consumer = request
        .protocol_type
        .as_ref()
        .is_none_or(|name| name == CONSUMER);
    if !is_consumer || !request.protocol_name.as_ref().is_none_or(supports) {
        return Err(GroupError::InconsistentGroupProtocol);
    }

    let assigned = with_names(current.assigned.keys(), context.catalog);
    let synced = Synced {
        protocol_type: request.protocol_type,
        protocol_name: request.protocol_name,
        assignment: subscription::encode_assignment(&assigned),
    };
    modern.renew_session(context, member_id);
    modern.reply_when_durable(context, member_id, ticket, Reply::Sync(Ok(synced)));
    Ok(())
}

/// The group must be in [`Phase::Modern`].
pub(in crate::consumer_group) fn heartbeat(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    request: &HeartbeatRequest,
    free_bytes: usize,
) -> Result<(), GroupError> {
    let Phase::Modern(modern) = &mut group.phase else {
        unreachable!("the caller has checked the phase");
    };

    let member_id = &request.member.member_id;
    let (
        _,
        &Current {
            epoch, progress, ..
        },
    ) = find_classic(modern, &request.member)?;

    if request.generation != epoch {
        return Err(GroupError::IllegalGeneration);
    }

    modern.renew_session(context, member_id);
    modern.update_targets(context, free_bytes);
    let must_rejoin = match progress {
        _ if epoch != modern.state().assignment_epoch() => true,
        Progress::Unrevoked => true,
        Progress::Unreleased => modern.is_target_free(member_id),
        Progress::Stable => false,
    };

    if must_rejoin {
        modern.start_rebalance_timer(member_id, context.now_ms);
        return Err(GroupError::RebalanceInProgress);
    }
    migrate::downgrade_if_due(group, context);
    Ok(())
}

/// An operator may remove members of either protocol, and a static one by its instance id alone.
pub(in crate::consumer_group) fn leave(
    modern: &mut ModernGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    members: Vec<MemberRef>,
) {
    let leave_one = |member: MemberRef| {
        let member_id = match modern.state().holder_of(member.instance_id.as_deref()) {
            Some(holder) if member.member_id.is_empty() => Ok(holder.clone()),
            _ => modern
                .find_member(&member)
                .map(|_| member.member_id.clone()),
        };
        let result = member_id.map(|member_id| modern.remove_member(context.now_ms, &member_id));
        let error = result.err();
        LeftMember { member, error }
    };
    let reply = Reply::Leave(Ok(members.into_iter().map(leave_one).collect()));
    modern.reply_when_durable(context, "", ticket, reply);
}

fn find_classic<'a>(
    modern: &'a ModernGroup,
    member: &MemberRef,
) -> Result<(&'a ClassicInfo, &'a Current), GroupError> {
    let (info, current) = modern.find_member(member)?;
    let classic = info.classic.as_ref().ok_or(GroupError::UnknownMemberId)?;
    Ok((classic, current))
}

/// Returns the member and what it owns. Classic members must share a protocol, with which the group can become classic
/// again.
fn parse_join(
    modern: &ModernGroup,
    context: &Context<'_>,
    request: &JoinRequest,
) -> Result<(MemberInfo, Partitions), GroupError> {
    let is_compatible = request.protocol_type == CONSUMER
        && request.protocols.iter().any(|protocol| {
            modern
                .state()
                .classic_protocols()
                .all_support(&protocol.name)
        });
    if !is_compatible {
        return Err(GroupError::InconsistentGroupProtocol);
    }

    let first = request.protocols.first();
    let parsed = first.and_then(|first| subscription::parse(&first.metadata, context.catalog));
    let (topics, owned) = parsed.ok_or(GroupError::InconsistentGroupProtocol)?;
    let known = modern.state().members.get(&request.member_id);
    let info = MemberInfo {
        instance_id: request
            .instance_id
            .clone()
            .or_else(|| known?.instance_id.clone()),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics,
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            ..0 => request.session_timeout_ms,
            timeout_ms => timeout_ms,
        },
        classic: Some(ClassicInfo {
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols.clone(),
        }),
        ..MemberInfo::default()
    };
    Ok((info, owned))
}
