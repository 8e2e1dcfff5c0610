//! The second half of the event loop: executes what the Raft groups and the WAL report.
//!
//! A replica does no I/O itself. When it is drained, it returns *actions* such as "send these messages" or "persist
//! these entries", and [`Shard::execute_actions`] passes each to the part that performs it. When a write is durable,
//! the WAL sends an event, and [`Shard::on_wal_event`] tells the replica, which may return further actions.
//!
//! The committed entries of the metadata group arrive as an action too. Applying them changes the catalog, and the rest
//! of this file creates and destroys local replicas to match it. The first shard does that directly
//! ([`Shard::apply_metadata`]), and the others when they receive its updates ([`Shard::follow_catalog`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use chronik_core::catalog::{Catalog, Outcome, RestoredLog, Topic, TopicOutcome};
use chronik_core::election::{self, GroupEvent};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::hosting::{self, DeletedGroups};
use chronik_core::partition::Action;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{Leadership, RaftAction};
use chronik_core::tier::RecoveredLog;
use chronik_wal::WalEvent;
use tracing::{info, warn};

use super::Shard;
use crate::shard::acks::PendingAck;
use crate::shard::creations::NewPartition;
use crate::shard::discards::has_discarded_records;
use crate::shard::event::{
    CatalogCopy, CatalogUpdate, CopiedChunk, Enlisted, Membership, MetaBootstrap, Token,
};
use crate::shard::replica::{Applied, MetadataState, Replica, ReplicaCreation, RestoredState};
use crate::shard::request::Ticket;
use crate::shard::tiering::recovers_from_bucket;
use crate::shard::transactions::report_if_full;

impl Shard {
    /// Executes, in order, the actions that the replica of `group` has put into `self.actions`.
    pub(super) fn execute_actions(&mut self, group: GroupUid) {
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            // Only the metadata group destroys replicas, and never its own.
            let replica = self
                .replicas
                .get_mut(group)
                .expect("a replica outlives its actions");
            match action {
                Action::Raft(RaftAction::Leadership(leadership)) => {
                    self.on_leader_change(group, leadership)
                }
                Action::Raft(RaftAction::Send(messages)) => {
                    for message in messages {
                        let catch_up_bytes = self.peers.send(replica, message);
                        self.catch_up.record_sent(group, catch_up_bytes);
                    }
                }
                Action::Raft(RaftAction::Persist(persist)) => {
                    let replaces_catalog = persist.install.is_some() && group == GroupUid::META;
                    self.log.write_ready(replica, persist, &mut self.cache);
                    if replaces_catalog {
                        self.on_catalog_replaced();
                    }
                }
                Action::Raft(RaftAction::Members { as_of, members }) => {
                    self.log.write_members(replica, as_of, &members)
                }
                Action::Raft(RaftAction::Apply(entries)) => {
                    assert_eq!(group, GroupUid::META, "records are not applied");
                    self.apply_metadata(&entries);
                }
                Action::Raft(RaftAction::Fetch(fetch)) => {
                    self.log.read_for_follower(replica, fetch)
                }
                Action::Raft(RaftAction::ReadConfirmed { round, .. }) => {
                    while let Some(request) = self.read_index.pop_confirmed(group, round) {
                        self.serve_read(request);
                    }
                }
                Action::Raft(RaftAction::Committed { .. } | RaftAction::SnapshotWanted) => {
                    unreachable!("replicas handle these themselves")
                }
                Action::Respond(Ticket::Manifest, _) => {
                    self.tiering
                        .on_proposal_ended(group, &mut self.replicas, self.log.index())
                }
                Action::Respond(ticket, outcome) => {
                    report_if_full(replica, outcome, &self.metrics);
                    self.acks.push(PendingAck::new(replica, ticket, outcome))
                }
                Action::Enlist(question, enlist) => {
                    self.transactions.enlist(replica, question, enlist)
                }
                Action::HighWatermark(_) => {
                    if let Some(partition) = replica.partition_mut() {
                        partition.notify_fetches();
                    }
                }
                Action::LogStart(offset) => {
                    self.log.trim_below(replica, offset);
                    // The last stable offset is never below the log start offset, so a trim may make records visible to
                    // `read_committed` fetches.
                    if let Some(partition) = replica.partition_mut() {
                        partition.notify_fetches();
                    }
                }
                Action::Erase(offset) => self.log.write_erasure(group, offset),
            }
        }

