//! How the leader of a tiered partition gets the entry of an upload to followers whose disks are full.
//!
//! A follower may free its disk only after that entry has committed there. But entries arrive in order, and a full
//! follower refuses the records before it. Without help, neither would ever move:
//!
//! - If the entry commits without the follower, the follower gets a Raft snapshot and skips the uploaded records.
//! - If it cannot commit, the records before it are not committed either. The leader gives them up, by handing its
//!   leadership to a follower that lacks them. The upload is then repeated.
//!
//! Leaders also refuse new records that could not commit, so only those are given up that were already on their way.

use crate::partition::Log;
use crate::raft::RaftGroup;

/// Whether another replica can take records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerDisk {
    Writable,
    Full,
    Unreachable,
}

/// A leader whose records are not replicated to a majority beyond `index`. Replication is stuck if it stays so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    term: u64,
    index: u64,
    /// The voter whose log ends at `index`.
    pub successor: u64,
}

/// Whether this replica leads, and full disks leave too few voters to commit a record.
pub fn lacks_space_to_commit(group: &RaftGroup, disk_of: impl Fn(u64) -> PeerDisk) -> bool {
    if !group.is_leader() {
        return false;
    }

    let voters = group.members().voters;
    let mut writable = 0;
    let mut full = 0;
    for &voter in &voters {
        if voter == group.replica() || disk_of(voter) == PeerDisk::Writable {
            writable += 1;
        } else if disk_of(voter) == PeerDisk::Full {
            full += 1;
        }
    }

    let majority = voters.len() / 2 + 1;
    writable < majority && majority <= writable + full
}

/// Returns the stall if uploads wait behind records for which a majority has no space.
pub fn find_stall(
    group: &RaftGroup,
    log: &Log,
    disk_of: impl Fn(u64) -> PeerDisk,
) -> Option<Stall> {
    let members = group.members();
    if members.is_joint() || !lacks_space_to_commit(group, &disk_of) {
        return None;
    }

    // While the bucket is down no such entry waits, and the records stay: an operator may yet make room for them. A new
    // leader cannot even begin an upload before its first entry has committed.
    if group.is_serving() && !log.has_uncommitted_manifest_change() {
        return None;
    }

    let index = group.replicated_index(members.voters.len() / 2 + 1);
    if index < group.committed() || !log.has_records_after(index) {
        return None;
    }

    let successor = group.peers().into_iter().find(|peer| {
        let is_other_voter =
            peer.replica != group.replica() && members.voters.contains(&peer.replica);
        is_other_voter && peer.matched == index && disk_of(peer.replica) == PeerDisk::Full
    })?;
    Some(Stall {
        term: group.term(),
        index,
        successor: successor.replica,
    })
}

/// Returns the full followers that lack entries which the bucket has.
pub fn find_followers_behind_bucket(
    group: &RaftGroup,
    log: &Log,
    disk_of: impl Fn(u64) -> PeerDisk,
) -> Vec<u64> {
    // A match index of 0 only says that the follower has not answered this leader yet.
    let behind = 1..log.manifest().end().index;
    group
        .peers()
        .into_iter()
        .filter(|peer| peer.replica != group.replica() && behind.contains(&peer.matched))
        .map(|peer| peer.replica)
        .filter(|replica| disk_of(*replica) == PeerDisk::Full)
        .collect()
}
