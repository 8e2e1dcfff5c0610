//! The cluster state shared by all components: the catalog and the leader of each group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::catalog::{Catalog, Node, Partition};
use chronik_core::hibernation::{Claim, Digest, Digests};
use chronik_core::ids::{GroupUid, NodeId};
use imbl::OrdMap;

use crate::deletion::DeletionGuard;
use crate::telemetry::metrics::Counter;

/// Apache Kafka takes as long to notice that a broker is gone.
const ADVERTISED_AFTER_FAILURE: Duration = Duration::from_secs(9);

/// One published state of the cluster as this node knows it.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub catalog: Catalog,
    /// The catalog is that of a bootstrapped cluster, and has everything that was committed when this process started.
    /// Until then it may lack a user or a revocation. It never becomes false again.
    pub is_caught_up: bool,
    /// Other nodes follow the metadata log and this one does not, so the catalog may be outdated. The node serves no
    /// client until it has caught up.
    pub is_cut_off: bool,
    pub(crate) deletion_guard: Arc<DeletionGuard>,
    pub groups: OrdMap<GroupUid, Arc<GroupStatus>>,
    pub(crate) tracker: Arc<StatusTracker>,
    /// Nodes that clients cannot reach, as seen from this node, and since when.
    pub unreachable: BTreeMap<NodeId, Instant>,
    /// Nodes that just failed or are suspected, with the time by which failover is expected to finish.
    pub failover_pending: BTreeMap<NodeId, Instant>,
}

/// The leader and term of a group as one value, so that the term never decreases and both are read consistently.
#[derive(Debug, Default)]
pub struct GroupStatus {
    tracker: Option<(GroupUid, Arc<StatusTracker>)>,
    /// The term in the upper half; the leader's id plus one in the lower half, or 0 for no leader.
    packed: AtomicU64,
    /// Nodes that the leader reports as out of sync. Almost always empty, and locked only briefly.
    lagging: Mutex<Vec<NodeId>>,
    /// The followers that lack entries; empty unless this node is the leader.
    follower_lags: Mutex<Vec<FollowerLag>>,
    /// The size of this node's replica.
    size_bytes: AtomicU64,
    /// The size of the partition's objects in the bucket; 0 unless this node is the leader.
    remote_bytes: AtomicU64,
    /// Client traffic on this node. It outlives the local replica, so the totals of a topic never decrease.
    produced: Traffic,
    fetched: Traffic,
}

/// Follows the leaders and ISRs of all groups on this node, so that no reader has to visit them all.
#[derive(Debug, Default)]
pub(crate) struct StatusTracker {
    digests: Mutex<Digests>,
    changed: Mutex<BTreeSet<GroupUid>>,
}

/// How far a follower is behind its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FollowerLag {
    pub(crate) node: NodeId,
    pub(crate) entries: u64,
    /// The age of the oldest of those entries.
    pub(crate) age: Duration,
}

/// Bytes and records in one direction since the process started.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) bytes: Counter,
    pub(crate) records: Counter,
}

/// A leader and its epoch, as reported to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub node: Option<NodeId>,
    pub epoch: i32,
}

impl View {
    /// Whether a replica is in sync; true if nothing is known about it.
    pub fn is_in_sync(&self, group: GroupUid, node: NodeId) -> bool {
        let status = self.groups.get(&group);
        status.is_none_or(|status| status.is_in_sync(node))
    }

    /// Returns the observers to which readers may be sent. An idle one does not lag when its node is down.
    pub fn serving_observers(&self, partition: &Partition) -> impl Iterator<Item = NodeId> {
        partition.observers.iter().copied().filter(move |node| {
            !self.unreachable.contains_key(node) && self.is_in_sync(partition.group, *node)
        })
    }

    /// Returns the leader of a partition; no leader if its group does not exist on this node yet.
    pub fn leader(&self, group: GroupUid) -> Leader {
        self.groups.get(&group).map_or(
            Leader {
                node: None,
                epoch: -1,
            },
            |status| status.leader(),
        )
    }

    /// Returns the leader to report to clients: none if this node considers it unreachable.
    pub fn reachable_leader(&self, group: GroupUid) -> Leader {
        let leader = self.leader(group);
        Leader {
            node: leader
                .node
                .filter(|node| !self.unreachable.contains_key(node)),
            ..leader
        }
    }

    /// Returns the time until which leaders may change because a node just failed.
    pub fn failover_deadline(&self) -> Option<Instant> {
        let until = self.failover_pending.values().copied().max();
        until.filter(|until| Instant::now() < *until)
    }

    /// Whether the partition has no leader, or one that just failed, and the reachable replicas can elect a new one.
    pub fn awaits_leader(&self, partition: &Partition) -> bool {
        let now = Instant::now();
        let is_failover_pending = |node: &NodeId| {
            self.failover_pending
                .get(node)
                .is_some_and(|until| now < *until)
        };
        let is_available =
            |node: &&NodeId| !is_failover_pending(node) && !self.unreachable.contains_key(node);
        let holders = partition.all_replicas();
        let leader = self.leader(partition.group).node;
        leader.as_ref().is_none_or(is_failover_pending)
            && 2 * holders.iter().filter(is_available).count() > holders.len()
    }

