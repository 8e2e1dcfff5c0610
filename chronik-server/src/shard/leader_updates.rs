//! Broadcasts the leaders and ISRs of this shard's partitions to all nodes.
//!
//! Every node answers Metadata requests for every partition. A node with a replica learns the leader through Raft, but
//! the other nodes learn it here, and all nodes learn here which replicas lag.
//!
//! When the event loop reviews a replica, [`UpdateBroadcaster::review`] computes its update and notes whether it has
//! changed. Twice a second, a *round* sends the changed ones. Delivery is not reliable, and repeating all updates would
//! be too expensive with many partitions. Instead, nodes exchange *digests* (`chronik_core::hibernation`): the groups
//! are divided into *slots*, and a digest has one hash per slot. The updates of a slot whose hash stays wrong are sent
//! again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chronik_core::catalog::Catalog;
use chronik_core::hibernation::{Comparison, Digest};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::CompletionReport;
use chronik_core::shard::{MAX_SHARDS, ShardId, slot_of};
use tokio::sync::mpsc;

use super::damage::DamagedReplicas;
use super::event::{Impaired, NodeUpdate};
use super::maintenance::RECONCILE_INTERVAL;
use super::replica::{Replica, ReplicaTable};
use crate::rpc::LeaderAndIsr;

/// Sends this shard's updates in rounds. Every tenth round is a *full round*, which also repeats what digests do not
/// cover.
pub(crate) struct UpdateBroadcaster {
    /// Channel to the task that sends updates to other nodes.
    updates: mpsc::Sender<NodeUpdate>,
    impaired: Arc<ImpairedGroups>,
    /// The latest update of each group that is led here or has no leader. The key begins with the slot, so that the
    /// groups of one slot are a range.
    current: BTreeMap<(usize, GroupUid), LeaderAndIsr>,
    /// The groups whose update goes out in the next round.
    unsent: BTreeSet<GroupUid>,
    /// The groups led here that are being reassigned. Digests do not cover their progress, so each full round repeats it.
    reassigning: BTreeSet<GroupUid>,
    /// A node has asked for all updates since the last full round.
    is_any_node_starting: bool,
    /// Remembers earlier digests, to tell a lasting difference from an update that is still under way.
    comparison: Comparison,
    /// The heartbeats after one digest are limited. This is the slot at which those after the next digest begin, so
    /// that every slot gets its turn.
    next_slot: usize,
    rounds: u32,
    /// Whether the node was ready in the previous round.
    was_ready: bool,
}

/// The damaged and incomplete replicas of each shard, because [`NodeUpdate::Impaired`] lists those of the whole node.
pub(crate) type ImpairedGroups = Mutex<[Impaired; MAX_SHARDS]>;

/// What a round of leader and ISR updates leaves to do.
#[derive(Default)]
pub(crate) struct Round {
    /// Groups led here that have completed their reassignment; this node may also be the metadata leader.
    pub(crate) reassigned: Vec<CompletionReport>,
    /// The other kinds of updates are due as well.
    pub(crate) is_full: bool,
}

/// Number of rounds between two that repeat updates.
const FULL_ROUND_EVERY: u32 = 10;
/// Rounds between two reports that this node is starting, so that every full round of another node follows one.
const STARTING_EVERY: u32 = FULL_ROUND_EVERY / 2;
/// Maximum leaders of a node that send a heartbeat because of one digest.
const MAX_HEARTBEATS: usize = 2048;

/// The time between two rounds in which a leader announces all its partitions to a starting node.
pub(crate) fn full_round_interval(tick: Duration) -> Duration {
    tick.max(RECONCILE_INTERVAL) * FULL_ROUND_EVERY
}

