//! Plans the next step from a Raft group's current membership to its target.
//!
//! A replica starts as a learner and becomes a voter only once it has caught up. The voter that it replaces leaves in
//! the same step, through a joint state.
//!
//! One rule stands above every target: a leader never proposes a configuration in which the voters that are live and
//! caught up are not a majority. Raft would commit such a change with the votes of the old configuration, and could then
//! commit nothing, not even a change back. So the leader waits instead, for as long as it takes.

use std::collections::BTreeSet;

use chronik_analysis::availability::{Absences, Removal, ReplicaSet, find_risk};

use super::growth::FAULT_TOLERANT_REPLICAS;
use crate::catalog::{Catalog, CatalogError};
use crate::ids::{GroupUid, NodeId};
use crate::raft::{Change, Members, RaftGroup};

/// A replica is caught up if it lacks at most this many committed entries, and at most this many bytes of them. The
/// number of entries alone says little, because one entry may be a batch of many megabytes.
const MAX_LAG_ENTRIES: u64 = 64;
const MAX_LAG_BYTES: u64 = 4 << 20;

/// The replicas that a Raft group should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// While the group has one voter, its first two learners are promoted together. With two voters, the loss of the new
    /// node would stop a group that worked without it.
    pub grows_from_one: bool,
}

/// What a leader knows about the members of its Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderView {
    pub leader: u64,
    pub members: Members,
    pub committed: u64,
    /// One for each member, the leader included.
    pub progress: Vec<Progress>,
}

/// What a leader knows about one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub replica: u64,
    /// The failure detector reports its node as alive, and the node has not been wiped since the replica was created.
    pub is_available: bool,
    /// It has responded to the leader within the current election timeout.
    pub is_active: bool,
    /// Its log is known to match the leader's up to this index.
    pub matched: u64,
    /// The size of the committed entries after `matched`.
    pub lag_bytes: u64,
    /// A message for it waits for the reassignment throttle. That applies only to learners, so a promotion would bypass it.
    pub is_throttled: bool,
}

/// What a leader does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Propose(Vec<Change>),
    /// All that remains is to remove the leader. Its successor does that, so that clients need not wait for an election.
    TransferLeadership,
}

impl LeaderView {
    /// Describes a group that `raft` leads. `bytes_after` returns the size of the entries after an index of its log.
    pub fn new(
        raft: &RaftGroup,
        is_available: impl Fn(u64) -> bool,
        bytes_after: impl Fn(u64) -> u64,
    ) -> LeaderView {
        let committed = raft.committed();
        let uncommitted_bytes = bytes_after(committed);
        let progress = raft.peers().into_iter().map(|peer| Progress {
            replica: peer.replica,
            is_available: is_available(peer.replica),
            is_active: peer.is_active,
            matched: peer.matched,
            lag_bytes: bytes_after(peer.matched).saturating_sub(uncommitted_bytes),
            is_throttled: raft.has_throttled_message_for(peer.replica),
        });

        LeaderView {
            leader: raft.replica(),
            members: raft.members(),
            committed,
            progress: progress.collect(),
        }
    }

    /// Whether a member is live and caught up, so that a commit may depend on it.
    pub fn is_ready(&self, replica: u64) -> bool {
        let Some(progress) = self.find_progress(replica) else {
            return false;
        };

        // A peer that never responded counts as active at first, and is not far behind in a short log.
        let is_live = progress.is_available && progress.is_active && progress.matched > 0;
        let is_caught_up = progress.matched + MAX_LAG_ENTRIES >= self.committed
            && progress.lag_bytes <= MAX_LAG_BYTES
            && !progress.is_throttled;
        is_live && is_caught_up
    }

    pub(super) fn is_available(&self, replica: u64) -> bool {
        self.find_progress(replica)
            .is_some_and(|progress| progress.is_available)
    }

    fn find_progress(&self, replica: u64) -> Option<&Progress> {
        self.progress
            .iter()
            .find(|progress| progress.replica == replica)
    }

    /// Whether the ready voters are a majority both before and after the changes. Committing them takes the first, and
    /// committing anything afterwards takes the second.
    fn keeps_majority(&self, changes: &[Change]) -> bool {
        let is_ready = |voter| self.is_ready(voter);
        let after = Members::of_voters(self.members.voters_after(changes));
        self.members.is_majority(is_ready) && after.is_majority(is_ready)
    }
}

/// Returns what the leader does now; nothing if the group is at its target or must wait.
pub fn next_step(view: &LeaderView, target: &Target) -> Option<Step> {
    if view.members.is_joint() || target.voters.is_empty() {
        return None;
    }

    let changes = choose_changes(view, target)?;
    if !view.keeps_majority(&changes) {
        return None;
    }

    if changes == [remove_vote(view.leader, target)] {
        Some(Step::TransferLeadership)
    } else {
        Some(Step::Propose(changes))
    }
}

