//! JoinGroup: a member gets an id, is parked until the rebalance round ends, or receives the current generation.

use super::append::Purpose;
use super::coordinator::Context;
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::member::Member;
use super::message::{FirstJoin, JoinError, JoinRequest, MemberRef, Reply};
use super::modern::classic;
use super::records::TEXT_BYTES_MAX;
use super::static_member;
use crate::coordinator::Ticket;

/// The end of a generated id: a dash and a UUID.
const ID_SUFFIX_BYTES: usize = 1 + 36;
/// A client offers one protocol for each of its assignors, so a handful. The election of a group's protocol is quadratic
/// in this number.
const PROTOCOLS_MAX: usize = 32;
/// A protocol type is a word such as `consumer`. It outlives the members, so the fixed charge for a group must cover it.
const PROTOCOL_TYPE_BYTES_MAX: usize = 255;

pub(super) fn join(
    groups: &mut Groups,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: JoinRequest,
) {
    if let Err(error) = check(groups, context, &request) {
        return reject(context, ticket, &request, error);
    }

    let group_id = request.group.clone();
    let free_bytes = groups.room_for_members(&request.group, &request.tenant);
    let group = match groups.get_or_new(&group_id, &request.tenant, context.now_ms) {
        Ok(group) => group,
        Err(error) => return reject(context, ticket, &request, error),
    };
    if !matches!(group.phase, Phase::Modern(_)) {
        join_classic_group(group, context, ticket, request);
    } else if let Err(rejected) = classic::join(group, context, ticket, &request, free_bytes) {
        context.reply(ticket, Reply::Join(Err(rejected)));
    }

    groups.advance(context, &group_id);
}

fn check(groups: &Groups, context: &Context<'_>, request: &JoinRequest) -> Result<(), GroupError> {
    let sessions_ms = context.config.session_timeout_min_ms..=context.config.session_timeout_max_ms;
    if request.group.is_empty() || request.group.len() > TEXT_BYTES_MAX {
        return Err(GroupError::InvalidGroupId);
    }
    if request.protocols.len() > PROTOCOLS_MAX || !strings_fit(request) {
        return Err(GroupError::InvalidRequest);
    }
    if !sessions_ms.contains(&request.session_timeout_ms) {
        return Err(GroupError::InvalidSessionTimeout);
    }

    let added_bytes = added_bytes(groups, request);
    if added_bytes > groups.room_for_members(&request.group, &request.tenant) {
        return Err(GroupError::NoRoomForMembers);
    }
    if groups.get(&request.group).is_none() && !request.member_id.is_empty() {
        return Err(GroupError::UnknownMemberId);
    }
    Ok(())
}

fn strings_fit(request: &JoinRequest) -> bool {
    let JoinRequest {
        member_id,
        client_id,
        client_host,
        protocol_type,
        protocols,
        ..
    } = request;

    if protocol_type.len() > PROTOCOL_TYPE_BYTES_MAX {
        return false;
    }

    let mut strings = [member_id, client_id, client_host]
        .into_iter()
        .chain(&request.instance_id)
        .chain(protocols.iter().map(|protocol| &protocol.name));
    strings.all(|text| text.len() + ID_SUFFIX_BYTES <= TEXT_BYTES_MAX)
}

/// Returns how much additional memory the coordinator will need for this member.
fn added_bytes(groups: &Groups, request: &JoinRequest) -> usize {
    let known = groups
        .get(&request.group)
        .and_then(|group| group.members.get(&request.member_id));
    Member::from_join(request, 0)
        .memory_bytes()
        .saturating_sub(known.map_or(0, Member::memory_bytes))
}

fn reject(context: &mut Context<'_>, ticket: Ticket, request: &JoinRequest, error: GroupError) {
    let rejected = JoinError {
        error,
        member_id: request.member_id.clone(),
    };
    context.reply(ticket, Reply::Join(Err(rejected)));
}

fn join_classic_group(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: JoinRequest,
) {
    let rejection = if matches!(group.phase, Phase::Deleting) {
        Some(GroupError::CoordinatorNotAvailable)
    } else if !has_capacity_for(group, &request, context.config.group_size_max) {
        Some(GroupError::GroupMaxSizeReached)
    } else if !group.accepts_protocols(&request.protocol_type, &request.protocols) {
        Some(GroupError::InconsistentGroupProtocol)
    } else {
        None
    };
    match rejection {
        Some(error) => reject(context, ticket, &request, error),
        None if request.member_id.is_empty() => first_join(group, context, ticket, request),
        None => rejoin(group, context, ticket, request),
    }
}

