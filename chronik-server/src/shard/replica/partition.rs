//! A partition on this node: its replicated log, the newest batches in memory, and the fetches waiting on it.
//!
//! Offsets, idempotence and transactions are decided by `chronik_core::partition::Replica`, called the *core* here.
//! This file adds what only a running server has: the cached batches, the long-polling fetches and the fetch sessions.

use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use chronik_core::fetch_session::ReadNumber;
use chronik_core::partition::{self, Control, LocalStart, Log, ProducedBatch};
use chronik_core::raft::changes_members;
use chronik_core::raft::eraftpb::Entry;
use chronik_fault::injected;
use chronik_records::BatchHeader;

use super::cached_batches::CachedBatches;
use crate::shard::request::{Append, Bounds, Payload, Ticket};
use crate::shard::session_marks::{Registrations, SessionMarks};
use crate::shard::waiter::Waiter;

pub(crate) struct PartitionReplica {
    core: partition::Replica<Ticket>,
    cache: CachedBatches,
    /// Fetches waiting for more records.
    waiters: Vec<Weak<Waiter>>,
    sessions: Registrations,
    /// The high watermark when the waiting fetches were last notified.
    notified_high_watermark: i64,
    /// The last stable offset when the waiting fetches were last notified.
    notified_stable_offset: i64,
    /// The last result of [`PartitionReplica::take_expired_offset`], unless the log was compacted since.
    expired_offset: Option<i64>,
}

impl PartitionReplica {
    pub(crate) fn new(core: partition::Replica<Ticket>) -> PartitionReplica {
        PartitionReplica {
            notified_high_watermark: core.log().high_watermark(),
            notified_stable_offset: core.last_stable_offset(),
            core,
            cache: CachedBatches::default(),
            waiters: Vec::new(),
            sessions: Registrations::default(),
            expired_offset: None,
        }
    }

    pub(crate) fn core(&self) -> &partition::Replica<Ticket> {
        &self.core
    }

    pub(crate) fn core_mut(&mut self) -> &mut partition::Replica<Ticket> {
        &mut self.core
    }

    pub(crate) fn log(&self) -> &Log {
        self.core.log()
    }

    pub(crate) fn cache(&self) -> &CachedBatches {
        &self.cache
    }

    pub(crate) fn cache_mut(&mut self) -> &mut CachedBatches {
        &mut self.cache
    }

    /// The WAL has all entries after `trim`, some of which may have been backfilled from the bucket.
    pub(crate) fn extend_back_to(&mut self, trim: chronik_wal::Trim) {
        self.core.backfilled(LocalStart {
            index: trim.index + 1,
            offset: trim.offset as i64,
        });
    }

    /// Returns the offset below which this replica's records are gone, if records may have expired or been compacted away
    /// since the last call. The first call of a process covers all that went before.
    pub(crate) fn take_expired_offset(&mut self, is_compacted: bool) -> Option<i64> {
        // A replica that is catching up has yet to receive some of the records below its log start offset.
        let offset = self.log().start_offset().min(self.log().high_watermark());
        let has_lost_records = offset > 0 || is_compacted;
        if !has_lost_records || self.expired_offset == Some(offset) {
            return None;
        }

        self.expired_offset = Some(offset);
        Some(offset)
    }

    /// A compaction pass has ended, and may have removed records.
    pub(crate) fn on_compacted(&mut self) {
        self.expired_offset = None;
    }

    /// The offset bounds as readers see them.
    pub(crate) fn bounds(&self) -> Bounds {
        let log = self.log();
        let group = self.core.group();
        Bounds {
            start_offset: log.start_offset(),
            local_start_offset: log.first_entry_offset().max(log.start_offset()),
            last_remote_offset: log
                .manifest()
                .entries()
                .last()
                .map(|entry| entry.next_offset - 1),
            last_stable_offset: if injected!(ServeAboveCommit) && !log.transactions().has_open() {
                log.end_offset()
            } else {
                self.core.last_stable_offset()
            },
            high_watermark: if injected!(ServeAboveCommit) {
                log.end_offset()
            } else {
                log.high_watermark()
            },
            end_offset: log.end_offset(),
            epoch: super::leader_epoch(group),
        }
    }

