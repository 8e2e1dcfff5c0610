//! Appends one round of entries to a new or an open cold file.
//!
//! A round may write thousands of files, so a writer holds no descriptor between two calls. It writes whole sectors past
//! the page cache where the file system allows that: the write itself then reports a disk error, and no mass of dirty
//! pages delays the fsyncs of the WAL.
//!
//! A block is built in the buffer that it is written from. Each file has at most one write in flight.

use std::fs::{self, File};
use std::io;
use std::sync::Arc;

use crate::cold::block::{BlockBuilder, BlockInfo, CODEC_NONE, Gap, HEADER_BYTES};
use crate::cold::block_index::encode_footer;
use crate::cold::descriptor::ColdFile;
use crate::cold::error::ColdError;
use crate::cold::store::ColdDirectory;
use crate::cold::write_pool::{PendingWrite, WriteBuffer, WritePool};
use crate::io::{blocks_up, create, open_write, random_salt, sync_directory, usize_of};
use crate::limits::{BLOCK_BYTES, COLD_BLOCK_BYTES, COLD_FILE_BYTES, COLD_FILE_MAX_BLOCKS};
use crate::record::{GroupUid, Row};

/// The only writer of its file. After an error it must be dropped; the file is then valid as of its last descriptor.
#[derive(Debug)]
pub(crate) struct ColdWriter {
    store: Arc<ColdDirectory>,
    group: GroupUid,
    /// The file before this round, unless it is new.
    resumed: Option<ColdFile>,
    /// The file with all that was pushed. Its `len` is what has been submitted.
    file: ColdFile,
    /// The bytes after those: less than a sector of complete blocks, and then the current block.
    unwritten: WriteBuffer,
    pool: Arc<WritePool>,
    pending: Option<PendingWrite>,
    /// The complete blocks of this round.
    blocks: Vec<BlockInfo>,
    current: Option<BlockBuilder>,
    has_opened: bool,
}

impl ColdWriter {
    /// Begins a file. Its first write replaces any file of the same name.
    pub(crate) fn create(
        store: &Arc<ColdDirectory>,
        pool: &Arc<WritePool>,
        group: GroupUid,
        first_index: u64,
        generation: u64,
    ) -> io::Result<Self> {
        let file = ColdFile::empty(first_index, generation, random_salt()?);
        Ok(Self {
            resumed: None,
            ..Self::resume(store, pool, group, file)
        })
    }

    /// Replaces the random salt of a file that has no entries yet.
    #[cfg(test)]
    pub(crate) fn set_salt(&mut self, salt: u32) {
        self.file.salt = salt;
    }

    /// Continues an open file. The first write discards what an unfinished round left beyond `file.len`.
    pub(crate) fn resume(
        store: &Arc<ColdDirectory>,
        pool: &Arc<WritePool>,
        group: GroupUid,
        file: ColdFile,
    ) -> Self {
        assert!(!file.is_closed, "a closed file does not grow");
        Self {
            store: Arc::clone(store),
            group,
            resumed: Some(file),
            file,
            unwritten: WriteBuffer::default(),
            pool: Arc::clone(pool),
            pending: None,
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
        self.end_position() >= COLD_FILE_BYTES || self.file.blocks >= COLD_FILE_MAX_BLOCKS
    }

    /// The memory that holds entries which are not written yet.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.unwritten.heap_bytes()
    }

    fn end_position(&self) -> u64 {
        self.file.len + self.unwritten.bytes().len() as u64
    }

    /// Appends the next entry. An erased one becomes part of a gap.
    pub(crate) fn push(&mut self, row: &Row, bytes: &[u8]) -> io::Result<()> {
        if row.is_erased() {
            return self.push_gap(Gap::of(row));
        }

        let mut block = self.advance(row.index, row, bytes.len())?;
        block.push_entry(self.unwritten.end(), row, bytes);
        self.current = Some(block);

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
        let mut block = self.advance(gap.first_index, &gap.last_row(), 0)?;
        block.push_gap(self.unwritten.end(), gap);
        self.current = Some(block);
        Ok(())
    }

