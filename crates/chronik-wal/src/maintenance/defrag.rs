//! Copies the live entries of sparse segments into one sorted segment, so that the sources can be reused. A sorted
//! segment has records ordered by group and index, and an index file, but no frames: it is never replayed, and its
//! records keep their original lsn.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use crate::error::{ReadError, WalError};
use crate::format::frame::{RECORD_HEADER_BYTES, RecordHeader, write_record};
use crate::format::index_file::{Directory, RowRange, SealedRows};
use crate::format::segment::{Layout, Segment, SegmentHeader};
use crate::io::{
    AlignedBuffer, blocks_up, create_reserved, open_write, random_salt, replace_file,
    sync_directory,
};
use crate::limits::BLOCK_BYTES;
use crate::maintenance::jobs::Jobs;
use crate::maintenance::rewrite::{Rewrite, Rewritten};
use crate::maintenance::{Report, failed, remove_if_exists};
use crate::read::open_files::OpenFiles;
use crate::record::{GroupUid, Row};
use crate::write::manifest::Span;

/// Which live entries to copy, by group and index.
#[derive(Debug)]
pub(crate) struct DefragJob {
    pub(crate) layout: Layout,
    pub(crate) node_uuid: [u8; 16],
    pub(crate) target: u32,
    pub(crate) capacity: u64,
    pub(crate) last_lsn: u64,
    pub(crate) sources: Vec<Arc<Segment>>,
    pub(crate) live: Vec<(GroupUid, Span)>,
    pub(crate) files: Arc<OpenFiles>,
    pub(crate) maintenance: Jobs,
    /// Transformation applied to each entry; without it, all are copied unchanged.
    pub(crate) rewrite: Option<Arc<dyn Rewrite>>,
}

/// Why a copy failed.
#[derive(Debug)]
pub(crate) enum CopyError {
    Source(GroupUid, ReadError),
    Target(WalError),
}

/// A sorted segment that is being written.
#[derive(Debug)]
pub(crate) struct Defrag {
    job: DefragJob,
    salt: u32,
    path: PathBuf,
    file: File,
    /// Directories of the sources read so far, by segment number.
    directories: BTreeMap<u32, Directory>,
    buffer: AlignedBuffer,
    /// Bytes of `buffer` in use, and where they go in the file.
    filled: usize,
    position: u64,
    /// The live span that is copied, and the next index in it.
    span: usize,
    index: u64,
    first_row: usize,
    sealed: SealedRows,
    copied: u64,
}

impl Defrag {
    pub(crate) fn start(job: DefragJob, direct: bool) -> Result<Self, CopyError> {
        let path = job.layout.segment(job.target).with_extension("part");
        let opened = create_reserved(&path, job.capacity).and_then(|()| open_write(&path, direct));
        let opened = opened.and_then(|file| Ok((file, random_salt()?)));
        let (file, salt) = opened.map_err(|error| {
            // A full file system may have kept part of the file.
            let _ = remove_if_exists(&path);
            CopyError::Target(failed("create", &path, error))
        })?;
        let mut buffer = AlignedBuffer::new(2 << 20);
        SegmentHeader {
            node_uuid: job.node_uuid,
            number: job.target,
            salt,
            first_lsn: 0,
            segment_bytes: job.capacity,
        }
        .write(buffer.bytes_mut());
        let index = job.live.first().map_or(0, |(_, span)| span.first_index);
        Ok(Self {
            job,
            salt,
            path,
            file,
            directories: BTreeMap::new(),
            buffer,
            filled: BLOCK_BYTES,
            position: 0,
            span: 0,
            index,
            first_row: 0,
            sealed: SealedRows::default(),
            copied: 0,
        })
    }

    /// Copies about `bytes`; returns the number of bytes copied, 0 at the end.
    pub(crate) fn step(&mut self, bytes: usize) -> Result<u64, CopyError> {
        let before = self.copied;
        while self.copied - before < bytes as u64 && self.span < self.job.live.len() {
            self.copy_entry()?;
        }
        Ok(self.copied - before)
    }

    fn copy_entry(&mut self) -> Result<(), CopyError> {
        let (group, span) = self.job.live[self.span];
        let unreadable = |error| CopyError::Source(group, error);
        let (range, source) = self.range_of(group, &span).map_err(unreadable)?;
        let row_number = u64::from(range.first_row) + (self.index - range.first_index);
        let rows = source.read_rows(row_number, self.index, 1);
        let row = rows.and_then(|mut rows| rows.next().expect("one row was read"));
        let mut row = row.map_err(unreadable)?;
        if row.is_erased() {
            self.sealed.rows.push(row);
            self.next_entry(group, &span, &range);
            return Ok(());
        }
        let (mut header, record) = read_entry(&source, group, &row).map_err(unreadable)?;
        let stored = &record[RECORD_HEADER_BYTES..];
        row.segment = u64::from(self.job.target);
        self.copied += u64::from(row.len) + RECORD_HEADER_BYTES as u64;
        let rewrite = self.job.rewrite.as_ref();
        let rewritten = rewrite.map_or(Rewritten::Unchanged, |rewrite| {
            rewrite.rewrite(&row, stored)
        });
        match rewritten {
            Rewritten::Unchanged => self.write(&header, row, stored)?,
            Rewritten::Erased => self.sealed.rows.push(row.erased()),
            Rewritten::Replaced { bytes, max_ts } => {
                header.len = u32::try_from(bytes.len()).expect("a record is below 2 GiB");
                header.max_ts = max_ts;
                (row.len, row.max_ts) = (header.len, max_ts);
                self.write(&header, row, &bytes)?;
            }
        }
        self.next_entry(group, &span, &range);
        Ok(())
    }

