//! Static members (KIP-345): a process that rejoins with its instance id takes over the membership, and the old member
//! id is fenced.

use super::append::Purpose;
use super::coordinator::Context;
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::member::Member;
use super::message::{JoinError, JoinRequest, Joined, Reply, StableLeader};
use crate::coordinator::Ticket;

/// A change of member id that is being written while the generation continues.
#[derive(Debug)]
pub(super) struct Replacement {
    pub(super) group: String,
    generation: i32,
    ticket: Ticket,
    old_member_id: String,
    new_member_id: String,
    /// The previous member state, restored if the append fails.
    old_member: Member,
    old_leader: Option<String>,
    stable_leader: StableLeader,
}

/// Replaces `old_member_id` with `new_member_id`. Requests parked under the old id are fenced.
pub(super) fn replace_static(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    ticket: Ticket,
    old_member_id: &str,
    new_member_id: String,
    request: JoinRequest,
) {
    let old_leader = group.members.leader().map(str::to_owned);
    let mut member = group.members.expect(old_member_id).clone();
    fence(context, &mut member);

    let old_member = member.clone();
    member.update_from_join(&request);
    member.parked_join = Some(ticket);
    member.is_new = false;
    member.renew(context.now_ms);
    group.members.replace(old_member_id, &new_member_id, member);

    match group.phase {
        Phase::Stable if group.protocol_name == group.members.elect_protocol() => {
            let replacement = Replacement {
                group: group.id.clone(),
                generation: group.generation,
                ticket,
                old_member_id: old_member_id.to_owned(),
                new_member_id,
                old_member,
                old_leader,
                stable_leader: request.stable_leader,
            };

            let record = group.to_record(|_, member| member.assignment.clone());
            group.store(
                context,
                vec![record],
                Purpose::Replacement(Box::new(replacement)),
            );
        }
        // The leader may be assigning to the old id right now, so that the new one would get nothing.
        Phase::Stable | Phase::Completing { .. } => group.prepare(context),
        Phase::Empty | Phase::Preparing { .. } | Phase::Modern(_) | Phase::Deleting => {}
    }
}

pub(super) fn replacement_stored(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    replacement: Replacement,
    error: Option<GroupError>,
) {
    let still_waits = group
        .members
        .get(&replacement.new_member_id)
        .is_some_and(|member| member.parked_join == Some(replacement.ticket));
    let is_same_round =
        matches!(group.phase, Phase::Stable) && group.generation == replacement.generation;
    if !still_waits || !is_same_round {
        // A rebalance started in the meantime; its completion answers the join.
        return;
    }

    match error {
        None => confirm_replacement(group, context, &replacement),
        Some(error) => revert_replacement(group, context, replacement, error),
    }
}

fn confirm_replacement(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    replacement: &Replacement,
) {
    let member_id = &replacement.new_member_id;
    group.members.update(member_id, |member| {
        member.parked_join = None;
        member.renew(context.now_ms);
    });

    let joined = match replacement.stable_leader {
        StableLeader::SkipsAssignment => Joined {
            skip_assignment: group.members.is_leader(member_id),
            ..group.joined(member_id)
        },
        StableLeader::NotAnnounced => Joined {
            leader: replacement.old_leader.clone().unwrap_or_default(),
            members: Vec::new(),
            ..group.joined(member_id)
        },
    };
    context.reply(replacement.ticket, Reply::Join(Ok(joined)));
}

fn revert_replacement(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    replacement: Replacement,
    error: GroupError,
) {
    let Replacement {
        old_member_id,
        new_member_id,
        old_member: mut member,
        ..
    } = replacement;

    member.renew(context.now_ms);
    group
        .members
        .replace(&new_member_id, &old_member_id, member);
    let rejected = JoinError {
        error,
        member_id: String::new(),
    };
    context.reply(replacement.ticket, Reply::Join(Err(rejected)));
}

fn fence(context: &mut Context<'_>, member: &mut Member) {
    if let Some(ticket) = member.parked_join.take() {
        context.reply(
            ticket,
            Reply::Join(Err(GroupError::FencedInstanceId.into())),
        );
    }
    if let Some(ticket) = member.parked_sync.take() {
        context.reply(ticket, Reply::Sync(Err(GroupError::FencedInstanceId)));
    }
}
