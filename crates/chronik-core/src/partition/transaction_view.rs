//! What a compaction pass must know about transactions: where it stops, and which batches are aborted.
//!
//! A replica drops aborted batches on its own. Their markers must outlive them on *every* replica, because a new one
//! may get a batch from one member and the rest of the log from another. So markers are erased only below the offset
//! of a committed `Control::Settled`, which says that all members are clean, and which also ends the aborted list there.

use std::collections::BTreeMap;

use chronik_fault::injected;
use chronik_records::BatchHeader;

use super::Transactions;

/// The transactions of a log at the start of a pass.
#[derive(Clone, Debug)]
pub struct TransactionView {
    last_stable_offset: i64,
    erasable_below: i64,
    /// The first offset of the oldest transaction in the aborted list.
    opens_below: i64,
    settled_below: i64,
    /// First offsets by producer id and marker offset.
    aborted: BTreeMap<(i64, i64), i64>,
}

/// A log without transactions.
impl Default for TransactionView {
    fn default() -> TransactionView {
        TransactionView::new(i64::MAX, 0, &Transactions::default())
    }
}

impl TransactionView {
    pub(crate) fn new(
        last_stable_offset: i64,
        erasable_below: i64,
        transactions: &Transactions,
    ) -> TransactionView {
        let aborted = transactions.aborted();
        TransactionView {
            last_stable_offset,
            erasable_below,
            opens_below: aborted.lowest_first_offset().unwrap_or(i64::MAX),
            settled_below: transactions.settled_below(),
            aborted: aborted
                .iter()
                .map(|transaction| {
                    (
                        (transaction.producer_id, transaction.marker_offset),
                        transaction.first_offset,
                    )
                })
                .collect(),
        }
    }

    /// The value for [`Pass::tombstones_below`](crate::compaction::Pass::tombstones_below).
    pub fn erasable_below(&self) -> i64 {
        self.erasable_below
    }

    /// Whether the scan for keys ends before this batch, because it is not below the last stable offset.
    pub fn is_unstable(&self, batch: &BatchHeader) -> bool {
        batch.next_offset() > self.last_stable_offset
    }

    /// Whether the scan skips this batch: an aborted record must not supersede a committed one.
    pub fn hides_keys(&self, batch: &BatchHeader) -> bool {
        self.is_aborted(batch) && !injected!(AbortedSurveyed)
    }

    pub(crate) fn is_aborted(&self, batch: &BatchHeader) -> bool {
        let id = batch.producer_id;
        let offset = batch.base_offset;
        let mut later = self.aborted.range((id, offset)..=(id, i64::MAX));
        batch.is_transactional()
            && !batch.is_control()
            && later.next().is_some_and(|(_, first)| *first <= offset)
    }

    /// A restore finds an aborted transaction in the bucket by the entry that opened it.
    pub(crate) fn needs_open_entry(&self, first_offset: i64) -> bool {
        first_offset >= self.opens_below
    }

    /// Compaction keeps the newest `Settled` entry. A restore that starts from an older snapshot learns from it which
    /// of the snapshot's open transactions have ended, although their markers are erased.
    pub(crate) fn needs_settled_entry(&self, below: i64) -> bool {
        below >= self.settled_below
    }
}