    fn write(
        &mut self,
        header: &RecordHeader,
        mut row: Row,
        stored: &[u8],
    ) -> Result<(), CopyError> {
        self.reserve_buffer(crate::format::frame::record_bytes(stored.len()))?;
        row.position =
            u32::try_from(self.position + self.filled as u64).expect("a segment is below 2 GiB");
        let out = &mut self.buffer.bytes_mut()[self.filled..];
        self.filled += write_record(header, self.salt, &[], stored, out);
        self.sealed.rows.push(row);
        Ok(())
    }

    fn next_entry(&mut self, group: GroupUid, span: &Span, range: &RowRange) {
        if self.index < span.last_index {
            self.index += 1;
            return;
        }
        let is_rewritten = self.job.rewrite.is_some() || range.rewritten.is_some();
        let (source, last_lsn) = (range.source, range.last_lsn);
        self.sealed
            .close_range(group, source, last_lsn, self.first_row, is_rewritten);
        self.first_row = self.sealed.rows.len();
        self.span += 1;
        self.index = self
            .job
            .live
            .get(self.span)
            .map_or(0, |(_, span)| span.first_index);
    }

    fn range_of(
        &mut self,
        group: GroupUid,
        span: &Span,
    ) -> Result<(RowRange, Arc<Segment>), ReadError> {
        let mut sources = self.job.sources.iter();
        let source = sources.find(|source| source.short_number() == span.segment);
        let source = source.expect("live spans are of the sources");
        let directory = match self.directories.entry(span.segment) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unread) => unread.insert(source.read_directory(self.index)?),
        };
        let holds = |range: &&RowRange| {
            range.group == group
                && range.first_index <= span.first_index
                && range.last_index() >= span.last_index
        };
        let range = directory.ranges.iter().find(holds).ok_or_else(|| {
            let reason = "the index file does not list the entry";
            source.damage(source.rows_path(), self.index, 0, reason)
        })?;
        Ok((*range, Arc::clone(source)))
    }

    /// Makes room in the buffer for a record by writing out the full blocks.
    fn reserve_buffer(&mut self, bytes: usize) -> Result<(), CopyError> {
        if self.filled + bytes <= self.buffer.len() {
            return Ok(());
        }
        let whole = self.filled / BLOCK_BYTES * BLOCK_BYTES;
        self.write_blocks(whole)?;
        self.buffer.bytes_mut().copy_within(whole..self.filled, 0);
        self.filled -= whole;
        self.buffer.grow(blocks_up(self.filled + bytes));
        Ok(())
    }

    fn write_blocks(&mut self, bytes: usize) -> Result<(), CopyError> {
        let written = self
            .file
            .write_all_at(&self.buffer.bytes()[..bytes], self.position)
            // Sync in steps, as with spare segments, so that the log's own fsyncs do not wait for the whole copy.
            .and_then(|()| self.file.sync_data());
        written.map_err(|error| CopyError::Target(failed("write", &self.path, error)))?;
        self.position += bytes as u64;
        Ok(())
    }

    /// Makes the copy durable and renames it to its final name.
    pub(crate) fn finish(mut self) -> Result<Report, CopyError> {
        let persisted = self.persist();
        if persisted.is_err() {
            self.abandon();
        }
        persisted
    }

    /// The index file is renamed into place first.
    fn persist(&mut self) -> Result<Report, CopyError> {
        let bytes = blocks_up(self.filled);
        self.buffer.bytes_mut()[self.filled..bytes].fill(0);
        self.write_blocks(bytes)?;
        let final_path = self.job.layout.segment(self.job.target);
        let segment = Segment::new(
            self.job.target,
            self.salt,
            final_path,
            Arc::clone(&self.job.files),
            self.job.maintenance.clone(),
        );
        segment.set_written(u64::MAX);
        let rows = self
            .sealed
            .encode(self.job.target, self.salt, 0, self.job.last_lsn);
        let persisted = self
            .file
            .set_len(self.position)
            .and_then(|()| self.file.sync_all())
            .and_then(|()| replace_file(&segment.rows_path(), &rows))
            .and_then(|()| std::fs::rename(&self.path, segment.path()))
            .and_then(|()| sync_directory(&self.job.layout.sorted));
        persisted.map_err(|error| {
            // On a full disk it would keep the space that the next attempt needs.
            let _ = remove_if_exists(&self.path);
            CopyError::Target(failed("finish", &self.path, error))
        })?;
        Ok(Report::Moved {
            target: Arc::new(segment),
            sources: self
                .job
                .sources
                .iter()
                .map(|source| source.short_number())
                .collect(),
            last_lsn: self.job.last_lsn,
            bytes: self.position,
            is_rewrite: self.job.rewrite.is_some(),
            ranges: std::mem::take(&mut self.sealed.ranges).into(),
        })
    }

    /// Deletes the partial copy to free its space.
    pub(crate) fn abandon(self) {
        // The next start removes it too.
        let _ = remove_if_exists(&self.path);
    }
}

/// Reads a record with its header and verifies it, so that damage never gets a new checksum.
fn read_entry(
    source: &Segment,
    group: GroupUid,
    row: &Row,
) -> Result<(RecordHeader, Vec<u8>), ReadError> {
    let position = u64::from(row.position);
    let mut record = vec![0; RECORD_HEADER_BYTES + row.len as usize];
    source
        .file()
        .and_then(|file| file.read_exact_at(&mut record, position))
        .map_err(|error| source.read_error(source.path().to_owned(), row.index, position, error))?;
    let header = source.verify_entry(group, row, &record)?;
    Ok((header, record))
}
