//! A partition's log as a function of what was appended: offsets, epochs, high watermark, producers, transactions.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use chronik_records::Marker;
use chronik_records::batch::{self, BatchHeader};
use serde::{Deserialize, Serialize};

use super::control::Control;
use super::manifest::{Change, Manifest, Object};
use super::producers::{BatchMetadata, LastMarker, Producers, SequenceError, Undo, Verdict};
use super::replica::TransactionError;
use super::restored::RestoredRecords;
use super::transactions::{TransactionScan, Transactions};
use crate::buffers::shrink_if_sparse;
use crate::raft::Trim;
use crate::wire::{Reader, WireError, Writer};

/// The state that a leader needs for the next append, and every replica for its own reads.
///
/// The effects of uncommitted entries can be rolled back: see [`Log::truncate`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    start_offset: i64,
    /// The highest offset of a committed [`Control::Delete`], or 0.
    deleted_below: i64,
    /// The offset at which the first entry after Raft's trim point begins. It is below the log start offset if the first
    /// records of that entry are deleted, and above it if earlier records are in the bucket or backfilled.
    first_entry_offset: i64,
    /// Where this replica's disk begins, if that is before Raft's trim point. It is not encoded, because storage knows it.
    backfilled: Option<LocalStart>,
    end_offset: i64,
    high_watermark: i64,
    epochs: Vec<EpochStart>,
    producers: Producers,
    transactions: Transactions,
    /// Entries up to this index do not update producers and transactions: a snapshot already included them.
    producers_as_of: u64,
    /// The state that replaces all records below an offset.
    kept: Option<(i64, Bytes)>,
    manifest: Manifest,
    /// Entries up to this index do not change the manifest: a snapshot already included them.
    manifest_as_of: u64,
    /// The records before the local start are in a backup, and no [`Control::Restored`] is committed yet.
    awaits_restore: bool,
    /// Entries that are appended and not yet committed.
    uncommitted: VecDeque<Appending>,
    /// Batches that are recorded and whose entry has no index yet.
    recorded: VecDeque<Recorded>,
}

/// An entry that may still be replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Appending {
    index: u64,
    epoch: i32,
    end_offset: i64,
    began_epoch: bool,
    undo: Vec<Undo>,
    /// The control command to apply once the entry is committed.
    control: Option<Control>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Recorded {
    end_offset: i64,
    began_epoch: bool,
    undo: Option<Undo>,
}

/// A leader epoch (its Raft term) and its start offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochStart {
    pub epoch: i32,
    pub offset: i64,
}

/// The first entry on a replica's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LocalStart {
    pub index: u64,
    pub offset: i64,
}

impl LocalStart {
    /// Whether a log that begins here has records that a log which begins at `other` lacks.
    pub fn is_before(self, other: LocalStart) -> bool {
        self.index < other.index && self.offset < other.offset
    }
}

