//! The open and the aborted transactions of a partition, which every replica derives from its entries.
//!
//! A transaction begins with a [`Control::Open`] entry and ends with a marker. Both take effect when they are appended,
//! and are rolled back if they are replaced. The last stable offset moves only once the marker is committed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_records::{BatchHeader, Marker};

use super::aborted::{Aborted, AbortedList};
use super::control::{Control, Open};
use super::log::Log;
use super::restored::RestoredRecords;
use crate::transaction::{Inquiry, ProducerEpoch, Serial};
use crate::wire::{Reader, WireError, Writer, read_all};

/// At either limit a leader opens no further transaction. They bound the size of a checkpoint and of a snapshot. The
/// second is reached only while an open transaction keeps the aborted ones after it from being unlisted.
pub(crate) const MAX_OPEN: usize = 4096;
const MAX_ABORTED: usize = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    /// By producer id.
    open: BTreeMap<i64, OpenTransaction>,
    /// The first offset and the producer id of each open transaction, so that the oldest one is found quickly.
    by_first_offset: BTreeSet<(i64, i64)>,
    /// Transactions whose marker is not committed, in log order.
    ending: VecDeque<Ending>,
    aborted: AbortedList,
    /// The offset after the newest committed marker.
    markers_end: i64,
    settled_below: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub open: Open,
    /// The entry that opened it.
    index: u64,
    /// A restore or a forced recovery may have lost some of its records, so it can only be aborted.
    pub(super) is_abandoned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ending {
    transaction: OpenTransaction,
    marker_index: u64,
    marker_offset: i64,
}

/// Follows the transactions of a lost cluster's partition from its snapshot through the later entries in the bucket.
#[derive(Debug)]
pub struct TransactionScan {
    transactions: Transactions,
    as_of: u64,
    infers_openings: bool,
}

impl Transactions {
    pub fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// The transactions without a marker, by producer id.
    pub fn open(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.open.values()
    }

    pub fn open_of(&self, producer_id: i64) -> Option<&OpenTransaction> {
        self.open.get(&producer_id)
    }

    /// The open transactions that a commit marker would commit.
    pub(crate) fn committable(&self) -> impl Iterator<Item = Open> {
        self.open
            .values()
            .filter(|transaction| !transaction.is_abandoned)
            .map(|transaction| transaction.open)
    }

    pub fn aborted(&self) -> &AbortedList {
        &self.aborted
    }

    /// No replica holds an aborted record below this offset.
    pub fn settled_below(&self) -> i64 {
        self.settled_below
    }

    pub fn is_unused(&self) -> bool {
        self.oldest_unstable().is_none()
            && self.aborted.is_empty()
            && self.markers_end == 0
            && self.settled_below == 0
    }

    /// Whether a leader refuses new transactions.
    pub fn is_full(&self) -> bool {
        self.open.len() >= MAX_OPEN || self.aborted.len() >= MAX_ABORTED
    }

    pub(super) fn markers_end(&self) -> i64 {
        self.markers_end
    }

    pub(super) fn has_unsettled_markers(&self) -> bool {
        self.markers_end > self.settled_below
    }

    /// The first offset and the opening entry of the oldest transaction whose marker is not committed.
    pub(super) fn oldest_unstable(&self) -> Option<(i64, u64)> {
        let open = self
            .by_first_offset
            .first()
            .and_then(|(_, id)| self.open.get(id));
        let ending = self.ending.iter().map(|ending| &ending.transaction);
        let positions = ending
            .chain(open)
            .map(|transaction| (transaction.open.first_offset, transaction.index));
        positions.min()
    }

    /// A leader never opens a second transaction of a producer. If one appears, the first one's marker was erased.
    pub(super) fn begin(&mut self, index: u64, open: Open) {
        self.insert(OpenTransaction {
            open,
            index,
            is_abandoned: false,
        });
    }

    /// Opens a transaction whose own entry is lost, unless its producer has one open.
    fn begin_unknown(&mut self, id: i64, first_offset: i64) {
        let epoch = Open::NO_EPOCH;
        let open = Open {
            producer: ProducerEpoch { id, epoch },
            serial: Serial(-1),
            coordinator: 0,
            first_offset,
        };
        if !self.open.contains_key(&id) {
            self.begin(0, open);
        }
    }

