//! The in-memory state of one group: its members and its rebalance phase.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::append::Purpose;
use super::coordinator::Context;
use super::error::GroupError;
use super::image::GroupImage;
use super::member::Member;
use super::message::{GroupState, JoinedMember, MemberRef, Protocol, Reply};
use super::modern::{ModernGroup, ModernState};
use super::records::{GroupMetadata, MemberMetadata, Record};
use super::subscription;

#[derive(Clone, Debug)]
pub(super) struct ConsumerGroup {
    pub(super) id: String,
    pub(super) generation: i32,
    pub(super) protocol_type: Option<String>,
    pub(super) protocol_name: Option<String>,
    pub(super) leader: Option<String>,
    pub(super) members: BTreeMap<String, Member>,
    /// Static members: instance id to the member id that holds it now.
    pub(super) instances: BTreeMap<String, String>,
    /// Pending member ids, given to clients that have yet to join with them (KIP-394), each with its deadline.
    pub(super) pending_members: BTreeMap<String, u64>,
    pub(super) phase: Phase,
    pub(super) phase_since_ms: u64,
    /// The deadline by which every member must have sent SyncGroup.
    pub(super) sync_ends_ms: Option<u64>,
    /// In-flight offsets, with the number of commits that carry them.
    pub(super) offsets_in_flight: BTreeMap<(String, i32), u32>,
    /// Number of in-flight appends of any kind.
    pub(super) appends_in_flight: u32,
    /// The memory of its members, as counted in the total of all groups.
    pub(super) counted_bytes: usize,
    /// The deadline under which the group is queued.
    pub(super) due_ms: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) enum Phase {
    Empty,
    /// Members are asked to join again.
    Preparing {
        ends_ms: u64,
        first: Option<InitialDelay>,
    },
    /// All members have joined; waiting for the group leader's assignment.
    Completing {
        storing: bool,
    },
    Stable,
    /// The group uses the consumer protocol; the fields for classic members are empty.
    Modern(Box<ModernGroup>),
    /// The group's deletion is being written; it can no longer change.
    Deleting,
}

/// The initial rebalance delay: an empty group waits briefly for more members, and again while they keep joining.
#[derive(Clone, Debug)]
pub(super) struct InitialDelay {
    pub(super) left_ms: u64,
    pub(super) member_joined: bool,
}

impl ConsumerGroup {
    pub(super) fn new(id: String, now_ms: u64) -> ConsumerGroup {
        ConsumerGroup {
            id,
            generation: 0,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            pending_members: BTreeMap::new(),
            phase: Phase::Empty,
            phase_since_ms: now_ms,
            sync_ends_ms: None,
            offsets_in_flight: BTreeMap::new(),
            appends_in_flight: 0,
            counted_bytes: 0,
            due_ms: None,
        }
    }

    /// Restores the group from the log: the last stored generation continues uninterrupted.
    pub(super) fn from_log(id: String, image: &GroupImage, now_ms: u64) -> ConsumerGroup {
        let mut group = ConsumerGroup::new(id, now_ms);
        group.load_members(Some(image), now_ms);
        group
    }

    /// Replaces the members and the phase by those in the log. No request may be parked.
    pub(super) fn load_members(&mut self, image: Option<&GroupImage>, now_ms: u64) {
        self.clear_members();
        self.enter(Phase::Empty, now_ms);
        let Some(GroupImage {
            metadata, modern, ..
        }) = image
        else {
            return;
        };

        if let Some(epoch) = modern.epoch.filter(|_| metadata.is_none()) {
            self.generation = epoch.epoch;
            self.protocol_type = Some(subscription::CONSUMER.to_owned());
            self.phase_since_ms = u64::try_from(epoch.changed_at_ms).unwrap_or(now_ms);
            if !modern.members.is_empty() {
                self.phase = Phase::Modern(Box::new(ModernGroup::load(&self.id, modern, now_ms)));
            }
        }

        let Some(logged) = metadata else {
            return;
        };

        self.generation = logged.generation;
        self.protocol_type = Some(logged.protocol_type.clone()).filter(|name| !name.is_empty());
        self.phase_since_ms = u64::try_from(logged.state_since_ms).unwrap_or(now_ms);
        let Some(protocol_name) = logged
            .protocol_name
            .as_ref()
            .filter(|_| !logged.members.is_empty())
        else {
            return;
        };

        for member in &logged.members {
            if let Some(instance_id) = &member.instance_id {
                self.instances
                    .insert(instance_id.clone(), member.member_id.clone());
            }
            self.members.insert(
                member.member_id.clone(),
                Member::from_log(member, protocol_name, now_ms),
            );
        }

        self.protocol_name = Some(protocol_name.clone());
        self.leader.clone_from(&logged.leader);
        self.phase = match self.leader {
            Some(_) => Phase::Stable,
            // The coordinator assigned this generation, under the consumer protocol.
            None => Phase::Preparing {
                ends_ms: now_ms.saturating_add(self.rebalance_timeout_ms()),
                first: None,
            },
        };
    }