impl UpdateBroadcaster {
    pub(crate) fn new(
        updates: mpsc::Sender<NodeUpdate>,
        impaired: Arc<ImpairedGroups>,
    ) -> UpdateBroadcaster {
        UpdateBroadcaster {
            updates,
            impaired,
            current: BTreeMap::new(),
            unsent: BTreeSet::new(),
            reassigning: BTreeSet::new(),
            is_any_node_starting: false,
            comparison: Comparison::default(),
            next_slot: 0,
            rounds: 0,
            was_ready: false,
        }
    }

    /// If the sending task is busy, the update is dropped; a full round or a digest makes up for it.
    pub(crate) fn send(&self, update: NodeUpdate) {
        let _ = self.updates.try_send(update);
    }

    /// Replaces this shard's damaged and incomplete replicas, and announces those of the whole node if that is a change.
    /// The first shard announces them in any case, which makes up for lost messages.
    pub(crate) fn announce_impaired(&self, shard: ShardId, impaired: Impaired) {
        let mut shards = self.impaired.lock().unwrap_or_else(PoisonError::into_inner);
        if !shard.is_first() && shards[shard.number()] == impaired {
            return;
        }
        shards[shard.number()] = impaired;

        let mut all = Impaired::default();
        for part in shards.iter() {
            all.damaged.extend(&part.damaged);
            all.incomplete.extend(&part.incomplete);
        }
        self.send(NodeUpdate::Impaired(all));
    }

    /// Publishes the ISR of a partition that this node leads, and queues the group's update if it has changed.
    pub(crate) fn review(
        &mut self,
        group: GroupUid,
        replicas: &ReplicaTable,
        damaged: &DamagedReplicas,
    ) {
        let update = compute_update(group, replicas, damaged);
        let key = (slot_of(group), group);
        if self.current.get(&key) == update.as_ref() {
            return;
        }

        self.reassigning.remove(&group);
        let Some(update) = update else {
            self.current.remove(&key);
            self.unsent.remove(&group);
            return;
        };

        // An update lists the voters only during a reassignment.
        if !update.voters.is_empty() {
            self.reassigning.insert(group);
        }
        self.current.insert(key, update);
        self.unsent.insert(group);
    }

    /// Broadcasts the queued updates.
    pub(crate) fn run_round(&mut self, replicas: &ReplicaTable, is_ready: bool) -> Round {
        // A single node has no one to tell, but it still has to finish its own reassignments.
        let has_nothing_to_do = replicas.is_single_node() && self.reassigning.is_empty();
        if replicas.catalog().is_none() || has_nothing_to_do {
            return Round::default();
        }

        self.rounds += 1;
        if !is_ready && self.rounds.is_multiple_of(STARTING_EVERY) {
            self.send(NodeUpdate::Starting);
        }

        // When the other nodes first hear that this one accepts messages, they visit every group that they lead. That
        // work belongs to this node's start, so it is not left to the next periodic round, seconds later.
        let has_become_ready = is_ready && !self.was_ready;
        self.was_ready = is_ready;

        let is_full = has_become_ready || self.rounds.is_multiple_of(FULL_ROUND_EVERY);
        if is_full {
            if std::mem::take(&mut self.is_any_node_starting) {
                self.unsent.extend(self.current.keys().map(|key| key.1))
            } else {
                self.unsent.extend(&self.reassigning)
            }
        }

        let current = |group: &GroupUid| self.current.get(&(slot_of(*group), *group));
        if !self.unsent.is_empty()
            && let Ok(permit) = self.updates.try_reserve()
        {
            let unsent = std::mem::take(&mut self.unsent);
            let updates = unsent.iter().filter_map(current).cloned();
            permit.send(NodeUpdate::LeaderAndIsr(updates.collect()));
        }

        let reassigning = self.reassigning.iter().filter_map(current);
        Round {
            reassigned: reassigning.filter_map(LeaderAndIsr::completion).collect(),
            is_full,
        }
    }

    pub(crate) fn on_node_starting(&mut self) {
        self.is_any_node_starting = true;
    }

