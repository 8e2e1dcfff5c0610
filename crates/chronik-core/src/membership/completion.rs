//! The proof that a reassignment is complete, on which the removed nodes destroy their replicas.
//!
//! That a leader sees the target members proves nothing. It may have been deposed while the group went elsewhere. And a
//! member that forgets in a crash that the last change was committed needs the votes of the removed replicas again.
//!
//! So the leader appends one more membership change, which changes nothing. A replica acknowledges a membership change only
//! after it has stored that the previous one is committed. Once this entry is committed, a majority of the remaining members
//! has therefore stored the configuration without the removed replicas, and the leader was still the leader after it had
//! learned of the reassignment. No later leader goes back to an earlier target; see [`super::may_change_members`].
//!
//! The leader then reports to the metadata leader, which records the end of the reassignment in the catalog.

use std::collections::BTreeSet;

use super::Leader;
use crate::catalog::{Catalog, Command};
use crate::ids::{GroupUid, NodeId, ReplicaId};
use crate::raft::{Change, RaftGroup};

/// A leader's progress in proving that the reassignment of its partition is complete.
#[derive(Debug, Default)]
pub struct Completion {
    proof: Option<Proof>,
}

/// The entry that proves a reassignment complete, once it is committed.
#[derive(Clone, Copy, Debug)]
struct Proof {
    reassignment: u64,
    term: u64,
    index: u64,
}

/// A leader's report that it has committed the proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletionReport {
    pub group: GroupUid,
    /// The term of the leader and of the proof.
    pub term: u64,
    /// The catalog version in which the reassignment started.
    pub reassignment: u64,
}

impl Completion {
    /// Returns the reassignment for which the leader has to propose the proof now, if there is one.
    pub fn due(&self, leader: Leader<'_>) -> Option<u64> {
        let reassignment = leader.assignment.reassignment()?;
        if self.current_proof(leader).is_some() || !leader.has_target_members() {
            return None;
        }
        Some(reassignment)
    }

    /// Proposes the proof. If Raft rejects it, for example because another change is still in progress, it stays due.
    pub fn propose(&mut self, reassignment: u64, raft: &mut RaftGroup) {
        if raft
            .change_members(&[Change::Voter(raft.replica())])
            .is_ok()
        {
            self.proof = Some(Proof {
                reassignment,
                term: raft.term(),
                index: raft.last_index(),
            });
        }
    }

    /// Returns the report to the metadata leader, once the proof is committed.
    pub fn report(&self, leader: Leader<'_>) -> Option<CompletionReport> {
        let proof = self.current_proof(leader)?;
        if leader.raft.members_as_of() < proof.index || !leader.has_target_members() {
            return None;
        }

        Some(CompletionReport {
            group: leader.raft.uid(),
            term: proof.term,
            reassignment: proof.reassignment,
        })
    }

    /// A leader never replaces an entry of its own term, so within that term the index identifies the proof.
    fn current_proof(&self, leader: Leader<'_>) -> Option<Proof> {
        self.proof.filter(|proof| {
            proof.term == leader.raft.term()
                && Some(proof.reassignment) == leader.assignment.reassignment()
        })
    }
}

/// Returns the commands that the metadata leader proposes for these reports. `known_term` returns the latest term in which
/// it knows a group to have had a leader.
///
/// A report may be late. It counts only for the reassignment that it names, and not if its sender has been succeeded.
pub fn finish_reassignments(
    catalog: &Catalog,
    reports: &[CompletionReport],
    known_term: impl Fn(GroupUid) -> u64,
) -> Vec<Command> {
    let completed: BTreeSet<(GroupUid, u64)> = reports
        .iter()
        .filter(|report| report.term >= known_term(report.group))
        .map(|report| (report.group, report.reassignment))
        .collect();

    let mut commands = Vec::new();
    for (topic, number, partition) in catalog.reassigning() {
        if completed.contains(&(partition.group, partition.reassigned_at)) {
            commands.push(Command::FinishReassignment {
                topic: topic.id,
                partition: number as u32,
                reassigned_at: partition.reassigned_at,
            });
        }
    }
    commands
}

/// Whether the metadata leader may append `RemoveNode` now. Its catalog is the result of the entries up to `applied`.
///
/// Nodes close their connections to a node that has left the catalog, so Raft must no longer count that node's vote.
pub fn may_remove_node(raft: &RaftGroup, catalog: &Catalog, applied: u64, node: NodeId) -> bool {
    // An unapplied entry may give the node a vote.
    if applied < raft.last_index() {
        return false;
    }
    // There is nothing to wait for: the catalog rejects the command.
    if catalog.meta_voters.contains(&node) {
        return true;
    }

    let members = raft.members();
    let mut voters = members.voters.iter().chain(&members.voters_outgoing);
    !voters.any(|voter| ReplicaId(*voter).node() == node)
}
