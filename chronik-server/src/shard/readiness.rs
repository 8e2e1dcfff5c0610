//! Decides when a node that has just started is ready: from then on an operator may stop or wipe the next node.
//!
//! A rolling restart relies on this, so being ready means that the node counts towards every majority again. First its
//! metadata replica must be current, because only then is the list of its partitions complete. Then each partition
//! stays *pending* until the local replica is a caught-up voter. A partition that has had no leader for a while is not
//! waited for, or one lost partition would keep the node from ever serving the others.
//!
//! Each shard decides for its own groups, and `health` combines the results. Once a shard is ready, it stays so;
//! `health` adds what makes a running node unready, such as the replicas that `lateness` finds behind. It also waits for
//! the older records that the replicas have yet to backfill.

use std::time::{Duration, Instant};

use chronik_core::catalog::{Listeners, Node};
use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::raft::RaftGroup;
use rustc_hash::{FxHashMap, FxHashSet};

use super::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::Visit;

/// A node is ready once it is a caught-up voter in the metadata group and in each of its partitions that has a leader.
pub(crate) struct Readiness {
    /// A partition without a leader for this long no longer delays readiness.
    leaderless_timeout: Duration,
    /// Partitions that have not caught up yet, and when each was last known to have a leader on any node.
    pending: FxHashMap<GroupUid, Instant>,
    /// Partitions under reassignment whose leader has reported that no earlier incarnation of this node votes in them.
    without_old_voter: FxHashSet<GroupUid>,
    /// Since when the metadata replica has been current without interruption. Before that, the list of partitions may be
    /// incomplete, and a missing leader may be this node's own isolation.
    metadata_current_since: Option<Instant>,
    /// This node's Kafka listeners. A new node registers without them first, because it does not know the feature level.
    listeners: Listeners,
    next_check: Instant,
    is_ready: bool,
}

/// The pause between two periodic checks grows with the partitions that they visit.
const PAUSE_PER_PARTITION: Duration = Duration::from_micros(50);
const MAX_PAUSE: Duration = Duration::from_secs(2);

const NOT_JOINED: &str = "it has not joined a cluster yet";

impl Readiness {
    pub(crate) fn new(leaderless_timeout: Duration) -> Readiness {
        Readiness {
            leaderless_timeout,
            pending: FxHashMap::default(),
            without_old_voter: FxHashSet::default(),
            metadata_current_since: None,
            listeners: Listeners::default(),
            next_check: Instant::now(),
            is_ready: false,
        }
    }

    pub(crate) fn set_listeners(&mut self, listeners: Listeners) {
        self.listeners = listeners;
    }

    pub(crate) fn leaderless_timeout(&self) -> Duration {
        self.leaderless_timeout
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Registers a replica that was recovered or created. While the node is not ready, the replica asks its leader for
    /// the commit index, which tells it how far it has to catch up.
    pub(crate) fn add_replica(&mut self, replica: &mut Replica) {
        if self.is_ready {
            return;
        }
        replica.group_mut().read_index();
        if replica.uid() != GroupUid::META {
            self.pending.insert(replica.uid(), Instant::now());
        }
    }

    pub(crate) fn remove_replica(&mut self, group: GroupUid) {
        self.pending.remove(&group);
    }

    /// Takes another node's report that it leads a partition. That leader may not have added this node's replica yet,
    /// so the report is the only sign that the partition is worth waiting for. It lists `voters` only during a
    /// reassignment.
    pub(crate) fn on_leader_update(
        &mut self,
        me: ReplicaId,
        group: GroupUid,
        voters: &[ReplicaId],
    ) {
        let Some(led_at) = self.pending.get_mut(&group) else {
            return;
        };

        *led_at = Instant::now();

        let has_old_voter = voters
            .iter()
            .any(|voter| voter.node() == me.node() && voter.incarnation() != me.incarnation());
        if !voters.is_empty() && !has_old_voter {
            self.without_old_voter.insert(group);
        }
    }

    /// Checks one Raft group after it changed. Returns whether the node became ready.
    pub(crate) fn check_group(
        &mut self,
        me: ReplicaId,
        replicas: &ReplicaTable,
        group: GroupUid,
    ) -> bool {
        if self.is_ready {
            return false;
        }
        if self.metadata_current_since.is_none() {
            return group == GroupUid::META && self.check_all(me, replicas);
        }

        if let Some(replica) = replicas.get(group)
            && replica.assignment().reassignment().is_none()
            && is_caught_up_voter(me, replica)
        {
            self.pending.remove(&group);
        }
        self.pending.is_empty() && self.check_all(me, replicas)
    }

    /// Checks all pending partitions from time to time, which finds those that have been leaderless for long enough.
    pub(crate) fn check_all_if_due(&mut self, me: ReplicaId, replicas: &ReplicaTable) {
        let now = Instant::now();
        if now >= self.next_check {
            self.check_all(me, replicas);
            let pause = PAUSE_PER_PARTITION * self.pending.len() as u32;
            self.next_check = now + pause.min(MAX_PAUSE);
        }
    }

    /// Checks every pending partition. Returns whether the node became ready.
    fn check_all(&mut self, me: ReplicaId, replicas: &ReplicaTable) -> bool {
        if self.is_ready {
            return false;
        }
        if missing_in_metadata(me, &self.listeners, replicas).is_some() {
            self.metadata_current_since = None;
            return false;
        }

        let now = Instant::now();
        let current_since = *self.metadata_current_since.get_or_insert(now);
        let reassigned = self.groups_with_possible_old_voter(me, replicas);
        for group in &reassigned {
            self.pending.entry(*group).or_insert(now);
        }

        self.pending.retain(|group, led_at| {
            let Some(replica) = replicas.visit(*group, Visit::Maintenance) else {
                return reassigned.contains(group);
            };
            // A replica that is no voter yet goes by the leader that Raft knows. A voter goes only by the leader's
            // updates, because only a leader that can commit sends those.
            if replica.group().leadership().leader != 0 && !is_voter(replica.group()) {
                *led_at = now;
            }
            reassigned.contains(group) || !is_caught_up_voter(me, replica)
        });

        // What is still pending must have been without a leader for the whole timeout.
        self.is_ready = self
            .pending
            .values()
            .all(|led_at| now - current_since.max(*led_at) >= self.leaderless_timeout);
        if self.is_ready {
            self.pending = FxHashMap::default();
            self.without_old_voter = FxHashSet::default();
        }

        self.is_ready
    }

    /// Returns what the metadata replica lacks for the node to be ready.
    pub(crate) fn missing_in_metadata(
        &self,
        me: Option<ReplicaId>,
        replicas: &ReplicaTable,
    ) -> Option<&'static str> {
        match me {
            Some(me) => missing_in_metadata(me, &self.listeners, replicas),
            None => Some(NOT_JOINED),
        }
    }

