//! Keeps records out of the space that the log reserves for freeing a full disk.
//!
//! The log writes in order. If records used up the reserve, the topic deletion or trim that frees space would wait
//! behind them for ever. So records are counted before Raft sees them, whether a producer or a leader sends them.
//! Transaction markers are not: they are small, and only transactions that have begun need one.

use chronik_core::ids::GroupUid;
use chronik_core::raft::RaftGroup;
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use chronik_records::BatchHeader;

use crate::shard::replica::batches_of;

/// Bytes of records that this node may still accept in the current cycle.
#[derive(Debug, Default)]
pub(crate) struct RecordBudget {
    bytes: u64,
}

impl RecordBudget {
    /// `writable` is what the log has left for records. It does not yet count those that wait to be submitted.
    pub(super) fn renew(&mut self, writable: u64, has_unsubmitted: bool) {
        self.bytes = match has_unsubmitted {
            true => self.bytes.min(writable),
            false => writable,
        };
    }

    /// Charges a batch to the budget, unless it does not fit.
    pub(crate) fn admit_batch(&mut self, bytes: usize) -> bool {
        let left = self.bytes.checked_sub(bytes as u64);
        self.bytes = left.unwrap_or(self.bytes);
        left.is_some()
    }

    /// Cuts a leader's append before the first new batch that does not fit. To Raft this is a shorter append: the
    /// follower acknowledges only what it wrote, and the leader sends the rest again.
    pub(crate) fn admit_append(&mut self, group: &RaftGroup, message: &mut Message) {
        if group.uid() == GroupUid::META || message.get_msg_type() != MessageType::MsgAppend {
            return;
        }
        let is_rejected = |entry: &Entry| {
            batches_of(entry).is_some_and(|batches| {
                let is_stored = group.term_of(entry.index) == Some(entry.term);
                let is_marker = || BatchHeader::read(batches).is_ok_and(|it| it.is_control());
                !is_stored && !self.admit_batch(batches.len()) && !is_marker()
            })
        };
        if let Some(first) = message.entries.iter().position(is_rejected) {
            message.entries.truncate(first);
        }
    }
}
