//! Changes of a group's kind, which keep its offsets and its members.
//!
//! The first member with the consumer protocol converts a classic group. A group whose members all use the classic
//! protocol converts back once it is stable. A group without members is in [`Phase::Empty`], whatever its kind.

use super::group::ModernGroup;
use super::live_state::LiveState;
use super::state::{ModernState, with_names};
use crate::catalog::Catalog;
use crate::consumer_group::append::Purpose;
use crate::consumer_group::coordinator::Context;
use crate::consumer_group::error::GroupError;
use crate::consumer_group::group::{ConsumerGroup, Phase};
use crate::consumer_group::member::Member;
use crate::consumer_group::message::{GroupState, Partitions, Reply};
use crate::consumer_group::records::modern::*;
use crate::consumer_group::records::{GroupMetadata, MemberMetadata};
use crate::consumer_group::subscription::{self, CONSUMER};

/// Assignors that need no user data in their assignments; librdkafka sends some all the same.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// Returns the group with the consumer protocol, after converting it if necessary.
pub(super) fn upgrade<'a>(
    group: &'a mut ConsumerGroup,
    context: &mut Context<'_>,
) -> Result<&'a mut ModernGroup, GroupError> {
    match group.phase {
        Phase::Deleting => return Err(GroupError::CoordinatorNotAvailable),
        Phase::Modern(_) => {}
        _ => {
            let state = convert(group, context).ok_or(GroupError::NotConvertible)?;
            for member in group.members.values() {
                let error = if member.is_new {
                    GroupError::UnknownMemberId
                } else {
                    GroupError::RebalanceInProgress
                };
                if let Some(ticket) = member.parked_join {
                    context.reply(ticket, Reply::Join(Err(error.into())));
                }
                if let Some(ticket) = member.parked_sync {
                    context.reply(ticket, Reply::Sync(Err(error)));
                }
            }

            group.clear_members();
            group.protocol_type = Some(CONSUMER.to_owned());
            let modern = ModernGroup::new(&group.id, state, context.now_ms);
            group.phase = Phase::Modern(Box::new(modern));
        }
    }
    match &mut group.phase {
        Phase::Modern(modern) => Ok(modern),
        _ => unreachable!("the group was just converted"),
    }
}

/// `None` unless the members are consumers whose assignments the coordinator can continue.
fn convert(group: &ConsumerGroup, context: &Context<'_>) -> Option<ModernState> {
    if !group.members.is_empty() && group.protocol_type.as_deref() != Some(CONSUMER) {
        return None;
    }

    // Tombstones of an earlier group of this kind may be in flight. A higher epoch makes every record differ from it.
    let image = context.image.group(&group.id);
    let logged_epoch = image.map_or(0, |image| image.modern.group_epoch());
    let mut state = ModernState {
        epoch: Some(GroupEpoch {
            epoch: group.generation.max(logged_epoch),
            ..GroupEpoch::default()
        }),
        ..ModernState::default()
    };

    // A new member may not know its id yet; it joins again.
    for (member_id, member) in group.members.iter().filter(|(_, member)| !member.is_new) {
        let (info, current) = convert_member(group, member, context.catalog)?;
        let target = current.assigned.keys().copied().collect();
        state.targets.insert(member_id.clone(), target);
        state.members.insert(member_id.clone(), info);
        state.currents.insert(member_id.clone(), current);
    }

    Some(state)
}

