//! Begins a new log with the entries of objects. They go straight to cold files, and the log's first checkpoint lists
//! them, so that a start recovers these groups like any other.

use std::sync::mpsc::sync_channel;

use bytes::Bytes;

use super::{Recovered, Visitor, open};
use crate::cold::{Footer, Gap, Item};
use crate::error::ImportError;
use crate::event::WalEvent;
use crate::limits::IMPORT_CHECKPOINT_WAIT;
use crate::mover::output::{Output, sync_root};
use crate::mover::replacement::Rewritten;
use crate::options::Options;
use crate::read::index::From;
use crate::read::reader::StoredEntry;
use crate::record::{GroupUid, MovePolicy, Row, Trim};
use crate::write::manifest::GroupState;

const WRITE_FAILED: ImportError = ImportError::Invalid("an earlier write has failed");

/// A log that is being imported. Unless it is committed, its directory must be deleted.
#[derive(Debug)]
pub struct Import {
    recovered: Recovered,
}

/// The entries of one group of an [`Import`]. They count as committed.
#[derive(Debug)]
pub struct GroupImport {
    group: GroupUid,
    start: Trim,
    end: Trim,
    /// `None` after a write has failed.
    output: Option<Output>,
}

struct NoVisitor;

impl Visitor for NoVisitor {
    fn entry(&mut self, _: GroupUid, _: &Row, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

impl Import {
    /// Creates the log of `options.dir`.
    pub fn begin(options: Options) -> Result<Self, ImportError> {
        let recovered = open(options, &mut NoVisitor)?;
        if recovered.durable_lsn > 0 || !recovered.groups.is_empty() {
            return Err(ImportError::Invalid("the directory already has a log"));
        }
        Ok(Self { recovered })
    }

    /// Begins the log of a group after the entry `start`.
    pub fn group(&self, group: GroupUid, start: Trim, policy: MovePolicy) -> GroupImport {
        let context = &self.recovered.parts.context;
        GroupImport {
            group,
            start,
            end: start,
            output: Some(Output::new(context, group, policy, None)),
        }
    }

    /// Syncs the files of a group, and adds it with the blobs that a start returns in its [`super::RecoveredGroup`].
    pub fn add(
        &mut self,
        log: GroupImport,
        create: Bytes,
        hard_state: Bytes,
        state: Bytes,
    ) -> Result<(), ImportError> {
        let group = log.group;
        let parts = &mut self.recovered.parts;
        if parts.manifest.contains(group) {
            return Err(ImportError::Invalid("a Raft group is imported twice"));
        }

        let written = log.output.ok_or(WRITE_FAILED)?.finish(false)?;
        if !written.files.is_empty() {
            sync_root(&parts.context)?;
            written.sync()?;
        }

        let state = GroupState {
            create,
            hard_state: Some(hard_state),
            trim: log.start,
            last_index: log.end.index,
            last_term: log.end.term,
            next_offset: log.end.offset,
            state: Some(state),
            ..GroupState::default()
        };

        let files = written.files.iter().map(|held| (group, held.file));
        parts.known_cold.extend(files);
        parts.manifest.add_group(group, state);
        parts.manifest.set_files(group, written.files);
        Ok(())
    }

    /// Makes the log durable, and closes it.
    pub fn commit(self) -> Result<(), ImportError> {
        let (sender, outcome) = sync_channel(1);
        let (writer, ..) = self
            .recovered
            .start(move |event: WalEvent<()>| match event {
                WalEvent::Checkpointed { .. } => _ = sender.try_send(Ok(())),
                WalEvent::Failed(error) => _ = sender.try_send(Err(ImportError::Io(error))),
                _ => {}
            })?;

        let mut result = Err(ImportError::Invalid(
            "the checkpoint was not written; the disk may be full",
        ));
        if writer.checkpoint(Vec::new(), Vec::new()).is_ok()
            && let Ok(reported) = outcome.recv_timeout(IMPORT_CHECKPOINT_WAIT)
        {
            result = reported;
        }

        writer.close();
        result
    }
}

impl GroupImport {
    /// The last entry, or the start.
    pub fn end(&self) -> Trim {
        self.end
    }

    /// Adds the entries after [`Self::end`] of a whole object, and passes each that is not erased to `filter`. After
    /// damage, a call with another download continues where this one stopped.
    pub fn add_object(
        &mut self,
        footer: &Footer,
        object: &Bytes,
        filter: &mut dyn FnMut(&Row, &[u8]) -> Rewritten,
    ) -> Result<(), ImportError> {
        for number in footer.blocks_from(From::Index(self.end.index + 1)) {
            let block = footer.decode(number, object, 0)?;
            for item in block.items(|_| false) {
                match item.following(self.end)? {
                    Some(Item::Entry(StoredEntry { row, bytes })) => match filter(&row, &bytes) {
                        Rewritten::Unchanged => {
                            self.write(Item::Entry(StoredEntry { row, bytes }))?
                        }
                        Rewritten::Erased => self.put(&row.erased(), &[])?,
                        Rewritten::Replaced { bytes, max_ts } => {
                            self.put(&Row { max_ts, ..row }, &bytes)?
                        }
                    },
                    Some(gap) => self.write(gap)?,
                    None => {}
                }
            }
        }
        Ok(())
    }

    /// Adds the next entry from the caller. An erased row becomes part of a gap.
    pub fn put(&mut self, row: &Row, stored: &[u8]) -> Result<(), ImportError> {
        let row = *row;
        let bytes = Bytes::copy_from_slice(stored);
        let item = Item::Entry(StoredEntry { row, bytes }).following(self.end)?;
        self.write(item.ok_or(ImportError::Invalid("the entries are out of order"))?)
    }

    /// Adds a gap of one term and without offsets through `index`, unless the log has that entry already.
    pub fn erase_through(&mut self, index: u64, term: u64) -> Result<(), ImportError> {
        if index <= self.end.index {
            return Ok(());
        }
        self.write(Item::Gap(Gap {
            first_index: self.end.index + 1,
            entries: index - self.end.index,
            term,
            base_offset: self.end.offset,
            record_count: 0,
        }))
    }

    fn write(&mut self, item: Item) -> Result<(), ImportError> {
        // The output is put back only after a success, so that nothing is written after a failure.
        let mut output = self.output.take().ok_or(WRITE_FAILED)?;
        match &item {
            Item::Entry(entry) => output.push(&entry.row, &entry.bytes)?,
            Item::Gap(gap) => output.push_gap(*gap)?,
        }

        self.output = Some(output);
        self.end = item.end();
        Ok(())
    }
}