    /// Compares another node's digest with this node's own, and repeats the updates of the slots that keep differing.
    /// The leaders in those slots also send a heartbeat, because a node with a replica learns the leader only through
    /// Raft.
    pub(crate) fn on_digest(
        &mut self,
        from: NodeId,
        received: &Digest,
        own: &Digest,
        replicas: &mut ReplicaTable,
    ) {
        let mut slots = self.comparison.compare(from, received, own);
        let first = slots.partition_point(|slot| *slot < self.next_slot);
        slots.rotate_left(first);

        let mut heartbeats = replicas.shard().share(MAX_HEARTBEATS);
        for slot in slots {
            let range = (slot, GroupUid(0))..(slot + 1, GroupUid(0));
            let may_send = heartbeats > 0;
            if may_send {
                self.next_slot = slot + 1;
            }
            for update in self.current.range(range).map(|(_, update)| update) {
                self.unsent.insert(update.group);
                if may_send
                    && update.is_leader
                    && let Some(replica) = replicas.touch(update.group)
                {
                    replica.group_mut().announce_leadership();
                    heartbeats = heartbeats.saturating_sub(1);
                }
            }
        }
    }
}

/// Returns what this node has to tell the others about a group, if anything. For a partition that is led here, it also
/// publishes the ISR to this node's own view.
fn compute_update(
    group: GroupUid,
    replicas: &ReplicaTable,
    damaged: &DamagedReplicas,
) -> Option<LeaderAndIsr> {
    let replica = replicas.get(group)?;
    let catalog = replicas.catalog()?;

    if replica.group().is_serving() && group != GroupUid::META {
        let update = leader_and_isr(replica, catalog, damaged);
        replica.status().set_lagging(&update.lagging);
        Some(update)
    } else if replica.leader().is_none() && !replica.group().is_candidate() {
        Some(LeaderAndIsr::leaderless(group, replica.epoch()))
    } else {
        None
    }
}

/// Builds the update of a partition that this node leads. It lists the nodes that are *not* in the ISR.
fn leader_and_isr(replica: &Replica, catalog: &Catalog, damaged: &DamagedReplicas) -> LeaderAndIsr {
    let group = replica.group();
    let assignment = replica.assignment();
    let members = group.members();
    // A wiped node is in the ISR only once its new replica is a voter and the old one is not, whatever the old one
    // held: while both are voters, one more node failure can lose the group.
    let is_in_sync = |node: &NodeId| {
        let current = assignment.replica_on(*node, catalog).0;
        members.voters.contains(&current)
            && (members.voters_outgoing.is_empty() || members.voters_outgoing.contains(&current))
            && group.is_in_sync(current)
            && !damaged.is_damaged_on(*node, group.uid())
    };

    // A departing replica stays in the ISR while it keeps up and votes, in a joint configuration too.
    let is_still_in_sync = |node: &NodeId| {
        let current = assignment.replica_on(*node, catalog).0;
        members.is_voter(current)
            && group.is_in_sync(current)
            && !damaged.is_damaged_on(*node, group.uid())
    };

    let mut lagging = Vec::new();
    lagging.extend(
        assignment
            .nodes()
            .iter()
            .copied()
            .filter(|node| !is_in_sync(node)),
    );
    lagging.extend(
        assignment
            .removing()
            .iter()
            .copied()
            .filter(|node| !is_still_in_sync(node)),
    );
    lagging.extend(replica.lagging_observers(catalog));

    let mut voters = Vec::new();
    let mut completed_reassignment = 0;
    if assignment.reassignment().is_some() {
        voters.extend(
            members
                .voters
                .iter()
                .chain(&members.voters_outgoing)
                .copied()
                .map(ReplicaId),
        );
        if let Some(report) = replica.completion().report(replica.as_leader(catalog)) {
            completed_reassignment = report.reassignment;
        }
    }

    LeaderAndIsr {
        group: group.uid(),
        epoch: replica.epoch(),
        is_leader: true,
        lagging,
        completed_reassignment,
        voters,
    }
}
