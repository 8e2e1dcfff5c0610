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

impl ConsumerGroup {
    /// Replaces `old_member_id` with `new_member_id`. Requests parked under the old id are fenced.
    pub(super) fn replace_static(
        &mut self,
        context: &mut Context<'_>,
        ticket: Ticket,
        old_member_id: &str,
        new_member_id: String,
        request: JoinRequest,
    ) {
        let old_leader = self.leader.clone();
        let mut member = self
            .members
            .remove(old_member_id)
            .expect("an instance names a member");
        fence(context, &mut member);

        let old_member = member.clone();
        member.update_from_join(&request);
        member.parked_join = Some(ticket);
        member.is_new = false;
        member.renew(context.now_ms);
        self.rename_member(old_member_id, &new_member_id, member);

        match self.phase {
            Phase::Stable if self.protocol_name == self.elect_protocol() => {
                let replacement = Replacement {
                    group: self.id.clone(),
                    generation: self.generation,
                    ticket,
                    old_member_id: old_member_id.to_owned(),
                    new_member_id,
                    old_member,
                    old_leader,
                    stable_leader: request.stable_leader,
                };

                let record = self.to_record(|_, member| member.assignment.clone());
                self.store(
                    context,
                    vec![record],
                    Purpose::Replacement(Box::new(replacement)),
                );
            }
            // The leader may be assigning to the old id right now, so that the new one would get nothing.
            Phase::Stable | Phase::Completing { .. } => self.prepare(context),
            Phase::Empty | Phase::Preparing { .. } | Phase::Modern(_) | Phase::Deleting => {}
        }
    }

    pub(super) fn replacement_stored(
        &mut self,
        context: &mut Context<'_>,
        replacement: Replacement,
        error: Option<GroupError>,
    ) {
        let still_waits = self
            .members
            .get(&replacement.new_member_id)
            .is_some_and(|member| member.parked_join == Some(replacement.ticket));
        let is_same_round =
            matches!(self.phase, Phase::Stable) && self.generation == replacement.generation;
        if !still_waits || !is_same_round {
            // A rebalance started in the meantime; its completion answers the join.
            return;
        }

        match error {
            None => self.confirm_replacement(context, &replacement),
            Some(error) => self.revert_replacement(context, replacement, error),
        }
    }

    fn confirm_replacement(&mut self, context: &mut Context<'_>, replacement: &Replacement) {
        let member_id = &replacement.new_member_id;
        let member = self.member_mut(member_id);
        member.parked_join = None;
        member.renew(context.now_ms);

        let joined = match replacement.stable_leader {
            StableLeader::SkipsAssignment => Joined {
                skip_assignment: self.is_leader(member_id),
                ..self.joined(member_id)
            },
            StableLeader::NotAnnounced => Joined {
                leader: replacement.old_leader.clone().unwrap_or_default(),
                members: Vec::new(),
                ..self.joined(member_id)
            },
        };
        context.reply(replacement.ticket, Reply::Join(Ok(joined)));
    }

    fn revert_replacement(
        &mut self,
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

        self.members.remove(&new_member_id);
        member.renew(context.now_ms);
        self.rename_member(&new_member_id, &old_member_id, member);
        let rejected = JoinError {
            error,
            member_id: String::new(),
        };
        context.reply(replacement.ticket, Reply::Join(Err(rejected)));
    }

    fn rename_member(&mut self, from_id: &str, to_id: &str, member: Member) {
        let instance_id = member
            .instance_id
            .clone()
            .expect("only static members are replaced");
        self.instances.insert(instance_id, to_id.to_owned());
        if self.is_leader(from_id) {
            self.leader = Some(to_id.to_owned());
        }
        self.members.insert(to_id.to_owned(), member);
    }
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
