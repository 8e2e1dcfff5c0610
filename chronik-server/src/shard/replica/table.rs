//! All replicas of a shard, and the lists of those that need attention.
//!
//! A shard may have tens of thousands of mostly idle replicas, so no regular work may visit them all. Three lists say
//! which ones matter. A replica is *touched* if it may have output, and is then drained at the end of the cycle. It is
//! *dirty* if the next checkpoint must encode it. It is *changed* if its ISR, members or gauges must be reviewed. A
//! clock likewise says which replicas a tick visits.
//!
//! The table counts every visit of a replica, so that a metric and tests can show when some work breaks this rule.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_core::catalog::{Catalog, Topic};
use chronik_core::deletion::Pause;
use chronik_core::hibernation::Clock;
use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::partition::Control;
use chronik_core::raft::PeerHealth;
use chronik_core::raft::RaftGroup;
use chronik_core::shard::ShardId;
use chronik_wal::StateParts;
use rustc_hash::FxHashMap;

use super::MetadataState;
use super::changes::ChangeList;
use super::{GroupName, MetadataReplica, PartitionReplica, Replica, ReplicaKey, Role};
use crate::deletion::{CatalogState, DeletionGuard, Permit};
use crate::shard::request::Ticket;
use crate::telemetry::metrics::{Label, Metrics, Visit};

/// Code that gives a replica input must get it with [`ReplicaTable::touch`], or the resulting output is not noticed.
#[derive(Default)]
pub(crate) struct ReplicaTable {
    /// The last states of removed replicas whose logs are still in the WAL, until a checkpoint has taken them.
    kept_states: BTreeMap<u64, StateParts>,
    shard: ShardId,
    /// The catalog as the first shard has published it. It is `None` on the first shard, which has the metadata
    /// replica.
    published_catalog: Option<Catalog>,
    published_state: Option<PublishedState>,
    deletion_guard: Arc<DeletionGuard>,
    /// On the first shard, see [`crate::metadata::View::is_cut_off`]. The others find it in `published_state`.
    is_cut_off: bool,
    /// The values are boxed, because up to half of a hash table's slots are empty.
    replicas: FxHashMap<GroupUid, Box<Replica>>,
    touched: Vec<GroupUid>,
    clock: Clock,
    dirty: ChangeList,
    changed: ChangeList,
    /// The number of replicas in each [`Role`].
    roles: [usize; 3],
    visits: Visits,
}

/// What the first shard has said about its metadata replica.
#[derive(Clone, Copy)]
struct PublishedState {
    state: MetadataState,
    catalog: CatalogState,
}

/// The visits that are not in the metrics yet, by cause.
#[derive(Default)]
struct Visits([Cell<u64>; Visit::COUNT]);

impl Visits {
    fn count(&self, cause: Visit) {
        self.0[cause.position()].update(|visits| visits + 1);
    }
}

/// Maximum number of partitions that one log line names.
const MAX_NAMES: usize = 3;

