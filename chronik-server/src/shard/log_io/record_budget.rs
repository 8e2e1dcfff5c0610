//! Keeps records out of the space that the log reserves for freeing a full disk.
//!
//! The log writes in order. If records used up the reserve, the topic deletion or trim that frees space would wait
//! behind them for ever. So records are counted before Raft sees them, whether a producer or a leader sends them.
//! Transaction markers are not: they are small, and only transactions that have begun need one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_core::ids::GroupUid;
use chronik_core::raft::RaftGroup;
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use chronik_records::BatchHeader;

use crate::shard::replica::batches_of;

/// Running totals over all shards.
#[derive(Debug, Default)]
pub(super) struct Claims {
    admitted: AtomicU64,
    /// Admitted bytes that have been submitted, or dropped.
    settled: AtomicU64,
}

/// One shard's access to the bytes of records that the node may still accept.
#[derive(Debug)]
pub(crate) struct RecordBudget {
    claims: Arc<Claims>,
    /// The total that may be admitted, as of the start of this cycle.
    limit: u64,
    /// Admitted by this shard, and not yet submitted.
    unsettled: u64,
}

impl RecordBudget {
    pub(super) fn new(claims: Arc<Claims>) -> RecordBudget {
        RecordBudget {
            claims,
            limit: 0,
            unsettled: 0,
        }
    }

    /// `writable` is what the log has left for records. It is read second, so a concurrent submission counts twice rather
    /// than not at all.
    pub(super) fn renew(&mut self, writable: impl FnOnce() -> u64) {
        let settled = self.claims.settled.load(Ordering::Acquire);
        self.limit = settled.saturating_add(writable());
    }

    /// All that this shard has admitted is submitted, so the log counts it.
    pub(super) fn settle(&mut self) {
        if self.unsettled > 0 {
            let bytes = std::mem::take(&mut self.unsettled);
            self.claims.settled.fetch_add(bytes, Ordering::Release);
        }
    }

    /// Charges a batch to the budget, unless it does not fit.
    pub(crate) fn admit_batch(&mut self, bytes: usize) -> bool {
        let bytes = bytes as u64;
        let admitted = &self.claims.admitted;
        if admitted.fetch_add(bytes, Ordering::Relaxed) + bytes > self.limit && bytes > 0 {
            admitted.fetch_sub(bytes, Ordering::Relaxed);
            return false;
        }
        self.unsettled += bytes;
        true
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