fn convert_member(
    group: &ConsumerGroup,
    member: &Member,
    catalog: &Catalog,
) -> Option<(MemberInfo, Current)> {
    let (topics, owned) = subscription::parse(&member.protocols.first()?.metadata, catalog)?;
    let (assigned, has_user_data) = subscription::parse_assignment(&member.assignment, catalog)?;
    let assignor = group.protocol_name.as_deref().unwrap_or_default();
    if has_user_data && !STANDARD_ASSIGNORS.contains(&assignor) {
        return None;
    }

    let held = |partitions: &Partitions| Held::from_iter(partitions.iter().map(|key| (*key, 0)));
    // A cooperative member may not have revoked yet what it owned when it last joined.
    let revoking = held(&(&owned - &assigned));
    let current = Current {
        epoch: group.generation,
        previous_epoch: group.generation,
        progress: if revoking.is_empty() {
            Progress::Stable
        } else {
            Progress::Unrevoked
        },
        assigned: held(&assigned),
        revoking,
    };

    let info = MemberInfo {
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        topics,
        rebalance_timeout_ms: i32::try_from(member.rebalance_timeout_ms).ok()?,
        classic: Some(ClassicInfo {
            session_timeout_ms: i32::try_from(member.session_timeout_ms).ok()?,
            protocols: member.protocols.clone(),
        }),
        ..MemberInfo::default()
    };
    Some((info, current))
}

pub(super) fn downgrade_if_due(group: &mut ConsumerGroup, context: &mut Context<'_>) {
    if let Phase::Modern(modern) = &mut group.phase
        && modern.is_settled()
        && let Some(classic) = to_classic(modern.state(), context)
    {
        let records = modern.begin_downgrade(classic);
        let id = group.id.clone();
        group.store(context, records, Purpose::Modern { group: id });
    }
}

/// The generation has no group leader, so loading it begins a rebalance.
fn to_classic(state: &LiveState, context: &Context<'_>) -> Option<GroupMetadata> {
    let support = state.classic_protocols();
    if support.member_count() < state.members.len() || state.group_state() != GroupState::Stable {
        return None;
    }

    let protocols = &state.members.values().next()?.classic.as_ref()?.protocols;
    let name = &protocols
        .iter()
        .find(|protocol| support.all_support(&protocol.name))?
        .name;
    let convert = |(member_id, member): (&String, &MemberInfo)| {
        let classic = member.classic.as_ref()?;
        let protocol = classic
            .protocols
            .iter()
            .find(|protocol| protocol.name == *name)?;
        let assigned = with_names(state.currents[member_id].assigned.keys(), context.catalog);
        Some(MemberMetadata {
            member_id: member_id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: classic.session_timeout_ms,
            subscription: protocol.metadata.clone(),
            assignment: subscription::encode_assignment(&assigned),
        })
    };

    Some(GroupMetadata {
        protocol_type: CONSUMER.to_owned(),
        generation: state.group_epoch(),
        protocol_name: Some(name.clone()),
        leader: None,
        state_since_ms: context.now_ms.cast_signed(),
        members: state.members.iter().map(convert).collect::<Option<_>>()?,
    })
}

/// Runs after every event of a group: applies timeouts, appends what has changed, and ends [`Phase::Modern`] once the log
/// has an empty or a classic group.
pub(in crate::consumer_group) fn advance(group: &mut ConsumerGroup, context: &mut Context<'_>) {
    let Phase::Modern(modern) = &mut group.phase else {
        return;
    };
    modern.expire_members(context);
    if let Some(records) = modern.begin_append(context) {
        let id = group.id.clone();
        group.store(context, records, Purpose::Modern { group: id });
    } else if modern.is_downgraded() || modern.is_settled() && modern.state().members.is_empty() {
        group.load_members(context.image.group(&group.id), context.now_ms);
    }
}

/// After a failure the group continues from the log, as it would under a new coordinator.
pub(in crate::consumer_group) fn finish_append(
    group: &mut ConsumerGroup,
    context: &mut Context<'_>,
    error: Option<GroupError>,
) {
    let Phase::Modern(modern) = &mut group.phase else {
        unreachable!("the phase outlasts its appends");
    };

    let error = match error {
        None => return modern.finish_append(context),
        Some(GroupError::NotCoordinator) => GroupError::NotCoordinator,
        Some(_) => GroupError::CoordinatorNotAvailable,
    };
    for (ticket, reply) in modern.reject_all(error) {
        context.reply(ticket, reply);
    }

    let failed = std::mem::take(modern);
    group.load_members(context.image.group(&group.id), context.now_ms);
    if let Phase::Modern(modern) = &mut group.phase {
        modern.inherit_sessions(&failed, context.now_ms);
    }
}
