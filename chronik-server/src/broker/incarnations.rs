//! Tells another node whether it may use its node id, and confirms that a node's data directory was rolled back or
//! may be given up. It also reinstates a replaced incarnation that the cluster cannot do without.

use std::time::Duration;

use chronik_core::catalog::{Catalog, Command, Ending, Outcome};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::membership::fencing::{LostEntries, MemberStatus, RollbackVerdict};
use chronik_core::plan::membership::without_majority;
use futures_util::future::join_all;
use tracing::warn;

use super::positions::ObservedPositions;
use super::{Leadership, MetadataWatch, Proposals, View};
use crate::peer::Peers;
use crate::rpc::{Reply, Request};
use crate::shard::ShardRouter;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers other nodes about the incarnation that they claim.
#[derive(Clone)]
pub struct Incarnations {
    node: NodeId,
    shard: ShardRouter,
    peers: Peers,
    metadata: MetadataWatch,
    leadership: Leadership,
    proposals: Proposals,
}

impl Incarnations {
    pub(super) fn new(
        node: NodeId,
        shard: ShardRouter,
        peers: Peers,
        metadata: MetadataWatch,
        leadership: Leadership,
        proposals: Proposals,
    ) -> Self {
        Incarnations {
            node,
            shard,
            peers,
            metadata,
            leadership,
            proposals,
        }
    }

    /// Whether this incarnation was decommissioned or declared lost. Its node may still be in `cluster.peers`.
    pub(crate) fn is_removed(&self, node: NodeId, incarnation: u64) -> bool {
        MemberStatus::of(&self.metadata.view().catalog, node, incarnation).is_final()
    }

    /// The status of the process `boot`, which claims to be this incarnation of `node` (0 with an empty directory).
    pub(crate) async fn member_status(
        &self,
        node: NodeId,
        incarnation: u64,
        boot: u64,
    ) -> MemberStatus {
        let catalog = self.metadata.view().catalog.clone();
        let status = MemberStatus::of(&catalog, node, incarnation);
        if status.is_final() || !self.peers.is_member(node) {
            return status;
        }

        // The failure detector may still report the process that a restart has just replaced, so ask the address.
        match self.peers.hello(node, CALL_TIMEOUT).await {
            Ok(holder)
                if holder.boot != boot
                    && holder.incarnation > 0
                    && catalog.ending(node, holder.incarnation).is_none() =>
            {
                MemberStatus::InUse
            }
            Ok(_) => status,
            Err(_) if self.is_suspected(node).await => status,
            Err(_) => MemberStatus::Undecided,
        }
    }

    /// The metadata leader's verdict on a node that seems to run from an older copy of its data directory. None if this
    /// node is not the metadata leader, or cannot decide yet.
    pub(crate) async fn confirm_rollback(
        &self,
        node: NodeId,
        incarnation: u64,
        lost: Option<LostEntries>,
    ) -> Option<RollbackVerdict> {
        self.leadership.local_quorum().await?;
        let view = self.metadata.view();
        let ending = view.catalog.ending(node, incarnation);
        let is_confirmed = match (ending, lost) {
            (Some(ending), _) => ending == Ending::Replaced,
            (None, Some(lost)) => self.has_lost_entries(node, incarnation, lost).await,
            (None, None) => false,
        };
        if !is_confirmed {
            return Some(RollbackVerdict::Unconfirmed);
        }

        let verdict = self.check_majorities(node, |_, _| true).await?;
        if let RollbackVerdict::NoMajority(group) = &verdict
            && ending == Some(Ending::Replaced)
        {
            if let Some(partition) = find_partition_needing_current_directory(&view, node) {
                return Some(RollbackVerdict::NoMajority(partition));
            }

            // The node asks only while its successor is not running. Typically that was one start without its volume.
            let replaces = view.catalog.incarnation(node);
            let command = Command::Reinstate {
                node,
                incarnation,
                replaces,
            };
            if self.proposals.propose(command, CALL_TIMEOUT).await != Ok(Outcome::Done) {
                return None;
            }

            warn!(
                incarnation,
                replaces,
                "node {node} is back with an earlier data directory, and continues with it because {group} has no majority without the node"
            );
            return Some(RollbackVerdict::Unconfirmed);
        }
        Some(verdict)
    }

    /// The metadata leader's verdict on a node whose log is damaged. None if this node is not the metadata leader, or
    /// cannot decide yet.
    pub(crate) async fn confirm_rejoin(&self, node: NodeId) -> Option<RollbackVerdict> {
        self.leadership.local_quorum().await?;
        let view = self.metadata.view();
        // Another damaged node sends heartbeats too, and counts as in sync for a while; only a started one has a log.
        let started = join_all(view.catalog.nodes.keys().copied().map(|other| async move {
            let index = self.held_index(other, GroupUid::META, other, 0).await;
            index.map(|_| other)
        }))
        .await;
        let counts = |group, other| {
            let leader = view.reachable_leader(group).node;
            let has_leader = group == GroupUid::META || leader.is_some_and(|leader| leader != node);
            has_leader && started.contains(&Some(other))
        };
        self.check_majorities(node, counts).await
    }

