//! Has the leaders pause while this node's disk cannot keep up with the records that they send.
//!
//! `chronik_core::shard::PausedFollowers` decides which appends are stored, and when a follower resumes. Only record
//! batches are ever dropped, so heartbeats, votes, a new leader's first entry and the metadata log are not affected.

use chronik_core::ids::GroupUid;
use chronik_core::raft::eraftpb::{Message, MessageType};
use chronik_core::raft::payload_bytes;
use chronik_core::shard::{PausedFollowers, WriteQueue};

use super::replica::{Replica, ReplicaTable, batches_of};
use crate::telemetry::metrics::Metrics;

#[derive(Default)]
pub(crate) struct Backpressure {
    followers: PausedFollowers,
}

impl Backpressure {
    /// If the write queue is full, cuts an append before its first batch and pauses the follower. To Raft this is a shorter
    /// append: the follower acknowledges only what it wrote.
    pub(crate) fn limit_append(
        &mut self,
        replica: &mut Replica,
        message: &mut Message,
        queue: WriteQueue,
        metrics: &Metrics,
    ) {
        let group = replica.uid();
        let is_partition_append =
            group != GroupUid::META && message.get_msg_type() == MessageType::MsgAppend;
        if !is_partition_append || self.followers.admit(group, payload_bytes(message), queue) {
            return;
        }

        let first_batch = message
            .entries
            .iter()
            .position(|entry| batches_of(entry).is_some());
        let Some(first_batch) = first_batch else {
            return;
        };

        message.entries.truncate(first_batch);
        if replica.group_mut().pause_appends() {
            self.followers.add(group);
            metrics.raft.follower_pauses.increment();
        }
    }

    /// Resumes the paused followers for which there is room. The caller must drain the touched replicas.
    pub(crate) fn resume_followers(&mut self, replicas: &mut ReplicaTable, queue: WriteQueue) {
        while let Some(group) = self
            .followers
            .pop_due(replicas.shard(), queue, |group| is_writing(group, replicas))
        {
            if let Some(replica) = replicas.touch(group)
                && replica.group_mut().resume_appends()
            {
                self.followers.expect_append(group);
            }
        }
    }

    pub(crate) fn has_paused_followers(&self) -> bool {
        self.followers.count() > 0
    }

    pub(crate) fn tick(&mut self, queue: WriteQueue, metrics: &Metrics) {
        self.followers.expire_reservations();
        metrics
            .raft
            .paused_followers
            .set_len(self.followers.count());
        metrics.wal.queued.set_unsigned(queue.bytes);
    }
}

/// Whether a follower waits for the disk. One that has become the leader may do so for ever, and does not count.
fn is_writing(group: GroupUid, replicas: &ReplicaTable) -> bool {
    replicas.get(group).is_some_and(|replica| {
        let raft = replica.group();
        raft.has_pending_writes() && !raft.is_leader()
    })
}