    /// Returns the nodes that have changed their data directory, and left a partition behind that cannot go on without
    /// the earlier one. Such a node is about to get its volume back, so a new replica on it would be lost again.
    pub fn nodes_missing_their_volume(&self) -> BTreeSet<NodeId> {
        let catalog = &self.catalog;
        let has_changed = |node: &&NodeId| catalog.has_had_other_incarnation(**node);
        let mut missing = BTreeSet::new();
        if !catalog.nodes.keys().any(|node| has_changed(&node)) {
            return missing;
        }

        let partitions = catalog
            .topics
            .values()
            .flat_map(|topic| topic.partitions.iter());
        for partition in partitions {
            let replicas = &partition.replicas;
            if replicas.len() > 2 || self.leader(partition.group).node.is_some() {
                continue;
            }

            // A partition that has just been created has not had a leader yet.
            let mut initial_voters = partition.initial_voters.iter();
            let may_be_new = partition.reassigned_at == 0
                && initial_voters.all(|voter| *voter == catalog.replica_on(voter.node()));
            let has_node_down = replicas
                .iter()
                .any(|node| self.unreachable.contains_key(node));
            if !may_be_new && !has_node_down {
                missing.extend(replicas.iter().filter(has_changed));
            }
        }
        missing
    }

    /// Whether this node cannot reach a majority of the metadata voters.
    pub fn is_isolated(&self) -> bool {
        let voters = self.catalog.meta_voters.iter();
        let voters = voters.filter(|node| !self.catalog.is_lost(**node));
        let unreachable = voters
            .clone()
            .filter(|node| self.unreachable.contains_key(node));
        2 * unreachable.count() >= voters.count().max(1)
    }

    /// Returns the nodes that clients can reach, plus those that failed recently: librdkafka forgets the new leader of
    /// a partition if the old one leaves the broker list in the same response. A node that sees no majority is probably
    /// isolated itself and lists all nodes: clients that learned only of it would never find the others.
    pub fn advertised_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        let is_isolated = self.is_isolated() || self.is_cut_off;
        let nodes = self.catalog.nodes.values();
        let is_lost = |node| {
            let since = self.unreachable.get(node);
            since.is_some_and(|since| since.elapsed() >= ADVERTISED_AFTER_FAILURE)
        };
        nodes.filter(move |node| is_isolated || !is_lost(&node.id))
    }
}

impl StatusTracker {
    /// The digest of the partitions that this node believes `leader` to lead.
    pub(crate) fn digest(&self, leader: NodeId) -> Digest {
        lock(&self.digests).led_by(leader)
    }

    /// Returns the groups whose leader or ISR has changed since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<GroupUid> {
        std::mem::take(&mut *lock(&self.changed))
    }
}

impl GroupStatus {
    pub(crate) fn tracked(group: GroupUid, tracker: Arc<StatusTracker>) -> GroupStatus {
        let mut status = GroupStatus::default();
        status.tracker = Some((group, tracker));
        status
    }

    pub fn leader(&self) -> Leader {
        let packed = self.packed.load(Ordering::Acquire);
        let node = packed & u64::from(u32::MAX);
        Leader {
            node: node.checked_sub(1).map(NodeId),
            epoch: (packed >> 32) as i32,
        }
    }

    /// Whether a replica of the group is in sync with its leader, as far as this node knows.
    pub fn is_in_sync(&self, node: NodeId) -> bool {
        let lagging = self.lagging.lock().unwrap_or_else(PoisonError::into_inner);
        !lagging.contains(&node)
    }

    pub(crate) fn set_lagging(&self, nodes: &[NodeId]) {
        if *lock(&self.lagging) != nodes {
            self.change(|lagging| *lagging = nodes.to_vec());
        }
    }

    pub(crate) fn add_lagging(&self, node: NodeId) {
        if self.is_in_sync(node) {
            self.change(|lagging| lagging.push(node));
        }
    }