    /// Applies the marker in entry `index`; returns the serial that it ends.
    pub(super) fn end(
        &mut self,
        index: u64,
        batch: &BatchHeader,
        marker: Marker,
    ) -> Option<Serial> {
        let transaction = self.remove(batch.producer_id)?;
        let first_offset = transaction.open.first_offset;
        let marker_offset = batch.base_offset;
        if !marker.is_commit && first_offset < marker_offset {
            self.aborted.push(Aborted {
                producer_id: batch.producer_id,
                first_offset,
                marker_offset,
            });
        }

        self.ending.push_back(Ending {
            transaction,
            marker_index: index,
            marker_offset,
        });
        Some(transaction.open.serial)
    }

    pub(super) fn commit(&mut self, index: u64) {
        while let Some(ended) = self
            .ending
            .pop_front_if(|ending| ending.marker_index <= index)
        {
            self.markers_end = ended.marker_offset.saturating_add(1);
        }
    }

    /// Rolls back the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) {
        while let Some(ended) = self
            .ending
            .pop_back_if(|ending| ending.marker_index >= index)
        {
            self.aborted.pop_from(ended.marker_offset);
            self.insert(ended.transaction);
        }
        self.retain_open(|transaction| transaction.index < index);
    }

    pub(super) fn limit_aborted(&mut self, max_listed: usize, stable_offset: i64) -> usize {
        if self.aborted.len() < max_listed {
            return 0;
        }
        self.aborted.unlist_short(stable_offset, self.settled_below)
    }

    /// Open transactions stay, also if their first records are deleted.
    pub(super) fn trim(&mut self, start_offset: i64) {
        self.aborted.remove_below(start_offset);
    }

    /// Every transaction that began below the offset has ended. One is still open here only if this state comes from a
    /// restored snapshot, and compaction has erased the marker since.
    pub(super) fn settle(&mut self, below: i64) {
        self.retain_open(|transaction| transaction.open.first_offset >= below);
        self.settled_below = self.settled_below.max(below);
        self.aborted.remove_below(below);
        self.aborted.mark_compacted();
    }

    /// Handles the loss of all records from `end_offset` on, in a restore or a forced recovery. A transaction that is
    /// open there may have lost records, so it is marked to be aborted.
    pub(super) fn abandon(&mut self, end_offset: i64) {
        self.retain_open(|transaction| transaction.open.first_offset < end_offset);
        self.aborted.cut_unlisted(end_offset);
        self.aborted.add_restore_point(end_offset);

        // Without its marker, an aborted transaction would hide the producer's later records too.
        while let Some(aborted) = self.aborted.pop_from(end_offset) {
            if aborted.first_offset < end_offset {
                self.begin_unknown(aborted.producer_id, aborted.first_offset);
            }
        }

        for transaction in self.open.values_mut() {
            transaction.index = 0;
            transaction.is_abandoned = true;
        }
        self.markers_end = self.markers_end.min(end_offset);
        self.settled_below = self.settled_below.min(end_offset);
    }

    /// Returns the state for a backup that ends at `end_offset`, which is at most the last stable offset.
    pub(crate) fn copy_below(&self, end_offset: i64) -> Transactions {
        let mut copy = self.clone();
        copy.commit(u64::MAX);
        copy.abandon(end_offset);
        copy
    }

    /// Returns the state after the committed entry `index`.
    pub(crate) fn copy_as_of(&self, index: u64) -> Transactions {
        let mut copy = self.clone();
        copy.truncate(index.saturating_add(1));
        copy.commit(index);
        copy
    }

    /// Ends a backup at `end_offset`. The open transactions of the `committed` producers need no marker, because a consumer
    /// drops only what the aborted list names. The others are abandoned.
    pub(crate) fn end_without_markers(&mut self, end_offset: i64, committed: &BTreeSet<i64>) {
        self.retain_open(|transaction| !committed.contains(&transaction.open.producer.id));
        self.abandon(end_offset);
    }

    pub(super) fn retain_open(&mut self, keeps: impl Fn(&OpenTransaction) -> bool) {
        for (id, removed) in self
            .open
            .extract_if(.., |_, transaction| !keeps(transaction))
        {
            self.by_first_offset
                .remove(&(removed.open.first_offset, id));
        }
    }

    /// An injected fault: no truncation rolls back the transactions that are open now.
    pub(super) fn pin_open(&mut self) {
        for transaction in self.open.values_mut() {
            transaction.index = 0;
        }
    }

    /// An injected fault.
    pub(super) fn forget_aborted(&mut self) {
        self.aborted = AbortedList::default();
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.count(self.open.len());
        for transaction in self.open.values() {
            transaction.encode(out);
        }
        out.count(self.ending.len());
        for ending in &self.ending {
            ending.transaction.encode(out);
            out.u64(ending.marker_index).i64(ending.marker_offset);
        }
        self.aborted.encode(out);
        out.i64(self.markers_end).i64(self.settled_below);
    }

    pub(crate) fn decode(input: &mut Reader<'_>) -> Result<Transactions, WireError> {
        let open = read_all(input, OpenTransaction::BYTES, OpenTransaction::decode)?;
        let ending = read_all(input, OpenTransaction::BYTES + 16, |input| {
            Ok(Ending {
                transaction: OpenTransaction::decode(input)?,
                marker_index: input.u64()?,
                marker_offset: input.i64()?,
            })
        })?;

        let mut transactions = Transactions {
            ending: ending.into(),
            aborted: AbortedList::decode(input)?,
            markers_end: input.i64()?,
            settled_below: input.i64()?,
            ..Transactions::default()
        };
        for transaction in open {
            transactions.insert(transaction);
        }
        Ok(transactions)
    }

    fn insert(&mut self, transaction: OpenTransaction) {
        let id = transaction.open.producer.id;
        self.remove(id);
        self.open.insert(id, transaction);
        self.by_first_offset
            .insert((transaction.open.first_offset, id));
        debug_assert_eq!(
            self.open.len(),
            self.by_first_offset.len(),
            "the last stable offset takes every open transaction into account"
        );
    }

    fn remove(&mut self, producer_id: i64) -> Option<OpenTransaction> {
        let removed = self.open.remove(&producer_id)?;
        self.by_first_offset
            .remove(&(removed.open.first_offset, producer_id));
        Some(removed)
    }
}

