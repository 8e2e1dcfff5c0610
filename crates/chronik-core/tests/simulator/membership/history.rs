//! What has really been committed, as no single node knows it, and the invariants that are checked against it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_core::catalog::{Catalog, Partition};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{Members, RaftGroup};

#[derive(Default)]
pub(super) struct History {
    /// The latest catalog that any node has applied.
    pub(super) catalog: Catalog,
    /// The last entry of the metadata log that any node has applied.
    pub(super) applied: u64,
    /// The incarnation with which each data directory was admitted.
    pub(super) admissions: BTreeMap<[u8; 16], u64>,
    groups: BTreeMap<GroupUid, GroupHistory>,
    /// The incarnations whose data directory is gone, emptied or rolled back.
    lost_directories: BTreeSet<(NodeId, u64)>,
    /// With an injected bug, a run goes on after the first wrong deletion, to show what it leads to.
    pub(super) tolerates_lost_voter: bool,
}

#[derive(Default)]
struct GroupHistory {
    leaders: BTreeMap<u64, ReplicaId>,
    /// The term and the payload of each committed entry. A producer has been told so, or could have been.
    committed: BTreeMap<u64, (u64, Bytes)>,
    members: Members,
    members_as_of: u64,
    destroyed: BTreeSet<u64>,
}

impl History {
    pub(super) fn on_created(&mut self, group: GroupUid, voters: &[ReplicaId]) {
        if !voters.is_empty() {
            let members = Members::of_voters(voters.iter().map(|voter| voter.0).collect());
            self.on_members(group, 1, members);
        }
    }

    pub(super) fn on_leader(&mut self, group: GroupUid, term: u64, leader: ReplicaId) {
        let leaders = &mut self.groups.entry(group).or_default().leaders;
        let first = *leaders.entry(term).or_insert(leader);
        assert!(
            first == leader || !self.exists(group),
            "a term has one leader: {first} and {leader} lead term {term} of group {group}"
        );
    }

    pub(super) fn on_committed(&mut self, group: GroupUid, replica: ReplicaId, entries: &[Entry]) {
        // A deleted topic has no records to lose.
        if !self.exists(group) {
            return;
        }

        let committed = &mut self.groups.entry(group).or_default().committed;
        for entry in entries {
            let found = (entry.term, entry.data.clone());
            let first = committed.entry(entry.index).or_insert(found.clone());
            assert!(
                *first == found,
                "no acknowledged record is lost: {replica} commits another entry {} of group {group}, of term {} instead of {}",
                entry.index,
                entry.term,
                first.0
            );
        }
    }

    pub(super) fn on_members(&mut self, group: GroupUid, as_of: u64, members: Members) {
        let history = self.groups.entry(group).or_default();
        if as_of > history.members_as_of {
            history.members = members;
            history.members_as_of = as_of;
            self.check_majority(group);
        }
    }

    pub(super) fn on_destroyed(&mut self, group: GroupUid, replica: ReplicaId) {
        let history = self.groups.entry(group).or_default();
        history.destroyed.insert(replica.0);
        self.check_majority(group);
    }

    pub(super) fn on_directory_lost(&mut self, node: NodeId, incarnation: u64) {
        self.lost_directories.insert((node, incarnation));
    }

    fn check_majority(&self, group: GroupUid) {
        let history = &self.groups[&group];
        let members = &history.members;
        if !self.exists(group) || members.voters.is_empty() {
            return;
        }

        assert!(
            members
                .is_majority(|voter| !history.destroyed.contains(&voter) && !self.is_lost(voter)),
            "a Raft group keeps a majority of existing replicas: group {group} has {members:x?}, and {:x?} were destroyed",
            history.destroyed
        );
        let mut destroyed = history.destroyed.iter();
        assert!(
            self.tolerates_lost_voter || !destroyed.any(|replica| members.is_voter(*replica)),
            "no voter is destroyed: group {group} has {members:x?}, and {:x?} were destroyed",
            history.destroyed
        );
    }

    /// Checks that a leader has every entry that was committed before its term.
    pub(super) fn check_leader(&self, raft: &RaftGroup) {
        let group = raft.uid();
        let last = self.groups[&group].committed.last_key_value();
        if let Some((index, (term, _))) = last
            && *term < raft.term()
            && self.exists(group)
        {
            assert!(
                *index <= raft.trim().index || raft.term_of(*index) == Some(*term),
                "no acknowledged record is lost: {} leads group {group} without entry {index}",
                ReplicaId(raft.replica())
            );
        }
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = &Partition> {
        let topics = self.catalog.topics.values();
        topics.flat_map(|topic| &topic.partitions)
    }

    /// The metadata group and the groups of all partitions.
    pub(super) fn live_groups(&self) -> impl Iterator<Item = GroupUid> {
        let partitions = self.partitions().map(|partition| partition.group);
        partitions.chain([GroupUid::META])
    }

    fn exists(&self, group: GroupUid) -> bool {
        self.live_groups().any(|live| live == group)
    }

    /// The latest committed members of a group, once one of its first voters has been created.
    pub(super) fn members(&self, group: GroupUid) -> Option<&Members> {
        let members = &self.groups.get(&group)?.members;
        if members.voters.is_empty() {
            return None;
        }
        Some(members)
    }

    pub(super) fn committed(&self, group: GroupUid) -> u64 {
        let history = self.groups.get(&group);
        let last = history.and_then(|history| history.committed.last_key_value());
        last.map_or(1, |(index, _)| *index)
    }

    pub(super) fn is_lost(&self, replica: u64) -> bool {
        let replica = ReplicaId(replica);
        self.lost_directories
            .contains(&(replica.node(), replica.incarnation()))
    }
}