    /// Queues a batch or a transaction marker. It gets its offset, and is proposed, when the replica is drained.
    pub(crate) fn append(&mut self, append: Append) {
        let ticket = Ticket::Append {
            reply: append.reply,
            frame: append.frame,
        };
        let epoch = append.expected_epoch;
        match append.payload {
            Payload::Batch {
                header,
                bytes,
                acks,
                admission,
            } => {
                let batch = ProducedBatch {
                    header,
                    bytes,
                    acks,
                    expected_epoch: epoch,
                    admission,
                    user: append.user,
                };
                self.core.submit(ticket, batch);
            }
            Payload::Marker { end, now_ms } => {
                self.core.end_transaction(ticket, end, now_ms, epoch)
            }
        }
    }

    /// Registers a fetch. Also drops finished ones, which bounds the list by the number of fetches in flight.
    pub(crate) fn add_waiter(&mut self, waiter: &Arc<Waiter>) {
        self.waiters.retain(|waiter| waiter.strong_count() > 0);
        self.waiters.push(Arc::downgrade(waiter));
    }

    pub(crate) fn register_session(&mut self, session: &Arc<SessionMarks>, read: ReadNumber) {
        self.sessions.add(session, read);
    }

    /// Tells the registered fetch sessions that they have to read this partition again.
    pub(crate) fn mark_sessions(&mut self) {
        self.sessions.mark(self.core.group().uid());
    }

    /// Counts the bytes that have become visible towards each waiting fetch's `min_bytes`.
    pub(crate) fn notify_fetches(&mut self) {
        self.mark_sessions();

        // The offsets that have become visible since the last call, for each isolation level.
        let committed = self.notified_high_watermark..self.log().high_watermark();
        let stable = self.notified_stable_offset..self.core.last_stable_offset();
        self.notified_high_watermark = committed.end;
        self.notified_stable_offset = stable.end;
        if self.waiters.is_empty() {
            return;
        }

        // Count at least one byte, because the new batches may already have been evicted from the cache.
        let count_bytes = |offsets: &Range<i64>| {
            if offsets.start == offsets.end {
                0
            } else {
                self.cache.bytes_between(offsets.start, offsets.end).max(1)
            }
        };
        let committed_bytes = count_bytes(&committed);
        let stable_bytes = if stable == committed {
            committed_bytes
        } else {
            count_bytes(&stable)
        };

        self.waiters.retain(|waiter| {
            let Some(waiter) = waiter.upgrade() else {
                return false;
            };
            let bytes = if waiter.is_read_committed() {
                stable_bytes
            } else {
                committed_bytes
            };
            waiter.count_new_bytes(bytes);
            !waiter.is_done()
        });
    }

    /// Wakes every waiting fetch, however little data it has, because the leader has changed or the replica is gone.
    pub(crate) fn wake_all_fetches(&mut self) {
        self.mark_sessions();
        for waiter in self.waiters.drain(..) {
            if let Some(waiter) = waiter.upgrade() {
                waiter.wake();
            }
        }
    }
}

/// Returns the batches of an entry, if it has any: it may instead be a control entry, a membership change, or the no-op
/// entry of a new leader.
pub(crate) fn batches_of(entry: &Entry) -> Option<&Bytes> {
    let has_batches =
        !entry.data.is_empty() && !changes_members(entry) && !Control::is(&entry.data);
    if has_batches { Some(&entry.data) } else { None }
}

/// The header of a batch that was validated before it was proposed, or when it arrived.
pub(crate) fn header_of(bytes: &[u8]) -> BatchHeader {
    BatchHeader::read(bytes).expect("only validated batches are accepted")
}