    /// Extends the descriptor by the entries from `first_index` to `last`, and takes a block with space for them.
    fn advance(
        &mut self,
        first_index: u64,
        last: &Row,
        stored_len: usize,
    ) -> io::Result<BlockBuilder> {
        let next_index = self.file.last_index.wrapping_add(1);
        assert_eq!(first_index, next_index, "a file has consecutive entries");

        let mut room = BlockBuilder::len_with(0, stored_len);
        if let Some(block) = &self.current {
            let body_len = usize_of(self.end_position() - block.position()) - HEADER_BYTES;
            if BlockBuilder::len_with(body_len, stored_len) > COLD_BLOCK_BYTES {
                self.flush()?;
                // A group that has filled one block will probably fill the next, which then never has to grow.
                room = room.max(COLD_BLOCK_BYTES);
            }
        }
        // Very many groups may have a few bytes each. Those are not worth an aligned buffer until they are written.
        if self.unwritten.bytes().len() + room > BLOCK_BYTES {
            self.pool.reserve(&mut self.unwritten, room);
        }

        if first_index == self.file.first_index {
            self.file.first_offset = last.base_offset;
        }
        self.file.last_index = last.index;
        self.file.last_term = last.term;
        self.file.next_offset = last.next_offset();

        if let Some(block) = self.current.take() {
            return Ok(block);
        }

        let block = BlockBuilder::new(self.end_position(), first_index, last.base_offset);
        self.file.blocks = self.file.blocks.saturating_add(1);
        // The header has the checksum of the body, so it is filled in last.
        self.unwritten.end().extend_from_slice(&[0; HEADER_BYTES]);
        Ok(block)
    }

    /// Ends the current block and starts to write all whole sectors. A later call reports if that failed.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.end_block();
        if self.unwritten.bytes().len() >= BLOCK_BYTES {
            return self.write_sectors();
        }

        // The caller wants the memory back, and the buffer may be a large one.
        self.unwritten = WriteBuffer::unaligned(self.unwritten.bytes());
        Ok(())
    }

    /// Starts the last write of a file that stays open, so that those of many files overlap. Only [`Self::finish`] may
    /// follow.
    pub(crate) fn start_finish(&mut self) -> io::Result<()> {
        self.end_block();
        self.write_rest(&[])
    }

    /// Ends the round, with a footer if `close`, and waits for all writes. The caller syncs the file, and the
    /// directories of a new one.
    pub(crate) fn finish(mut self, close: bool) -> io::Result<ColdFile> {
        assert!(self.file.blocks > 0, "a file has entries");
        self.end_block();
        let footer = if close { self.footer()? } else { Vec::new() };
        self.file.is_closed = close;
        self.write_rest(&footer)?;
        self.wait_for_write()?;
        Ok(self.file)
    }

    /// Pads the unwritten bytes so that `footer` ends a sector, and starts to write them.
    fn write_rest(&mut self, footer: &[u8]) -> io::Result<()> {
        let len = blocks_up(self.unwritten.bytes().len() + footer.len());
        if len == 0 && self.has_opened {
            return Ok(());
        }

        self.unwritten.resize(len - footer.len());
        self.unwritten.end().extend_from_slice(footer);
        self.write_sectors()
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
        let Some(block) = self.current.take() else {
            return;
        };

        let info = block.finish(self.unwritten.end());
        let start = usize_of(info.position - self.file.len);
        let (header, body) = self.unwritten.bytes_mut()[start..].split_at_mut(HEADER_BYTES);
        let info = info.with_body(body);
        header.copy_from_slice(&info.header(self.group, self.file.salt, CODEC_NONE, body));
        self.blocks.push(info);
    }

    fn write_sectors(&mut self) -> io::Result<()> {
        self.wait_for_write()?;
        let file = self.open()?;

        let bytes = self.unwritten.bytes();
        let len = bytes.len() - bytes.len() % BLOCK_BYTES;
        let rest = WriteBuffer::unaligned(&bytes[len..]);
        let mut sectors = std::mem::replace(&mut self.unwritten, rest);
        sectors.resize(len);

        self.pending = Some(self.pool.submit(file, self.file.len, sectors));
        self.file.len += len as u64;
        Ok(())
    }

    fn wait_for_write(&mut self) -> io::Result<()> {
        self.pending.take().map_or(Ok(()), PendingWrite::wait)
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
