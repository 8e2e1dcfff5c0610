//! The members of a classic group, with its group leader and the instance ids of its static members.

use std::collections::BTreeMap;

use super::error::GroupError;
use super::index::{ByMember, Counts, Deadlines, ProtocolSupport};
use super::member::Member;
use super::message::MemberRef;
use super::records::GroupMetadata;

/// Keeps the group leader and the instance ids in step with the members that join, leave or are replaced.
#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    by_id: ByMember<Member>,
    summary: Summary,
    /// Maps the instance id of each static member to the member id that holds it now.
    instances: BTreeMap<String, String>,
    /// The member that computes the assignment. A generation that the coordinator assigned has none.
    leader: Option<String>,
}

/// What requests need to know about all members. A member is taken out before it changes, and added again afterwards.
#[derive(Clone, Debug, Default)]
struct Summary {
    protocols: ProtocolSupport,
    rebalance_timeouts_ms: Counts<u64>,
    expiries: Deadlines,
    parked_joins: usize,
    memory_bytes: usize,
}

impl Summary {
    fn add(&mut self, member_id: &str, member: &Member) {
        self.protocols.add_member(&member.protocols);
        self.rebalance_timeouts_ms.add(member.rebalance_timeout_ms);
        if let Some(at_ms) = member.expires_at_ms() {
            self.expiries.insert(member_id.to_owned(), at_ms);
        }
        self.parked_joins += usize::from(member.parked_join.is_some());
        self.memory_bytes += member_id.len() + member.memory_bytes();
    }

    fn remove(&mut self, member_id: &str, member: &Member) {
        self.protocols.remove_member(&member.protocols);
        self.rebalance_timeouts_ms
            .remove(&member.rebalance_timeout_ms);
        self.expiries.remove(member_id);
        self.parked_joins -= usize::from(member.parked_join.is_some());
        self.memory_bytes -= member_id.len() + member.memory_bytes();
    }
}

