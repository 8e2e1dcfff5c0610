//! This node's use of the metadata group: its membership in the cluster, its proposals, and the view that it publishes.
//!
//! A change of the metadata takes two events. The proposing task first registers as a caller on its own node
//! ([`MetadataService::await_proposal`]), and then sends the proposal to the metadata leader, which may be another node
//! ([`MetadataService::propose`]). Every node applies the committed entry. The entry names the process that proposed
//! it, and that process responds to its caller ([`MetadataService::respond`]).
//!
//! The rest of the node reads metadata from the published [`View`], without asking a shard. The view has the catalog
//! and one shared [`GroupStatus`] per group, with its leader and ISR. Only the first shard publishes views, but each
//! shard updates the statuses of its own groups in place.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use chronik_core::catalog::{Catalog, Command, Origin, Outcome, Proposal, TopicOutcome};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::{self, CompletionReport};
use chronik_inbox::Sender;
use imbl::OrdMap;
use tokio::sync::{oneshot, watch};

use super::event::{
    Caller, CatalogCopy, ControlEvent, Event, Membership, MetaBootstrap, ProposeError,
    TopicCreation,
};
use super::readiness::Readiness;
use super::replica::{MetadataReplica, Replica, ReplicaTable};
use crate::metadata::{GroupStatus, StatusTracker, View};
use crate::rpc::LeaderAndIsr;
use crate::telemetry::metrics::{Metrics, TopicPhase};

/// The metadata replica and its catalog are not here but in the replica table, because they are driven like any other
/// Raft group.
pub(crate) struct MetadataService {
    /// Different for every start of the process; identifies this process's proposals.
    boot: u64,
    /// This node's identity in its cluster, once it has one.
    membership: Option<Membership>,
    /// This node has proposed bootstrapping the cluster, which may not be committed yet.
    has_proposed_bootstrap: bool,
    /// The callers waiting for this node's proposals, by proposal number.
    callers: BTreeMap<u64, Caller>,
    /// Topic creations that are applied, but whose partitions do not all have a leader yet.
    creations: Vec<PendingCreation>,
    /// What is left of the block of producer ids that the metadata group has given this node.
    producer_ids: Range<i64>,
    /// The leader and ISR of each group, shared with the published views.
    statuses: OrdMap<GroupUid, Arc<GroupStatus>>,
    /// Summarizes all statuses, so that digests and other readers need not visit each of them.
    tracker: Arc<StatusTracker>,
    view: watch::Sender<Arc<View>>,
    /// Counts leader changes, for tasks that wait for one.
    leader_changes: watch::Sender<u64>,
    /// The inbox of the shard that has the metadata replica.
    first_shard: Sender<Event>,
    metrics: Arc<Metrics>,
}

struct PendingCreation {
    /// The new groups of this shard that have no leader yet.
    leaderless: BTreeSet<GroupUid>,
    creation: Arc<TopicCreation>,
}

impl MetadataService {
    pub(crate) fn new(
        boot: u64,
        view: watch::Sender<Arc<View>>,
        leader_changes: watch::Sender<u64>,
        first_shard: Sender<Event>,
        metrics: Arc<Metrics>,
    ) -> MetadataService {
        let tracker = view.borrow().tracker.clone();
        MetadataService {
            boot,
            membership: None,
            has_proposed_bootstrap: false,
            callers: BTreeMap::new(),
            creations: Vec::new(),
            producer_ids: 0..0,
            statuses: OrdMap::new(),
            tracker,
            view,
            leader_changes,
            first_shard,
            metrics,
        }
    }

    pub(crate) fn set_membership(&mut self, membership: Membership) {
        self.membership = Some(membership);
    }

    /// This node and its incarnation, once it is a member of a cluster.
    pub(crate) fn identity(&self) -> Option<ReplicaId> {
        self.membership
            .as_ref()
            .map(|membership| membership.replica)
    }

    /// Returns the next producer id from this node's block.
    pub(crate) fn next_producer_id(&mut self) -> Option<i64> {
        self.producer_ids.next()
    }

    /// Takes a new block of producer ids. If concurrent requests fetched several, all but the first go unused.
    pub(crate) fn add_producer_ids(&mut self, ids: Range<i64>) {
        if self.producer_ids.is_empty() {
            self.producer_ids = ids;
        }
    }

    /// Registers the caller waiting for a proposal of this node.
    pub(crate) fn await_proposal(&mut self, number: u64, reply: oneshot::Sender<Outcome>) {
        let since = Instant::now();
        self.callers.insert(number, Caller { reply, since });
    }

