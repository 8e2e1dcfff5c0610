//! ListGroups and DescribeGroups: which groups exist and what state they are in.

use bytes::Bytes;

use super::coordinator::Context;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::member::Member;
use super::message::{GroupDescription, GroupListing, MemberDescription, MemberRef, Reply};
use crate::coordinator::Ticket;

pub(super) fn describe(groups: &Groups, context: &mut Context<'_>, ticket: Ticket, group_id: &str) {
    let description = groups.get(group_id).map(ConsumerGroup::describe);
    context.reply(ticket, Reply::Describe(description));
}

pub(super) fn list(groups: &Groups, context: &mut Context<'_>, ticket: Ticket) {
    let listing = groups.iter().map(|group| GroupListing {
        group: group.id.clone(),
        protocol_type: group.protocol_type.clone().unwrap_or_default(),
        state: group.state(),
    });
    context.reply(ticket, Reply::List(listing.collect()));
}

impl ConsumerGroup {
    fn describe(&self) -> GroupDescription {
        let stable_protocol = self
            .protocol_name
            .as_deref()
            .filter(|_| matches!(self.phase, Phase::Stable));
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
        };
        GroupDescription {
            group: self.id.clone(),
            state: self.state(),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_name: stable_protocol.unwrap_or_default().to_owned(),
            members: self.members.iter().map(entry).collect(),
        }
    }
}
