//! Creates the replicas that this node holds, and reconciles each Raft group's members with its assignment.

use std::sync::Arc;

use bytes::Bytes;
use chronik_core::catalog::{Catalog, Command, Origin, Partition, Proposal, Topic};
use chronik_core::election::GroupEvent;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId, TopicId};
use chronik_core::partition::Restore;
use chronik_core::plan::membership;
use chronik_core::raft::{Change, Lag, RaftGroup, Settings as GroupSettings, Stored};
use chronik_core::wire::{Reader, WireError, Writer};
use chronik_wal::{Kind, Record, Task, Trim};

use super::Token;
use super::meta::Meta;
use super::records::Records;
use super::replica::{Replica, State};
use super::shard::Shard;
use crate::rpc::LeaderAndIsr;

/// The contents of a group's `GroupCreate` record, from which the group can be built before the catalog is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReplicaCreation {
    pub(super) topic: TopicId,
    pub(super) partition: u32,
    /// The id of this node's replica.
    pub(super) replica: ReplicaId,
    /// In order of preference. If empty, the replica joins an existing group.
    pub(super) voters: Vec<ReplicaId>,
}

/// A newly created replica, and what is written to the log for it.
pub(super) struct Begun {
    pub(super) state: State,
    /// Where its log begins.
    pub(super) start: Trim,
    /// Records that follow its creation record, if it starts with more state than that.
    pub(super) records: Vec<Record>,
}

const BIRTH_VERSION: u8 = 2;
/// Maximum number of groups led by one node that have a replica catching up: reassignments wait for each other so that
/// clients do not wait for reassignments.
const MOST_LEARNING: usize = 16;

impl Shard {
    /// Creates the missing replicas of a topic that are assigned to this node, all in one cycle.
    pub(super) fn host(&mut self, topic: &Topic, first: usize) {
        let Some(me) = self.belong.as_ref().map(|belong| belong.replica) else {
            return;
        };
        let node = self.settings.node;
        for (number, partition) in topic.partitions.iter().enumerate().skip(first) {
            let group = partition.group;
            let me = me.again(partition.removal_count(node));
            // A replica that left the group must no longer take part in it. This catalog may be older than the replica,
            // as after a restart, so a replica is destroyed only if the catalog records that it left.
            let is_stale = |replica: &Replica| {
                ReplicaId(replica.group().replica()).times() < partition.removal_count(node)
            };
            if self.replicas.get(&group).is_some_and(is_stale) {
                tracing::info!(%group, "a replica that moved away is destroyed");
                self.destroy_group(group);
            }
            if let Some(replica) = self.replicas.get_mut(&group) {
                replica.follow(topic, partition);
                continue;
            }
            let is_founder = partition.initial_voters.contains(&me);
            // A new cluster starts with one node that holds all data, until the other nodes have joined.
            let has_all_of_it = is_founder && self.seeds.has(group);
            if !partition.replicas.contains(&node) && !has_all_of_it {
                self.statuses.entry(group).or_default();
                continue;
            }
            let birth = ReplicaCreation {
                topic: topic.id,
                partition: number as u32,
                replica: me,
                voters: match is_founder {
                    true => partition.initial_voters.clone(),
                    false => Vec::new(),
                },
            };
            self.begin_replica(group, &birth, partition.replicas.clone());
            if let Some(replica) = self.replicas.get_mut(&group) {
                replica.follow(topic, partition);
            }
        }
    }

    /// Creates a replica. Its creation record precedes all its other records in the log.
    pub(super) fn begin_replica(
        &mut self,
        group: GroupUid,
        birth: &ReplicaCreation,
        preference: Vec<NodeId>,
    ) {
        let settings = self.settings.of_group(group, birth.replica);
        let begun = self.seeds.take(group, &settings);
        let begun = begun.unwrap_or_else(|| birth.begin(&settings));
        let created_at = match begun.records.is_empty() {
            true => begun.start,
            // The following records define where the log begins.
            false => Trim::default(),
        };
        let created = Record {
            index: created_at.index,
            term: created_at.term,
            ..Record::new(Kind::GroupCreate, group.0, birth.encode())
        };
        self.tasks.push(Task {
            records: std::iter::once(created).chain(begun.records).collect(),
            token: Token::Noted,
        });
        self.index.reset(group.0, begun.start);
        let mut replica = Replica::new(begun.state, preference);
        replica.status = self.statuses.entry(group).or_default().clone();
        self.readiness.add_replica(&mut replica);
        self.replicas.insert(group, replica);
        self.touch(group);
        self.step_group_election(group, GroupEvent::Created);
        self.deliver_held(group);
    }

    /// Destroys the local replica. In the log, the metadata commit that caused this precedes the destruction record:
    /// otherwise recovery with an older catalog would recreate the replica empty, under an id that has already voted.
    pub(super) fn destroy_group(&mut self, group: GroupUid) {
        let Some(mut replica) = self.replicas.remove(&group) else {
            return;
        };
        if let Some(records) = replica.records() {
            records.wake_all();
        }
        self.readiness.remove_replica(group);
        self.index.remove(group.0);
        self.compaction.forget(group);
        let meta = self.meta().map(|meta| meta.group.hard_state().encode());
        let reason = meta.map(|state| Record::new(Kind::HardState, GroupUid::META.0, state));
        let end = Record::new(Kind::GroupDestroy, group.0, Bytes::new());
        let records = reason.into_iter().chain([end]).collect();
        self.tasks.push(Task {
            records,
            token: Token::Noted,
        });
        self.group_has_leader(group);
    }