impl OpenTransaction {
    const BYTES: usize = 39;

    pub fn inquiry(&self) -> Inquiry {
        Inquiry {
            producer: ProducerEpoch {
                epoch: self.open.producer.epoch.max(0),
                ..self.open.producer
            },
            serial: self.open.serial,
            coordinator: self.open.coordinator,
        }
    }

    fn encode(&self, out: &mut Writer) {
        self.open.encode(out);
        out.u64(self.index).u8(self.is_abandoned.into());
    }

    fn decode(input: &mut Reader<'_>) -> Result<OpenTransaction, WireError> {
        Ok(OpenTransaction {
            open: Open::decode(input)?,
            index: input.u64()?,
            is_abandoned: input.u8()? != 0,
        })
    }
}

impl TransactionScan {
    /// `snapshot` is the result of [`Log::installed`].
    pub fn new(snapshot: &Log) -> TransactionScan {
        TransactionScan {
            transactions: snapshot.transactions().clone(),
            as_of: snapshot.producers_as_of(),
            infers_openings: false,
        }
    }

    /// Lets a batch open its transaction, because retention or the loss of an object may have taken the entry that did.
    /// Not for a compacted log, where committed batches outlive their marker.
    pub fn infer_openings(&mut self) {
        self.infers_openings = true;
    }

    /// Whether an object that ends with this entry has some that the snapshot does not include.
    pub fn needs(&self, last_index: u64) -> bool {
        last_index > self.as_of
    }

    /// Takes the next entry that is not a membership change.
    pub fn entry(&mut self, index: u64, data: &[u8]) {
        if index <= self.as_of {
            return;
        }
        if Control::is(data) {
            match Control::decode(data) {
                Ok(Control::Open(open)) => self.transactions.begin(index, open),
                Ok(Control::Settled { below }) => self.transactions.settle(below),
                Ok(Control::Restored(records)) => self.end_restored(&records),
                _ => {}
            }
        } else if let Ok(header) = BatchHeader::read(data) {
            if let Some(marker) = Marker::read(&header, data) {
                self.transactions.end(index, &header, marker);
                self.transactions.commit(index);
            } else if self.infers_openings && header.is_transactional() {
                self.transactions
                    .begin_unknown(header.producer_id, header.base_offset);
            }
        }
    }

    /// A backup commits some transactions without a marker. Only the entry of its restore tells that they have ended.
    fn end_restored(&mut self, records: &RestoredRecords) {
        let end_offset = records.manifest.end().offset;
        let restored = &records.transactions;
        self.transactions.retain_open(|transaction| {
            let open = transaction.open;
            open.first_offset >= end_offset || restored.open_of(open.producer.id).is_some()
        });
        self.transactions.aborted.add_restore_point(end_offset);
    }

    pub(crate) fn finish(mut self, start_offset: i64, end_offset: i64) -> Transactions {
        self.transactions.trim(start_offset);
        self.transactions.abandon(end_offset);
        self.transactions
    }
}
