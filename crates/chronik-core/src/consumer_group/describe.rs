//! ListGroups and DescribeGroups: which groups exist and what state they are in.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::coordinator::Context;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::member::Member;
use super::message::{
    GroupDescription, GroupKind, GroupListing, MemberDescription, MemberRef, Reply,
};
use crate::coordinator::Ticket;

pub(super) fn describe(groups: &Groups, context: &mut Context<'_>, ticket: Ticket, group_id: &str) {
    let description = groups
        .get(group_id)
        .map(|group| match group.logged_modern(context) {
            Some(modern) => modern.describe(group_id, context.catalog),
            None => describe_classic_group(group),
        });
    context.reply(ticket, Reply::Describe(description));
}

pub(super) fn list(groups: &Groups, context: &mut Context<'_>, ticket: Ticket) {
    let listing = groups.iter().map(|group| {
        let (kind, state) = match group.logged_modern(context) {
            Some(modern) => (GroupKind::Consumer, modern.group_state()),
            None => (GroupKind::Classic, group.state()),
        };
        GroupListing {
            group: group.id.clone(),
            protocol_type: group.protocol_type.clone().unwrap_or_default(),
            state,
            kind,
            owner: group.owner.clone(),
        }
    });
    let reply = Reply::List(listing.collect());
    context.reply(ticket, reply);
}

fn describe_classic_group(group: &ConsumerGroup) -> GroupDescription {
    // As in Kafka, the protocol and the assignments are shown only while the group is stable.
    let stable_protocol = match group.phase {
        Phase::Stable => group.protocol_name.as_deref(),
        _ => None,
    };

    let entry = |(member_id, member): (&String, &Member)| MemberDescription {
        member: MemberRef {
            member_id: member_id.clone(),
            instance_id: member.instance_id.clone(),
        },
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        metadata: stable_protocol
            .map(|name| member.metadata_for(name))
            .unwrap_or_default(),
        assignment: stable_protocol.map_or_else(Bytes::new, |_| member.assignment.clone()),
        details: None,
    };

    GroupDescription {
        group: group.id.clone(),
        state: group.state(),
        protocol_type: group.protocol_type.clone().unwrap_or_default(),
        protocol_name: stable_protocol.unwrap_or_default().to_owned(),
        members: group.members.iter().map(entry).collect(),
        epochs: None,
        rebalancing_topics: match group.phase {
            Phase::Stable => BTreeSet::new(),
            _ => group.subscribed_topics().unwrap_or_default(),
        },
    }
}
