//! Leader and ISR updates that leaders broadcast to all nodes.
//!
//! Nodes with a replica learn the leader through Raft. The other nodes learn it here, and all nodes learn here which
//! replicas lag.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::shard::{MAX_SHARDS, ShardId};
use tokio::sync::mpsc;

use super::damage::DamagedReplicas;
use super::maintenance::{RECONCILE_INTERVAL, membership};
use super::replica::{Replica, ReplicaTable};
use crate::rpc::{CleanLog, LeaderAndIsr};

/// An update that one node broadcasts to all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeUpdate {
    LeaderAndIsr(Vec<LeaderAndIsr>),
    /// The clean offsets of the sender's compacted logs.
    CleanOffsets(Vec<CleanLog>),
    /// Whether the sender is ineligible to lead: its disk is full, or it is shutting down.
    LeaderIneligible(bool),
    /// All groups whose replica on the sender is damaged.
    Damaged(Vec<GroupUid>),
}

/// Sends this node's updates in rounds: the changes in each round, and everything in every few.
pub(crate) struct UpdateBroadcaster {
    /// Channel to the task that sends updates to other nodes.
    updates: mpsc::Sender<NodeUpdate>,
    damaged: Arc<DamagedGroups>,
    last_sent: BTreeMap<GroupUid, LeaderAndIsr>,
    rounds: u32,
}

/// The damaged replicas of each shard, because [`NodeUpdate::Damaged`] lists those of the whole node.
pub(crate) type DamagedGroups = Mutex<[Vec<GroupUid>; MAX_SHARDS]>;

/// What a round of leader and ISR updates leaves to do.
#[derive(Default)]
pub(crate) struct Round {
    /// Groups led here that have completed their reassignment; this node may also be the metadata leader.
    pub(crate) reassigned: Vec<LeaderAndIsr>,
    /// The other kinds of updates are due as well.
    pub(crate) is_full: bool,
}

/// Number of rounds between full resends, since a node may have missed an update.
const FULL_ROUND_EVERY: u32 = 10;

/// The time between two rounds in which a leader announces all its partitions.
pub(crate) fn full_round_interval(tick: Duration) -> Duration {
    tick.max(RECONCILE_INTERVAL) * FULL_ROUND_EVERY
}

impl UpdateBroadcaster {
    pub(crate) fn new(
        updates: mpsc::Sender<NodeUpdate>,
        damaged: Arc<DamagedGroups>,
    ) -> UpdateBroadcaster {
        UpdateBroadcaster {
            updates,
            damaged,
            last_sent: BTreeMap::new(),
            rounds: 0,
        }
    }

    /// If the sending task is busy, the update is dropped; the next full round repeats it.
    pub(crate) fn send(&self, update: NodeUpdate) {
        let _ = self.updates.try_send(update);
    }

    /// Announces the damaged replicas of all shards. Only the first shard repeats a list that has not changed.
    pub(crate) fn announce_damage(&self, shard: ShardId, groups: Vec<GroupUid>) {
        let mut damaged = self.damaged.lock().unwrap_or_else(PoisonError::into_inner);
        if shard.is_first() || damaged[shard.number()] != groups {
            damaged[shard.number()] = groups;
            self.send(NodeUpdate::Damaged(damaged.concat()));
        }
    }

    /// Publishes the ISR of the partitions that this node leads, and broadcasts what changed.
    pub(crate) fn run_round(
        &mut self,
        replicas: &ReplicaTable,
        damaged: &DamagedReplicas,
    ) -> Round {
        let Some(catalog) = replicas.catalog().filter(|_| !replicas.is_single_node()) else {
            return Round::default();
        };
        self.rounds += 1;
        let is_full = self.rounds.is_multiple_of(FULL_ROUND_EVERY);
        let mut current = BTreeMap::new();
        for replica in replicas.iter() {
            let (uid, group) = (replica.uid(), replica.group());
            if group.is_serving() && uid != GroupUid::META {
                let update = leader_and_isr(replica, catalog, damaged);
                replica.status().set_lagging(&update.lagging);
                current.insert(uid, update);
            } else if replica.leader().is_none() && !group.is_candidate() {
                current.insert(uid, LeaderAndIsr::leaderless(uid, replica.epoch()));
            }
        }
        let is_due =
            |update: &&LeaderAndIsr| is_full || self.last_sent.get(&update.group) != Some(update);
        let due: Vec<LeaderAndIsr> = current.values().filter(is_due).cloned().collect();
        if !due.is_empty() {
            self.send(NodeUpdate::LeaderAndIsr(due));
        }
        let reassigned = current
            .values()
            .filter(|update| update.completed_reassignment != 0)
            .cloned()
            .collect();
        self.last_sent = current;
        Round {
            reassigned,
            is_full,
        }
    }
}

fn leader_and_isr(replica: &Replica, catalog: &Catalog, damaged: &DamagedReplicas) -> LeaderAndIsr {
    let (group, assignment) = (replica.group(), replica.assignment());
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
    let staying = assignment.nodes().iter().filter(|node| !is_in_sync(node));
    let departing = assignment
        .removing()
        .iter()
        .filter(|node| !is_still_in_sync(node));
    let reassignment = assignment.reassignment();
    let voters = members.voters.iter().chain(&members.voters_outgoing);
    LeaderAndIsr {
        group: group.uid(),
        epoch: replica.epoch(),
        is_leader: true,
        lagging: staying
            .chain(departing)
            .copied()
            .chain(replica.lagging_observers(catalog))
            .collect(),
        completed_reassignment: reassignment
            .filter(|_| membership::has_target_members(replica, catalog))
            .unwrap_or(0),
        voters: voters
            .filter(|_| reassignment.is_some())
            .copied()
            .map(ReplicaId)
            .collect(),
    }
}
