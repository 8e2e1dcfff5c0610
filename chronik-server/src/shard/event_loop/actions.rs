//! Executes, in order, what Raft groups and the log report: actions, durable writes, and the committed catalog changes
//! that create and destroy replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use chronik_core::catalog::{Catalog, Outcome, Topic, TopicOutcome};
use chronik_core::election::{self, GroupEvent};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::partition::Action;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{Leadership, RaftAction};
use chronik_wal::WalEvent;
use tracing::{info, warn};

use super::Shard;
use crate::clock;
use crate::shard::acks::PendingAck;
use crate::shard::creations::NewPartition;
use crate::shard::event::{CatalogCopy, CatalogUpdate, Enlisted, Membership, MetaBootstrap, Token};
use crate::shard::replica::{Applied, MetadataState, Replica, ReplicaCreation, RestoredState};
use crate::shard::request::Ticket;
use crate::shard::transactions::report_if_full;
use crate::telemetry::metrics::ProducePhase;

impl Shard {
    /// Executes the actions that a group has put into the buffer.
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
                        self.catch_up
                            .record_sent(group, self.peers.send(replica, message));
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
                    // The last stable offset is never below the log start offset.
                    if let Some(partition) = replica.partition_mut() {
                        partition.notify_fetches();
                    }
                }
            }
        }

        self.actions = actions;
    }

    /// Lets the parts that follow a group's state see its result.
    pub(super) fn after_drain(&mut self, group: GroupUid) {
        let Some(replica) = self.replicas.get_mut(group) else {
            return;
        };

        for latency in replica.take_commit_latencies() {
            self.metrics.raft.commit_latency.observe(latency);
            let phases = &self.metrics.produce.latency;
            phases.at(ProducePhase::Commit).observe(latency);
        }

        replica.evict_if_unreplicated();
        self.transactions.watch_if_open(replica);
        let is_timed_out = replica.group().is_timed_out();
        if replica.poll_started_serving() {
            self.metadata.stop_waiting_for_leader(group);
        }

        // After every drain, because a leader that has stalled accepts no proposal until it is confirmed.
        if group == GroupUid::META && replica.group().is_serving() {
            self.metadata.bootstrap_if_new(&mut self.replicas);
        }
        if is_timed_out {
            self.step_group_election(group, GroupEvent::TimedOut);
        }

        // The leader may confirm its commit index without any entry being applied.
        if group == GroupUid::META && self.metadata.has_just_caught_up(&self.replicas) {
            self.publish_view();
        }
        if group == GroupUid::META {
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
        let now_ms = clock::wall_ms();
        for Enlisted {
            replica,
            question,
            answer,
        } in answers
        {
            let found = self.replicas.touch(replica.group);
            let found = found.filter(|found| found.key() == replica);
            if let Some(partition) = found.and_then(Replica::partition_mut) {
                partition
                    .core_mut()
                    .enlisted(question, answer, now_ms, &mut self.actions);
                self.execute_actions(replica.group);
            }
        }
    }

    pub(super) fn on_wal_event(&mut self, event: WalEvent<Token>) {
        match event {
            WalEvent::Durable(tasks) => {
                for task in tasks {
                    if let Some((group, number)) = self.log.on_durable(task, &mut self.replicas)
                        && let Some(replica) = self.replicas.get_mut(group)
                    {
                        replica.persisted(number, &mut self.actions);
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
                self.log.on_cold_changes(changes);
                groups
                    .iter()
                    .for_each(|group| self.replicas.mark_changed(*group));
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
            // The index has the clean offset that this made durable.
            WalEvent::Replaced { .. } => {}
            WalEvent::Damaged { group, damage } => {
                let group = GroupUid(group);
                let index = self.log.index();
                if self
                    .damaged
                    .record(group, &damage, &self.replicas, index, &self.metrics)
                {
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
            // Restore the partitions first, so that the snapshot is no longer needed if a restart finds the metadata
            // group.
            if let Some(catalog) = self.restored.catalog() {
                info!(
                    version = catalog.version,
                    "restoring this node from a snapshot"
                );
                self.restore_partitions(&catalog);
                self.publisher
                    .restore(self.metadata.copy(&catalog), membership.clone());
            }
            self.create_replica(
                GroupUid::META,
                &ReplicaCreation::of_metadata(me, &voters),
                voters,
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

    fn restore_partitions(&mut self, catalog: &Catalog) {
        catalog
            .topics
            .values()
            .for_each(|topic| self.host_partitions(topic));
    }

    /// Applies the catalog before any request arrives. It is not older than any destruction record in the log. A group that
    /// it does not list was created after it, or a crash came between the catalog's record and the group's destruction.
    fn on_joined(&mut self) {
        self.restored = RestoredState::default();
        if let Some(next_group) = self.replicas.catalog().map(Catalog::next_group) {
            self.destroy_unlisted(next_group);
        }
        self.host_all_partitions();
    }

    /// Does on another shard what the first one has done for its own groups.
    pub(super) fn follow_catalog(&mut self, update: CatalogUpdate) {
        match update {
            CatalogUpdate::Restore(copy, membership, _done) => {
                self.metadata.follow(&copy);
                self.metadata.set_membership(Membership::clone(&membership));
                self.restore_partitions(&copy.catalog);
                self.log.submit_all();
            }
            CatalogUpdate::Joined(copy, membership) => {
                self.take_catalog(&copy);
                self.metadata.set_membership(Membership::clone(&membership));
                self.on_joined();
            }
            CatalogUpdate::Applied(copy, applied) => {
                self.take_catalog(&copy);
                self.on_catalog_entry(&applied);
            }
            CatalogUpdate::Changed => self.on_catalog_changed(),
            CatalogUpdate::Replaced(copy) => {
                self.take_catalog(&copy);
                self.on_catalog_replaced();
            }
            CatalogUpdate::AwaitLeaders(creation) => {
                let queued_from = self.creations.next_group();
                self.metadata
                    .await_leaders(creation, queued_from, &self.replicas)
            }
            CatalogUpdate::State(state, expiry) => {
                let has_changed = self.replicas.metadata_state() != Some(state);
                self.replicas.set_metadata_state(state, expiry);
                if has_changed {
                    self.check_readiness(GroupUid::META);
                }
            }
            CatalogUpdate::Checkpoint(round) => self.checkpointer.owe(round),
        }
    }

    pub(super) fn take_catalog(&mut self, copy: &CatalogCopy) {
        self.metadata.follow(copy);
        self.replicas.set_catalog(copy.catalog.clone());
    }

    /// Queues the catalog as it is now for the other shards.
    fn publish_catalog(&mut self, update: impl FnOnce(Arc<CatalogCopy>) -> CatalogUpdate) {
        if let Some(catalog) = self.replicas.catalog() {
            self.publisher
                .push(|| update(Arc::new(self.metadata.copy(catalog))));
        }
    }

    pub(super) fn publish_metadata_state(&mut self) {
        if self.publisher.has_followers() {
            let state = self.metadata_state();
            self.publisher.set_state(state, self.state_expiry());
        }
    }

    pub(super) fn metadata_state(&mut self) -> MetadataState {
        let me = self.metadata.identity();
        MetadataState {
            is_current: self.replicas.is_catalog_current(),
            is_single_node: self.replicas.is_single_node(),
            missing: self
                .health
                .readiness()
                .missing_in_metadata(me, &self.replicas),
        }
    }

    /// Once the first shard is this late, its catalog may be outdated.
    pub(super) fn state_expiry(&self) -> Instant {
        self.ticker.next_deadline() + self.settings.stall_timeout
    }

    fn check_readiness(&mut self, group: GroupUid) {
        if let Some(me) = self.metadata.identity()
            && self
                .health
                .readiness()
                .check_group(me, &self.replicas, group)
        {
            self.publish_health();
        }
    }

    fn on_leader_change(&mut self, group: GroupUid, leadership: Leadership) {
        let Some(replica) = self.replicas.get_mut(group) else {
            return;
        };

        let leader = (leadership.leader != 0).then(|| ReplicaId(leadership.leader).node());
        let is_new_term = replica.epoch() > replica.status().leader().epoch;
        let history = self.elections.history();
        let change = history.record(group, leadership.term, leader);
        let leaderless = change.leaderless;
        replica.on_leader_change(change);

        let unknown = GroupEvent::LeaderUnknown { is_new_term };
        self.step_group_election(group, leader.map_or(unknown, GroupEvent::LeaderElected));
        self.metadata.notify_leader_change();
        self.tiering.on_leader_change(group);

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

    /// Applies committed proposals in order, publishes the result, and only then responds.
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
        if self.publisher.has_followers() && !outcomes.is_empty() {
            self.log.write_catalog_commit(&self.replicas);
            self.publisher.push(|| CatalogUpdate::Changed);
            // Before the view, so that a request that follows from it usually finds the other shards up to date.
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

    /// Every shard does this for each entry, with the catalog that results from it.
    fn on_catalog_entry(&mut self, applied: &Applied) {
        if let Outcome::Topics(topics) = &applied.outcome {
            // A plan has an outcome for each partition, and each of them is the whole topic.
            let mut reassigned = BTreeSet::new();
            for outcome in topics.iter().filter(|outcome| match outcome {
                TopicOutcome::Reassigned(topic) => reassigned.insert(topic.id),
                _ => true,
            }) {
                self.on_topic_change(outcome, applied);
            }
        }
        if let Some((node, is_new_incarnation)) = applied.registered {
            if is_new_incarnation {
                self.metadata.on_new_incarnation(node, &self.replicas);
            }
            if node == self.settings.node {
                // A new incarnation starts without replicas.
                self.host_all_partitions();
            }
        }
    }

    /// Every shard does this after the entries that were applied together.
    fn on_catalog_changed(&mut self) {
        self.catch_up.apply_catalog(&mut self.replicas);
    }

    fn on_topic_change(&mut self, outcome: &TopicOutcome, applied: &Applied) {
        let is_first_time = applied.is_first_time;
        match outcome {
            TopicOutcome::Created(topic) => self.on_partitions_created(topic, 0, is_first_time),
            TopicOutcome::Extended { topic, first } => {
                self.on_partitions_created(topic, *first, is_first_time)
            }
            TopicOutcome::Deleted(topic) => {
                self.create_queued_of(topic);
                if self.replicas.shard().is_first() {
                    info!(topic = &*topic.name, "topic deleted");
                }
                for partition in &topic.partitions {
                    self.destroy_replica(partition.group);
                    self.metadata.unregister_group(partition.group);
                }
            }
            TopicOutcome::Reassigned(topic) => match applied.finished_partition {
                // The start of the reassignment has completed the topic's creation.
                Some(number) => self.host_partition(topic, number),
                None => self.host_partitions(topic),
            },
            TopicOutcome::Rejected(_) => {}
        }
    }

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

        // Readiness has to know every replica.
        if !self.health.readiness().is_ready() {
            self.create_queued(usize::MAX);
        }
    }

    /// Goes through up to `limit` new partitions, and creates the replicas that belong here.
    pub(super) fn create_queued(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(new) = self.creations.pop() else {
                return;
            };
            self.host_partition(&new.topic, new.number);
            let partition = &new.topic.partitions[new.number];
            let is_initial_leader =
                partition.initial_voters.first().copied() == self.metadata.identity();
            if !self.replicas.contains(partition.group) {
                self.metadata.stop_waiting_for_leader(partition.group);
            } else if is_initial_leader && new.is_first_time {
                // Otherwise an earlier process that saw this creation might have led already.
                self.step_group_election(partition.group, GroupEvent::CreatedAsInitialLeader);
            }
        }
    }

    /// A later change of a topic must not overtake the creation of its partitions.
    fn create_queued_of(&mut self, topic: &Topic) {
        let last = topic.partitions.last().map(|partition| partition.group);
        while self
            .creations
            .next_group()
            .is_some_and(|next| Some(next) <= last)
        {
            self.create_queued(1);
        }
    }

    /// After a snapshot replaced the catalog, creates and destroys local replicas to match it.
    fn on_catalog_replaced(&mut self) {
        self.destroy_unlisted(GroupUid(u64::MAX));
        self.host_all_partitions();
        self.publish_catalog(CatalogUpdate::Replaced);
        self.publish_view();
    }

    /// Destroys the replicas of the partitions below `end` that the catalog does not list.
    fn destroy_unlisted(&mut self, end: GroupUid) {
        self.create_queued(usize::MAX);
        let topics = self
            .replicas
            .catalog()
            .into_iter()
            .flat_map(|catalog| catalog.topics.values());
        let partitions = topics.flat_map(|topic| &topic.partitions);
        let known: BTreeSet<GroupUid> = partitions.map(|partition| partition.group).collect();
        let is_deleted =
            |group: &GroupUid| *group != GroupUid::META && *group < end && !known.contains(group);
        let deleted: Vec<GroupUid> = self
            .replicas
            .iter()
            .map(Replica::uid)
            .filter(is_deleted)
            .collect();

        deleted
            .into_iter()
            .for_each(|group| self.destroy_replica(group));
        self.metadata.unregister_groups(is_deleted);
    }

    fn host_all_partitions(&mut self) {
        if let Some(topics) = self
            .replicas
            .catalog()
            .map(|catalog| catalog.topics.clone())
        {
            topics
                .values()
                .for_each(|topic| self.host_partitions(topic));
            self.catch_up.apply_catalog(&mut self.replicas);
        }
    }

    /// Makes the local replicas of a topic's partitions match their assignments.
    fn host_partitions(&mut self, topic: &Topic) {
        self.create_queued_of(topic);
        (0..topic.partitions.len()).for_each(|number| self.host_partition(topic, number));
    }

    fn host_partition(&mut self, topic: &Topic, number: usize) {
        let Some(me) = self.metadata.identity() else {
            return;
        };

        let partition = &topic.partitions[number];
        let group = partition.group;
        if !self.replicas.shard().owns(group) {
            // The first shard registers the statuses for all.
            self.metadata.register_group(group);
            return;
        }

        // A replica that left the group must no longer take part in it. This catalog may be older than the replica,
        // as after a restart, so a replica is destroyed only if the catalog records that it left.
        if self.replicas.get(group).is_some_and(|replica| {
            ReplicaId(replica.group().replica()).removal_count()
                < partition.removal_count(me.node())
        }) {
            info!(
                topic = &*topic.name,
                partition = number,
                "deleting a replica that was reassigned to another node"
            );
            self.destroy_replica(group);
        }

        if !self.replicas.contains(group) {
            match ReplicaCreation::of_partition(me, topic, number, self.restored.contains(group)) {
                Some(creation) => self.create_replica(group, &creation, partition.replicas.clone()),
                None => _ = self.metadata.register_group(group),
            }
        }

        if let Some(replica) = self.replicas.get_mut(group) {
            replica.assign(topic, number);
            self.step_group_election(group, GroupEvent::Assigned);
        }
        self.force_leadership_if_chosen(group);
    }

    /// Makes the local replica the only voter of its partition if a recovery chose it and it has not done so yet. A
    /// replica with pending writes is skipped, and retried with the next reconciliation.
    pub(super) fn force_leadership_if_chosen(&mut self, group: GroupUid) {
        let catalog = self.replicas.catalog();
        let Some(chosen) = catalog.and_then(|catalog| catalog.recoveries.forced_leader(group))
        else {
            return;
        };

        let is_due = |replica: &&mut Replica| {
            let raft = replica.group();
            raft.replica() == chosen.replica.0
                && raft.term() < chosen.term
                && raft.last_index() > 0
                && !raft.has_pending_writes()
        };

        let Some(replica) = self.replicas.get_mut(group).filter(is_due) else {
            return;
        };

        let name = replica.name();
        replica.mark_dirty();
        let Some(partition) = replica.partition_mut() else {
            return;
        };

        let settings = self.settings.of_group(group, chosen.replica);
        let core = partition.core_mut();
        let forced = core.force_leadership(&settings, chosen.term, &mut self.actions);
        let end_offset = core.log().end_offset();
        warn!(partition = %name, end_offset, "recovering from a lost majority: this replica is now the only voter, and any later records are lost");
        self.log.write_forced_leader(group, forced, &self.replicas);
        self.read_index.remove_group(group);
        self.commit_notifier.remove_group(group);
        self.catch_up.remove_group(group);
        self.execute_actions(group);
        self.replicas.touch(group);
    }

    fn create_replica(&mut self, group: GroupUid, creation: &ReplicaCreation, nodes: Vec<NodeId>) {
        let settings = self.settings.of_group(group, creation.replica);
        let initial = self
            .restored
            .take(&settings)
            .unwrap_or_else(|| creation.initial_state(&settings));
        self.log
            .write_creation(group, creation, initial.start, initial.records);

        let mut replica = Replica::new(initial.state, nodes, self.metadata.register_group(group));
        self.health.readiness().add_replica(&mut replica);
        self.replicas.insert(replica);
        self.replicas.touch(group);
        self.step_group_election(group, GroupEvent::Created);
        for message in self.peers.take_early_messages(group) {
            self.deliver(group, message);
        }
    }

    fn destroy_replica(&mut self, group: GroupUid) {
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
        self.log.write_destruction(group, &self.replicas);
        self.metadata.stop_waiting_for_leader(group);
    }
}
