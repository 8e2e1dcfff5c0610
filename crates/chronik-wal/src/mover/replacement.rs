//! Replaces adjacent cold files of a group, or the damaged entries that follow them in the WAL, by new files: the one
//! primitive for compaction and repair. Entries keep their index, term and offsets.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::cold::{Gap, Item};
use crate::error::{Damage, ReadError, ReplaceError};
use crate::maintenance::failed;
use crate::mover::held::HeldFile;
use crate::mover::output::{Output, sync_root};
use crate::mover::prepend::Prepend;
use crate::mover::store::{ColdStore, Request};
use crate::options::Stage;
use crate::read::index::From;
use crate::read::reader::StoredEntry;
use crate::record::{GroupUid, MovePolicy, Row, Trim};
use crate::stats::Counters;

/// What remains of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rewritten {
    Unchanged,
    /// Nothing is left: it becomes part of a gap.
    Erased,
    /// These bytes remain, and their newest record has the timestamp `max_ts`.
    Replaced {
        bytes: Bytes,
        max_ts: i64,
    },
}

/// The right to replace a part of a group's log. While it exists, those files do not grow.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) group: GroupUid,
    pub(crate) install_lsn: u64,
    pub(crate) policy: MovePolicy,
    /// The entry before the first one that is replaced; its term is not used.
    pub(crate) after: Trim,
    pub(crate) files: Vec<HeldFile>,
    /// Instead of files: the group's oldest entries in the WAL.
    pub(crate) damage: Option<Damage>,
    /// Set if the new files begin before the log.
    pub(crate) prepend: Option<Prepend>,
    /// Whether no cold file follows, so that the mover can append to the new last one.
    pub(crate) is_last: bool,
    /// The last index that is replaced. The manifest has a weak reference, so dropping the lease ends it.
    pub(crate) last_index: Arc<u64>,
}

/// A cursor over the old entries that writes new files. Dropping it deletes them and changes nothing.
#[derive(Debug)]
pub struct Replacement {
    store: ColdStore,
    lease: Lease,
    /// `None` after a write has failed.
    output: Option<Output>,
    next_index: u64,
    next_offset: u64,
}

impl Replacement {
    pub(crate) fn new(store: ColdStore, lease: Lease) -> Self {
        Self {
            output: Some(Output::new(
                &store.context,
                &Arc::default(),
                lease.group,
                lease.policy,
                None,
            )),
            next_index: lease.after.index + 1,
            next_offset: lease.after.offset,
            store,
            lease,
        }
    }

    /// The next entry to be written.
    pub fn next_index(&self) -> u64 {
        self.next_index
    }

    pub(crate) fn install_lsn(&self) -> u64 {
        self.lease.install_lsn
    }

    /// The last entry that is replaced.
    pub fn last_index(&self) -> u64 {
        *self.lease.last_index
    }

