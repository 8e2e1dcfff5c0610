//! The in-memory state of one group: its members and its rebalance phase.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::accounts::Charge;
use super::append::Purpose;
use super::coordinator::Context;
use super::error::GroupError;
use super::image::GroupImage;
use super::index::Deadlines;
use super::member::Member;
use super::members::Members;
use super::message::{GroupState, Joined, JoinedMember, MemberRef, Protocol, Reply};
use super::modern::{ModernGroup, ModernState};
use super::records::{GroupMetadata, MemberMetadata, OffsetKey, Record};
use super::subscription;
use crate::pool::Tenant;

/// The tombstones of one append take about this much at most, which fits into a batch at every segment size.
const TOMBSTONE_BATCH_BYTES: usize = 512 << 10;
/// What the record of a tombstone takes, apart from the names in its key.
const TOMBSTONE_OVERHEAD_BYTES: usize = 32;

#[derive(Clone, Debug)]
pub(super) struct ConsumerGroup {
    pub(super) id: String,
    pub(super) generation: i32,
    pub(super) protocol_type: Option<String>,
    pub(super) protocol_name: Option<String>,
    /// The members of a classic group.
    pub(super) members: Members,
    /// Pending member ids, given to clients that have yet to join with them (KIP-394), each with its deadline.
    pub(super) pending_members: Deadlines,
    pub(super) phase: Phase,
    pub(super) phase_since_ms: u64,
    /// The deadline by which every member must have sent SyncGroup.
    pub(super) sync_ends_ms: Option<u64>,
    /// In-flight offsets, with the number of commits that carry them.
    pub(super) offsets_in_flight: BTreeMap<(String, i32), u32>,
    /// Number of in-flight appends of any kind.
    pub(super) appends_in_flight: u32,
    /// The tenant that created the group. If an operator did, it is the first tenant that joins or commits.
    pub(super) owner: Tenant,
    /// Whether the record of the owner is in the log or in flight.
    pub(super) is_owner_stored: bool,
    pub(super) charge: Charge,
    /// The memory that the commits in flight are going to add.
    pub(super) reserved_bytes: usize,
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

impl Phase {
    /// Whether a group may go from this phase to `next`.
    fn may_become(&self, next: &Phase) -> bool {
        match next {
            // A group is emptied before it is reloaded from the log, which may happen in any phase.
            Phase::Empty => true,
            Phase::Preparing { .. } => matches!(
                self,
                Phase::Empty | Phase::Completing { .. } | Phase::Stable
            ),
            Phase::Completing { .. } => matches!(self, Phase::Preparing { .. }),
            Phase::Stable => matches!(self, Phase::Completing { .. }),
            Phase::Modern(_) => !matches!(self, Phase::Deleting),
            Phase::Deleting => matches!(self, Phase::Empty),
        }
    }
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
            members: Members::default(),
            pending_members: Deadlines::default(),
            phase: Phase::Empty,
            phase_since_ms: now_ms,
            sync_ends_ms: None,
            offsets_in_flight: BTreeMap::new(),
            appends_in_flight: 0,
            owner: Tenant::default(),
            is_owner_stored: false,
            charge: Charge::default(),
            reserved_bytes: 0,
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

        if metadata.is_none()
            && let Some(epoch) = modern.epoch
        {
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
        let Some(protocol_name) = &logged.protocol_name else {
            return;
        };
        if logged.members.is_empty() {
            return;
        }

        self.members = Members::from_log(logged, protocol_name, now_ms);
        self.protocol_name = Some(protocol_name.clone());
        self.phase = match self.members.leader() {
            Some(_) => Phase::Stable,
            // The coordinator assigned this generation, under the consumer protocol.
            None => Phase::Preparing {
                ends_ms: now_ms.saturating_add(self.members.rebalance_timeout_ms()),
                first: None,
            },
        };
    }

    pub(super) fn clear_members(&mut self) {
        self.members = Members::default();
        self.protocol_name = None;
        self.sync_ends_ms = None;
    }

    /// Returns what the log has of a group with the consumer protocol, which may be empty.
    pub(super) fn logged_modern<'a>(&self, context: &Context<'a>) -> Option<&'a ModernState> {
        let image = context.image.group(&self.id)?;
        let is_modern = matches!(self.phase, Phase::Modern(_) | Phase::Empty)
            && image.metadata.is_none()
            && image.modern.epoch.is_some();
        if is_modern { Some(&image.modern) } else { None }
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
        debug_assert!(
            self.phase.may_become(&phase),
            "a group does not go from {:?} to {phase:?}",
            self.phase
        );