/// The position assigned to a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    At {
        base_offset: i64,
    },
    /// It is a duplicate of a batch in the log; the response waits until `last_offset` is committed.
    Duplicate(BatchMetadata),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    #[error(transparent)]
    Sequence(#[from] SequenceError),
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

const STATE_VERSION: u8 = 8;
const SNAPSHOT_VERSION: u8 = 7;
/// Stands in an encoded log where 0 or 1 otherwise says whether a manifest follows.
const AWAITS_RESTORE: u8 = 2;
/// The bits that say which further parts of an encoded log follow.
const HAS_TRANSACTIONS: u8 = 1;
/// Only a [`Control::Delete`] sets this one, so it does not occur below feature level 2.
const HAS_DELETION: u8 = 2;

impl Log {
    /// The initial log of a partition that is restored from a backup with these offsets.
    pub fn awaiting_restore(start_offset: i64, end_offset: i64) -> Log {
        Log {
            start_offset,
            awaits_restore: start_offset < end_offset,
            ..Log::without_records(end_offset, None, None)
        }
    }

    pub fn awaits_restore(&self) -> bool {
        self.awaits_restore
    }

    /// Whether it awaits its restore, and the entry for that is not even appended.
    pub fn lacks_restored_entry(&self) -> bool {
        let mut entries = self.uncommitted.iter();
        self.awaits_restore
            && !entries.any(|entry| matches!(entry.control, Some(Control::Restored(_))))
    }

    /// The log start offset, over the local disk and the bucket.
    pub fn start_offset(&self) -> i64 {
        self.start_offset
    }

    /// Every replica erases the records below this offset, because a client has deleted them. Retention does not move it.
    pub fn deleted_below(&self) -> i64 {
        self.deleted_below.min(self.start_offset)
    }

    /// Whether the first entry on this disk was written with records that a client has deleted since.
    pub fn begins_with_deleted_records(&self) -> bool {
        self.first_entry_offset() < self.deleted_below()
    }

    /// Whether a backup needs this log as of its cut. A later state may have a part of a later transaction. Or a client may
    /// have deleted records that are unread according to the backup's consumer offsets.
    pub fn needs_cut(&self) -> bool {
        !self.transactions.is_unused() || self.deleted_below > 0
    }

    /// The offset that the next record will get.
    pub fn end_offset(&self) -> i64 {
        self.end_offset
    }

    /// Consumers see the records below this offset.
    pub fn high_watermark(&self) -> i64 {
        self.high_watermark
    }

    /// The high watermark or, if that is lower, the first offset of the oldest transaction whose marker is not committed.
    pub fn last_stable_offset(&self) -> i64 {
        let oldest = self.transactions.oldest_unstable();
        let first_offset = oldest.map_or(i64::MAX, |(offset, _)| offset);
        first_offset.max(self.start_offset).min(self.high_watermark)
    }

    /// The index of the last entry before the oldest transaction whose marker is not committed.
    pub(crate) fn last_stable_index(&self) -> u64 {
        let oldest = self.transactions.oldest_unstable();
        oldest.map_or(u64::MAX, |(_, index)| index.saturating_sub(1))
    }

    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Counts the transaction markers with which the committed log ends. A consumer commits the offset after its last
    /// record, so it may never commit those.
    ///
    /// The count can be too low: it comes from the latest markers of a limited number of producers.
    pub fn count_trailing_markers(&self) -> u32 {
        const MAX_PRODUCERS: usize = 1024;

        let end = self.high_watermark();
        if end <= 0 || self.transactions.markers_end() != end {
            return 0;
        }

        // Bit n is set if there is a marker n offsets before the last one.
        let mut markers = 1_u128;
        for (_, producer) in self.producers().iter().take(MAX_PRODUCERS) {
            if let Some(marker) = producer.marker
                && (end - 128..end).contains(&marker.offset)
            {
                markers |= 1_u128 << (end - 1 - marker.offset);
            }
        }
        markers.trailing_ones()
    }

    /// Returns the first offset of the aborted transactions with which the committed log ends, if it does. Records of other
    /// producers may lie between theirs.
    pub fn find_aborted_tail(&self) -> Option<i64> {
        let aborted = self.transactions.aborted();
        if aborted.is_empty() {
            return None;
        }
        match self.count_trailing_markers() {
            0 => None,
            markers => aborted.find_run_start(self.high_watermark() - i64::from(markers)),
        }
    }

    /// Returns the entry that the leader should propose once all members are clean below `tombstones_below`, if any.
    pub fn plan_settled(&self, tombstones_below: i64) -> Option<Control> {
        // The last stable offset would be wrong here. It is never below the log start offset, so it can lie beyond the
        // start of an open transaction whose first records are deleted.
        let oldest = self.transactions.oldest_unstable();
        let stable = oldest.map_or(self.high_watermark, |(offset, _)| offset);
        let below = tombstones_below.min(stable).min(self.high_watermark);
        let is_due =
            self.transactions.has_unsettled_markers() && below > self.transactions.settled_below();
        if is_due {
            Some(Control::Settled { below })
        } else {
            None
        }
    }

    /// The offset below which compaction may erase tombstones and markers. One limit serves both, so that a pass becomes
    /// due when it moves.
    pub fn erasable_below(&self, tombstones_below: i64) -> i64 {
        if self.transactions.has_unsettled_markers() {
            tombstones_below.min(self.transactions.settled_below())
        } else {
            tombstones_below
        }
    }

    /// Gives a restored log its aborted list, and abandons the transactions that are open at its end.
    pub fn restore_transactions(&mut self, scan: TransactionScan) {
        self.transactions = scan.finish(self.start_offset, self.end_offset);
    }

    pub(super) fn producers_as_of(&self) -> u64 {
        self.producers_as_of
    }

    pub(super) fn transactions_mut(&mut self) -> &mut Transactions {
        &mut self.transactions
    }

    /// Where leader epochs began, oldest first.
    pub fn epochs(&self) -> &[EpochStart] {
        &self.epochs
    }

    pub fn producers(&self) -> &Producers {
        &self.producers
    }

    /// Returns the state that replaces all records below its offset, if there is one.
    pub fn kept(&self) -> Option<&(i64, Bytes)> {
        self.kept.as_ref()
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the entries of the manifest that serve a read from `offset` up to the local start; none if the local log
    /// serves it.
    pub fn remote_entries(&self, offset: i64) -> &[Object] {
        let local_start = self.first_entry_offset();
        if offset >= local_start {
            return &[];
        }
        let entries = self.manifest.entries_from(offset);
        &entries[..entries.partition_point(|entry| entry.first_offset() < local_start)]
    }

    /// Whether this replica has to read its oldest records from the bucket.
    pub fn starts_in_bucket(&self) -> bool {
        !self.remote_entries(self.start_offset).is_empty()
    }

    /// The stable offsets that are not in the bucket.
    pub fn backlog(&self) -> Range<i64> {
        let start = self.start_offset.max(self.first_entry_offset);
        let start = start.max(self.manifest.end().offset);
        let end = self.last_stable_offset();
        start.min(end)..end
    }

    /// Decides where a batch goes. Nothing changes until it is [recorded](Log::record).
    pub fn place(&self, batch: &BatchHeader) -> Result<Appended, Rejected> {
        match self.producers.check_sequence(batch)? {
            Verdict::New => Ok(self.place_at_end()),
            Verdict::Duplicate(seen) => Ok(Appended::Duplicate(seen)),
        }
    }

    /// Returns the position for a batch that is not a duplicate.
    pub(super) fn place_at_end(&self) -> Appended {
        Appended::At {
            base_offset: self.end_offset,
        }
    }

    /// Records a batch as appended; `batch` carries its assigned offset.
    pub fn record(&mut self, batch: &BatchHeader) {
        assert_eq!(
            batch.base_offset, self.end_offset,
            "a log has no gap and no overlap"
        );

        let began_epoch = self.begin_epoch(batch.leader_epoch);
        let undo = self.producers.record(batch, &self.transactions);
        self.end_offset = batch.next_offset();
        self.recorded.push_back(Recorded {
            end_offset: self.end_offset,
            began_epoch,
            undo,
        });
    }

    /// The batches recorded up to `next_offset` are entry `index`.
    pub fn entry_appended(&mut self, index: u64, next_offset: i64) {
        let mut entry = Appending {
            index,
            epoch: self.epochs.last().map_or(0, |start| start.epoch),
            end_offset: next_offset,
            began_epoch: false,
            undo: Vec::new(),
            control: None,
        };

        while let Some(batch) = self
            .recorded
            .pop_front_if(|batch| batch.end_offset <= next_offset)
        {
            entry.began_epoch |= batch.began_epoch;
            entry.undo.extend(batch.undo);
        }

        self.push(entry);
    }

    /// Registers an entry that the Raft group accepted: one from a peer, or one that was recorded here before it was
    /// proposed. A conflicting entry replaces the existing one and all that follow.
    pub fn entry(&mut self, index: u64, epoch: i32, data: &[u8]) {
        let at = self
            .uncommitted
            .partition_point(|entry| entry.index < index);
        if let Some(known) = self.uncommitted.get(at) {
            if known.index == index && known.epoch == epoch {
                return;
            }
            self.truncate(index);
        }

        let began_epoch = self.begin_epoch(epoch);
        let mut undo = Vec::new();
        let control = if Control::is(data) {
            Some(Control::decode(data).expect("control entries are validated on receipt"))
        } else {
            None
        };

        // These commands take effect when they are appended, not when they are committed. Each replica learns of a
        // commit at a different point among the batches that follow, so their producer states would diverge.
        match control {
            _ if index <= self.producers_as_of => {}
            Some(Control::ExpireProducers(expiry)) => {
                undo.push(self.producers.expire(expiry, &self.transactions))
            }
            Some(Control::EvictProducers(ref eviction)) => {
                undo.push(self.producers.evict(eviction, &self.transactions))
            }
            Some(Control::ProducerOwner(ref owner)) => undo.push(self.producers.set_owner(owner)),
            Some(Control::Open(open)) => self.transactions.begin(index, open),
            Some(Control::Restored(ref records)) if self.lacks_restored_entry() => {
                self.transactions = records.transactions.clone();
            }
            _ => {}
        }

        if let Some(control) = &control {
            // Compaction may have erased the batches that led up to its offset.
            self.end_offset = self.end_offset.max(control.offset());
        }

        let batches = if control.is_some() { &[] } else { data };
        for batch in batch::each(batches) {
            let (header, bytes) = batch.expect("the leader checked what it proposed");
            // Compaction leaves gaps: the records that were in them are no longer replicated.
            assert!(
                header.base_offset >= self.end_offset,
                "a log has no overlap"
            );
            if index > self.producers_as_of {
                undo.extend(self.record_producer(index, &header, bytes));
            }
            self.end_offset = header.next_offset();
        }

        self.push(Appending {
            index,
            epoch,
            end_offset: self.end_offset,
            began_epoch,
            undo,
            control,
        });
    }

    /// Discards the entries from `index` on and rolls back all their effects.
    pub fn truncate(&mut self, index: u64) {
        assert!(
            self.recorded.is_empty(),
            "a leader does not replace its own entries"
        );

        while let Some(entry) = self.uncommitted.pop_back_if(|entry| entry.index >= index) {
            for undo in entry.undo.into_iter().rev() {
                self.producers.undo(undo);
            }
            if entry.began_epoch {
                self.epochs.pop();
            }
        }

        self.transactions.truncate(index);
        if self.lacks_restored_entry() {
            self.transactions = Transactions::default();
        }

        let last = self.uncommitted.back();
        self.end_offset = last.map_or(self.high_watermark, |entry| entry.end_offset);
    }

    /// The end offset and the newest epoch (-1 if there is none) that truncating at `index` would leave.
    pub(super) fn end_before(&self, index: u64) -> (i64, i32) {
        let at = self
            .uncommitted
            .partition_point(|entry| entry.index < index);
        let last = at.checked_sub(1).map(|at| &self.uncommitted[at]);
        let replaced = self.uncommitted.range(at..);
        let replaced_epochs = replaced.filter(|entry| entry.began_epoch).count();
        let epoch = self.epochs.iter().rev().nth(replaced_epochs);
        (
            last.map_or(self.high_watermark, |entry| entry.end_offset),
            epoch.map_or(-1, |start| start.epoch),
        )
    }

    /// Whether an uncommitted entry after `index` has records.
    pub(crate) fn has_records_after(&self, index: u64) -> bool {
        let (end_offset, _) = self.end_before(index + 1);
        end_offset < self.end_offset
    }

    /// Whether an uncommitted entry will change or trim the manifest.
    pub(crate) fn has_uncommitted_manifest_change(&self) -> bool {
        self.uncommitted.iter().any(|entry| {
            matches!(
                entry.control,
                Some(Control::Manifest { .. } | Control::Trim { .. } | Control::Delete { .. })
            )
        })
    }

    /// Returns whether an entry conflicts with, and so replaces, an existing one.
    pub fn replaces(&self, index: u64, epoch: i32) -> bool {
        let at = self
            .uncommitted
            .partition_point(|entry| entry.index < index);
        let known = self.uncommitted.get(at);
        known.is_some_and(|known| known.index != index || known.epoch != epoch)
    }

    /// An injected fault: replaced entries leave their producer state behind.
    pub(super) fn keep_producers(&mut self, index: u64) {
        for entry in &mut self.uncommitted {
            if entry.index >= index {
                entry.undo.clear();
            }
        }
    }

    /// Prepares the log for a forced recovery, after which the lost leader's entries beyond `last_index` never arrive.
    ///
    /// A replica that was still catching up after a snapshot has state from those entries. That state is dropped, so
    /// that a resent batch does not count as a duplicate of a lost one. The end offset is raised, so that new records
    /// do not get offsets that are already trimmed or replaced.
    pub(super) fn end_history(&mut self, last_index: u64) {
        if self.producers_as_of > last_index {
            self.producers_as_of = last_index;
            self.forget_producers();
        }

        self.manifest_as_of = self.manifest_as_of.min(last_index);
        let uploaded = self.manifest.end();
        if uploaded.index > last_index {
            // The local log has a gap before the manifest's end, so the bucket serves everything below it.
            self.manifest.end_at_index(last_index);
            self.first_entry_offset = self.first_entry_offset.max(uploaded.offset);
            self.end_offset = self.end_offset.max(uploaded.offset);
        }

        let kept_offset = self.kept.as_ref().map_or(0, |(offset, _)| *offset);
        self.end_offset = self.end_offset.max(self.start_offset).max(kept_offset);
        self.transactions.abandon(self.end_offset);
    }

    pub(super) fn forget_producers(&mut self) {
        self.keep_producers(0);
        for batch in &mut self.recorded {
            batch.undo = None;
        }
        self.producers = Producers::default();
    }

    /// An injected fault: the newest entry takes one more offset than it has records.
    pub(super) fn lose_an_offset(&mut self) {
        self.end_offset += 1;
        if let Some(newest) = self.uncommitted.back_mut() {
            newest.end_offset = self.end_offset;
        }
    }

    /// A leader begins its term here, even if it never appends a record.
    pub fn note_epoch(&mut self, epoch: i32) {
        self.begin_epoch(epoch);
    }

    /// The highest offset of the [`Control::Delete`] entries that committing `index` would apply.
    pub(super) fn deletion_through(&self, index: u64) -> Option<i64> {
        self.uncommitted
            .iter()
            .take_while(|entry| entry.index <= index)
            .filter_map(|entry| match entry.control {
                Some(Control::Delete { offset }) => Some(offset),
                _ => None,
            })
            .max()
    }

    /// Moves the high watermark to the end of the last entry at or below `index`; returns whether it moved.
    pub fn committed(&mut self, index: u64) -> bool {
        let before = self.high_watermark;
        while let Some(entry) = self.uncommitted.pop_front_if(|entry| entry.index <= index) {
            self.high_watermark = entry.end_offset;
            self.transactions.commit(entry.index);
            if let Some(control) = entry.control {
                self.apply_control(entry.index, control);
            }
        }

        assert!(
            self.high_watermark >= before,
            "the high watermark never falls"
        );
        self.high_watermark > before
    }

    pub(super) fn release_buffers(&mut self) {
        shrink_if_sparse(&mut self.uncommitted);
        shrink_if_sparse(&mut self.recorded);
    }

    /// Checks the log against the commit index of its Raft group.
    ///
    /// The log start offset may exceed the high watermark: a snapshot brings the leader's start offset, and the entries
    /// that lead up to it arrive later.
    pub(super) fn debug_assert_consistent(&self, committed: u64) {
        debug_assert!(
            self.high_watermark <= self.end_offset,
            "the high watermark is not beyond the log end offset"
        );
        debug_assert!(
            self.uncommitted
                .front()
                .is_none_or(|entry| entry.index > committed),
            "the high watermark covers every committed entry"
        );
        debug_assert!(
            self.recorded.is_empty(),
            "every recorded batch has become an entry"
        );
    }

    /// Advances the log start offset to `offset`; readers see the effect immediately.
    pub fn trim(&mut self, offset: i64) {
        assert!(
            offset <= self.high_watermark,
            "only committed records are trimmed"
        );

        if offset > self.start_offset {
            self.start_offset = offset;
            self.transactions.trim(offset);
        }

        let kept_from = self
            .epochs
            .partition_point(|start| start.offset <= self.start_offset);
        // The epoch that the first kept record belongs to stays, now beginning at the start of the log.
        self.epochs.drain(..kept_from.saturating_sub(1));
        if let Some(first) = self.epochs.first_mut() {
            first.offset = first.offset.max(self.start_offset);
        }
    }

    /// Drops the local entries that end before `offset`. Their records are deleted unless the bucket has them.
    pub fn trim_entries(&mut self, offset: i64) {
        self.backfilled = None;
        self.first_entry_offset = self.first_entry_offset.max(offset);
        // An upload that is not committed yet counts too. During recovery, the trim is replayed before the replica
        // knows that the upload which allowed it is committed.
        let pending = self.uncommitted.iter().filter_map(Appending::uploaded_end);
        let uploaded_end = pending.fold(self.manifest.end().offset, i64::max);
        if uploaded_end == 0 || offset > uploaded_end {
            self.trim(offset);
        }
    }

    /// The local start: where the first entry on this replica's disk begins.
    pub fn first_entry_offset(&self) -> i64 {
        self.backfilled
            .map_or(self.first_entry_offset, |start| start.offset)
    }

    /// The same with the index of that entry. `trim` is the trim point of the replica's Raft group.
    pub fn local_start(&self, trim: Trim) -> LocalStart {
        self.backfilled.unwrap_or(LocalStart {
            index: trim.index + 1,
            offset: self.first_entry_offset,
        })
    }

    pub(super) fn set_backfilled(&mut self, start: LocalStart) {
        self.backfilled = Some(start);
    }

    /// The largest epoch at or below `epoch`, and where it ends: OffsetForLeaderEpoch.
    pub fn epoch_end(&self, epoch: i32) -> Option<(i32, i64)> {
        let newest = self.epochs.last()?;
        if epoch == newest.epoch {
            return Some((epoch, self.high_watermark));
        }

        let after = self.epochs.partition_point(|start| start.epoch <= epoch);
        match (after.checked_sub(1), self.epochs.get(after)) {
            // Beyond the newest epoch nothing is known.
            (_, None) => None,
            // The epoch is older than all retained ones: all its records are deleted.
            (None, Some(_)) => Some((epoch, self.start_offset)),
            (Some(at), Some(next)) => Some((self.epochs[at].epoch, next.offset)),
        }
    }

    /// The epoch that the record at `offset` was appended in.
    pub fn epoch_at(&self, offset: i64) -> Option<i32> {
        let after = self.epochs.partition_point(|start| start.offset <= offset);
        Some(self.epochs[after.checked_sub(1)?].epoch)
    }

    /// Encodes the state as of commit index `as_of`, for a replica that cannot get the entries before the trim point.
    pub fn snapshot(&self, as_of: u64) -> Bytes {
        self.snapshot_from(self.first_entry_offset, as_of)
    }

    /// Like [`Log::snapshot`], for a replica whose first entry will begin at `first_entry_offset`.
    pub(super) fn snapshot_from(&self, first_entry_offset: i64, as_of: u64) -> Bytes {
        // A replica that is catching up already has the producers and transactions of a later entry.
        let producers_as_of = as_of.max(self.producers_as_of);
        let mut transactions = self.transactions.copy_as_of(producers_as_of);
        if self.awaits_restore {
            transactions = Transactions::default();
        }

        let mut producers = self.producers.clone();
        let uncommitted = self.uncommitted.iter().rev();
        for entry in uncommitted.filter(|entry| entry.index > producers_as_of) {
            for undo in entry.undo.iter().rev() {
                producers.undo(undo.clone());
            }
        }

        let mut out = Writer::new();
        out.u8(SNAPSHOT_VERSION);
        out.i64(self.start_offset)
            .i64(first_entry_offset)
            .u64(producers_as_of);

        // The receiver derives the later epochs from the entries that follow the snapshot.
        let earlier = self
            .epochs
            .partition_point(|start| start.offset < first_entry_offset);
        encode_epochs(&self.epochs[..earlier], &mut out);
        encode_kept(self.kept.as_ref(), &mut out);
        producers.encode(&mut out);
        self.encode_optional_parts(as_of.max(self.manifest_as_of), &transactions, &mut out);
        out.finish()
    }

    /// The log of a replica that just installed what [`Log::snapshot`] wrote.
    pub fn installed(snapshot: &[u8]) -> Result<Log, WireError> {
        let mut input = Reader::new(snapshot);
        let version = input.u8()?;
        if version != SNAPSHOT_VERSION {
            return Err(input.unknown("log snapshot version", version.into()));
        }

        let start_offset = input.i64()?;
        let first_entry_offset = input.i64()?;
        let mut log = Log {
            start_offset,
            first_entry_offset,
            end_offset: first_entry_offset,
            high_watermark: first_entry_offset,
            producers_as_of: input.u64()?,
            epochs: decode_epochs(&mut input)?,
            kept: decode_kept(&mut input)?,
            producers: Producers::decode(&mut input)?,
            ..Log::default()
        };

        log.decode_optional_parts(&mut input)?;

        input.end()?;
        Ok(log)
    }

    /// Returns the log of a partition that lost all its records: it continues at `end_offset`. Producer state is
    /// dropped too, or a resent batch would be treated as a duplicate of one in the log.
    pub fn without_records(end_offset: i64, last_epoch: Option<i32>, kept: Option<Bytes>) -> Log {
        let epoch = last_epoch.map(|epoch| EpochStart { epoch, offset: 0 });
        Log {
            start_offset: end_offset,
            first_entry_offset: end_offset,
            end_offset,
            high_watermark: end_offset,
            epochs: epoch.into_iter().collect(),
            kept: kept.map(|state| (end_offset, state)),
            ..Log::default()
        }
    }

    /// Returns the log of a restored partition, which continues at the manifest's end without producer state.
    pub(crate) fn from_manifest(
        manifest: Manifest,
        start_offset: i64,
        first_entry_offset: i64,
        epochs: Vec<EpochStart>,
        kept: Option<Bytes>,
    ) -> Log {
        let end = manifest.end();
        let mut log = Log {
            start_offset: 0,
            first_entry_offset,
            epochs,
            manifest,
            manifest_as_of: end.index,
            ..Log::without_records(end.offset, None, kept)
        };
        log.trim(start_offset);
        log
    }

    pub fn encode(&self, out: &mut Writer) {
        for chunk in self.encode_shared(out) {
            out.raw(&chunk);
        }
    }

    /// Writes the encoding up to the producers, which end it, and returns those by reference.
    pub(super) fn encode_shared(&self, out: &mut Writer) -> Vec<Bytes> {
        out.u8(STATE_VERSION);
        out.i64(self.start_offset)
            .i64(self.first_entry_offset)
            .i64(self.end_offset)
            .i64(self.high_watermark);
        encode_epochs(&self.epochs, out);
        out.count(self.uncommitted.len());
        for entry in &self.uncommitted {
            entry.encode(out);
        }
        out.u64(self.producers_as_of);
        encode_kept(self.kept.as_ref(), out);
        self.encode_optional_parts(self.manifest_as_of, &self.transactions, out);
        self.producers.encode_shared(out)
    }

    pub fn decode(input: &mut Reader<'_>) -> Result<Log, WireError> {
        let version = input.u8()?;
        if version != STATE_VERSION {
            return Err(input.unknown("log state version", version.into()));
        }

        let mut log = Log {
            start_offset: input.i64()?,
            first_entry_offset: input.i64()?,
            end_offset: input.i64()?,
            high_watermark: input.i64()?,
            epochs: decode_epochs(input)?,
            uncommitted: (0..input.count(26)?)
                .map(|_| Appending::decode(input))
                .collect::<Result<_, _>>()?,
            producers_as_of: input.u64()?,
            kept: decode_kept(input)?,
            ..Log::default()
        };

        log.decode_optional_parts(input)?;
        log.producers = Producers::decode(input)?;
        Ok(log)
    }

    /// Encodes the manifest, the transactions and the deleted offset. Most partitions have none, which takes two bytes.
    fn encode_optional_parts(
        &self,
        manifest_as_of: u64,
        transactions: &Transactions,
        out: &mut Writer,
    ) {
        let has_manifest = !self.manifest.is_unused();
        if has_manifest {
            self.manifest.encode(out.u8(1).u64(manifest_as_of));
        } else if self.awaits_restore {
            out.u8(AWAITS_RESTORE);
        } else {
            out.u8(0);
        }

        let has_transactions = !transactions.is_unused();
        let has_deletion = self.deleted_below > 0;
        let mut parts = 0;
        if has_transactions {
            parts |= HAS_TRANSACTIONS;
        }
        if has_deletion {
            parts |= HAS_DELETION;
        }

        out.u8(parts);
        if has_transactions {
            transactions.encode(out);
        }
        if has_deletion {
            out.i64(self.deleted_below);
        }
    }

    fn decode_optional_parts(&mut self, input: &mut Reader<'_>) -> Result<(), WireError> {
        match input.u8()? {
            0 => {}
            AWAITS_RESTORE => self.awaits_restore = true,
            _ => {
                self.manifest_as_of = input.u64()?;
                self.manifest = Manifest::decode(input)?;
            }
        }

        let parts = input.u8()?;
        if parts & HAS_TRANSACTIONS != 0 {
            self.transactions = Transactions::decode(input)?;
        }
        if parts & HAS_DELETION != 0 {
            self.deleted_below = input.i64()?.max(0);
        }
        Ok(())
    }

    /// Applies a batch or a marker to the state of its producer.
    fn record_producer(&mut self, index: u64, header: &BatchHeader, bytes: &[u8]) -> Option<Undo> {
        let Some(marker) = Marker::read(header, bytes) else {
            return self.producers.record(header, &self.transactions);
        };

        let marker = LastMarker {
            serial: self.transactions.end(index, header, marker)?,
            offset: header.base_offset,
            timestamp_ms: header.max_timestamp,
            coordinator_epoch: marker.coordinator_epoch,
        };

        Some(
            self.producers
                .record_marker(header, marker, &self.transactions),
        )
    }

    /// Applies a committed control entry. After a snapshot some are replayed that are older than the snapshot's state.
    fn apply_control(&mut self, index: u64, control: Control) {
        let offset = control.offset();
        if index > self.manifest_as_of {
            match &control {
                Control::Manifest { change, .. } => _ = self.manifest.apply(offset, change),
                Control::Restored(records) => self.apply_restored(records),
                _ => self.manifest.trim(offset),
            }
        }

        if matches!(control, Control::Delete { .. }) {
            self.deleted_below = self.deleted_below.max(offset);
        }
        if let Control::Settled { below } = control {
            self.transactions.settle(below);
        }
        if let Control::Keep { offset, state } = control
            && self.kept.as_ref().is_none_or(|(kept, _)| *kept <= offset)
        {
            self.kept = Some((offset, state));
        }

        self.trim(offset);
    }

    fn apply_restored(&mut self, records: &RestoredRecords) {
        if !self.awaits_restore || records.manifest.end().offset > self.high_watermark {
            return;
        }

        self.awaits_restore = false;
        self.manifest = records.manifest.clone();

        let first_own = self.epochs.first().map_or(0, |start| start.epoch);
        let mut epochs = records.epochs.clone();
        epochs.retain(|start| start.epoch < first_own);
        epochs.append(&mut self.epochs);
        self.epochs = epochs;
    }

    fn push(&mut self, entry: Appending) {
        let newest = self.uncommitted.back();
        let follows = |newest: &Appending| {
            entry.index > newest.index && entry.end_offset >= newest.end_offset
        };
        assert!(newest.is_none_or(follows), "entries are appended in order");
        self.uncommitted.push_back(entry);
    }

    /// Returns whether a new epoch began.
    fn begin_epoch(&mut self, epoch: i32) -> bool {
        let newest = self.epochs.last().map_or(-1, |start| start.epoch);
        assert!(epoch >= newest, "epochs never fall along a log");
        if epoch > newest {
            self.epochs.push(EpochStart {
                epoch,
                offset: self.end_offset,
            });
        }
        epoch > newest
    }
}

impl Appending {
    /// Where the manifest will end once this entry is committed, if it is an upload.
    fn uploaded_end(&self) -> Option<i64> {
        match &self.control {
            Some(Control::Manifest { change, .. }) => match &**change {
                Change::Uploaded(object) => Some(object.next_offset),
                _ => None,
            },
            _ => None,
        }
    }

    fn encode(&self, out: &mut Writer) {
        out.u64(self.index)
            .i32(self.epoch)
            .i64(self.end_offset)
            .u8(self.began_epoch.into());
        out.count(self.undo.len());
        for undo in &self.undo {
            undo.encode(out);
        }
        match &self.control {
            Some(control) => out.u8(1).blob(&control.encode()),
            None => out.u8(0),
        };
    }

    fn decode(input: &mut Reader<'_>) -> Result<Appending, WireError> {
        Ok(Appending {
            index: input.u64()?,
            epoch: input.i32()?,
            end_offset: input.i64()?,
            began_epoch: input.u8()? != 0,
            undo: (0..input.count(13)?)
                .map(|_| Undo::decode(input))
                .collect::<Result<_, _>>()?,
            control: match input.u8()? {
                0 => None,
                _ => Some(Control::decode(input.blob()?)?),
            },
        })
    }
}

fn encode_kept(kept: Option<&(i64, Bytes)>, out: &mut Writer) {
    match kept {
        Some((offset, state)) => out.u8(1).i64(*offset).blob(state),
        None => out.u8(0),
    };
}

fn decode_kept(input: &mut Reader<'_>) -> Result<Option<(i64, Bytes)>, WireError> {
    Ok(match input.u8()? {
        0 => None,
        _ => Some((input.i64()?, Bytes::copy_from_slice(input.blob()?))),
    })
}

pub(super) fn encode_epochs(epochs: &[EpochStart], out: &mut Writer) {
    out.count(epochs.len());
    for start in epochs {
        out.i32(start.epoch).i64(start.offset);
    }
}

pub(super) fn decode_epochs(input: &mut Reader<'_>) -> Result<Vec<EpochStart>, WireError> {
    (0..input.count(12)?)
        .map(|_| {
            Ok(EpochStart {
                epoch: input.i32()?,
                offset: input.i64()?,
            })
        })
        .collect()
}