    /// Accepts a proposal if this node leads the metadata group.
    pub(crate) fn propose(
        &self,
        proposal: &Proposal,
        is_disk_full: bool,
        replicas: &mut ReplicaTable,
    ) -> Result<(), ProposeError> {
        // A full disk rejects only the commands that need more space. The others, such as a deletion, may free some.
        let grows = matches!(
            proposal.command,
            Command::CreateTopics { .. } | Command::AddPartitions { .. }
        );
        if is_disk_full && grows {
            return Err(ProposeError::DiskFull);
        }

        let replica = replicas
            .get_mut(GroupUid::META)
            .ok_or(ProposeError::NotLeader(None))?;
        if let Some(metadata) = replica.metadata()
            && metadata.group().is_leader()
        {
            check_upgrade(metadata, &proposal.command)?;
            check_node_removal(metadata, &proposal.command)?;
        }

        if replica.group_mut().propose([proposal.encode()]).is_err() {
            return Err(ProposeError::NotLeader(replica.leader()));
        }
        replicas.touch(GroupUid::META);
        Ok(())
    }

    /// Called when this node leads the metadata group: bootstraps the cluster if it has no id yet.
    pub(crate) fn bootstrap_if_new(&mut self, replicas: &mut ReplicaTable) {
        let is_new = replicas
            .catalog()
            .is_some_and(|catalog| catalog.cluster_id.is_empty());
        if is_new
            && !self.has_proposed_bootstrap
            && let Some(Membership {
                meta: MetaBootstrap::Founded { founders, seen },
                cluster_id,
                history_id,
                feature_level,
                founding,
                ..
            }) = self.membership.clone()
        {
            let command = Command::Bootstrap {
                cluster_id,
                history_id,
                voters: founders,
                seen,
                feature_level,
                security: founding,
            };
            self.has_proposed_bootstrap = self.propose_unawaited(command, replicas);
        }
    }

    /// Takes the reports of partition leaders that have completed a reassignment. On the metadata leader, it proposes to
    /// mark those reassignments as finished.
    pub(crate) fn finish_reassignments(
        &self,
        reports: Vec<CompletionReport>,
        replicas: &mut ReplicaTable,
    ) {
        if reports.is_empty() {
            return;
        }
        if !replicas.shard().is_first() {
            // Only the first shard can propose. If its inbox is full, the partition's leader soon repeats the report.
            let event = ControlEvent::FinishReassignments(reports);
            _ = self.first_shard.try_send(event.into());
            return;
        }

        let Some(metadata) = replicas.metadata() else {
            return;
        };
        if !metadata.group().is_serving() {
            return;
        }

        let known_term = |group| self.term_of_known_leader(group).unwrap_or(0);
        for command in membership::finish_reassignments(metadata.catalog(), &reports, known_term) {
            // If this fails, the next metadata leader receives the update again.
            self.propose_unawaited(command, replicas);
        }
    }

    /// A term without a leader does not count: it may be that of a removed replica which has campaigned in vain.
    fn term_of_known_leader(&self, group: GroupUid) -> Option<u64> {
        let known = self.statuses.get(&group)?.leader();
        known.node?;
        u64::try_from(known.epoch).ok()
    }

    /// Responds to the caller of an applied proposal, if that is a task of this process.
    ///
    /// If the proposal has created partitions, the response has to wait for their leaders. It is returned instead, and
    /// every shard must pass it to [`MetadataService::await_leaders`].
    pub(crate) fn respond(
        &mut self,
        origin: Origin,
        outcome: Outcome,
    ) -> Option<Arc<TopicCreation>> {
        if origin.boot != self.boot {
            return None;
        }

        let caller = self.callers.remove(&origin.number)?;
        let groups: Vec<GroupUid> = match &outcome {
            Outcome::Topics(topics) => topics.iter().flat_map(created_groups).collect(),
            _ => Vec::new(),
        };
        if groups.is_empty() {
            let _ = caller.reply.send(outcome);
            return None;
        }

        let phases = &self.metrics.catalog.topic_creation;
        phases
            .at(TopicPhase::Commit)
            .observe(caller.since.elapsed());
        Some(Arc::new(TopicCreation {
            groups,
            response: Some((caller, outcome)),
            metrics: self.metrics.clone(),
        }))
    }

