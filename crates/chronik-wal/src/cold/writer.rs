//! Appends one round of entries to a new or an open cold file.
//!
//! A round may write thousands of files, so a writer holds no descriptor between two calls. It writes whole sectors past
//! the page cache where the file system allows that: the write itself then reports a disk error, and no mass of dirty
//! pages delays the fsyncs of the WAL.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::cold::block::{BlockBuilder, BlockInfo, Gap};
use crate::cold::block_index::encode_footer;
use crate::cold::descriptor::ColdFile;
use crate::cold::error::ColdError;
use crate::cold::store::ColdDirectory;
use crate::io::{blocks_up, create, open_write, random_salt, sync_directory};
use crate::limits::{BLOCK_BYTES, COLD_BLOCK_BYTES, COLD_FILE_BLOCKS};
use crate::record::{GroupUid, Row};

/// The only writer of its file. After an error it must be dropped; the file is then valid as of its last descriptor.
#[derive(Debug)]
pub(crate) struct ColdWriter {
    store: Arc<ColdDirectory>,
    group: GroupUid,
    /// The file before this round, unless it is new.
    resumed: Option<ColdFile>,
    /// The file with all that was pushed. Its `len` is what has been written.
    file: ColdFile,
    /// The bytes after those; less than a sector between two calls.
    unwritten: Vec<u8>,
    /// The complete blocks of this round.
    blocks: Vec<BlockInfo>,
    current: Option<BlockBuilder>,
    has_opened: bool,
}

impl ColdWriter {
    /// Begins a file. Its first write replaces any file of the same name.
    pub(crate) fn create(
        store: &Arc<ColdDirectory>,
        group: GroupUid,
        first_index: u64,
        generation: u64,
    ) -> io::Result<Self> {
        let file = ColdFile::empty(first_index, generation, random_salt()?);
        Ok(Self {
            resumed: None,
            ..Self::resume(store, group, file)
        })
    }

    /// Replaces the random salt of a file that has no entries yet.
    #[cfg(test)]
    pub(crate) fn set_salt(&mut self, salt: u32) {
        self.file.salt = salt;
    }

    /// Continues an open file. The first write discards what an unfinished round left beyond `file.len`.
    pub(crate) fn resume(store: &Arc<ColdDirectory>, group: GroupUid, file: ColdFile) -> Self {
        assert!(!file.is_closed, "a closed file does not grow");
        Self {
            store: Arc::clone(store),
            group,
            resumed: Some(file),
            file,
            unwritten: Vec::new(),
            blocks: Vec::new(),
            current: None,
            has_opened: false,
        }
    }

    /// The file as of the last push. It cannot be read before [`Self::finish`].
    pub(crate) fn file(&self) -> ColdFile {
        self.file
    }

    /// Whether the file should be closed.
    pub(crate) fn is_full(&self) -> bool {
        self.file.blocks >= COLD_FILE_BLOCKS
    }

