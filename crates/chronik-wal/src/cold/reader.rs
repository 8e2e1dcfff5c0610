//! Blocking reads of one cold file: by index, offset or timestamp, and the verification of all its blocks.
//!
//! Whole blocks are read through the page cache with the kernel's read-ahead off, so a replay reads each sector once.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use chronik_fault::injected;

use crate::cold::block::{Block, BlockInfo, Gap, Item};
use crate::cold::block_index::BlockIndex;
use crate::cold::descriptor::ColdFile;
use crate::cold::error::{ColdError, DamagedRange};
use crate::cold::search::{Search, SearchTarget};
use crate::cold::source::{ByteSource, is_lack_of_resources};
use crate::cold::store::ColdDirectory;
use crate::io::{drop_cache, open_cached, start_reading};
use crate::limits::COLD_BLOCK_BYTES;
use crate::read::index::From;
use crate::read::plan::cost_of;
use crate::read::reader::StoredEntry;
use crate::record::GroupUid;

/// Reads one file as of one descriptor. It does not know where the log was trimmed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ColdReader<'a> {
    store: &'a ColdDirectory,
    group: GroupUid,
    file: ColdFile,
}

/// How far the verification of a file has come.
#[derive(Debug, Default)]
pub(crate) struct Verification {
    index: Option<BlockIndex>,
    is_footer_damaged: bool,
    verified_blocks: usize,
    found: Vec<DamagedRange>,
}

impl<'a> ColdReader<'a> {
    pub(super) fn new(store: &'a ColdDirectory, group: GroupUid, file: ColdFile) -> Self {
        Self { store, group, file }
    }

    /// Adds entries while they fit into `left_bytes`; the first of `entries` always fits. A read by offset skips erased
    /// entries, and a read by index gets a row for each. Returns `Continue` at the end of the file. After an error,
    /// `entries` has those before the damage.
    pub(crate) fn read(
        &self,
        from: From,
        left_bytes: &mut u64,
        entries: &mut Vec<StoredEntry>,
    ) -> Result<ControlFlow<()>, ColdError> {
        let known = entries.len();
        let wanted_bytes = *left_bytes;
        let mut add = |entry: StoredEntry| {
            let cost = cost_of(&entry.row);
            if cost > *left_bytes && !entries.is_empty() {
                return ControlFlow::Break(());
            }
            *left_bytes = left_bytes.saturating_sub(cost);
            entries.push(entry);
            ControlFlow::Continue(())
        };

        let flow = self.visit_items(from, wanted_bytes, &mut |item| match (item, from) {
            (Item::Entry(entry), _) => add(entry),
            (Item::Gap(_), From::Offset(_)) => ControlFlow::Continue(()),
            (Item::Gap(gap), From::Index(_)) => gap.rows().try_for_each(|row| {
                let bytes = Bytes::new();
                add(StoredEntry { row, bytes })
            }),
        });

        // A fetch of a few bytes from each of many partitions must not keep a block of each in memory.
        let added = &mut entries[known..];
        if added.iter().map(|entry| entry.bytes.len()).sum::<usize>() < COLD_BLOCK_BYTES / 2 {
            for entry in added {
                entry.bytes = Bytes::copy_from_slice(&entry.bytes);
            }
        }

        flow
    }