fn has_capacity_for(group: &ConsumerGroup, request: &JoinRequest, group_size_max: usize) -> bool {
    let is_known = group.members.contains(&request.member_id)
        || group.pending_members.contains_key(&request.member_id)
        || request
            .instance_id
            .as_ref()
            .is_some_and(|id| group.members.holder_of(id).is_some());
    is_known || group.members.len() + group.pending_members.len() < group_size_max
}

fn first_join(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: JoinRequest,
) {
    let member_id = new_member_id(&request);
    let holder = request
        .instance_id
        .as_ref()
        .and_then(|id| group.members.holder_of(id))
        .map(str::to_owned);
    match (holder, request.first_join) {
        (Some(old_member_id), _) => static_member::replace_static(
            group,
            context,
            ticket,
            &old_member_id,
            member_id,
            request,
        ),
        (None, FirstJoin::RequireMemberId) if request.instance_id.is_none() => {
            let timeout_ms = u64::try_from(request.session_timeout_ms).unwrap_or(0);
            group
                .pending_members
                .insert(member_id.clone(), context.now_ms.saturating_add(timeout_ms));
            let rejected = JoinError {
                error: GroupError::MemberIdRequired,
                member_id,
            };
            context.reply(ticket, Reply::Join(Err(rejected)));
        }
        (None, _) => admit_member(group, context, ticket, member_id, request),
    }
}

fn rejoin(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    request: JoinRequest,
) {
    if group.pending_members.contains_key(&request.member_id) && request.instance_id.is_none() {
        let member_id = request.member_id.clone();
        return admit_member(group, context, ticket, member_id, request);
    }

    let member = MemberRef {
        member_id: request.member_id.clone(),
        instance_id: request.instance_id.clone(),
    };
    if let Err(error) = group.check_member(&member) {
        return reject(context, ticket, &request, error);
    }

    let is_unchanged = group.members.expect(&request.member_id).protocols == request.protocols;
    let may_keep_generation = match group.phase {
        // The member may have missed the JoinGroup response.
        Phase::Completing { .. } => is_unchanged,
        // The group leader rejoins because it saw a change that requires a new assignment.
        Phase::Stable => is_unchanged && !group.members.is_leader(&request.member_id),
        Phase::Empty | Phase::Preparing { .. } | Phase::Modern(_) | Phase::Deleting => false,
    };

    if may_keep_generation {
        group
            .members
            .renew_session(&request.member_id, context.now_ms);
        context.reply(ticket, Reply::Join(Ok(group.joined(&request.member_id))));
    } else {
        group.members.update(&request.member_id, |member| {
            member.update_from_join(&request)
        });
        park_join(group, context, &request.member_id, ticket);
        group.prepare_unless_preparing(context);
    }
}

fn admit_member(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    member_id: String,
    request: JoinRequest,
) {
    if group.members.is_empty() {
        group.protocol_type = Some(request.protocol_type.clone());
        // An empty group changes its kind.
        let tombstones = group.modern_tombstones(context);
        if !tombstones.is_empty() {
            let purpose = Purpose::Tombstones {
                group: group.id.clone(),
            };
            group.store(context, tombstones, purpose);
        }
    }

    let join_deadline_ms = context
        .now_ms
        .saturating_add(context.config.new_member_join_timeout_ms);
    let mut member = Member::from_join(&request, join_deadline_ms);
    member.parked_join = Some(ticket);
    group.add_member(member_id, member);

    if let Phase::Preparing {
        first: Some(first), ..
    } = &mut group.phase
    {
        first.member_joined = true;
    }
    group.prepare_unless_preparing(context);
}

/// Parks a join until its round ends. An earlier parked join of the same member was abandoned by its client.
fn park_join(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    member_id: &str,
    ticket: Ticket,
) {
    let earlier = group
        .members
        .update(member_id, |member| member.parked_join.replace(ticket));
    if let Some(abandoned) = earlier {
        context.reply(
            abandoned,
            Reply::Join(Err(GroupError::RebalanceInProgress.into())),
        );
    }
}

pub(super) fn new_member_id(request: &JoinRequest) -> String {
    let stem = request.instance_id.as_ref().unwrap_or(&request.client_id);
    let hex = format!("{:032x}", request.fresh_id);
    format!(
        "{stem}-{}-{}-{}-{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..]
    )
}
