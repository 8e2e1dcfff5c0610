//! The manifest: the replicated list of a partition's objects in the bucket, and of those that are to be deleted.
//!
//! The leader first stores an object in the bucket and then proposes a [`Change`] as a control entry. Every replica
//! applies the change when it commits, so all replicas have the same manifest at the same log index.
//!
//! An *entry* of the manifest is an [`Object`]. It describes either one object with records, or a *page*: an object that
//! lists up to thousands of older objects, which keeps the manifest of a long log small.
//!
//! An object that leaves the manifest is not deleted at once, because running fetches may still
//! read it. It joins the queue of [`PendingDeletion`]s. The leader later deletes the front of that queue from the bucket,
//! and records that with [`Change::Forgotten`]. The decisions are made in `tier`.

mod change;
mod object;

#[cfg(test)]
mod tests;

use std::ops::Range;

use chronik_fault::{injected, without_faults};
use serde::{Deserialize, Serialize};

use crate::raft::MAX_POSITION;
use crate::wire::{Reader, WireError, Writer};

pub use change::Change;
pub use object::{DamagedPage, Object, ObjectName};
pub(crate) use object::{checksum, is_valid_list, total_bytes};

/// What a partition has in the bucket. It depends on the committed control entries alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    entries: Vec<Object>,
    end: Position,
    /// Oldest first.
    pending_deletion: Vec<PendingDeletion>,
    /// The number of objects that have left the front of `pending_deletion` since the partition was created.
    forgotten: u64,
    is_tiered: bool,
}

/// A point of the log: a Raft entry, and the offset after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub index: u64,
    pub term: u64,
    pub offset: i64,
}

/// An object that the manifest no longer names. Readers may still need it for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingDeletion {
    /// Only its name, length, checksum and clean offset are kept.
    pub object: Object,
    /// The object is a page, and the objects that it lists are to be deleted too.
    pub with_contents: bool,
}

/// The capacity of the deletion queue. An object that finds it full becomes an orphan, which a later sweep finds.
pub(crate) const MAX_PENDING_DELETIONS: usize = 16_384;

/// A restored manifest may name any number of objects outside pages, so this is far above what a running cluster writes.
const MAX_ENCODED_BYTES: usize = 1 << 30;

impl Manifest {
    pub(crate) fn restored(entries: Vec<Object>, end: Position) -> Manifest {
        Manifest {
            entries,
            end,
            ..Manifest::default()
        }
    }

    /// Whether the partition has never had an object.
    pub fn is_unused(&self) -> bool {
        self.end == Position::default() && self.total_deletions() == 0
    }

    /// The objects and pages, in log order. Only a restore leaves gaps between them.
    pub fn entries(&self) -> &[Object] {
        &self.entries
    }

    /// The entries that end after `offset`.
    pub fn entries_from(&self, offset: i64) -> &[Object] {
        &self.entries[self.count_entries_below(offset)..]
    }

    /// Returns the entry with this name, or the page that covers its offsets and is therefore assumed to list it.
    pub fn find_entry(&self, name: ObjectName) -> Option<&Object> {
        let entry = self.entries_from(name.first_offset).first()?;
        let may_list =
            entry.is_page() && !name.is_page && entry.first_offset() <= name.first_offset;
        if entry.name == name || may_list {
            Some(entry)
        } else {
            None
        }
    }

    /// Whether local retention may have left records only in the bucket. Switching tiering off deletes those once, and
    /// clears this. A replica that lacks records after that, because it is new or restored, causes no deletion.
    pub fn is_tiered(&self) -> bool {
        self.is_tiered
    }

    /// Where the next upload continues. Up to here the bucket has every record from the log start offset on.
    pub fn end(&self) -> Position {
        self.end
    }

    pub fn bytes(&self) -> u64 {
        total_bytes(&self.entries)
    }

    /// The number of objects with records, including those that pages list.
    pub fn objects(&self) -> u64 {
        let counts = self.entries.iter().map(|entry| u64::from(entry.objects));
        counts.sum()
    }

    pub fn pending_deletion(&self) -> &[PendingDeletion] {
        &self.pending_deletion
    }

    /// The offset up to which the bucket's copy of a compacted log is clean.
    ///
    /// A tombstone may be removed only when no copy of the log holds a record that it supersedes, and the bucket is one
    /// such copy. Objects that are pending deletion count too, because a replica may still be reading them.
    pub fn clean_offset(&self) -> i64 {
        self.pending_deletion
            .iter()
            .map(|pending| pending.object.clean_offset)
            .fold(self.clean_offset_of_entries(), i64::min)
    }

    /// The result is at most the manifest's end, because a later tombstone must reach the bucket before it is removed.
    pub(crate) fn clean_offset_of_entries(&self) -> i64 {
        match self.entries.iter().map(|entry| entry.clean_offset).min() {
            Some(lowest) => lowest.min(self.end.offset),
            None => i64::MAX,
        }
    }

    pub(crate) fn forgotten(&self) -> u64 {
        self.forgotten
    }

    /// The number of objects that have ever entered the deletion queue.
    pub(crate) fn total_deletions(&self) -> u64 {
        self.forgotten + self.pending_deletion.len() as u64
    }

    /// Whether a change would have an effect if it were committed now.
    pub(crate) fn accepts(&self, start_offset: i64, change: &Change) -> bool {
        let mut trial = Manifest::restored(self.entries.clone(), self.end);
        // The injected bug is in applying a committed change, not in this trial.
        change.is_valid() && without_faults(|| trial.apply(start_offset, change))
    }