    /// Copies entries through `index`, or to the end, and passes each that is not erased to `filter`. After
    /// [`ReplaceError::Damaged`] the next entry is the first damaged one, and the caller may supply or erase the range.
    pub fn copy_through(
        &mut self,
        index: u64,
        filter: &mut dyn FnMut(&Row, &[u8]) -> Rewritten,
    ) -> Result<(), ReplaceError> {
        let index = index.min(self.last_index());
        while self.next_index <= index {
            if let Some(damage) = &self.lease.damage {
                return Err(self.remaining(damage.clone()));
            }

            let files = &self.lease.files;
            let first_index = self.next_index;
            let held =
                files[files.partition_point(|held| held.file.last_index < first_index)].clone();
            let mut copied = Ok(());
            let visited = held.reader().visit(From::Index(first_index), &mut |item| {
                copied = self.copy_item(item, index, filter);
                if copied.is_ok() && self.next_index <= index {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            });

            copied?;
            match visited.map_err(|error| held.read_error(error)) {
                Ok(_) if self.next_index > first_index => {}
                Ok(_) => return Err(ReplaceError::Invalid("a file lacks its last entries")),
                Err(ReadError::Damaged(damage)) => return Err(self.remaining(damage)),
                Err(ReadError::Io { path, source }) => {
                    return Err(failed("read", &path, source).into());
                }
            }
        }

        Ok(())
    }

    /// The part of a damaged range that has not been written yet.
    fn remaining(&self, damage: Damage) -> ReplaceError {
        ReplaceError::Damaged(Damage {
            index: self.next_index,
            first_offset: damage.first_offset.max(self.next_offset),
            ..damage
        })
    }

    fn copy_item(
        &mut self,
        item: Item,
        through_index: u64,
        filter: &mut dyn FnMut(&Row, &[u8]) -> Rewritten,
    ) -> Result<(), ReplaceError> {
        match item {
            Item::Entry(StoredEntry { row, bytes }) => match filter(&row, &bytes) {
                Rewritten::Unchanged => self.put(&row, &bytes),
                Rewritten::Erased => self.put(&row.erased(), &[]),
                Rewritten::Replaced { bytes, max_ts } => self.put(&Row { max_ts, ..row }, &bytes),
            },
            Item::Gap(gap) => self.put_gap(gap.through(through_index)),
        }
    }

    /// Writes the next entry from the caller instead of the old one. An erased row becomes part of a gap.
    pub fn put(&mut self, row: &Row, stored: &[u8]) -> Result<(), ReplaceError> {
        let offsets = (row.base_offset, row.record_count);
        let mut output = self.advance(row.index, row.index, offsets)?;
        output.push(row, stored)?;
        self.output = Some(output);
        Ok(())
    }

    /// Writes the entries through `index` as a gap of one term, after which offsets continue at `next_offset`.
    pub fn erase_through(
        &mut self,
        index: u64,
        term: u64,
        next_offset: u64,
    ) -> Result<(), ReplaceError> {
        if !(self.next_index..=self.last_index()).contains(&index) {
            return Err(ReplaceError::Invalid("the entries are out of order"));
        }

        let offsets = next_offset.saturating_sub(self.next_offset);
        let record_count = u32::try_from(offsets).unwrap_or(u32::MAX);
        self.put_gap(Gap {
            first_index: self.next_index,
            entries: index + 1 - self.next_index,
            term,
            base_offset: next_offset.max(self.next_offset) - u64::from(record_count),
            record_count,
        })
    }

    pub(super) fn put_gap(&mut self, gap: Gap) -> Result<(), ReplaceError> {
        let last_index = gap.first_index + gap.entries - 1;
        let offsets = (gap.base_offset, gap.record_count);
        let mut output = self.advance(gap.first_index, last_index, offsets)?;
        output.push_gap(gap)?;
        self.output = Some(output);
        Ok(())
    }

    /// Moves past these entries. The caller puts the output back once it has written them.
    fn advance(
        &mut self,
        first_index: u64,
        last_index: u64,
        (base_offset, record_count): (u64, u32),
    ) -> Result<Output, ReplaceError> {
        if self.store.context.counters.is_closing() {
            return Err(ReplaceError::Stopped);
        }
        let is_next = first_index == self.next_index && last_index <= self.last_index();
        let next_offset = match base_offset.checked_add(record_count.into()) {
            Some(next_offset) if is_next => next_offset,
            _ => return Err(ReplaceError::Invalid("the entries are out of order")),
        };

        self.next_index = last_index + 1;
        self.next_offset = next_offset;
        self.take_output()
    }

    fn take_output(&mut self) -> Result<Output, ReplaceError> {
        let output = self.output.take();
        output.ok_or(ReplaceError::Invalid("an earlier write has failed"))
    }

    /// Copies the rest unchanged, syncs the new files and makes them part of the log, together with the group's new
    /// clean offset. [`crate::WalEvent::Replaced`] follows once a checkpoint has recorded that.
    pub fn commit(mut self, clean_offset: Option<u64>) -> Result<(), ReplaceError> {
        self.copy_through(u64::MAX, &mut |_, _| Rewritten::Unchanged)?;
        let written = self.take_output()?.finish(!self.lease.is_last)?;
        let context = &self.store.context;
        context.on_stage.reach(Stage::ReplacementWritten);
        sync_root(context)?;
        written.sync()?;
        context.on_stage.reach(Stage::ReplacementSynced);
        Counters::add(&context.counters.replaced_bytes, written.bytes());

        self.store.call(|reply| Request::Replace {
            lease: Box::new(self.lease),
            files: written.files,
            clean_offset,
            reply,
        })?
    }
}