    pub(crate) fn follower_lags(&self) -> Vec<FollowerLag> {
        let lags = self.follower_lags.lock();
        lags.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_follower_lags(&self, lags: Vec<FollowerLag>) {
        *self
            .follower_lags
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = lags;
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_size_bytes(&self, bytes: u64) {
        self.size_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn remote_bytes(&self) -> u64 {
        self.remote_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_remote_bytes(&self, bytes: u64) {
        self.remote_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn produced(&self) -> &Traffic {
        &self.produced
    }

    pub(crate) fn fetched(&self) -> &Traffic {
        &self.fetched
    }

    /// Only the owner of the group publishes.
    pub(crate) fn publish(&self, epoch: i32, node: Option<NodeId>) {
        let node = node.map_or(0, |node| node.0 + 1);
        let packed = (u64::from(epoch as u32) << 32)
            | u64::from(u32::try_from(node).expect("node ids fit 32 bits"));
        if self.packed.load(Ordering::Acquire) != packed {
            self.change(|_| self.packed.store(packed, Ordering::Release));
        }
    }

    /// Every change of the leader or the ISR goes through here, which keeps the digests exact.
    fn change(&self, change: impl FnOnce(&mut Vec<NodeId>)) {
        let mut lagging = lock(&self.lagging);
        self.toggle_claim(&lagging);
        change(&mut lagging);
        self.toggle_claim(&lagging);
        if let Some((group, tracker)) = &self.tracker {
            lock(&tracker.changed).insert(*group);
        }
    }

    /// The metadata group is in no digest: it never hibernates, and its ISR is not broadcast.
    fn toggle_claim(&self, lagging: &[NodeId]) {
        let Leader { node, epoch } = self.leader();
        if let Some((group, tracker)) = &self.tracker
            && let Some(leader) = node
            && *group != GroupUid::META
        {
            lock(&tracker.digests).toggle(Claim {
                group: *group,
                leader,
                epoch,
                lagging,
            });
        }
    }
}

impl Drop for GroupStatus {
    fn drop(&mut self) {
        self.toggle_claim(&lock(&self.lagging));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Traffic {
    pub(crate) fn add(&self, bytes: u64, records: u64) {
        self.bytes.add(bytes);
        self.records.add(records);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupUid = GroupUid(1024);

    /// Three voters, and one partition replicated on them and led by node 1.
    fn three_node_view() -> (View, Partition) {
        let nodes = [1, 2, 3].map(NodeId);
        let mut view = View::default();
        view.catalog.meta_voters = nodes.to_vec();
        for id in nodes {
            let node = Node {
                id,
                incarnation: 1,
                peer_address: String::new(),
                kafka_host: String::new(),
                kafka_port: 0,
                listeners: Default::default(),
                rack: None,
            };
            view.catalog.nodes.insert(id, Arc::new(node));
        }

        let status = GroupStatus::default();
        status.publish(1, Some(nodes[0]));
        view.groups.insert(GROUP, Arc::new(status));
        let partition = Partition {
            group: GROUP,
            replicas: nodes.to_vec(),
            initial_voters: Vec::new(),
            assigned_incarnations: Vec::new(),
            original_replicas: Vec::new(),
            stable_replicas: Vec::new(),
            reassigned_at: 0,
            removal_counts: Vec::new(),
            observers: Vec::new(),
            is_ranked: false,
        };
        (view, partition)
    }

    #[test]
    fn the_digest_follows_a_status_until_it_is_dropped() {
        let tracker = Arc::new(StatusTracker::default());
        let leader = NodeId(1);
        let status = GroupStatus::tracked(GROUP, tracker.clone());
        status.publish(1, Some(leader));

        let in_sync = tracker.digest(leader);
        status.add_lagging(NodeId(2));
        assert_ne!(tracker.digest(leader), in_sync);
        status.set_lagging(&[]);
        assert_eq!(tracker.digest(leader), in_sync);
        assert_eq!(tracker.take_changed(), BTreeSet::from([GROUP]));

        status.publish(1, Some(leader));
        assert!(tracker.take_changed().is_empty());
        drop(status);
        assert_eq!(tracker.digest(leader), Digest::default());
    }

    #[test]
    fn an_isolated_node_advertises_all_nodes_and_others_only_reachable_ones() {
        let (mut view, _) = three_node_view();
        let ids = |view: &View| {
            let nodes = view.advertised_nodes();
            nodes.map(|node| node.id.0).collect::<Vec<_>>()
        };
        let now = Instant::now();
        view.unreachable.insert(NodeId(1), now);
        assert_eq!(ids(&view), [1, 2, 3]);

        let long_ago = now - ADVERTISED_AFTER_FAILURE;
        view.unreachable.insert(NodeId(1), long_ago);
        assert_eq!(ids(&view), [2, 3]);
        view.unreachable.insert(NodeId(2), long_ago);
        assert_eq!(ids(&view), [1, 2, 3]);
    }

    #[test]
    fn a_new_leader_is_awaited_only_with_a_quorum_and_until_the_deadline() {
        let (mut view, partition) = three_node_view();
        assert!(view.failover_deadline().is_none() && !view.awaits_leader(&partition));
        let soon = Instant::now() + Duration::from_secs(60);
        view.failover_pending.insert(NodeId(1), soon);
        assert!(view.failover_deadline() == Some(soon) && view.awaits_leader(&partition));

        let status = Arc::clone(&view.groups[&GROUP]);
        status.publish(2, Some(NodeId(2)));
        assert!(!view.awaits_leader(&partition));
        status.publish(3, None);
        assert!(view.awaits_leader(&partition));

        // A single remaining replica cannot elect a leader.
        view.unreachable.insert(NodeId(2), Instant::now());
        assert!(!view.awaits_leader(&partition));
        view.unreachable.clear();

        // A connection that broke long ago does not indicate a failover.
        status.publish(4, Some(NodeId(1)));
        view.failover_pending.insert(NodeId(1), Instant::now());
        assert!(view.failover_deadline().is_none() && !view.awaits_leader(&partition));
    }
}