    /// Moves every group that this node leads one step towards its target membership.
    pub(super) fn reconcile_members(&mut self) {
        if self.is_single() {
            return;
        }
        let Some(meta) = self.meta() else {
            return;
        };
        let catalog = meta.catalog.clone();
        self.pace_moves();
        let mut learning = self.learning();
        let mut steps = Vec::new();
        for (uid, replica) in &self.replicas {
            if !replica.is_serving() || replica.is_as_it_should_be(&catalog) {
                continue;
            }
            let group = replica.group();
            let (mut voters, learners) = replica.wanted(&catalog);
            // An unavailable replica must not block the others from catching up.
            voters.sort_by_key(|voter| !self.is_there(*voter));
            let (peers, committed) = (group.peers(), group.committed());
            let members = group.members();
            let step = membership::next_step(&members, &voters, &learners, &peers, committed);
            // Voters are not throttled: a voter receives all missing entries at once.
            let waits = |change: &Change| matches!(change, Change::Voter(replica) if group.has_throttled_message_for(*replica));
            if step.iter().flatten().any(waits) {
                continue;
            }
            let begins = step
                .iter()
                .flatten()
                .any(|change| matches!(change, Change::Learner(_)));
            if begins && *uid != GroupUid::META {
                let is_absent = |change: &Change| matches!(change, Change::Learner(replica) if !self.is_there(*replica));
                // A group keeps its catch-up slot, even if another replica is to become the learner now.
                let has_turn = self.is_learner(replica);
                let has_to_wait = !has_turn && learning >= MOST_LEARNING;
                if has_to_wait || step.iter().flatten().any(is_absent) {
                    continue;
                }
                learning += usize::from(!has_turn);
            }
            if let Some(changes) = step {
                steps.push((*uid, changes));
            }
        }
        steps
            .into_iter()
            .for_each(|(group, changes)| self.take_step(group, changes));
    }

    /// Whether this node may start copying one more group.
    pub(super) fn has_turns(&self) -> bool {
        self.learning() < MOST_LEARNING
    }

    /// Returns the number of groups led by this node that have a replica catching up.
    fn learning(&self) -> usize {
        let led = self
            .replicas
            .values()
            .filter(|replica| replica.is_serving());
        led.filter(|replica| self.is_learner(replica)).count()
    }

    /// Whether the group occupies a catch-up slot. A reassignment paused by an operator does not, and neither does an
    /// unavailable learner, which may never come back.
    fn is_learner(&self, replica: &Replica) -> bool {
        let catalog = self.meta().map(|meta| &meta.catalog);
        let is_paused = catalog.is_some_and(|catalog| replica.is_paused(catalog));
        let members = replica.group().members();
        !is_paused
            && members
                .learners
                .iter()
                .any(|learner| self.is_there(*learner))
    }

    /// Whether a replica's node is alive and the replica belongs to its current incarnation.
    fn is_there(&self, replica: u64) -> bool {
        let replica = ReplicaId(replica);
        let node = replica.node();
        (node == self.settings.node || self.elections.liveness().is_alive(node))
            && self.is_current_incarnation(replica)
    }

    /// A leader that is being removed goes last and transfers leadership first, so that its clients need not wait for
    /// an election.
    fn take_step(&mut self, group: GroupUid, mut changes: Vec<Change>) {
        let Some(replica) = self.replicas.get_mut(&group) else {
            return;
        };
        let me = replica.group().replica();
        let leaves = |change: &Change| matches!(change, Change::Remove(replica) if *replica == me);
        let is_last = changes.iter().all(leaves);
        changes.retain(|change| !leaves(change));
        if is_last {
            self.step_group_election(group, GroupEvent::Leaving);
        } else if replica.change_members(&changes).is_ok() {
            tracing::info!(%group, ?changes, "members change");
            self.touch(group);
        }
    }

    /// On the metadata leader, completes the reassignments whose groups have reached their target membership.
    pub(super) fn finish_moves(&mut self, news: &[LeaderAndIsr]) {
        let leads = |meta: &&Meta| meta.group.is_serving();
        if news.iter().all(|told| told.settled == 0) || self.meta().filter(leads).is_none() {
            return;
        }
        let Some(meta) = self.meta() else {
            return;
        };
        let is_over = |partition: &Partition| {
            let told = news.iter().find(|told| told.group == partition.group);
            told.is_some_and(|told| told.settled == partition.reassigned_at)
        };
        let moving = meta.catalog.reassigning();
        let over = moving.filter(|(_, _, partition)| is_over(partition));
        let finish = |(topic, number, partition): (&Arc<Topic>, usize, &Partition)| Proposal {
            // No caller waits for the outcome.
            origin: Origin {
                boot: self.settings.boot,
                number: 0,
            },
            command: Command::FinishReassignment {
                topic: topic.id,
                partition: number as u32,
                reassigned_at: partition.reassigned_at,
            },
        };
        let proposals: Vec<Proposal> = over.map(finish).collect();
        for proposal in proposals {
            // If this fails, the next metadata leader receives the update again.
            let _ = self.propose(&proposal);
        }
    }
}