impl ReplicaTable {
    pub(crate) fn set_shard(&mut self, shard: ShardId) {
        self.shard = shard;
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    pub(crate) fn set_catalog(&mut self, catalog: Catalog) {
        self.published_catalog = Some(catalog);
    }

    pub(crate) fn set_metadata_state(&mut self, state: MetadataState, catalog: CatalogState) {
        self.published_state = Some(PublishedState { state, catalog });
    }

    /// `None` on the first shard, which has the metadata replica itself.
    pub(crate) fn metadata_state(&self) -> Option<MetadataState> {
        self.published_state.map(|published| published.state)
    }

    pub(crate) fn set_deletion_guard(&mut self, guard: Arc<DeletionGuard>) {
        self.deletion_guard = guard;
    }

    pub(crate) fn deletion_guard(&self) -> &Arc<DeletionGuard> {
        &self.deletion_guard
    }

    /// Returns how far this shard's copy of the catalog is confirmed.
    pub(crate) fn catalog_state(&self) -> CatalogState {
        match self.published_state {
            Some(published) => published.catalog,
            None => self
                .metadata()
                .map(MetadataReplica::catalog_state)
                .unwrap_or_default(),
        }
    }

    /// May this shard delete now? All work that deletes on the node's own authority asks this first.
    pub(crate) fn deletion_permit(&self) -> Result<Permit, Pause> {
        self.deletion_guard.permit_for(self.catalog_state())
    }

    /// Whether the catalog is confirmed as current. That is not enough for deleting, which also depends on the clock.
    pub(crate) fn is_catalog_current(&self) -> bool {
        self.deletion_guard.is_catalog_current(self.catalog_state())
    }

    pub(crate) fn set_cut_off(&mut self, is_cut_off: bool) {
        self.is_cut_off = is_cut_off;
    }

    /// See [`crate::metadata::View::is_cut_off`].
    pub(crate) fn is_cut_off(&self) -> bool {
        self.metadata_state()
            .map_or(self.is_cut_off, |state| state.is_cut_off)
    }

    /// Adds a replica. Its group must not have one yet.
    pub(crate) fn insert(&mut self, mut replica: Replica) {
        let group = replica.uid();
        replica.dirty.attach(group, &self.dirty);
        replica.changed.attach(group, &self.changed);
        self.roles[replica.role as usize] += 1;
        self.clock.add(group);
        self.replicas.insert(group, Box::new(replica));
    }

    pub(crate) fn remove(&mut self, group: GroupUid) -> Option<Replica> {
        let mut replica = *self.replicas.remove(&group)?;
        replica.mark_changed();
        self.roles[replica.role as usize] -= 1;
        self.clock.remove(group);
        Some(replica)
    }

    pub(crate) fn leader_count(&self) -> usize {
        self.roles[Role::Leader as usize]
    }

    pub(crate) fn leaderless_count(&self) -> usize {
        self.roles[Role::Leaderless as usize]
    }

    pub(crate) fn awake_count(&self) -> usize {
        self.clock.awake_count()
    }

    pub(crate) fn count(&self) -> usize {
        self.replicas.len()
    }

    pub(crate) fn contains(&self, group: GroupUid) -> bool {
        self.replicas.contains_key(&group)
    }

    /// Whether this very replica still exists, rather than a later one of the same group.
    pub(crate) fn contains_key(&self, key: ReplicaKey) -> bool {
        self.get(key.group)
            .is_some_and(|replica| replica.key() == key)
    }

    pub(crate) fn get(&self, group: GroupUid) -> Option<&Replica> {
        self.replicas.get(&group).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, group: GroupUid) -> Option<&mut Replica> {
        self.replicas.get_mut(&group).map(Box::as_mut)
    }

    /// Lists the groups without looking at their replicas.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupUid> {
        self.replicas.keys().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Replica> {
        let replicas = self.replicas.values().map(Box::as_ref);
        replicas.inspect(|_| self.visits.count(Visit::Scan))
    }

    /// Lists the groups in a fixed order, from the first or from the one after `previous`.
    pub(crate) fn groups_after(
        &self,
        previous: Option<GroupUid>,
    ) -> impl Iterator<Item = GroupUid> {
        self.clock.groups_after(previous)
    }

    /// Has a replica reviewed in the next round.
    pub(crate) fn mark_changed(&mut self, group: GroupUid) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.mark_changed();
        }
    }

    /// Returns the groups that have changed, including those whose replica was destroyed. The caller must pass each to
    /// [`ReplicaTable::mark_reviewed`], or its later changes are not listed.
    pub(crate) fn take_changed(&mut self) -> Vec<GroupUid> {
        self.changed.take()
    }

    pub(crate) fn mark_reviewed(&mut self, group: GroupUid) {
        if let Some(replica) = self.visit_mut(group) {
            replica.changed.clear();
        }
    }

    pub(crate) fn has_dirty_states(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Saves the state of a replica that is about to be removed while its log stays. A checkpoint covers the entries
    /// before it, so a restart would lose those that the state in the previous checkpoint lacks.
    pub(crate) fn keep_state_for_checkpoint(&mut self, group: GroupUid) {
        if let Some(replica) = self.replicas.get(&group) {
            self.kept_states.insert(group.0, replica.encode_parts());
        }
    }

    /// The log of a removed replica is being destroyed, so no checkpoint may get its state.
    pub(crate) fn drop_kept_state(&mut self, group: GroupUid) {
        self.kept_states.remove(&group.0);
    }

    /// Encodes the replicas that have changed since the last checkpoint.
    pub(crate) fn take_dirty_states(&mut self) -> Vec<(u64, StateParts)> {
        let mut states = Vec::from_iter(std::mem::take(&mut self.kept_states));
        for group in self.dirty.take() {
            if let Some(replica) = self.visit_mut(group)
                && let Some(state) = replica.take_dirty_state()
            {
                states.push((group.0, state));
            }
        }
        states
    }

    /// Like [`ReplicaTable::get`], but counts a visit. Work that goes through a list of groups must use this.
    pub(crate) fn visit(&self, group: GroupUid, cause: Visit) -> Option<&Replica> {
        self.visits.count(cause);
        self.get(group)
    }

    /// Like [`ReplicaTable::get_mut`], but counts a visit by periodic work.
    pub(crate) fn visit_mut(&mut self, group: GroupUid) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&group)?;
        self.visits.count(Visit::Maintenance);
        Some(replica)
    }

    /// Adds the visits of a cycle to the metrics.
    pub(crate) fn publish_visits(&self, metrics: &Metrics) {
        let mut total = 0;
        for cause in [Visit::Event, Visit::Tick, Visit::Maintenance, Visit::Scan] {
            let visits = self.visits.0[cause.position()].take();
            if visits > 0 {
                metrics.shard.visits.at(cause).add(visits);
                total += visits;
            }
        }
        metrics.shard.visits_peak.observe(total);
    }

    pub(crate) fn partition_mut(&mut self, group: GroupUid) -> Option<&mut PartitionReplica> {
        self.get_mut(group)?.partition_mut()
    }

    /// Returns the metadata replica, which only the first shard has.
    pub(crate) fn metadata(&self) -> Option<&MetadataReplica> {
        self.get(GroupUid::META)?.metadata()
    }

    /// Returns this shard's latest catalog, or `None` before the node is a member of a cluster.
    pub(crate) fn catalog(&self) -> Option<&Catalog> {
        self.published_catalog
            .as_ref()
            .or_else(|| self.metadata().map(MetadataReplica::catalog))
    }

    /// Returns the topic of a partition's replica, and the partition's number.
    pub(crate) fn topic_of(&self, replica: &Replica) -> Option<(&Topic, usize)> {
        let name = replica.name();
        let (topic, number) = name.topic_partition()?;
        let topic: &Topic = self.catalog()?.topic(topic)?;

        // The topic may have been deleted and created again under the same name.
        if topic.partitions.get(number)?.group != replica.uid() {
            return None;
        }
        Some((topic, number))
    }

    pub(crate) fn name(&self, group: GroupUid) -> GroupName {
        self.get(group)
            .map_or(GroupName::from_uid(group), Replica::name)
    }

    /// Names groups for one log line, however many they are: "the metadata log and 5 partitions (a/0, a/1, a/2, ...)".
    pub(crate) fn summarize(&self, groups: impl IntoIterator<Item = GroupUid>) -> String {
        let mut partitions: BTreeSet<GroupUid> = groups.into_iter().collect();
        let has_metadata = partitions.remove(&GroupUid::META);
        if has_metadata && partitions.is_empty() {
            return GroupName::Metadata.to_string();
        }

        let names: Vec<String> = partitions
            .iter()
            .take(MAX_NAMES)
            .map(|group| self.name(*group).to_string())
            .collect();
        let names = names.join(", ");
        let summary = match partitions.len() {
            0 => "0 partitions".to_owned(),
            1 => format!("partition {names}"),
            2..=MAX_NAMES => format!("partitions {names}"),
            count => format!("{count} partitions ({names}, ...)"),
        };

        if has_metadata {
            format!("{} and {summary}", GroupName::Metadata)
        } else {
            summary
        }
    }

    /// Marks a replica to be drained in this cycle, and returns it.
    pub(crate) fn touch(&mut self, group: GroupUid) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&group)?;
        if !replica.is_touched {
            replica.is_touched = true;
            self.touched.push(group);
            self.visits.count(Visit::Event);
        }
        Some(replica)
    }

    /// Ticks the replicas that are awake. A hibernating replica is ticked only once per `period` ticks; see
    /// [`Clock::advance`].
    pub(crate) fn tick(&mut self, period: usize, health: impl Fn(u64) -> PeerHealth) {
        for due in self.clock.advance(period) {
            let replica = self.replicas.get_mut(&due.group);
            let replica = replica.expect("the clock has the groups of the table");
            self.visits.count(Visit::Tick);
            let ticked = self.clock.tick(due, replica.group_mut(), &health);
            if due.has_turn {
                replica.on_slow_tick();
            }
            if ticked.has_changed {
                replica.record_lag();
                replica.mark_changed();
            }
            if ticked.has_output && !replica.is_touched {
                replica.is_touched = true;
                self.touched.push(due.group);
            }
        }
    }

    pub(crate) fn wake_all(&mut self) {
        self.clock.wake_all();
    }

    /// Updates the count of roles after a replica was drained, and wakes the replica unless it may go on hibernating.
    pub(crate) fn after_drain(&mut self, group: GroupUid, health: impl Fn(u64) -> PeerHealth) {
        let Some(replica) = self.replicas.get_mut(&group) else {
            return;
        };

        let role = match replica.leader() {
            None => Role::Leaderless,
            Some(_) if replica.group().is_leader() => Role::Leader,
            Some(_) => Role::Follower,
        };
        self.roles[replica.role as usize] -= 1;
        self.roles[role as usize] += 1;
        replica.role = role;

        replica.release_buffers_unless_busy();
        self.clock.observe(replica.group_mut(), health);
    }

    /// Returns the next replica to drain.
    pub(crate) fn pop_touched(&mut self) -> Option<&mut Replica> {
        // A replica may have been destroyed since it was touched.
        let mut touched = std::iter::from_fn(|| self.touched.pop());
        let group = touched.find(|group| self.replicas.contains_key(group))?;
        let replica = self.replicas.get_mut(&group)?;
        replica.is_touched = false;
        Some(replica)
    }

    /// Queues a control entry in a partition. With `epoch`, it is proposed in that leader epoch or not at all.
    pub(crate) fn propose_control(
        &mut self,
        group: GroupUid,
        ticket: Ticket,
        control: Control,
        epoch: Option<i32>,
    ) {
        if let Some(partition) = self.touch(group).and_then(Replica::partition_mut) {
            partition.core_mut().propose_control(ticket, control, epoch);
        }
    }

    pub(crate) fn is_leader(&self, group: GroupUid) -> bool {
        self.get(group)
            .map(Replica::group)
            .is_some_and(RaftGroup::is_leader)
    }

    /// Whether a replica belongs to its node's current incarnation. A wiped node responds, but not for the replicas of
    /// its earlier incarnation.
    pub(crate) fn is_current_incarnation(&self, replica: ReplicaId) -> bool {
        self.catalog()
            .is_none_or(|catalog| catalog.incarnation(replica.node()) == replica.incarnation())
    }

    /// Whether there is no other node to hold replicas or receive updates. The last node removed from the catalog may
    /// still be a learner.
    pub(crate) fn is_single_node(&self) -> bool {
        if let Some(state) = self.metadata_state() {
            return state.is_single_node;
        }
        self.metadata().is_none_or(|metadata| {
            let catalog = metadata.catalog();
            catalog.nodes.len().max(catalog.meta_voters.len()) <= 1
                && metadata.group().is_sole_member()
        })
    }
}