    /// Queues the entries for deletion that have no record from `offset` on.
    pub(crate) fn trim(&mut self, offset: i64) {
        let count = self.count_entries_below(offset);
        let expired: Vec<Object> = self.entries.drain(..count).collect();
        for entry in expired {
            self.queue_deletion(entry, entry.is_page());
        }
    }

    /// Applies a committed change, and returns whether it fitted the manifest.
    ///
    /// `start_offset` is the log start offset that the control entry carries. The replica's own must not be used: on a
    /// full disk it moves without a log entry, and the manifests of the replicas would then differ.
    pub(crate) fn apply(&mut self, start_offset: i64, change: &Change) -> bool {
        let fits = match change {
            Change::Uploaded(object) => {
                let accepts_gap = injected!(ManifestGapAccepted);
                self.append_object(start_offset, *object, accepts_gap)
            }
            Change::Replaced { old, new } => {
                let removed = self.replace_entries(start_offset, old, new);
                for object in &removed {
                    self.queue_deletion(*object, false);
                }
                !removed.is_empty()
            }
            Change::Paged { old, new } => {
                // The objects with records are still in use, inside or outside the new page.
                let removed = self.replace_entries(start_offset, old, new);
                for page in removed.iter().filter(|entry| entry.is_page()) {
                    self.queue_deletion_by_name(page.name);
                }
                !removed.is_empty()
            }
            Change::Orphaned(names) => {
                for name in names {
                    self.queue_deletion_by_name(*name);
                }
                true
            }
            Change::Tiered(is_tiered) => {
                self.is_tiered = *is_tiered;
                true
            }
            Change::Forgotten { below } => {
                self.forget_deletions(*below);
                true
            }
        };

        self.trim(start_offset);
        fits
    }

    /// Makes the next upload begin after the Raft entry `index`, although the objects reach further.
    pub(crate) fn end_at_index(&mut self, index: u64) {
        self.end.index = index;
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.value(self);
    }

    pub(crate) fn decode(input: &mut Reader<'_>) -> Result<Manifest, WireError> {
        let manifest: Manifest = input.value(MAX_ENCODED_BYTES)?;
        if !is_valid_list(&manifest.entries) {
            return Err(input.unknown("list of objects", manifest.entries.len() as u64));
        }

        let end = manifest.end;
        let entries_end = manifest.entries.last().map_or(0, |last| last.next_offset);
        let may_overflow = manifest.forgotten > MAX_POSITION
            || end.index > MAX_POSITION
            || end.offset.unsigned_abs() > MAX_POSITION;
        if entries_end > end.offset || may_overflow {
            return Err(input.unknown("end of a manifest", end.index));
        }

        Ok(manifest)
    }

    fn count_entries_below(&self, offset: i64) -> usize {
        self.entries
            .partition_point(|entry| entry.next_offset <= offset)
    }

    /// Appends an object if it continues the manifest, and returns whether it did.
    fn append_object(&mut self, start_offset: i64, object: Object, accepts_gap: bool) -> bool {
        // If retention has passed the manifest's end, the object may skip the deleted records.
        let latest_start = if accepts_gap {
            i64::MAX
        } else {
            self.end.offset.max(start_offset)
        };
        let continues = (self.end.offset..=latest_start).contains(&object.first_offset())
            && object.first_index > self.end.index;
        if !continues {
            return false;
        }

        self.entries.push(object);
        self.end = Position {
            index: object.last_index,
            term: object.last_term,
            offset: object.next_offset,
        };
        true
    }

    /// Puts `new` in the place of `old`, and returns the removed entries: none if the change does not fit.
    fn replace_entries(
        &mut self,
        start_offset: i64,
        old: &[ObjectName],
        new: &[Object],
    ) -> Vec<Object> {
        match self.find_replaced_range(start_offset, old, new) {
            Some(range) => self.entries.splice(range, new.iter().copied()).collect(),
            None => Vec::new(),
        }
    }

    /// Returns where `old` is, if those entries are still neighbors and `new` covers the same offsets.
    fn find_replaced_range(
        &self,
        start_offset: i64,
        old: &[ObjectName],
        new: &[Object],
    ) -> Option<Range<usize>> {
        let first = old.first()?;
        let position = self.entries.iter().position(|entry| entry.name == *first)?;
        let range = position..position + old.len();
        let replaced = self.entries.get(range.clone())?;

        // Records below the log start offset are deleted, and need not be written again.
        let allowed_starts = first.first_offset..=first.first_offset.max(start_offset);
        let fits = replaced.iter().map(|entry| &entry.name).eq(old)
            && allowed_starts.contains(&new.first()?.first_offset())
            && new.last()?.next_offset == replaced.last()?.next_offset;
        if fits { Some(range) } else { None }
    }

    /// Queues an object whose records, if it has any, no restore will read. It holds back no tombstone.
    fn queue_deletion_by_name(&mut self, name: ObjectName) {
        let object = Object {
            name,
            clean_offset: i64::MAX,
            ..Object::default()
        };
        self.queue_deletion(object, false);
    }

    fn queue_deletion(&mut self, object: Object, with_contents: bool) {
        debug_assert!(
            object.is_page() || !with_contents,
            "only a page has contents"
        );
        if self.pending_deletion.len() >= MAX_PENDING_DELETIONS {
            return;
        }

        let object = Object {
            name: object.name,
            len: object.len,
            checksum: object.checksum,
            clean_offset: object.clean_offset,
            ..Object::default()
        };
        self.pending_deletion.push(PendingDeletion {
            object,
            with_contents,
        });
    }

    fn forget_deletions(&mut self, below: u64) {
        let below = below.clamp(self.forgotten, self.total_deletions());
        let count = (below - self.forgotten) as usize;
        self.pending_deletion.drain(..count);
        self.pending_deletion.shrink_to_fit();
        self.forgotten = below;
    }
}
