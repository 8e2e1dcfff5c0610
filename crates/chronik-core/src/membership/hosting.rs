//! Which replicas a node creates and destroys to match its catalog, and whose messages those replicas take.

use std::collections::BTreeSet;

use super::Assignment;
use crate::catalog::{Catalog, Ending, Partition};
use crate::ids::{GroupUid, ReplicaId};
use crate::raft::RaftGroup;

/// A replica that a node has to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewReplica {
    pub id: ReplicaId,
    /// The initial voters, preferred leader first. It is empty if the replica joins an existing group.
    pub voters: Vec<ReplicaId>,
}

/// Returns the replica of a partition that `me`, this incarnation of the node, should have, if any.
///
/// A restored cluster starts with one node, which has all partitions until the other nodes have joined, whether they are
/// assigned to it or not. An initial voter that is being reassigned away may have been down since the topic was created,
/// and the partition may need it for its first leader.
pub fn plan_replica(me: ReplicaId, partition: &Partition, is_restored: bool) -> Option<NewReplica> {
    let id = me.with_removal_count(partition.removal_count(me.node()));
    let is_initial_voter = partition.initial_voters.contains(&id);
    let is_leaving = partition.all_replicas().contains(&me.node());
    let is_hosted = partition.replicas.contains(&me.node())
        || partition.observers.contains(&me.node())
        || (is_initial_voter && (is_restored || is_leaving));
    if !is_hosted {
        return None;
    }

    let voters = if is_initial_voter {
        partition.initial_voters.clone()
    } else {
        Vec::new()
    };
    Some(NewReplica { id, voters })
}

/// Whether the catalog proves that a local replica was removed from its partition, so that it must be destroyed.
///
/// It is not enough that the assignment lacks the node, because after a restart the catalog may be older than the replica.
/// The catalog counts the removals of each node, and a replica id includes that count as of its creation.
pub fn is_removed(replica: ReplicaId, partition: &Partition) -> bool {
    replica.removal_count() < partition.removal_count(replica.node())
}

/// The Raft groups whose topics were deleted. It is for a catalog that was loaded as a whole, and not entry by entry.
#[derive(Debug)]
pub struct DeletedGroups {
    listed: BTreeSet<GroupUid>,
    next_group: GroupUid,
}

impl DeletedGroups {
    pub fn of(catalog: &Catalog) -> DeletedGroups {
        let partitions = catalog.topics.values().flat_map(|topic| &topic.partitions);
        DeletedGroups {
            listed: partitions.map(|partition| partition.group).collect(),
            next_group: catalog.next_group(),
        }
    }

    /// A group id that the catalog has not handed out yet only shows that the catalog is older than the replica.
    pub fn contains(&self, group: GroupUid) -> bool {
        group != GroupUid::META && group < self.next_group && !self.listed.contains(&group)
    }
}

/// Whether the sender may no longer take part in the group of a local replica.
///
/// Not being a member is no reason by itself, because a lagging replica may not know of its leader's membership yet.
pub fn is_excluded(
    sender: ReplicaId,
    raft: &RaftGroup,
    assignment: &Assignment,
    catalog: &Catalog,
) -> bool {
    // The replicas that a recovery from a lost majority has discarded may still elect a leader among themselves.
    if catalog.recoveries.forced_leader(raft.uid()).is_some() {
        let current = assignment.replica_on(sender.node(), catalog);
        if sender.removal_count() < current.removal_count() {
            return true;
        }
    }

    match catalog.ending(sender.node(), sender.incarnation()) {
        Some(Ending::Barred) => true,
        // An incarnation that was replaced or removed takes part until the group has removed its replica.
        Some(_) => !raft.members().contains(sender.0),
        None => false,
    }
}
