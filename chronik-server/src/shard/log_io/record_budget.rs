//! Keeps records out of the space that the WAL reserves for freeing a full disk.
//!
//! The WAL writes in order. If records used up the reserve, the topic deletion or trim that frees space would wait
//! behind them for ever. So records are counted before Raft sees them, whether a producer or a leader sends them.
//! Transaction markers are always accepted: they are small, and only transactions that have already begun need one.
//!
//! The WAL knows how much space is left, but not of the bytes that the shards have accepted and not yet submitted. Two
//! running totals cover that gap: bytes are *admitted* when a shard accepts them, and *settled* when it has submitted
//! them. A batch fits if the admitted total stays within the settled total plus the space that the WAL has left.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_core::ids::GroupUid;
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use chronik_core::raft::{RaftGroup, count_omitted};
use chronik_records::BatchHeader;

use crate::shard::replica::batches_of;

/// How many erased entries a shard accepts in one cycle. They take no space in a message, but memory until they are
/// written.
const ERASED_ENTRIES_PER_CYCLE: u64 = 1 << 18;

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
    /// The erased entries that leaders have sent in this cycle.
    erased_entries: u64,
}

impl RecordBudget {
    pub(super) fn new(claims: Arc<Claims>) -> RecordBudget {
        RecordBudget {
            claims,
            limit: 0,
            unsettled: 0,
            erased_entries: 0,
        }
    }

    /// Computes the limit for the next cycle. `writable` returns the space that the WAL has left for records. It is
    /// called after the settled total is read, so bytes that another shard submits in between count twice rather than
    /// not at all.
    pub(super) fn renew(&mut self, writable: impl FnOnce() -> u64) {
        let settled = self.claims.settled.load(Ordering::Acquire);
        self.limit = settled.saturating_add(writable());
        self.erased_entries = 0;
    }

    /// Call this when the shard has submitted everything that it admitted. From then on the WAL accounts for those
    /// bytes.
    pub(super) fn settle(&mut self) {
        if self.unsettled > 0 {
            let bytes = std::mem::take(&mut self.unsettled);
            self.claims.settled.fetch_add(bytes, Ordering::Release);
        }
    }

    /// Returns the bytes that all shards have admitted and not submitted yet.
    pub(super) fn unsettled_total(&self) -> u64 {
        let settled = self.claims.settled.load(Ordering::Acquire);
        let admitted = self.claims.admitted.load(Ordering::Relaxed);
        admitted.saturating_sub(settled)
    }

    /// Charges a batch to the budget. Returns false, and charges nothing, if it does not fit.
    pub(crate) fn admit_batch(&mut self, bytes: usize) -> bool {
        let bytes = bytes as u64;
        let admitted = &self.claims.admitted;
        let total = admitted.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if total > self.limit && bytes > 0 {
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

        let omitted = count_omitted(message);
        if omitted > 0 && self.erased_entries >= ERASED_ENTRIES_PER_CYCLE {
            message.entries.truncate(1);
        }
        self.erased_entries = self.erased_entries.saturating_add(omitted);

        let first_rejected = message
            .entries
            .iter()
            .position(|entry| !self.admit_entry(group, entry));
        if let Some(position) = first_rejected {
            message.entries.truncate(position);
        }
    }

    /// Charges an entry from the leader to the budget. Returns whether the follower may accept it.
    fn admit_entry(&mut self, group: &RaftGroup, entry: &Entry) -> bool {
        let Some(batches) = batches_of(entry) else {
            return true;
        };

        // A retransmission of an entry that the log already has takes no more space.
        let is_stored = group.term_of(entry.index) == Some(entry.term);
        if is_stored || self.admit_batch(batches.len()) {
            return true;
        }

        // A transaction marker is accepted even if it does not fit.
        BatchHeader::read(batches).is_ok_and(|header| header.is_control())
    }
}
