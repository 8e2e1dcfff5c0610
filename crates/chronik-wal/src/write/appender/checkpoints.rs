//! What the WAL thread remembers of its checkpoints: when the next one is due, and what each releases.
//!
//! A start trusts only the checkpoint on disk. So a change to the cold files is *unrecorded* at first, and neither the
//! segments nor the files that it makes obsolete may go. The next checkpoint takes all unrecorded changes with it, and they
//! are released when the maintenance thread reports that this checkpoint is durable.

use std::collections::VecDeque;
use std::time::Instant;

use crate::limits::{CHECKPOINT_BYTES_PER_S, LOG_BYTES_PER_CHECKPOINT_BYTE};
use crate::maintenance::throttle_delay;
use crate::mover::held::HeldFile;
use crate::record::GroupUid;

/// Changes to cold files that wait for a checkpoint.
#[derive(Debug, Default)]
pub(super) struct ColdChanges {
    /// A round of the mover has added files.
    pub(super) has_round: bool,
    pub(super) replacements: Vec<AcceptedReplacement>,
    /// Files that have left the manifest. They stay on disk for as long as the checkpoint on disk lists them.
    pub(super) dropped_files: Vec<HeldFile>,
}

/// Cold files of one group were replaced, by compaction or by a repair.
#[derive(Debug)]
pub(super) struct AcceptedReplacement {
    pub(super) group: GroupUid,
    pub(super) install_lsn: u64,
    pub(super) clean_offset: u64,
}

/// A checkpoint that the maintenance thread has yet to write.
#[derive(Debug)]
struct InFlight {
    number: u64,
    changes: ColdChanges,
}

#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The last frame that the newest checkpoint of this process covers.
    lsn: u64,
    /// The length of that checkpoint.
    file_bytes: u64,
    taken_at: Option<Instant>,
    /// Bytes of the segments that were sealed since.
    sealed_bytes: u64,
    /// The owner has been told that a checkpoint is due.
    is_requested: bool,
    /// When to tell the owner so, for the sake of a replacement.
    request_at: Option<Instant>,
    unrecorded: ColdChanges,
    /// Oldest first.
    in_flight: VecDeque<InFlight>,
    next_number: u64,
}

impl Checkpoints {
    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    pub(super) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Whether a checkpoint is requested, or is being written.
    pub(super) fn is_pending(&self) -> bool {
        self.is_requested || !self.in_flight.is_empty()
    }

    pub(super) fn request_at(&self) -> Option<Instant> {
        self.request_at
    }

    /// Notes that a checkpoint is due, and returns whether the owner has yet to be told.
    pub(super) fn note_request(&mut self) -> bool {
        !std::mem::replace(&mut self.is_requested, true)
    }

    /// Returns whether the time of a scheduled request has come, and then forgets it.
    pub(super) fn take_due_request(&mut self) -> bool {
        super::take_expired(&mut self.request_at)
    }

    /// Counts a sealed segment, and returns whether a checkpoint is due. The larger a checkpoint is, the more log has to
    /// be written before the next, so that checkpoints add only a fixed share to the writes.
    pub(super) fn note_sealed_segment(&mut self, bytes: u64) -> bool {
        self.sealed_bytes += bytes;
        self.sealed_bytes >= self.file_bytes * LOG_BYTES_PER_CHECKPOINT_BYTE
    }

    pub(super) fn note_round(&mut self) {
        self.unrecorded.has_round = true;
    }

    /// Whether the segments of the last round have not been released yet.
    pub(super) fn has_unrecorded_round(&self) -> bool {
        let mut in_flight = self.in_flight.iter();
        self.unrecorded.has_round || in_flight.any(|checkpoint| checkpoint.changes.has_round)
    }

    /// Schedules a request instead of making one at once, so that many small replacements share a checkpoint.
    pub(super) fn note_replacement(&mut self, replacement: AcceptedReplacement) {
        self.unrecorded.replacements.push(replacement);

        let pause = throttle_delay(self.file_bytes, CHECKPOINT_BYTES_PER_S);
        self.request_at = Some(match self.taken_at {
            Some(taken_at) => taken_at + pause,
            None => Instant::now(),
        });
    }

    /// Notes a new checkpoint, which records all changes so far, and returns its number.
    pub(super) fn begin(&mut self, lsn: u64, file_bytes: u64, dropped_files: Vec<HeldFile>) -> u64 {
        debug_assert!(lsn >= self.lsn, "a checkpoint covers all earlier ones");

        let number = self.next_number;
        let mut changes = std::mem::take(&mut self.unrecorded);
        changes.dropped_files = dropped_files;
        self.in_flight.push_back(InFlight { number, changes });

        self.next_number += 1;
        self.lsn = lsn;
        self.file_bytes = file_bytes;
        self.taken_at = Some(Instant::now());
        self.sealed_bytes = 0;
        self.is_requested = false;
        self.request_at = None;
        number
    }

    /// Returns the changes that are durable now that the checkpoint `number` is. They include those of earlier
    /// checkpoints that a full disk kept from being written.
    pub(super) fn finish(&mut self, number: u64) -> Vec<ColdChanges> {
        debug_assert!(number < self.next_number, "the checkpoint was begun");

        let count = self
            .in_flight
            .partition_point(|checkpoint| checkpoint.number <= number);
        let finished = self.in_flight.drain(..count);
        finished.map(|checkpoint| checkpoint.changes).collect()
    }
}