    /// Delays the response to a creation until its replicas on this shard know their leaders. The groups from
    /// `queued_from` on are still in the creation queue, and count as leaderless.
    pub(crate) fn await_leaders(
        &mut self,
        creation: Arc<TopicCreation>,
        queued_from: Option<GroupUid>,
        replicas: &ReplicaTable,
    ) {
        let is_leaderless = |group: &GroupUid| {
            queued_from.is_some_and(|first| *group >= first)
                || replicas
                    .get(*group)
                    .is_some_and(|replica| !has_usable_leader(replica))
        };

        let leaderless: BTreeSet<GroupUid> = creation
            .groups
            .iter()
            .copied()
            .filter(is_leaderless)
            .collect();

        if !leaderless.is_empty() {
            self.creations.push(PendingCreation {
                leaderless,
                creation,
            });
        }
    }

    /// Notes that a group has a leader, or has no replica here. A creation that was waiting only for this group is
    /// dropped, which sends its response unless another shard still holds it.
    pub(crate) fn stop_waiting_for_leader(&mut self, group: GroupUid) {
        self.creations.retain_mut(|pending| {
            pending.leaderless.remove(&group);
            !pending.leaderless.is_empty()
        });
    }

    /// Drops the callers that have stopped waiting.
    pub(crate) fn drop_abandoned_callers(&mut self) {
        self.callers.retain(|_, caller| !caller.reply.is_closed());
        self.creations
            .retain(|pending| pending.creation.is_awaited());
    }

    /// Returns a group's shared status, and creates it if the group is new. It becomes part of the next published view.
    pub(crate) fn register_group(&mut self, group: GroupUid) -> Arc<GroupStatus> {
        let new = || Arc::new(GroupStatus::tracked(group, self.tracker.clone()));
        self.statuses.entry(group).or_insert_with(new).clone()
    }

    pub(crate) fn tracker(&self) -> &StatusTracker {
        &self.tracker
    }

    /// Forgets the statuses of deleted partitions. This is needed when the deletion was not applied as an entry,
    /// because a snapshot replaced the catalog.
    pub(crate) fn unregister_groups(&mut self, is_deleted: impl Fn(&GroupUid) -> bool) {
        let deleted: Vec<GroupUid> = self.statuses.keys().copied().filter(is_deleted).collect();
        for group in deleted {
            self.unregister_group(group);
        }
    }

    /// Returns what the other shards need in order to follow this catalog.
    pub(crate) fn copy_catalog(&self, catalog: &Catalog) -> CatalogCopy {
        CatalogCopy {
            catalog: catalog.clone(),
            statuses: self.statuses.clone(),
        }
    }

    /// Takes over the statuses that the first shard has registered.
    pub(crate) fn adopt_statuses(&mut self, copy: &CatalogCopy) {
        self.statuses = copy.statuses.clone();
    }

    pub(crate) fn unregister_group(&mut self, group: GroupUid) {
        self.statuses.remove(&group);
    }

    /// Publishes a new view. It does nothing on a shard without the metadata replica.
    pub(crate) fn publish_view(
        &self,
        replicas: &ReplicaTable,
        unreachable: BTreeMap<NodeId, Instant>,
        failover_pending: BTreeMap<NodeId, Instant>,
    ) {
        if let Some(metadata) = replicas.metadata() {
            let is_caught_up = self.view.borrow().is_caught_up || metadata.is_caught_up();
            self.view.send_replace(Arc::new(View {
                catalog: metadata.catalog().clone(),
                is_caught_up,
                is_cut_off: replicas.is_cut_off(),
                deletion_guard: replicas.deletion_guard().clone(),
                groups: self.statuses.clone(),
                tracker: self.tracker.clone(),
                unreachable,
                failover_pending,
            }));
        }
    }

    /// Whether the catalog has caught up, and the published view does not say so yet.
    pub(crate) fn has_just_caught_up(&self, replicas: &ReplicaTable) -> bool {
        !self.view.borrow().is_caught_up
            && replicas
                .metadata()
                .is_some_and(MetadataReplica::is_caught_up)
    }

    pub(crate) fn notify_leader_change(&self) {
        self.leader_changes.send_modify(|changes| *changes += 1);
    }

    /// Handles a node that has come back with an empty data directory. It has lost its replicas, so it is out of every ISR
    /// until the leaders report otherwise.
    pub(crate) fn on_new_incarnation(&self, node: NodeId, replicas: &ReplicaTable) {
        let Some(catalog) = replicas.catalog() else {
            return;
        };

        for partition in catalog.topics.values().flat_map(|topic| &topic.partitions) {
            let group = partition.group;
            if !partition.replicas.contains(&node) || !replicas.shard().owns(group) {
                continue;
            }
            let Some(status) = self.statuses.get(&group) else {
                continue;
            };

            status.add_lagging(node);

            // The node does not lead any more either. If there is a local replica, Raft finds that out by itself.
            let known = status.leader();
            if known.node == Some(node) && !replicas.contains(group) {
                status.publish(known.epoch, None);
            }
        }
    }

