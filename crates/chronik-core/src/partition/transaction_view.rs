//! What a compaction pass must know about transactions: where it stops, and which batches are aborted.
//!
//! A replica drops aborted batches on its own. Their markers must outlive them on *every* replica, because a new one
//! may get a batch from one member and the rest of the log from another. So markers are erased only below the offset
//! of a committed `Control::Settled`, which says that all members are clean, and which also ends the aborted list there.

use std::collections::BTreeMap;

use chronik_fault::injected;
use chronik_records::BatchHeader;

use super::Transactions;
use super::unlisted::{AbortScan, Unlisted};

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
    unlisted: Option<Unlisted>,
    /// `aborted` is complete for the batches below this offset.
    decided_below: i64,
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
            unlisted: aborted.unlisted().cloned(),
            decided_below: aborted
                .unlisted()
                .map_or(i64::MAX, |unlisted| unlisted.from),
        }
    }

    /// Returns the scan of the log that has to precede the pass, if some aborted transactions are unlisted.
    pub fn scan_unlisted(&self) -> Option<AbortScan> {
        let mut unlisted = self.unlisted.clone()?;
        unlisted.is_compacted = true;
        AbortScan::new(&unlisted, 0, i64::MAX)
    }

    /// Adds what that scan has found. The pass ends where the scan has left a transaction undecided.
    pub fn add_unlisted(&mut self, scan: &AbortScan) {
        self.decided_below = scan.decided_below();
        for found in scan.found() {
            if !self.has_aborted_at(found.producer_id, found.first_offset) {
                self.aborted
                    .insert((found.producer_id, found.marker_offset), found.first_offset);
            }
        }
    }

    /// The value for [`Pass::tombstones_below`](crate::compaction::Pass::tombstones_below).
    pub fn erasable_below(&self) -> i64 {
        self.erasable_below
    }

    /// Whether the scan for keys ends before this batch, because its transaction may have an unknown outcome.
    pub fn is_unstable(&self, batch: &BatchHeader) -> bool {
        batch.next_offset() > self.last_stable_offset.min(self.decided_below)
    }

    /// Whether the scan skips this batch: an aborted record must not supersede a committed one.
    pub fn hides_keys(&self, batch: &BatchHeader) -> bool {
        self.is_aborted(batch) && !injected!(AbortedSurveyed)
    }

    pub(crate) fn is_aborted(&self, batch: &BatchHeader) -> bool {
        batch.is_transactional()
            && !batch.is_control()
            && self.has_aborted_at(batch.producer_id, batch.base_offset)
    }

    fn has_aborted_at(&self, id: i64, offset: i64) -> bool {
        let mut later = self.aborted.range((id, offset)..=(id, i64::MAX));
        later.next().is_some_and(|(_, first)| *first <= offset)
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