        self.phase = phase;
        self.phase_since_ms = now_ms;
    }

    /// Returns the approximate memory used by its members.
    pub(super) fn memory_bytes(&self) -> usize {
        let modern = match &self.phase {
            Phase::Modern(modern) => modern.memory_bytes(),
            _ => 0,
        };
        self.members.memory_bytes() + self.pending_members.memory_bytes() + modern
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

        self.members.check_identity(member)
    }

    pub(super) fn add_member(&mut self, member_id: String, member: Member) {
        self.pending_members.remove(&member_id);
        self.members.insert(member_id, member);
    }

    /// Removes a member and fails its parked requests.
    pub(super) fn remove_member(&mut self, context: &mut Context<'_>, member_id: &str) {
        let Some(member) = self.members.remove(member_id) else {
            return;
        };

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

        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols
                .iter()
                .any(|protocol| self.members.all_support(&protocol.name))
    }

    /// Returns the JoinGroup response for a member of the current generation.
    pub(super) fn joined(&self, member_id: &str) -> Joined {
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            leader: self.members.leader().unwrap_or_default().to_owned(),
            member_id: member_id.to_owned(),
            skip_assignment: false,
            members: if self.members.is_leader(member_id) {
                self.joined_members()
            } else {
                Vec::new()
            },
        }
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
            topics.extend(subscription::topics(&protocol.metadata)?);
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
            leader: self.members.leader().map(str::to_owned),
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
        let is_deletion = matches!(
            purpose,
            Purpose::Tombstones { .. } | Purpose::DeleteGroup { .. }
        );
        let records = if is_deletion {
            self.store_excess_tombstones(context, records)
        } else {
            records
        };

        self.appends_in_flight += 1;
        context.append(records, purpose);
    }

    /// A group collects its offsets over many commits, so their tombstones may not fit into one batch. This appends full
    /// batches of them ahead, and returns the remaining records in their order.
    fn store_excess_tombstones(
        &mut self,
        context: &mut Context<'_>,
        records: Vec<Record>,
    ) -> Vec<Record> {
        let mut remaining: Vec<Record> = Vec::new();
        let mut bytes = 0;
        for record in records {
            if bytes >= TOMBSTONE_BATCH_BYTES {
                let batch = remaining
                    .extract_if(.., |record| matches!(record, Record::Offset { .. }))
                    .collect();
                let group = self.id.clone();
                self.appends_in_flight += 1;
                context.append(batch, Purpose::Tombstones { group });
                bytes = 0;
            }

            if let Record::Offset { key, .. } = &record {
                bytes += TOMBSTONE_OVERHEAD_BYTES + key.group.len() + key.topic.len();
            }
            remaining.push(record);
        }
        remaining
    }

    /// Returns the offsets that are committed, pending or in flight.
    pub(super) fn known_offsets(&self, context: &Context<'_>) -> BTreeSet<(String, i32)> {
        let logged = context
            .image
            .group(&self.id)
            .into_iter()
            .flat_map(|image| image.offsets());
        let logged = logged.map(|(topic, partition, _)| (topic.to_owned(), partition));
        let pending = context.image.pending.keys_of(&self.id);
        logged
            .chain(pending.map(|key| (key.topic.clone(), key.partition)))
            .chain(self.offsets_in_flight.keys().cloned())
            .collect()
    }

    pub(super) fn offset_tombstone(&self, topic: &str, partition: i32) -> Record {
        let key = OffsetKey {
            group: self.id.clone(),
            topic: topic.to_owned(),
            partition,
        };
        Record::Offset { key, value: None }
    }

    pub(super) fn start_in_flight(&mut self, topic: &str, partition: i32) {
        *self
            .offsets_in_flight
            .entry((topic.to_owned(), partition))
            .or_default() += 1;
    }

    pub(super) fn finish_in_flight(&mut self, topic: &str, partition: i32) {
        let key = (topic.to_owned(), partition);
        debug_assert!(
            self.offsets_in_flight.contains_key(&key),
            "a commit finishes only after it has started"
        );
        let Some(count) = self.offsets_in_flight.get_mut(&key) else {
            return;
        };

        *count -= 1;
        if *count == 0 {
            self.offsets_in_flight.remove(&key);
        }
    }
}