        self.actions = actions;
    }

    /// Updates everything that depends on the state of a replica, after its actions have been executed.
    pub(super) fn after_drain(&mut self, group: GroupUid) {
        let Some(replica) = self.replicas.get_mut(group) else {
            return;
        };

        for latency in replica.take_commit_latencies() {
            self.metrics.raft.commit_latency.observe(latency);
        }

        replica.evict_if_unreplicated();
        self.transactions.watch_if_open(replica);
        self.transactions.limit_aborted(replica, &self.metrics);
        let is_timed_out = replica.group().is_timed_out();
        if replica.poll_started_serving() {
            self.metadata.stop_waiting_for_leader(group);
        }

        // This is tried after every drain, and not only when the replica starts to lead, because a leader that has stalled
        // accepts no proposal until it is confirmed.
        if group == GroupUid::META && replica.group().is_serving() {
            self.metadata.bootstrap_if_new(&mut self.replicas);
        }
        if is_timed_out {
            self.step_group_election(group, GroupEvent::TimedOut);
        }

        if group == GroupUid::META {
            // The replica can catch up without applying an entry: the leader may just confirm its commit index.
            if self.metadata.has_just_caught_up(&self.replicas) {
                self.publish_view();
            }
            self.publish_metadata_state();
        }

        self.check_readiness(group);
        if let Some(replica) = self.replicas.get(group) {
            self.commit_notifier.schedule(replica);
        }

        self.catch_up.enqueue(group, &self.replicas);
        self.replicas
            .after_drain(group, |peer| self.ticker.health(peer));
    }

    /// Passes the responses of transaction coordinators to the replicas that asked.
    pub(super) fn on_enlisted(&mut self, answers: Vec<Enlisted>) {
        let now_ms = self
            .replicas
            .deletion_guard()
            .cluster_time_ms()
            .cast_signed();
        for enlisted in answers {
            let group = enlisted.replica.group;
            let Some(replica) = self.replicas.touch(group) else {
                continue;
            };

            // The replica that asked may have been replaced by a new one of the same group.
            if replica.key() == enlisted.replica
                && let Some(partition) = replica.partition_mut()
            {
                partition.core_mut().enlisted(
                    enlisted.question,
                    enlisted.answer,
                    now_ms,
                    &mut self.actions,
                );
                self.execute_actions(group);
            }
        }
    }

    /// Handles a report of the WAL: a finished write, a change of its files, or damage.
    pub(super) fn on_wal_event(&mut self, event: WalEvent<Token>) {
        match event {
            WalEvent::Durable(tasks) => {
                for task in tasks {
                    if task.token.group() == GroupUid::META
                        && let Some(snapshot) = self.restored_from.take()
                    {
                        snapshot.remove();
                    }
                    let Some(ready) = self.log.on_durable(task, &mut self.replicas) else {
                        continue;
                    };

                    // Raft may now send the responses and votes that promise durability, and may commit.
                    let group = ready.replica.group;
                    if let Some(replica) = self.replicas.get_mut(group) {
                        replica.persisted(ready.number, &mut self.actions);
                        self.execute_actions(group);
                        self.replicas.touch(group);
                    }
                }
            }
            WalEvent::Segment(change) => self.log.on_segment_change(change),
            WalEvent::Cold(changes) => {
                let groups: Vec<GroupUid> = changes
                    .iter()
                    .map(|change| GroupUid(change.group))
                    .collect();
                for group in self.log.on_cold_changes(changes, &mut self.replicas) {
                    // Like a repair, a backfill may bring records back that were compacted away.
                    self.compactor.on_damage(group);
                }
                for group in &groups {
                    self.replicas.mark_changed(*group);
                }
                self.compactor.on_cold_changes(
                    &groups,
                    &mut self.replicas,
                    self.log.index(),
                    &self.damaged,
                );
            }
            WalEvent::MoveFailed(error) => self.window.on_move_failed(&error),
            WalEvent::Healed(file) => {
                warn!(file = %file.display(), "healed a damaged file; check the disk");
                self.metrics.wal.files_healed.increment();
            }
            WalEvent::CheckpointDue => self.checkpointer.request(),
            WalEvent::Checkpointed { .. } => {
                if self.repairs.on_checkpoint() {
                    self.checkpointer.request();
                }
                self.checkpointer
                    .on_complete(&self.replicas, &mut self.log, &self.metrics)
            }
            // Compaction has replaced cold files. The index already has the new clean offset, so nothing is left to do.
            WalEvent::Replaced { .. } => {}
            WalEvent::Damaged { group, damage } => {
                let group = GroupUid(group);
                let index = self.log.index();
                let is_new =
                    self.damaged
                        .record(group, &damage, &self.replicas, index, &self.metrics);
                if is_new {
                    self.replicas.mark_changed(group);
                    self.compactor.on_damage(group);
                    self.repairs.make_due(group);
                    self.scrubber.remember_damage(damage.file);
                    self.announce_eligibility();
                }
            }
            WalEvent::Failed(_) => unreachable!("the WAL thread has ended the process"),
        }
    }

    /// Sets the node's cluster identity, and creates the metadata replica if it does not exist yet.
    pub(super) fn set_membership(&mut self, membership: Membership) {
        let me = membership.replica;
        let voters = match &membership.meta {
            MetaBootstrap::Founded { founders, .. } => founders.clone(),
            MetaBootstrap::Joined => Vec::new(),
        };
        let listeners = membership.listeners.clone();
        self.health.readiness().set_listeners(listeners);
        self.metadata.set_membership(membership.clone());

        if !self.replicas.contains(GroupUid::META) {
            // The snapshot is deleted once the metadata group is in the WAL, so all partitions must be there before it.
            if let Some(catalog) = self.restored.catalog() {
                info!(
                    version = catalog.version,
                    "restoring this node from a snapshot"
                );
                self.restore_partitions(&catalog);
                self.publisher
                    .restore_others(self.metadata.copy_catalog(&catalog), membership.clone());
            }
            self.create_replica(
                GroupUid::META,
                &ReplicaCreation::of_metadata(me, &voters),
                voters,
                None,
            );
        }

        self.on_joined();
        self.publish_catalog(|copy| CatalogUpdate::Joined(copy, Arc::new(membership)));
        self.publish_metadata_state();
        self.publisher.release(self.log.has_unsubmitted());
        self.publish_view();
        self.announce_eligibility();
        self.check_readiness(GroupUid::META);
    }

    /// Creates this shard's replicas of all partitions in the catalog of a snapshot.
    fn restore_partitions(&mut self, catalog: &Catalog) {
        for topic in catalog.topics.values() {
            self.host_partitions(topic);
        }
    }

    /// Makes the local replicas match the stored catalog, before any request arrives.
    ///
    /// The WAL may hold a replica that the catalog does not list, for two reasons. If its group id is one that the
    /// catalog has not handed out yet, the catalog is simply older, and the replica stays. Otherwise its topic was
    /// deleted, and the node crashed before it had destroyed the replica. The opposite cannot happen: the catalog is
    /// never older than a destruction record, so it never brings back a destroyed replica.
    fn on_joined(&mut self) {
        self.restored = RestoredState::default();
        self.destroy_deleted();
        self.host_all_partitions();
    }

    /// On a shard other than the first: replays one step of the first shard for this shard's own groups.
    pub(super) fn follow_catalog(&mut self, update: CatalogUpdate) {
        match update {
            CatalogUpdate::Restore(copy, membership, _done) => {
                self.metadata.adopt_statuses(&copy);
                self.metadata.set_membership(Membership::clone(&membership));
                self.restore_partitions(&copy.catalog);
                self.log.submit_all();
            }
            CatalogUpdate::Joined(copy, membership) => {
                self.adopt_catalog(&copy);
                self.metadata.set_membership(Membership::clone(&membership));
                self.on_joined();
            }
            CatalogUpdate::Applied(copy, applied) => {
                self.adopt_catalog(&copy);
                self.on_catalog_entry(&applied);
            }
            CatalogUpdate::Changed => self.on_catalog_changed(),
            CatalogUpdate::Replaced(copy) => {
                self.adopt_catalog(&copy);
                self.on_catalog_replaced();
            }
            CatalogUpdate::AwaitLeaders(creation) => {
                let queued_from = self.creations.next_group();
                self.metadata
                    .await_leaders(creation, queued_from, &self.replicas)
            }
            CatalogUpdate::State(state, catalog) => {
                let has_changed = self.replicas.metadata_state() != Some(state);
                self.replicas.set_metadata_state(state, catalog);
                if has_changed {
                    self.check_readiness(GroupUid::META);
                }
            }
            CatalogUpdate::Checkpoint(round) => self.checkpointer.expect_contribution(round),
        }
    }

    /// On a shard other than the first: replaces its copy of the catalog.
    pub(super) fn adopt_catalog(&mut self, copy: &CatalogCopy) {
        self.metadata.adopt_statuses(copy);
        self.replicas.set_catalog(copy.catalog.clone());
    }

    /// Queues the catalog as it is now for the other shards.
    fn publish_catalog(&mut self, update: impl FnOnce(Arc<CatalogCopy>) -> CatalogUpdate) {
        if let Some(catalog) = self.replicas.catalog() {
            self.publisher
                .push(|| update(Arc::new(self.metadata.copy_catalog(catalog))));
        }
    }

    /// On the first shard: tells the rest of the node if the state of the metadata replica has changed.
    pub(super) fn publish_metadata_state(&mut self) {
        if !self.replicas.shard().is_first() {
            return;
        }

        let catalog = self.replicas.catalog_state();
        self.replicas.deletion_guard().set_catalog_state(catalog);
        if self.publisher.has_other_shards() {
            let state = self.metadata_state();
            self.publisher.set_state(state, catalog);
        }
    }

    pub(super) fn metadata_state(&mut self) -> MetadataState {
        let me = self.metadata.identity();
        MetadataState {
            is_cut_off: self.replicas.is_cut_off(),
            is_single_node: self.replicas.is_single_node(),
            missing: self
                .health
                .readiness()
                .missing_in_metadata(me, &self.replicas),
        }
    }

    /// Publishes the node's health at once if the change of this group has made the shard ready.
    fn check_readiness(&mut self, group: GroupUid) {
        let Some(me) = self.metadata.identity() else {
            return;
        };

        let became_ready = self.health.check_group(me, &self.replicas, group);
        if became_ready {
            self.publish_health();
        }
    }

    /// Raft reports a new term or a new leader for a group. A leader of 0 means that none is known.
    fn on_leader_change(&mut self, group: GroupUid, leadership: Leadership) {
        let Some(replica) = self.replicas.get_mut(group) else {
            return;
        };

        let leader = if leadership.leader == 0 {
            None
        } else {
            Some(ReplicaId(leadership.leader).node())
        };
        let is_new_term = replica.epoch() > replica.status().leader().epoch;
        let history = self.elections.history();
        let change = history.record(group, leadership.term, leader);
        let leaderless = change.leaderless;
        replica.on_leader_change(change);

        let event = match leader {
            Some(node) => GroupEvent::LeaderElected(node),
            None => GroupEvent::LeaderUnknown { is_new_term },
        };
        self.step_group_election(group, event);
        self.metadata.notify_leader_change();

        match leader {
            Some(node) if node == self.settings.node => {
                self.metrics.raft.election_count.increment();
                if let Some(leaderless) = leaderless {
                    self.metrics.raft.election_latency.observe(leaderless);
                }
            }
            Some(_) => self.metadata.stop_waiting_for_leader(group),
            None => {}
        }
    }

    /// Applies committed metadata entries to the catalog, in order. The callers get their responses only after the new
    /// view is published, so that their next request sees their own change.
    fn apply_metadata(&mut self, entries: &[Entry]) {
        let mut outcomes = Vec::with_capacity(entries.len());
        for entry in entries {
            let replica = self
                .replicas
                .touch(GroupUid::META)
                .expect("the metadata group applies");
            replica.mark_dirty();
            let Some(applied) = replica
                .metadata_mut()
                .and_then(|metadata| metadata.apply(entry))
            else {
                continue;
            };
            self.on_catalog_entry(&applied);
            self.publish_catalog(|copy| CatalogUpdate::Applied(copy, Arc::new(applied.clone())));
            outcomes.push((applied.origin, applied.outcome));
        }

        self.on_catalog_changed();
        if self.publisher.has_other_shards() && !outcomes.is_empty() {
            self.log.write_catalog_commit(&self.replicas);
            self.publisher.push(|| CatalogUpdate::Changed);
            // The updates go out before the view is published, so that a request that follows from the new view usually
            // finds the other shards up to date.
            self.publisher.release(self.log.has_unsubmitted());
        }

        self.publish_view();
        for (origin, outcome) in outcomes {
            if let Some(creation) = self.metadata.respond(origin, outcome) {
                self.publisher
                    .push(|| CatalogUpdate::AwaitLeaders(creation.clone()));
                let queued_from = self.creations.next_group();
                self.metadata
                    .await_leaders(creation, queued_from, &self.replicas);
            }
        }
    }

    /// Creates and destroys local replicas as one applied entry demands. Every shard calls this for each entry, while its
    /// catalog is the one that results from that entry.
    fn on_catalog_entry(&mut self, applied: &Applied) {
        if let Outcome::Topics(topics) = &applied.outcome {
            // A reassignment of many partitions has one outcome per partition, but each outcome covers the whole topic.
            let mut reassigned = BTreeSet::new();
            for outcome in topics {
                if let TopicOutcome::Reassigned(topic) = outcome
                    && !reassigned.insert(topic.id)
                {
                    continue;
                }
                self.on_topic_change(outcome, applied);
            }
        }

        if let Some(registered) = applied.registered {
            if registered.is_new_incarnation {
                self.metadata
                    .on_new_incarnation(registered.node, &self.replicas);
            }
            if registered.node == self.settings.node {
                // A new incarnation starts without replicas.
                self.host_all_partitions();
            }
        }
    }

    /// Every shard calls this once after a batch of entries has been applied.
    fn on_catalog_changed(&mut self) {
        self.catch_up.apply_catalog(&mut self.replicas);
        self.compactor.cancel_outdated_passes(&self.replicas);
    }

    fn on_topic_change(&mut self, outcome: &TopicOutcome, applied: &Applied) {
        let is_first_time = applied.is_first_time;
        match outcome {
            TopicOutcome::Created(topic) => self.on_partitions_created(topic, 0, is_first_time),
            TopicOutcome::Extended { topic, first } => {
                self.on_partitions_created(topic, *first, is_first_time)
            }
            TopicOutcome::Deleted(topic) => {
                self.finish_creating(topic);
                if self.replicas.shard().is_first() {
                    info!(topic = &*topic.name, "topic deleted");
                }
                for partition in &topic.partitions {
                    self.destroy_replica(partition.group);
                    self.metadata.unregister_group(partition.group);
                }
            }
            TopicOutcome::Reassigned(topic) => match applied.finished_partition {
                // Only this partition has changed. Its creation cannot still be queued, because the entry that started
                // the reassignment emptied the queue of this topic.
                Some(number) => self.host_partition(topic, number),
                None => self.host_partitions(topic),
            },
            TopicOutcome::Rejected(_) => {}
        }
    }

    /// Queues the creation of the replicas of a topic's partitions, from number `first` on.
    fn on_partitions_created(&mut self, topic: &Arc<Topic>, first: usize, is_first_time: bool) {
        let partitions = topic.partitions.len();
        if self.replicas.shard().is_first() {
            info!(
                topic = &*topic.name,
                partitions, first, "topic partitions created"
            );
        }

        for partition in &topic.partitions[first..] {
            self.metadata.register_group(partition.group);
        }
        self.creations.push_from(NewPartition {
            topic: topic.clone(),
            number: first,
            is_first_time,
        });

        // A starting node must not report that it is ready while some of its replicas do not exist yet.
        if !self.health.readiness().is_ready() {
            self.create_queued_replicas(usize::MAX);
        }
    }

    /// Takes up to `limit` new partitions from the queue, and creates those of their replicas that belong to this
    /// shard.
    pub(super) fn create_queued_replicas(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(new) = self.creations.pop() else {
                return;
            };
            self.host_partition(&new.topic, new.number);
            let partition = &new.topic.partitions[new.number];
            let is_initial_leader = partition.initial_voters.first().copied()
                == self.metadata.identity()
                && new.topic.restored_log(new.number).is_none();
            if !self.replicas.contains(partition.group) {
                self.metadata.stop_waiting_for_leader(partition.group);
            } else if is_initial_leader && new.is_first_time {
                // The first voter of a new partition leads without an election. That is safe only once: if the entry is
                // being replayed, an earlier process of this node may have led in the same term.
                self.step_group_election(partition.group, GroupEvent::CreatedAsInitialLeader);
            }
        }
    }

    /// Creates the queued partitions up to the last one of this topic, so that a later change of the topic does not
    /// overtake their creation.
    fn finish_creating(&mut self, topic: &Topic) {
        let Some(last) = topic.partitions.last() else {
            return;
        };
        while self
            .creations
            .next_group()
            .is_some_and(|next| next <= last.group)
        {
            self.create_queued_replicas(1);
        }
    }

    /// After a snapshot replaced the catalog, creates and destroys local replicas to match it.
    fn on_catalog_replaced(&mut self) {
        self.destroy_deleted();
        self.host_all_partitions();
        self.compactor.cancel_outdated_passes(&self.replicas);
        self.publish_catalog(CatalogUpdate::Replaced);
        self.publish_view();
    }

    /// Destroys the local replicas of the topics that the catalog shows to be deleted.
    fn destroy_deleted(&mut self) {
        self.create_queued_replicas(usize::MAX);
        let Some(deleted) = self.replicas.catalog().map(DeletedGroups::of) else {
            return;
        };

        let local = self.replicas.iter().map(Replica::uid);
        for group in Vec::from_iter(local.filter(|group| deleted.contains(*group))) {
            self.destroy_replica(group);
        }
        self.metadata
            .unregister_groups(|group| deleted.contains(*group));
    }

    /// Makes the local replicas of all topics match their assignments.
    fn host_all_partitions(&mut self) {
        let Some(catalog) = self.replicas.catalog() else {
            return;
        };

        let topics = catalog.topics.clone();
        for topic in topics.values() {
            self.host_partitions(topic);
        }
        self.catch_up.apply_catalog(&mut self.replicas);
    }

    /// Makes the local replicas of a topic's partitions match their assignments.
    fn host_partitions(&mut self, topic: &Topic) {
        self.finish_creating(topic);
        for number in 0..topic.partitions.len() {
            self.host_partition(topic, number);
        }
    }

    /// Creates, replaces or destroys the local replica of one partition, so that it matches the partition's assignment.
    fn host_partition(&mut self, topic: &Topic, number: usize) {
        let Some(me) = self.metadata.identity() else {
            return;
        };

        let partition = &topic.partitions[number];
        let group = partition.group;
        if !self.replicas.shard().owns(group) {
            // Another shard has the replica. The group still needs a status in the view, which the first shard
            // publishes.
            self.metadata.register_group(group);
            return;
        }

        if let Some(replica) = self.replicas.get(group)
            && hosting::is_removed(ReplicaId(replica.group().replica()), partition)
        {
            let catalog = self.replicas.catalog();
            if catalog.is_some_and(|catalog| has_discarded_records(replica, catalog)) {
                self.discard_replica(topic, number);
            } else {
                info!(
                    topic = &*topic.name,
                    partition = number,
                    "deleting a replica that was reassigned to another node"
                );
                self.destroy_replica(group);
            }
        }

        if self.discards.contains(group) {
            self.metadata.register_group(group);
            return;
        }

        if !self.replicas.contains(group) {
            match self.plan_creation(me, topic, number) {
                Some(creation) => self.create_replica(
                    group,
                    &creation,
                    partition.replicas.clone(),
                    topic.restored_log(number),
                ),
                None => _ = self.metadata.register_group(group),
            }
        }

        if let Some(replica) = self.replicas.get_mut(group) {
            replica.assign(topic, number);
            self.step_group_election(group, GroupEvent::Assigned);
        }
        self.force_leadership_if_chosen(group);
    }

    /// Returns the replica of a partition that this node should create, if any.
    fn plan_creation(
        &self,
        me: ReplicaId,
        topic: &Topic,
        number: usize,
    ) -> Option<ReplicaCreation> {
        let group = topic.partitions[number].group;
        let is_restored = self.restored.contains(group);
        let mut creation = ReplicaCreation::of_partition(me, topic, number, is_restored)?;

        // The successor of a partition that has lost all replicas must not elect itself before it has searched the bucket.
        if let Some(catalog) = self.replicas.catalog()
            && let Some(chosen) = catalog.recoveries.forced_leader(group)
            && creation.voters == [chosen.replica]
            && recovers_from_bucket(topic, catalog)
            && !is_restored
        {
            creation.voters.clear();
        }
        Some(creation)
    }

    /// Carries out a recovery from a lost majority, in which an operator has chosen one surviving replica of a
    /// partition. If that is the local replica, it makes itself the only voter in a new term.
    ///
    /// A replica that has pending writes, or is still searching the bucket for later records, is skipped for now. The next
    /// reconciliation tries again.
    pub(super) fn force_leadership_if_chosen(&mut self, group: GroupUid) {
        let Some(catalog) = self.replicas.catalog() else {
            return;
        };
        let Some(chosen) = catalog.recoveries.forced_leader(group) else {
            return;
        };
        let Some(replica) = self.replicas.get(group) else {
            return;
        };
        let Some((topic, number)) = self.replicas.topic_of(replica) else {
            return;
        };

        let raft = replica.group();
        let is_chosen = raft.replica() == chosen.replica.0;
        let is_done = raft.term() >= chosen.term;
        let is_empty = raft.last_index() == 0;
        let may_be_empty = topic.partitions[number].initial_voters == [chosen.replica];
        if !is_chosen || is_done || (is_empty && !may_be_empty) || raft.has_pending_writes() {
            return;
        }

        let mut recovered = None;
        if recovers_from_bucket(topic, catalog) {
            let Poll::Ready(found) = self.tiering.poll_search(replica) else {
                return;
            };
            recovered = found;
        }
        if is_empty && recovered.is_none() {
            recovered = Some(RecoveredLog::empty());
        }

        let Some(replica) = self.replicas.get_mut(group) else {
            return;
        };

        let name = replica.name();
        replica.mark_dirty();
        let Some(partition) = replica.partition_mut() else {
            return;
        };

        let settings = self.settings.group_settings(group, chosen.replica);
        let mut install = None;
        if let Some(RecoveredLog { end, state }) = recovered {
            partition.cache_mut().clear();
            install = Some(partition.core_mut().replace_log(&settings, end, state));
        }

        // The bucket may know later terms than any surviving node.
        let core = partition.core_mut();
        let term = chosen.term.max(core.group().term() + 1);
        let (hard_state, entry) = core.force_leadership(&settings, term, &mut self.actions);
        let end_offset = core.log().end_offset();
        warn!(partition = %name, end_offset, "recovering from a lost majority: this replica is now the only voter, and any later records are lost");

        self.log
            .write_forced_leader(group, install, hard_state, entry, &self.replicas);
        self.read_index.remove_group(group);
        self.commit_notifier.remove_group(group);
        self.catch_up.remove_group(group);
        self.execute_actions(group);
        self.replicas.touch(group);
    }

    /// Creates a local replica and queues its creation record. On a restored node it starts with the state from the
    /// snapshot. `nodes` is the order in which the nodes are preferred as leader.
    fn create_replica(
        &mut self,
        group: GroupUid,
        creation: &ReplicaCreation,
        nodes: Vec<NodeId>,
        backup: Option<RestoredLog>,
    ) {
        let settings = self.settings.group_settings(group, creation.replica);
        let initial = self
            .restored
            .take(&settings)
            .unwrap_or_else(|| match backup {
                Some(log) => creation.state_after_backup(log, &settings),
                None => creation.initial_state(&settings),
            });
        self.log.write_creation(
            group,
            creation,
            initial.start,
            initial.records,
            &self.replicas,
        );

        let mut replica = Replica::new(initial.state, nodes, self.metadata.register_group(group));
        self.health.readiness().add_replica(&mut replica);
        self.replicas.insert(replica);
        self.replicas.touch(group);
        self.step_group_election(group, GroupEvent::Created);
        for message in self.peers.take_early_messages(group) {
            self.deliver_message(group, message);
        }
    }

    /// Stops a replica that a recovery has given up. Its log stays in the WAL until its records are set aside.
    fn discard_replica(&mut self, topic: &Topic, number: usize) {
        let group = topic.partitions[number].group;
        // The state that the next checkpoint gets must not be ahead of the records that are queued for the WAL.
        if let Some(replica) = self.replicas.get_mut(group) {
            replica.drain(&mut self.actions);
            self.execute_actions(group);
        }

        self.replicas.keep_state_for_checkpoint(group);
        self.stop_replica(group);
        self.discards.add(group, topic.name.clone(), number);
    }

    /// Once the records of a discarded replica are in their file, destroys its log and creates its successor.
    pub(super) fn on_chunk_copied(&mut self, result: std::io::Result<CopiedChunk>) {
        if let Some((group, log)) = self.discards.on_chunk_copied(result) {
            self.replicas.drop_kept_state(group);
            self.log.write_destruction(group, &self.replicas);

            // The topic may have been deleted meanwhile, or even created again.
            let catalog = self.replicas.catalog();
            let topic = catalog.and_then(|catalog| catalog.topic(&log.topic).cloned());
            if let Some(topic) = topic
                && topic
                    .partitions
                    .get(log.partition)
                    .is_some_and(|partition| partition.group == group)
            {
                self.host_partition(&topic, log.partition);
            }
        }

        self.discards
            .copy_next_chunk(Instant::now(), self.log.index());
    }

    /// Stops a local replica, and queues the record that deletes its log.
    fn destroy_replica(&mut self, group: GroupUid) {
        if self.replicas.contains(group) {
            self.stop_replica(group);
            self.log.write_destruction(group, &self.replicas);
        }
    }

    /// Removes a local replica from all parts of the shard.
    fn stop_replica(&mut self, group: GroupUid) {
        let Some(mut replica) = self.replicas.remove(group) else {
            return;
        };

        if let Some(partition) = replica.partition_mut() {
            partition.wake_all_fetches();
        }
        replica.status().set_size_bytes(0);
        replica.status().set_remote_bytes(0);
        self.health.readiness().remove_replica(group);
        self.read_index.remove_group(group);
        self.commit_notifier.remove_group(group);
        self.catch_up.remove_group(group);
        self.compactor.remove_group(group);
        self.tiering.remove_group(group);
        self.step_elections(election::Event::Destroyed(group));
        self.metadata.stop_waiting_for_leader(group);
    }
}
