//! Plans the next step from a Raft group's current membership to its target.
//!
//! A replica starts as a learner and becomes a voter only once it has caught up; the voter that it replaces leaves in
//! the same step, through a joint state, so that the number of reachable voters never drops.

use super::growth::FAULT_TOLERANT_REPLICAS;
use crate::catalog::Catalog;
use crate::ids::{GroupUid, NodeId};
use crate::raft::{Change, Members, Peer};

/// Returns the changes to propose now; none if the group is at its target or must wait. `wanted` are the target voters,
/// `learners` the target learners, `peers` the leader's view of the current members, `committed` the leader's commit
/// index.
pub fn next_step(
    members: &Members,
    wanted: &[u64],
    learners: &[u64],
    peers: &[Peer],
    committed: u64,
) -> Option<Vec<Change>> {
    if members.is_joint() || wanted.is_empty() {
        return None;
    }

    let ready = wanted
        .iter()
        .filter(|replica| members.learners.contains(replica))
        .find(|replica| is_caught_up(**replica, peers, committed));
    let leaving = members.voters.iter().find(|voter| !wanted.contains(voter));

    // A caught-up learner is promoted without waiting for other learners, which may never catch up.
    if let Some(ready) = ready {
        let leaves = leaving.map(|leaving| Change::Remove(*leaving));
        return Some([Change::Voter(*ready)].into_iter().chain(leaves).collect());
    }

    let mut all = wanted.iter().chain(learners);
    let missing = all.find(|replica| !members.contains(**replica));
    if let Some(replica) = missing {
        return Some(vec![Change::Learner(*replica)]);
    }

    match leaving {
        // No voter is removed until all target replicas are voters.
        _ if wanted
            .iter()
            .any(|replica| members.learners.contains(replica)) =>
        {
            None
        }
        Some(leaving) => Some(vec![Change::Remove(*leaving)]),
        None => {
            let unwanted = members
                .learners
                .iter()
                .find(|learner| !wanted.contains(learner) && !learners.contains(learner));
            unwanted.map(|learner| vec![Change::Remove(*learner)])
        }
    }
}

/// As [`next_step`], for a group that may be growing from a single replica. Its first two learners are promoted together:
/// with two voters, the loss of the new node would stop a group that worked without it.
pub fn next_growth_step(
    members: &Members,
    wanted: &[u64],
    learners: &[u64],
    peers: &[Peer],
    committed: u64,
) -> Option<Vec<Change>> {
    if members.is_joint() || members.voters.len() > 1 || wanted.len() < FAULT_TOLERANT_REPLICAS {
        return next_step(members, wanted, learners, peers, committed);
    }

    let mut ready = wanted.iter().filter(|replica| {
        members.learners.contains(replica) && is_caught_up(**replica, peers, committed)
    });
    match (ready.next(), ready.next()) {
        (Some(first), Some(second)) => Some(vec![Change::Voter(*first), Change::Voter(*second)]),
        // Without peers, no learner counts as caught up.
        _ => next_step(members, wanted, learners, &[], committed),
    }
}

/// Whether a learner is close enough to the leader's commit index to become a voter.
pub fn is_caught_up(replica: u64, peers: &[Peer], committed: u64) -> bool {
    let peer = peers.iter().find(|peer| peer.replica == replica);
    // A peer that never responded counts as active at first, and is not far behind in a short log.
    peer.is_some_and(|peer| {
        peer.is_active && peer.matched > 0 && peer.matched + MAX_PROMOTION_LAG >= committed
    })
}

/// Returns the target voters and learners of a group whose reassignment is paused: its current ones. `present` maps a
/// replica id to the same node's current id, which differs if the node was wiped.
pub fn current_targets(members: &Members, present: impl Fn(u64) -> u64) -> (Vec<u64>, Vec<u64>) {
    let voters: Vec<u64> = members.voters.iter().copied().map(&present).collect();
    let learners = members.learners.iter().copied().map(&present);
    let learners = learners.filter(|learner| !voters.contains(learner));
    let learners = learners.collect();
    (voters, learners)
}

/// The name of a Raft group that would have no in-sync majority if `node` lost its data, if there is one.
pub fn without_majority(
    catalog: &Catalog,
    node: NodeId,
    is_in_sync: impl Fn(GroupUid, NodeId) -> bool,
) -> Option<String> {
    let survives = |group: GroupUid, voters: &[NodeId]| {
        2 * voters
            .iter()
            .filter(|voter| **voter != node && is_in_sync(group, **voter))
            .count()
            > voters.len()
    };

    if !survives(GroupUid::META, &catalog.meta_voters) {
        return Some("the metadata log".to_owned());
    }

    catalog.topics.values().find_map(|topic| {
        let number = topic.partitions.iter().position(|partition| {
            // During a reassignment any mix of the old and the new replicas may be the voters.
            let sets = [&partition.replicas, &partition.original_replicas];
            let mut sets = sets.into_iter().filter(|nodes| nodes.contains(&node));
            sets.any(|nodes| !survives(partition.group, nodes))
        })?;
        Some(format!("partition {}/{number}", topic.name))
    })
}

/// Entries that a learner may lack when it becomes a voter.
const MAX_PROMOTION_LAG: u64 = 64;
