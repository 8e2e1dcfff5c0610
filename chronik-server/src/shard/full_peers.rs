//! Keeps track of the other nodes whose disks are full, and helps them to free their tiered partitions.
//!
//! `chronik_core::tier::full_disks` has the decisions. Nothing is done while all other nodes have space.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_core::catalog::{Hold, Topic};
use chronik_core::election::Liveness;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::tier::TierConfig;
use chronik_core::tier::full_disks::{self, PeerDisk, Stall};
use tracing::warn;

use super::maintenance::TopicPass;
use super::replica::ReplicaTable;
use crate::telemetry::metrics::Visit;

#[derive(Default)]
pub(crate) struct FullPeers {
    nodes: BTreeSet<NodeId>,
    pass: TopicPass,
    next_pass_at: Option<Instant>,
    /// What the previous visit of each partition found.
    stalls: BTreeMap<GroupUid, Stall>,
}

/// A stall must last from one pass to the next, so that records which are only on their way are not given up.
const PASS_INTERVAL: Duration = Duration::from_secs(2);

impl FullPeers {
    pub(crate) fn on_announcement(&mut self, node: NodeId, is_disk_full: bool) {
        if is_disk_full {
            self.nodes.insert(node);
        } else if self.nodes.remove(&node) {
            self.stalls.clear();
        }
    }

    /// Whether a partition that is led here must refuse records, because too few of its voters could store them.
    pub(crate) fn blocks_commits(
        &self,
        group: GroupUid,
        replicas: &ReplicaTable,
        liveness: &Liveness<Instant>,
    ) -> bool {
        if self.nodes.is_empty() {
            return false;
        }

        replicas.get(group).is_some_and(|replica| {
            full_disks::lacks_space_to_commit(replica.group(), |peer| self.disk_of(peer, liveness))
        })
    }

    /// Begins or continues a pass over the partitions whose replicas may drop what the bucket has.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        liveness: &Liveness<Instant>,
    ) {
        let has_full_peer = self.nodes.iter().any(|node| liveness.is_alive(*node));
        if !has_full_peer || !replicas.is_catalog_current() {
            return;
        }

        // No replica drops a record while the manifests may name objects that are gone.
        let hold = replicas.catalog().and_then(|catalog| catalog.bucket.hold());
        if hold == Some(Hold::Outdated) {
            return;
        }

        if !self.pass.is_running() {
            if self.next_pass_at.is_some_and(|at| now < at) {
                return;
            }
            self.next_pass_at = Some(now + PASS_INTERVAL);
            let trims_locally = |topic: &Topic| TierConfig::of(topic).trims_locally();
            self.pass.begin(replicas, trims_locally, std::iter::empty());
        }

        for group in self.pass.step(replicas) {
            self.unblock_partition(group, replicas, liveness);
        }
    }

    fn unblock_partition(
        &mut self,
        group: GroupUid,
        replicas: &mut ReplicaTable,
        liveness: &Liveness<Instant>,
    ) {
        let previous_stall = self.stalls.remove(&group);
        let Some(replica) = replicas.visit(group, Visit::Maintenance) else {
            return;
        };
        let Some(partition) = replica.partition() else {
            return;
        };

        let disk_of = |peer: u64| self.disk_of(peer, liveness);
        let stall = full_disks::find_stall(replica.group(), partition.log(), disk_of);
        let behind =
            full_disks::find_followers_behind_bucket(replica.group(), partition.log(), disk_of);

        for peer in behind {
            if let Some(replica) = replicas.touch(group) {
                replica.group_mut().send_snapshot(peer);
            }
        }

        let Some(stall) = stall else {
            return;
        };
        if previous_stall != Some(stall) {
            self.stalls.insert(group, stall);
        } else if let Some(replica) = replicas.touch(group) {
            let to = ReplicaId(stall.successor).node();
            warn!(partition = %replica.name(), %to, "uploads wait behind uncommitted records for which most replicas have no space; giving up those records by a change of leader");
            replica.group_mut().abdicate(stall.successor);
        }
    }

    fn disk_of(&self, peer: u64, liveness: &Liveness<Instant>) -> PeerDisk {
        let node = ReplicaId(peer).node();
        if !liveness.is_alive(node) {
            PeerDisk::Unreachable
        } else if self.nodes.contains(&node) {
            PeerDisk::Full
        } else {
            PeerDisk::Writable
        }
    }
}