impl Members {
    /// Restores the members of a stored generation, with sessions that start now.
    pub(super) fn from_log(logged: &GroupMetadata, protocol_name: &str, now_ms: u64) -> Members {
        let mut members = Members::default();
        for member in &logged.members {
            members.insert(
                member.member_id.clone(),
                Member::from_log(member, protocol_name, now_ms),
            );
        }

        members.leader.clone_from(&logged.leader);
        members
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn contains(&self, member_id: &str) -> bool {
        self.by_id.contains_key(member_id)
    }

    pub(super) fn get(&self, member_id: &str) -> Option<&Member> {
        self.by_id.get(member_id)
    }

    /// Returns a member that the caller knows to exist.
    pub(super) fn expect(&self, member_id: &str) -> &Member {
        self.get(member_id).expect("the member was checked before")
    }

    /// Changes a member that the caller knows to exist.
    pub(super) fn update<T>(
        &mut self,
        member_id: &str,
        change: impl FnOnce(&mut Member) -> T,
    ) -> T {
        let member = self
            .by_id
            .get_mut(member_id)
            .expect("the member was checked before");

        self.summary.remove(member_id, member);
        let result = change(member);
        self.summary.add(member_id, member);
        result
    }

    pub(super) fn update_all(&mut self, mut change: impl FnMut(&str, &mut Member)) {
        for (member_id, member) in self.by_id.iter_mut() {
            self.summary.remove(member_id, member);
            change(member_id, member);
            self.summary.add(member_id, member);
        }
    }

    pub(super) fn renew_session(&mut self, member_id: &str, now_ms: u64) {
        self.update(member_id, |member| member.renew(now_ms));
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &String> {
        self.by_id.keys()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Member)> {
        self.by_id.iter()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values()
    }

    /// When the members expire, unless they are heard from.
    pub(super) fn expiries(&self) -> &Deadlines {
        &self.summary.expiries
    }

    pub(super) fn have_all_joined(&self) -> bool {
        self.summary.parked_joins == self.len()
    }

    /// The longest rebalance timeout of any member.
    pub(super) fn rebalance_timeout_ms(&self) -> u64 {
        self.summary
            .rebalance_timeouts_ms
            .largest()
            .copied()
            .unwrap_or(0)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.summary.memory_bytes
    }

    pub(super) fn leader(&self) -> Option<&str> {
        self.leader.as_deref()
    }

    pub(super) fn is_leader(&self, member_id: &str) -> bool {
        self.leader() == Some(member_id)
    }

    /// Returns the member id that holds the instance id of a static member.
    pub(super) fn holder_of(&self, instance_id: &str) -> Option<&str> {
        self.instances.get(instance_id).map(String::as_str)
    }

    #[cfg(test)]
    pub(super) fn holders(&self) -> impl Iterator<Item = &String> {
        self.instances.values()
    }

    /// Checks that a request comes from a member. A static member is fenced if another member id holds its instance id.
    pub(super) fn check_identity(&self, member: &MemberRef) -> Result<(), GroupError> {
        let Some(instance_id) = &member.instance_id else {
            if self.contains(&member.member_id) {
                return Ok(());
            }
            return Err(GroupError::UnknownMemberId);
        };

        match self.holder_of(instance_id) {
            Some(holder) if holder == member.member_id => Ok(()),
            Some(_) => Err(GroupError::FencedInstanceId),
            None => Err(GroupError::UnknownMemberId),
        }
    }

    /// Adds a member, which becomes the group leader if there is none.
    pub(super) fn insert(&mut self, member_id: String, member: Member) {
        if let Some(instance_id) = &member.instance_id {
            self.instances
                .insert(instance_id.clone(), member_id.clone());
        }
        self.leader.get_or_insert_with(|| member_id.clone());
        self.put(member_id, member);
    }

    /// Removes a member. If it was the group leader, the first remaining member takes over.
    pub(super) fn remove(&mut self, member_id: &str) -> Option<Member> {
        let member = self.take(member_id)?;

        if let Some(instance_id) = &member.instance_id
            && self.holder_of(instance_id) == Some(member_id)
        {
            self.instances.remove(instance_id);
        }
        if self.is_leader(member_id) {
            self.leader = self.by_id.keys().next().cloned();
        }

        Some(member)
    }

    /// Puts a static member with a new id in the place of an old one, also as the group leader.
    pub(super) fn replace(&mut self, old_id: &str, new_id: &str, member: Member) {
        let replaced = self.take(old_id);
        debug_assert!(replaced.is_some(), "only a member is replaced");

        let instance_id = member
            .instance_id
            .clone()
            .expect("only static members are replaced");
        self.instances.insert(instance_id, new_id.to_owned());
        if self.is_leader(old_id) {
            self.leader = Some(new_id.to_owned());
        }
        self.put(new_id.to_owned(), member);
    }

    fn put(&mut self, member_id: String, member: Member) {
        self.take(&member_id);
        self.summary.add(&member_id, &member);
        self.by_id.insert(member_id, member);
    }

    fn take(&mut self, member_id: &str) -> Option<Member> {
        let member = self.by_id.remove(member_id)?;
        self.summary.remove(member_id, &member);
        Some(member)
    }

    /// Makes sure that the group leader is a member that has joined this round. Returns false if no member has.
    pub(super) fn elect_joined_leader(&mut self) -> bool {
        let leader = self.leader().and_then(|member_id| self.get(member_id));
        if leader.is_some_and(|member| member.parked_join.is_some()) {
            return true;
        }

        let successor = self
            .by_id
            .iter()
            .find(|(_, member)| member.parked_join.is_some());
        let Some((member_id, _)) = successor else {
            return false;
        };
        self.leader = Some(member_id.clone());
        true
    }

    pub(super) fn all_support(&self, protocol_name: &str) -> bool {
        self.summary.protocols.all_support(protocol_name)
    }

    /// Selects the protocol that most members prefer among those that all support; the first candidate wins a tie.
    pub(super) fn elect_protocol(&self) -> Option<String> {
        let candidates: Vec<&str> = self
            .by_id
            .values()
            .next()?
            .protocols
            .iter()
            .map(|protocol| protocol.name.as_str())
            .filter(|name| self.all_support(name))
            .collect();

        let preferred = |member: &Member| {
            let mut names = member
                .protocols
                .iter()
                .map(|protocol| protocol.name.as_str());
            names.find_map(|name| candidates.iter().position(|candidate| *candidate == name))
        };

        let mut votes = vec![0_usize; candidates.len()];
        for candidate in self.by_id.values().filter_map(preferred) {
            votes[candidate] += 1;
        }

        let most = votes.iter().max()?;
        let winner = votes.iter().position(|count| count == most)?;
        Some(candidates[winner].to_owned())
    }
}