    /// Applies another node's leader and ISR updates.
    pub(crate) fn on_leader_updates(
        &mut self,
        from: NodeId,
        updates: &[LeaderAndIsr],
        replicas: &mut ReplicaTable,
        readiness: &mut Readiness,
    ) {
        let reports = updates.iter().filter_map(LeaderAndIsr::completion);
        self.finish_reassignments(reports.collect(), replicas);

        for update in updates {
            let group = update.group;
            let Some(status) = self.statuses.get(&group).cloned() else {
                continue;
            };

            // After a recovery from a lost majority, ignore the leaders of earlier terms: their logs have been
            // discarded.
            let catalog = replicas.catalog();
            let forced = catalog.and_then(|catalog| catalog.recoveries.forced_leader(group));
            if forced.is_some_and(|forced| u64::from(update.epoch.unsigned_abs()) < forced.term) {
                continue;
            }

            let known = status.leader();
            if !update.is_leader {
                if known.node == Some(from) && known.epoch <= update.epoch {
                    self.clear_leader(group, &status, replicas);
                }
                continue;
            }

            if let Some(me) = self.identity() {
                readiness.on_leader_update(me, group, &update.voters);
            }
            if update.epoch < known.epoch {
                continue;
            }

            // Where there is a local replica, Raft is the authority on the leader, and only the ISR is taken from the
            // update.
            if !replicas.contains(group) {
                status.publish(update.epoch, Some(from));
                if known.node != Some(from) {
                    self.notify_leader_change();
                }
                self.stop_waiting_for_leader(group);
            }

            status.set_lagging(&update.lagging);
        }
    }

    /// Forgets the leader of a group, because that node reports that it has stepped down and knows no successor.
    fn clear_leader(&self, group: GroupUid, status: &GroupStatus, replicas: &mut ReplicaTable) {
        let Some(replica) = replicas.get_mut(group) else {
            status.publish(status.leader().epoch, None);
            self.notify_leader_change();
            return;
        };

        let known = replica.group().leadership();
        // A message in this cycle may have begun a newer term that is not published yet. The report does not apply to
        // the leader of that term.
        if known.term == replica.group().term() {
            replica.group_mut().forget_leader(known.leader);
            replicas.touch(group);
        }
    }

    /// Proposes a command that a full disk does not block and no caller waits for. Returns whether it was accepted.
    fn propose_unawaited(&self, command: Command, replicas: &mut ReplicaTable) -> bool {
        let origin = Origin {
            boot: self.boot,
            number: 0,
        };
        self.propose(&Proposal { origin, command }, false, replicas)
            .is_ok()
    }
}

/// An older program cannot decode `FinalizeUpgrade`, so the leader appends it only if it is certain to succeed.
pub(super) fn check_upgrade(
    leader: &MetadataReplica,
    command: &Command,
) -> Result<(), ProposeError> {
    let Command::FinalizeUpgrade { level, nodes } = command else {
        return Ok(());
    };

    // An unapplied entry may admit a node. The proposer tries again.
    if leader.applied() < leader.group().last_index() {
        return Err(ProposeError::NotLeader(None));
    }

    match leader.catalog().upgrade_blockers(*level, nodes).first() {
        Some(blocker) => Err(ProposeError::UpgradeBlocked(blocker.to_string())),
        None => Ok(()),
    }
}

/// Until the node may be removed, the proposer tries again.
fn check_node_removal(leader: &MetadataReplica, command: &Command) -> Result<(), ProposeError> {
    if let Command::RemoveNode(node) = *command
        && !membership::may_remove_node(leader.group(), leader.catalog(), leader.applied(), node)
    {
        return Err(ProposeError::NotLeader(None));
    }
    Ok(())
}

/// Whether clients could be sent to a leader of this group, which may be this node.
fn has_usable_leader(replica: &Replica) -> bool {
    if replica.group().is_leader() {
        replica.group().is_serving()
    } else {
        replica.leader().is_some()
    }
}

fn created_groups(outcome: &TopicOutcome) -> impl Iterator<Item = GroupUid> {
    let partitions = match outcome {
        TopicOutcome::Created(topic) => &topic.partitions[..],
        TopicOutcome::Extended { topic, first } => &topic.partitions[*first..],
        TopicOutcome::Deleted(_) | TopicOutcome::Reassigned(_) | TopicOutcome::Rejected(_) => &[],
    };
    partitions.iter().map(|partition| partition.group)
}