    pub(super) fn clear_members(&mut self) {
        self.members.clear();
        self.instances.clear();
        (self.leader, self.protocol_name, self.sync_ends_ms) = (None, None, None);
    }

    /// Returns what the log has of a group with the consumer protocol, which may be empty.
    pub(super) fn logged_modern<'a>(&self, context: &Context<'a>) -> Option<&'a ModernState> {
        let image = context.image.group(&self.id)?;
        let is_modern = matches!(self.phase, Phase::Modern(_) | Phase::Empty)
            && image.metadata.is_none()
            && image.modern.epoch.is_some();
        is_modern.then_some(&image.modern)
    }

    /// Returns the tombstones for whatever the log has of the consumer protocol.
    pub(super) fn modern_tombstones(&self, context: &Context<'_>) -> Vec<Record> {
        let image = context.image.group(&self.id);
        image.map_or_else(Vec::new, |image| image.modern.tombstones(&self.id))
    }

    pub(super) fn state(&self) -> GroupState {
        match &self.phase {
            Phase::Modern(modern) => modern.state().group_state(),
            Phase::Empty => GroupState::Empty,
            Phase::Preparing { .. } => GroupState::PreparingRebalance,
            Phase::Completing { .. } => GroupState::CompletingRebalance,
            Phase::Stable => GroupState::Stable,
            Phase::Deleting => GroupState::Dead,
        }
    }

    pub(super) fn enter(&mut self, phase: Phase, now_ms: u64) {
        self.phase = phase;
        self.phase_since_ms = now_ms;
    }

    pub(super) fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    /// Returns the approximate memory used by its members.
    pub(super) fn memory_bytes(&self) -> usize {
        let members = self
            .members
            .iter()
            .map(|(id, member)| id.len() + member.memory_bytes());
        let pending_members = self
            .pending_members
            .keys()
            .map(|id| id.len() + size_of::<(String, u64)>());
        let modern = match &self.phase {
            Phase::Modern(modern) => modern.memory_bytes(),
            _ => 0,
        };
        members.chain(pending_members).sum::<usize>() + modern
    }

    /// Returns whether the group has no in-memory state beyond what the log holds.
    pub(super) fn is_blank(&self) -> bool {
        matches!(self.phase, Phase::Empty)
            && self.pending_members.is_empty()
            && self.appends_in_flight == 0
    }

    /// Validates a member's identity. A static member is fenced if another member id holds its instance id.
    pub(super) fn check_member(&self, member: &MemberRef) -> Result<(), GroupError> {
        if matches!(self.phase, Phase::Deleting) {
            return Err(GroupError::CoordinatorNotAvailable);
        }

        let holder = member
            .instance_id
            .as_ref()
            .map(|instance_id| self.instances.get(instance_id));
        match holder {
            Some(Some(holder)) if *holder != member.member_id => Err(GroupError::FencedInstanceId),
            Some(Some(_)) => Ok(()),
            Some(None) => Err(GroupError::UnknownMemberId),
            None if self.members.contains_key(&member.member_id) => Ok(()),
            None => Err(GroupError::UnknownMemberId),
        }
    }

    pub(super) fn member_mut(&mut self, member_id: &str) -> &mut Member {
        self.members
            .get_mut(member_id)
            .expect("the member was checked before")
    }

    pub(super) fn add_member(&mut self, member_id: String, member: Member) {
        self.pending_members.remove(&member_id);
        if let Some(instance_id) = &member.instance_id {
            self.instances
                .insert(instance_id.clone(), member_id.clone());
        }
        self.leader.get_or_insert_with(|| member_id.clone());
        self.members.insert(member_id, member);
    }

    /// Removes a member and fails its parked requests.
    pub(super) fn remove_member(&mut self, context: &mut Context<'_>, member_id: &str) {
        let Some(member) = self.members.remove(member_id) else {
            return;
        };

        let holds_instance_id = |instance_id: &String| {
            self.instances
                .get(instance_id)
                .is_some_and(|holder| holder == member_id)
        };
        if let Some(instance_id) = member
            .instance_id
            .as_ref()
            .filter(|id| holds_instance_id(id))
        {
            self.instances.remove(instance_id);
        }

        if self.is_leader(member_id) {
            self.leader = self.members.keys().next().cloned();
        }
        if let Some(ticket) = member.parked_join {
            context.reply(ticket, Reply::Join(Err(GroupError::UnknownMemberId.into())));
        }
        if let Some(ticket) = member.parked_sync {
            context.reply(ticket, Reply::Sync(Err(GroupError::UnknownMemberId)));
        }
    }

    /// Returns whether a member with these protocols is compatible with all current members.
    pub(super) fn accepts_protocols(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        if self.members.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let all_support = |name: &str| self.members.values().all(|member| member.supports(name));
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|protocol| all_support(&protocol.name))
    }

    /// Selects the protocol that most members prefer among those that all support; the first candidate wins a tie.
    pub(super) fn elect_protocol(&self) -> Option<String> {
        let candidates: Vec<&str> = self
            .members
            .values()
            .next()?
            .protocols
            .iter()
            .map(|protocol| protocol.name.as_str())
            .filter(|name| self.members.values().all(|member| member.supports(name)))
            .collect();

        let preferred = |member: &Member| {
            let mut names = member
                .protocols
                .iter()
                .map(|protocol| protocol.name.as_str());
            names.find_map(|name| candidates.iter().position(|candidate| *candidate == name))
        };

        let mut votes = vec![0_usize; candidates.len()];
        self.members
            .values()
            .filter_map(preferred)
            .for_each(|candidate| votes[candidate] += 1);

        let most = votes.iter().max()?;
        let winner = votes.iter().position(|count| count == most)?;
        Some(candidates[winner].to_owned())
    }

    pub(super) fn joined_members(&self) -> Vec<JoinedMember> {
        let protocol_name = self.protocol_name.as_deref().unwrap_or_default();
        let entry = |(member_id, member): (&String, &Member)| JoinedMember {
            member_id: member_id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata_for(protocol_name),
        };
        self.members.iter().map(entry).collect()
    }

    /// Returns the topics that its members subscribe to; none if they cannot be determined because the group does not
    /// use the consumer protocol.
    pub(super) fn subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if let Phase::Modern(modern) = &self.phase {
            let topics = modern.state().subscribed_topics().into_iter();
            return Some(topics.map(str::to_owned).collect());
        }
        if self.protocol_type.as_deref() != Some(subscription::CONSUMER) {
            return None;
        }

        let mut topics = BTreeSet::new();
        for protocol in self.members.values().flat_map(|member| &member.protocols) {
            topics.append(&mut subscription::topics(&protocol.metadata)?);
        }
        Some(topics)
    }

    /// This generation as a record, with the assignments it is going to have.
    pub(super) fn to_record(&self, assignment_of: impl Fn(&str, &Member) -> Bytes) -> Record {
        let protocol_name = self.protocol_name.as_deref().unwrap_or_default();
        let entry = |(member_id, member): (&String, &Member)| MemberMetadata {
            member_id: member_id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: i32::try_from(member.rebalance_timeout_ms).unwrap_or(i32::MAX),
            session_timeout_ms: i32::try_from(member.session_timeout_ms).unwrap_or(i32::MAX),
            subscription: member.metadata_for(protocol_name),
            assignment: assignment_of(member_id, member),
        };

        let metadata = GroupMetadata {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone(),
            state_since_ms: i64::try_from(self.phase_since_ms).unwrap_or(i64::MAX),
            members: self.members.iter().map(entry).collect(),
        };

        Record::Group {
            group: self.id.clone(),
            value: Some(metadata),
        }
    }

    /// Requests an append on behalf of this group.
    pub(super) fn store(
        &mut self,
        context: &mut Context<'_>,
        records: Vec<Record>,
        purpose: Purpose,
    ) {
        self.appends_in_flight += 1;
        context.append(records, purpose);
    }

    pub(super) fn start_in_flight(&mut self, topic: &str, partition: i32) {
        *self
            .offsets_in_flight
            .entry((topic.to_owned(), partition))
            .or_default() += 1;
    }

    pub(super) fn finish_in_flight(&mut self, topic: &str, partition: i32) {
        let key = (topic.to_owned(), partition);
        let left = self.offsets_in_flight.get_mut(&key).map(|count| {
            *count -= 1;
            *count
        });
        if left == Some(0) {
            self.offsets_in_flight.remove(&key);
        }
    }
}
