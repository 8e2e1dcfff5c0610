//! The first node of a newly created partition assumes leadership immediately, without a vote.

use chronik_core::catalog::Partition;

use super::shard::Shard;

impl Shard {
    /// Assumes leadership of the new partitions whose initial leader is this node. Only for a creation that this node
    /// cannot have seen before, not even in an earlier process, which might have led already.
    pub(super) fn assume_initial_leadership(&mut self, created: &[Partition]) {
        let me = self.belong.as_ref().map(|belong| belong.replica);
        for partition in created {
            let group = partition.group;
            if partition.initial_voters.first().copied() == me
                && self.comes_first(group)
                && let Some(replica) = self.replicas.get_mut(&group)
            {
                replica.assume_initial_leadership();
                self.touch(group);
            }
        }
    }
}