    /// Describes what the node is waiting for, or returns `None` once it is ready.
    pub(crate) fn describe_missing(
        &self,
        me: ReplicaId,
        replicas: &ReplicaTable,
    ) -> Option<String> {
        if self.is_ready {
            return None;
        }
        if let Some(missing) = missing_in_metadata(me, &self.listeners, replicas) {
            return Some(missing.to_owned());
        }

        let count = self.pending.len();
        Some(format!(
            "it is not yet a caught-up voter in {count} of its partitions"
        ))
    }

    /// Returns the partitions that are being moved to or from this node, and may still count an earlier incarnation of it
    /// as a voter. The data of that voter was wiped, so such a partition has one copy less than it seems to.
    fn groups_with_possible_old_voter(
        &self,
        me: ReplicaId,
        replicas: &ReplicaTable,
    ) -> FxHashSet<GroupUid> {
        let mut groups = FxHashSet::default();
        let Some(catalog) = replicas.catalog() else {
            return groups;
        };
        if !catalog.has_had_other_incarnation(me.node()) {
            return groups;
        }

        for (_, _, partition) in catalog.reassigning() {
            let group = partition.group;
            if !replicas.shard().owns(group) || !partition.all_replicas().contains(&me.node()) {
                continue;
            }

            let has_replaced_old_voter = replicas
                .get(group)
                .is_some_and(|replica| is_voter(replica.group()));
            if !has_replaced_old_voter && !self.without_old_voter.contains(&group) {
                groups.insert(group);
            }
        }
        groups
    }
}

/// Returns what the metadata replica lacks for the node to be ready. A shard other than the first has no such replica,
/// and repeats what the first has published.
fn missing_in_metadata(
    me: ReplicaId,
    listeners: &Listeners,
    replicas: &ReplicaTable,
) -> Option<&'static str> {
    let Some(meta) = replicas.metadata() else {
        return replicas
            .metadata_state()
            .map_or(Some(NOT_JOINED), |state| state.missing);
    };

    let registered = meta.catalog().nodes.get(&me.node());
    let is_own = |node: &Node| node.incarnation == me.incarnation() && node.listeners == *listeners;
    if meta.group().leadership().leader == 0 {
        Some("it knows no leader of the metadata log")
    } else if !meta.is_caught_up() {
        Some("it has not caught up with the metadata log")
    } else if registered.is_none_or(|node| !is_own(node)) {
        Some("it is not registered in its cluster yet")
    } else if meta.catalog().meta_voters.contains(&me.node()) && !is_voter(meta.group()) {
        Some("it is not yet a voter of the metadata log")
    } else {
        None
    }
}

/// Whether a replica has done its part for readiness. One that a reassignment adds or removes need not catch up,
/// because the reassignment may be throttled or paused.
fn is_caught_up_voter(me: ReplicaId, replica: &Replica) -> bool {
    let node = me.node();
    let assignment = replica.assignment();
    let is_assigned = assignment.nodes().contains(&node) && !assignment.adding().contains(&node);
    !is_assigned || (replica.group().is_caught_up() && is_voter(replica.group()))
}

/// Whether this replica votes, and no earlier incarnation of its node still counts towards a majority.
fn is_voter(group: &RaftGroup) -> bool {
    let me = group.replica();
    let members = group.members();
    let voters = members.voters.iter().chain(&members.voters_outgoing);
    let mut on_this_node = voters.filter(|voter| ReplicaId(**voter).node() == ReplicaId(me).node());
    members.voters.contains(&me) && on_this_node.all(|voter| *voter == me)
}