    /// Whether every Raft group has a majority without `node`, of the in-sync replicas that `counts` accepts.
    ///
    /// There is no verdict while that depends on a replica which is in the ISR, but was not observed to be caught up. The
    /// node asks again, and by then the replica has either caught up or left the ISR.
    async fn check_majorities(
        &self,
        node: NodeId,
        counts: impl Fn(GroupUid, NodeId) -> bool,
    ) -> Option<RollbackVerdict> {
        let groups = self.shard.inspect().await?.groups;
        let meta = groups.iter().find(|view| view.group == GroupUid::META)?;
        let view = self.metadata.view();
        let current = self.nodes_in_current_incarnation(&view.catalog).await;
        let is_in_sync = |group, other| {
            let is_in_isr = match group {
                GroupUid::META => meta.voters.contains(&view.catalog.replica_on(other)),
                _ => view.is_in_sync(group, other),
            };
            let is_present = current.contains(&other) && !view.unreachable.contains_key(&other);
            is_in_isr && is_present && counts(group, other)
        };

        let mut others = current.clone();
        others.retain(|other| *other != self.node);
        let positions =
            ObservedPositions::collect(self.node, &groups, &self.peers, &others, &view).await;
        let voter_sets = |group| positions.voter_sets(group);
        if let Some(group) = without_majority(&view.catalog, node, voter_sets, is_in_sync) {
            return Some(RollbackVerdict::NoMajority(group));
        }

        let is_caught_up =
            |group, other| is_in_sync(group, other) && positions.is_caught_up(group, other);
        match without_majority(&view.catalog, node, voter_sets, is_caught_up) {
            None => Some(RollbackVerdict::Rejoin),
            Some(_) => None,
        }
    }

    /// Returns the nodes that respond from the data directory which the catalog expects. An ISR names only node ids,
    /// and stays as it was while its partition has no leader, so it may list a node that now runs from another one.
    async fn nodes_in_current_incarnation(&self, catalog: &Catalog) -> Vec<NodeId> {
        let others = catalog.nodes.keys().filter(|node| **node != self.node);
        let hellos = others.map(|node| self.peers.hello(*node, CALL_TIMEOUT));

        let mut current = vec![self.node];
        for identity in join_all(hellos).await.into_iter().flatten() {
            if identity.incarnation == catalog.incarnation(identity.node) {
                current.push(identity.node);
            }
        }
        current
    }

    /// Up to which index a node's replica holds the log: its last index if the replica is here, or the committed part of
    /// what it acknowledged if its leader is here.
    pub(crate) async fn local_held_index(
        &self,
        group: GroupUid,
        node: NodeId,
        incarnation: u64,
    ) -> Option<u64> {
        let groups = self.shard.inspect().await?.groups;
        let view = groups.into_iter().find(|view| view.group == group)?;
        if node == self.node {
            return Some(view.last);
        }

        let of_node = view.progress.iter().filter(|peer| {
            peer.replica.node() == node && peer.replica.incarnation() == incarnation
        });
        // After a reassignment away and back the leader may still list the destroyed replica.
        let newest = of_node.max_by_key(|peer| peer.replica.removal_count())?;
        Some(newest.matched.min(view.commit))
    }

    /// The leader is asked first: a log never loses a committed entry, so a shorter log afterwards is proof.
    async fn has_lost_entries(&self, node: NodeId, incarnation: u64, lost: LostEntries) -> bool {
        let held_index = |target| self.held_index(target, lost.group, node, incarnation);
        let Some(acknowledged) = held_index(lost.leader).await else {
            return false;
        };
        if lost.has_diverged {
            // Only the node can compare the two logs. It is enough that the sender really leads the group.
            return true;
        }

        let last_index = held_index(node).await;
        last_index.is_some_and(|last_index| last_index < acknowledged)
    }

    async fn held_index(
        &self,
        target: NodeId,
        group: GroupUid,
        node: NodeId,
        incarnation: u64,
    ) -> Option<u64> {
        if target == self.node {
            return self.local_held_index(group, node, incarnation).await;
        }

        let request = Request::HeldIndex {
            group,
            node,
            incarnation,
        };
        match request.send(&self.peers, target, CALL_TIMEOUT).await? {
            Reply::HeldIndex(index) => Some(index),
            _ => None,
        }
    }

    async fn is_suspected(&self, node: NodeId) -> bool {
        let liveness = self.shard.node_liveness().await.unwrap_or_default();
        liveness
            .iter()
            .any(|peer| peer.node == node && !peer.is_alive)
    }
}

/// Names a partition that was created, reassigned or recovered while the node had its current data directory, and has
/// no majority without the node. No other incarnation is a voter of it, so reinstating one would leave it without a
/// leader.
fn find_partition_needing_current_directory(view: &View, node: NodeId) -> Option<String> {
    let catalog = &view.catalog;
    let current = catalog.incarnation(node);
    for topic in catalog.topics.values() {
        for (number, partition) in topic.partitions.iter().enumerate() {
            if !partition.was_assigned_to(node, current) {
                continue;
            }

            // A leader that has just lost its only follower has not stepped down yet.
            let leader = view.reachable_leader(partition.group).node;
            if partition.replicas.len() <= 2 || leader.is_none_or(|leader| leader == node) {
                return Some(format!("partition {}/{number}", topic.name));
            }
        }
    }
    None
}