fn choose_changes(view: &LeaderView, target: &Target) -> Option<Vec<Change>> {
    let members = &view.members;
    let mut future_voters = target.voters.clone();
    future_voters.retain(|replica| members.learners.contains(replica));
    let mut ready = future_voters.clone();
    ready.retain(|learner| view.is_ready(*learner));
    let leaving = choose_leaving_voter(view, target);

    // A ready learner is promoted without waiting for other learners, which may never catch up.
    let promotes_two = target.grows_from_one
        && members.voters.len() == 1
        && target.voters.len() >= FAULT_TOLERANT_REPLICAS;
    if promotes_two {
        if let [first, second, ..] = ready[..] {
            return Some(vec![Change::Voter(first), Change::Voter(second)]);
        }
    } else if let Some(&learner) = ready.first() {
        let mut changes = vec![Change::Voter(learner)];
        if let Some(leaving) = leaving
            && leaving != view.leader
        {
            changes.push(remove_vote(leaving, target));
        }
        return Some(changes);
    }

    let mut all = target.voters.iter().chain(&target.learners);
    if let Some(missing) = all.find(|replica| !members.contains(**replica)) {
        return Some(vec![Change::Learner(*missing)]);
    }

    // No voter leaves without a replacement until all target voters have been promoted.
    if !future_voters.is_empty() {
        return None;
    }
    if let Some(leaving) = leaving {
        return Some(vec![remove_vote(leaving, target)]);
    }

    let unwanted = members
        .learners
        .iter()
        .find(|learner| !target.learners.contains(learner))?;
    Some(vec![Change::Remove(*unwanted)])
}

/// Returns the voter outside the target that the group misses least: a dead one, then one that lags, and the leader last.
fn choose_leaving_voter(view: &LeaderView, target: &Target) -> Option<u64> {
    let voters = view.members.voters.iter().copied();
    voters
        .filter(|voter| !target.voters.contains(voter))
        .min_by_key(|&voter| {
            let is_leader = voter == view.leader;
            (is_leader, view.is_available(voter), view.is_ready(voter))
        })
}

/// A voter that stays as a learner is demoted, so that it follows the log without a gap.
fn remove_vote(voter: u64, target: &Target) -> Change {
    if target.learners.contains(&voter) {
        Change::Learner(voter)
    } else {
        Change::Remove(voter)
    }
}

/// Returns the voters that the metadata log needs before `node` can be removed from the cluster.
///
/// If the node is a voter, a live learner takes its place: preferably one that is neither in maintenance nor drained, in
/// a rack without a voter.
pub fn plan_voters_without(
    catalog: &Catalog,
    node: NodeId,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Result<Vec<NodeId>, CatalogError> {
    catalog.check_node_is_empty(node)?;
    let mut voters = catalog.meta_voters.clone();
    let Some(position) = voters.iter().position(|voter| *voter == node) else {
        return Ok(voters);
    };
    voters.remove(position);

    let is_live = |other: NodeId| {
        catalog.nodes.contains_key(&other) && !catalog.is_lost(other) && is_reachable(other)
    };
    let racks: BTreeSet<&str> = voters
        .iter()
        .filter_map(|voter| catalog.zone_of(*voter))
        .collect();
    let successor = catalog
        .meta_learners()
        .filter(|learner| is_live(*learner) && !catalog.is_in_observer_zone(*learner))
        .min_by_key(|learner| {
            let rack = catalog.zone_of(*learner);
            let shares_rack = rack.is_some_and(|rack| racks.contains(rack));
            let is_in_maintenance = catalog.is_in_maintenance(*learner);
            (
                is_in_maintenance,
                catalog.drained.contains(learner),
                shares_rack,
            )
        });
    if let Some(successor) = successor {
        voters.insert(position, successor);
    }

    // A node that a recovery has declared lost is still listed, but has no vote.
    let voting = voters.iter().filter(|voter| !catalog.is_lost(**voter));
    let needed = voting.count() / 2 + 1;
    let live = voters.iter().filter(|voter| is_live(**voter)).count();
    if live < needed {
        return Err(CatalogError::NoMajorityWithout { node, live, needed });
    }
    Ok(voters)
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
///
/// `voter_sets` returns the voters that the leader of a partition reports, as two sets in a joint state. During a
/// reassignment, only they say what the partition depends on. The reassignment may be waiting for this very node.
pub fn without_majority(
    catalog: &Catalog,
    node: NodeId,
    voter_sets: impl Fn(GroupUid) -> Option<[Vec<NodeId>; 2]>,
    is_in_sync: impl Fn(GroupUid, NodeId) -> bool,
) -> Option<String> {
    // The node serves nothing with its present data, so keeping that would help neither the minimum ISR nor a partition
    // whose other node is stopped for maintenance.
    let survives = |group: GroupUid, voters: &[NodeId]| {
        let in_sync = voters.iter().filter(|voter| is_in_sync(group, **voter));
        let set = ReplicaSet {
            has_leader: true,
            voters: voters.iter().map(|voter| voter.0).collect(),
            caught_up: in_sync.map(|voter| voter.0).collect(),
            min_insync_replicas: Some(1),
            ..ReplicaSet::default()
        };
        find_risk(&set, &Absences::default(), Removal::Node(node.0)).is_none()
    };

    if !survives(GroupUid::META, &catalog.meta_voters) {
        return Some("the metadata log".to_owned());
    }

    catalog.topics.values().find_map(|topic| {
        let number = topic.partitions.iter().position(|partition| {
            let mut sets = None;
            if partition.is_reassigning() {
                sets = voter_sets(partition.group);
            }

            // Without a leader, any mix of the old and the new replicas may be the voters.
            let sets = sets.unwrap_or_else(|| {
                [
                    partition.replicas.clone(),
                    partition.original_replicas.clone(),
                ]
            });
            sets.iter()
                .any(|nodes| nodes.contains(&node) && !survives(partition.group, nodes))
        })?;
        Some(format!("partition {}/{number}", topic.name))
    })
}