    /// Passes entries and whole gaps to `visit_item`. Returns `Continue` at the end of the file.
    pub(crate) fn visit(
        &self,
        from: From,
        visit_item: &mut dyn FnMut(Item) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ColdError> {
        self.visit_items(from, 0, visit_item)
    }

    fn visit_items(
        &self,
        from: From,
        wanted_bytes: u64,
        visit_item: &mut dyn FnMut(Item) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ColdError> {
        let ends_before = |last_index, next_offset| from.is_after(last_index, next_offset);
        if ends_before(self.file.last_index, self.file.next_offset) {
            return Ok(ControlFlow::Continue(()));
        }

        let index = self.index()?;
        let mut blocks = index.blocks(&self.file);
        blocks = &blocks
            [blocks.partition_point(|info| ends_before(info.last_index, info.next_offset))..];
        if injected!(BlockSkippedAtFileEnd) && matches!(from, From::Offset(_)) {
            blocks.split_off_last();
        }

        self.start_reading(blocks, wanted_bytes);
        for info in blocks {
            let key = (self.file.id(self.group), info.position);
            let cached = self.store.blocks.remove(&key);
            let block = cached.map_or_else(|| self.read_block(info), Ok)?;
            let flow = block
                .items(|row| ends_before(row.index, row.next_offset()))
                .try_for_each(|item| match (item, from) {
                    (Item::Gap(gap), From::Index(index)) if gap.first_index < index => {
                        visit_item(Item::Gap(Gap {
                            first_index: index,
                            entries: gap.entries - (index - gap.first_index),
                            ..gap
                        }))
                    }
                    (item, _) => visit_item(item),
                });

            if flow.is_break() {
                self.store.blocks.insert(key, block, info.len as usize);
                return Ok(flow);
            }
        }

        Ok(ControlFlow::Continue(()))
    }

    /// Asks the disk for all blocks of a read at once, so that the read does not wait for each in turn.
    fn start_reading(&self, blocks: &[BlockInfo], wanted_bytes: u64) {
        if let [first, second, ..] = blocks
            && second.position - first.position < wanted_bytes
            && let Ok(file) = self.store.open(self.group, &self.file)
        {
            let len = wanted_bytes.min(self.file.len - first.position);
            start_reading(&file, first.position, len);
        }
    }

    /// Returns the first entry that ends after `offset` and has a record at or after `ts`.
    pub(crate) fn first_at_or_after(
        &self,
        offset: u64,
        ts: i64,
    ) -> Result<Option<StoredEntry>, ColdError> {
        self.search(offset, SearchTarget::AtOrAfter(ts))
    }

    /// Returns the entry with the newest record of those that end after `offset`, the earliest of them if there are
    /// several.
    pub(crate) fn newest(&self, offset: u64) -> Result<Option<StoredEntry>, ColdError> {
        self.search(offset, SearchTarget::Newest)
    }

    fn search(&self, offset: u64, target: SearchTarget) -> Result<Option<StoredEntry>, ColdError> {
        let index = self.index()?;
        let blocks = index.blocks(&self.file);
        let mut search = Search::new(blocks, offset, target);
        while let Some(number) = search.next_block() {
            search.add_block(&self.read_block(&blocks[number])?);
        }
        Ok(search.finish())
    }

    /// Reads the whole file from the disk, not from any cache, and lists its damage in order. `pace` is called with the
    /// length of each block that was read, and may interrupt the verification: the result is then `None`, and a call with
    /// the same `progress` continues.
    pub(crate) fn verify(
        &self,
        progress: &mut Verification,
        pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Option<Vec<DamagedRange>>, ColdError> {
        // Not a cached descriptor, which would still read a file that was deleted.
        let verified = open_cached(&self.store.path(self.group, &self.file)).and_then(|file| {
            drop_cache(&file)?;
            let damage = self.verify_source(&file, progress, pace);
            // Leave the page cache to clients.
            drop_cache(&file).and(damage)
        });
        match verified.map_err(|error| self.file_error(error)) {
            Err(ColdError::Damaged(damage)) => Ok(Some(vec![damage])),
            verified => verified,
        }
    }

    pub(super) fn verify_source(
        &self,
        source: &dyn ByteSource,
        progress: &mut Verification,
        pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> io::Result<Option<Vec<DamagedRange>>> {
        let index = match &mut progress.index {
            Some(index) => index,
            unread => {
                let footer = BlockIndex::read_footer(source, &self.file)?;
                progress.is_footer_damaged = self.file.is_closed && footer.is_none();
                let mut index = footer.unwrap_or_default();
                index.extend(source, self.group, &self.file)?;
                unread.insert(index)
            }
        };

        let found = &mut progress.found;
        for info in &index.blocks(&self.file)[progress.verified_blocks..] {
            progress.verified_blocks += 1;
            let read = Block::read(source, self.group, &self.file, *info);
            match (
                read.map_err(|error| self.error(info, error)),
                found.last_mut(),
            ) {
                (Ok(_), _) => {}
                (Err(ColdError::Io { source, .. }), _) => return Err(source),
                (Err(ColdError::Damaged(next)), Some(last))
                    if last.indexes.end == next.indexes.start =>
                {
                    last.indexes.end = next.indexes.end;
                    last.offsets.end = next.offsets.end;
                }
                (Err(ColdError::Damaged(next)), _) => found.push(next),
            }

            if pace(info.len.into()).is_break() {
                return Ok(None);
            }
        }

        if progress.is_footer_damaged {
            let position = index.blocks(&self.file).last().map_or(0, BlockInfo::end);
            let index = self.file.last_index + 1;
            let offset = self.file.next_offset;
            found.push(DamagedRange {
                indexes: index..index,
                offsets: offset..offset,
                path: self.store.path(self.group, &self.file),
                position,
                reason: "the footer is damaged".to_owned(),
            });
        }

        Ok(Some(std::mem::take(found)))
    }

    /// Returns an index that covers the file, and caches it.
    pub(super) fn index(&self) -> Result<Arc<BlockIndex>, ColdError> {
        let id = self.file.id(self.group);
        let cached = match self.store.indexes.get(&id) {
            Some(index) if index.covers(&self.file) => return Ok(index),
            shorter => shorter,
        };
        let load = || {
            let source = self.store.open(self.group, &self.file)?;
            let footer = BlockIndex::read_footer(&*source, &self.file)?;
            let mut index = footer
                .or(cached.map(Arc::unwrap_or_clone))
                .unwrap_or_default();
            index.extend(&*source, self.group, &self.file)?;
            Ok(Arc::new(index))
        };
        let index = load().map_err(|error| self.file_error(error))?;
        let heap_bytes = index.heap_bytes();
        self.store
            .indexes
            .insert(id, Arc::clone(&index), heap_bytes);
        Ok(index)
    }

    fn read_block(&self, info: &BlockInfo) -> Result<Block, ColdError> {
        if info.is_missing() {
            // The error may have been temporary, so the next read searches for the headers again.
            self.store.indexes.remove(&self.file.id(self.group));
        }
        let source = self.store.open(self.group, &self.file);
        let source = source.map_err(|error| self.file_error(error))?;
        Block::read(&*source, self.group, &self.file, *info)
            .map_err(|error| self.error(info, error))
    }

    /// Classifies an error that affects all entries.
    fn file_error(&self, source: io::Error) -> ColdError {
        let whole = BlockInfo {
            position: 0,
            first_index: self.file.first_index,
            last_index: self.file.last_index,
            first_offset: self.file.first_offset,
            next_offset: self.file.next_offset,
            max_ts: self.file.max_ts,
            len: 0,
        };
        self.error(&whole, source)
    }

    /// Classifies an error: unless the process lacks resources, it is damage.
    fn error(&self, info: &BlockInfo, source: io::Error) -> ColdError {
        let path = self.store.path(self.group, &self.file);
        if is_lack_of_resources(&source) {
            return ColdError::Io { path, source };
        }

        // A missing block may reach into what the file has gained since this descriptor.
        ColdError::Damaged(DamagedRange {
            indexes: info.first_index..info.last_index.min(self.file.last_index) + 1,
            offsets: info.first_offset..info.next_offset.min(self.file.next_offset),
            path,
            position: info.position,
            reason: source.to_string(),
        })
    }
}