impl Replica {
    /// Returns the ids of the replicas that should now be voters, and of those that should be learners.
    fn wanted(&self, catalog: &Catalog) -> (Vec<u64>, Vec<u64>) {
        if self.is_paused(catalog) {
            let present = |number: u64| self.number_of(ReplicaId(number).node(), catalog).0;
            return membership::current_targets(&self.group().members(), present);
        }
        self.destination(catalog)
    }

    /// Returns the voters and the learners that the group should have once its reassignment is complete.
    fn destination(&self, catalog: &Catalog) -> (Vec<u64>, Vec<u64>) {
        let number = |node: NodeId| self.number_of(node, catalog).0;
        match self.uid() {
            GroupUid::META => {
                let voters = catalog.meta_voters.iter().copied();
                let learners = catalog.meta_learners();
                (voters.map(number).collect(), learners.map(number).collect())
            }
            _ => {
                let voters = self.preference.iter().copied();
                (voters.map(number).collect(), Vec::new())
            }
        }
    }

    /// Whether the group has exactly the members that it should have now.
    fn is_as_it_should_be(&self, catalog: &Catalog) -> bool {
        self.has_exactly(self.wanted(catalog))
    }

    /// Whether the group has exactly the target members of its reassignment.
    pub(super) fn has_arrived(&self, catalog: &Catalog) -> bool {
        self.has_exactly(self.destination(catalog))
    }

    fn has_exactly(&self, (voters, learners): (Vec<u64>, Vec<u64>)) -> bool {
        let is_same = |some: &[u64], others: &[u64]| {
            some.len() == others.len() && some.iter().all(|one| others.contains(one))
        };
        let members = self.group().members();
        !members.is_joint()
            && is_same(&members.voters, &voters)
            && is_same(&members.learners, &learners)
    }
}

impl super::shard::Settings {
    pub(super) fn of_group(&self, group: GroupUid, replica: ReplicaId) -> GroupSettings {
        let spread = (replica.node().0 + group.0) % self.election_ticks as u64;
        GroupSettings {
            uid: group,
            replica: replica.0,
            boot: self.boot,
            // Differs among the voters of a group, provided that their nodes have consecutive ids.
            election_ticks: self.election_ticks + spread as usize,
            heartbeat_ticks: self.heartbeat_ticks,
            applies_entries: group == GroupUid::META,
            lag: Lag {
                max_ticks: self.lag_ticks,
                rejoin_ticks: self.lag_return_ticks,
            },
            planted: self.planted,
        }
    }
}

impl ReplicaCreation {
    /// Creates a replica of a new group, or one that joins an existing group.
    fn begin(&self, settings: &GroupSettings) -> Begun {
        let voters: Vec<u64> = self.voters.iter().map(|voter| voter.0).collect();
        let start = match voters.is_empty() {
            true => Trim::default(),
            false => Trim {
                index: 1,
                term: 1,
                offset: 0,
            },
        };
        let state = match settings.uid {
            GroupUid::META => {
                let stored = match voters.is_empty() {
                    true => Stored::empty(),
                    false => Stored::new(voters),
                };
                let applied = stored.applied.max(stored.trim.index);
                let group = RaftGroup::new(settings, stored);
                State::Meta(Box::new(Meta::new(group, Catalog::default(), applied)))
            }
            _ => {
                let restore = match voters.is_empty() {
                    true => Restore::joining(),
                    false => Restore::born(voters),
                };
                State::Records(Box::new(Records::new(restore.into_replica(settings))))
            }
        };
        Begun {
            state,
            start,
            records: Vec::new(),
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(BIRTH_VERSION)
            .raw(&self.topic.0)
            .u32(self.partition)
            .u64(self.replica.0)
            .count(self.voters.len());
        self.voters.iter().for_each(|voter| _ = out.u64(voter.0));
        out.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<ReplicaCreation, WireError> {
        let mut input = Reader::new(bytes);
        match input.u8()? {
            BIRTH_VERSION => {}
            other => return Err(input.unknown("group birth version", other.into())),
        }
        let topic = TopicId(input.array()?);
        let partition = input.u32()?;
        let replica = ReplicaId(input.u64()?);
        let voters = (0..input.count(8)?)
            .map(|_| Ok(ReplicaId(input.u64()?)))
            .collect::<Result<_, _>>()?;
        input.end()?;
        Ok(ReplicaCreation {
            topic,
            partition,
            replica,
            voters,
        })
    }

    /// Returns the leader preference order to use until the catalog provides one.
    pub(super) fn preference(&self) -> Vec<NodeId> {
        self.voters.iter().map(|voter| voter.node()).collect()
    }
}