    /// The memory that holds entries which are not written yet.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.unwritten.capacity() + self.current.as_ref().map_or(0, BlockBuilder::heap_bytes)
    }

    /// Appends the next entry. An erased one becomes part of a gap.
    pub(crate) fn push(&mut self, row: &Row, bytes: &[u8]) -> io::Result<()> {
        if row.is_erased() {
            return self.push_gap(Gap::of(row));
        }

        self.advance(row.index, row, bytes.len())?
            .push_entry(row, bytes);
        self.file.bytes += bytes.len() as u64;
        self.file.max_ts = self.file.max_ts.max(row.max_ts);
        if self.file.first_ts < 0 && row.max_ts >= 0 {
            self.file.first_ts = row.max_ts;
        }

        Ok(())
    }

    /// Appends the next entries, which are erased.
    pub(crate) fn push_gap(&mut self, gap: Gap) -> io::Result<()> {
        assert!(gap.entries > 0, "a gap has entries");
        self.advance(gap.first_index, &gap.last_row(), 0)?
            .push_gap(gap);
        Ok(())
    }

    /// Extends the descriptor by the entries from `first_index` to `last`, and returns a block with space for them.
    fn advance(
        &mut self,
        first_index: u64,
        last: &Row,
        stored_len: usize,
    ) -> io::Result<&mut BlockBuilder> {
        let next_index = self.file.last_index.wrapping_add(1);
        assert_eq!(first_index, next_index, "a file has consecutive entries");
        if self
            .current
            .as_ref()
            .is_some_and(|block| block.len_with(stored_len) > COLD_BLOCK_BYTES)
        {
            self.flush()?;
        }

        if first_index == self.file.first_index {
            self.file.first_offset = last.base_offset;
        }
        self.file.last_index = last.index;
        self.file.last_term = last.term;
        self.file.next_offset = last.next_offset();

        let position = self.file.len + self.unwritten.len() as u64;
        Ok(self.current.get_or_insert_with(|| {
            self.file.blocks = self.file.blocks.saturating_add(1);
            BlockBuilder::new(position, first_index, last.base_offset)
        }))
    }

    /// Ends the current block and writes all whole sectors, without an fsync.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.end_block();
        if self.unwritten.len() >= BLOCK_BYTES {
            self.write_sectors()?;
        }
        Ok(())
    }

    /// Ends the round, with a footer if `close`. The caller syncs the file, and the directories of a new one.
    pub(crate) fn finish(mut self, close: bool) -> io::Result<ColdFile> {
        assert!(self.file.blocks > 0, "a file has entries");
        self.end_block();
        let footer = if close { self.footer()? } else { Vec::new() };
        let len = blocks_up(self.unwritten.len() + footer.len());
        self.unwritten.resize(len - footer.len(), 0);
        self.unwritten.extend(footer);
        self.file.is_closed = close;
        self.write_sectors()?;
        Ok(self.file)
    }

    /// Returns no bytes if a block of an earlier round is missing: readers then keep searching for the headers.
    fn footer(&self) -> io::Result<Vec<u8>> {
        let mut blocks = Vec::new();
        if let Some(resumed) = self.resumed {
            match self.store.reader(self.group, resumed).index() {
                Ok(index) => blocks.extend_from_slice(index.blocks(&resumed)),
                Err(ColdError::Damaged(_)) => return Ok(Vec::new()),
                Err(ColdError::Io { source, .. }) => return Err(source),
            }
        }

        blocks.extend_from_slice(&self.blocks);
        Ok(if blocks.iter().any(BlockInfo::is_missing) {
            Vec::new()
        } else {
            encode_footer(&blocks, &[], self.file.salt)
        })
    }

    fn end_block(&mut self) {
        if let Some(block) = self.current.take() {
            let info = block.finish(self.group, self.file.salt, None, &mut self.unwritten);
            self.blocks.push(info);
        }
    }

    fn write_sectors(&mut self) -> io::Result<()> {
        let file = self.open()?;
        let len = self.unwritten.len() - self.unwritten.len() % BLOCK_BYTES;
        // Direct I/O needs aligned memory.
        let mut memory: Vec<u8> = Vec::with_capacity(len + BLOCK_BYTES);
        let start = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        memory.resize(start, 0);
        memory.extend_from_slice(&self.unwritten[..len]);
        file.write_all_at(&memory[start..], self.file.len)?;
        self.file.len += len as u64;
        self.unwritten = self.unwritten[len..].to_vec();
        Ok(())
    }

    fn open(&mut self) -> io::Result<File> {
        let path = self.store.path(self.group, &self.file);
        if self.has_opened {
            return open_write(&path, self.store.direct);
        }

        // An open file that was lost is created too: its old entries stay damaged, but new ones can still be stored.
        if self.resumed.is_none() || !path.try_exists()? {
            let create = || {
                fs::create_dir_all(self.store.directory(self.group))?;
                create(&path)
            };
            // Another thread may remove the group's last file, and with it the directory, between those two steps.
            match create() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => create()?,
                created => created?,
            };
            if self.resumed.is_some() {
                sync_directory(&self.store.directory(self.group))?;
            }
        }

        let file = open_write(&path, self.store.direct)?;
        file.set_len(self.file.len)?;
        self.has_opened = true;
        Ok(file)
    }
}
