//! A segment file while it is in the log: its name, its header page, and the references that keep it readable.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use rustix::fs::{MemfdFlags, memfd_create};

use crate::error::{Damage, FileId, OpenError, ReadError};
use crate::format::frame::{
    FRAME_HEADER_BYTES, RecordHeader, read_record, record_bytes, u32_at, u64_at,
};
use crate::format::index_file::{Directory, IndexLayout, ROW_BYTES, decode_row};
use crate::io::{
    blocks_up, drop_cache, is_out_of_descriptors, open_cached, open_read, read_exact, replace_file,
    usize_of,
};
use crate::limits::BLOCK_BYTES;
use crate::maintenance::Job;
use crate::maintenance::jobs::Jobs;
use crate::maintenance::pool::BALLAST_NAME;
use crate::read::open_files::{FileKind, OpenFiles};
use crate::record::{GroupUid, Kind, Row};
use crate::recovery::rebuild_index_file;

/// A segment file that rows may point into. Plans and the index hold references to it, and it is reused only after the
/// last one is dropped.
#[derive(Debug)]
pub struct Segment {
    number: u32,
    salt: u32,
    path: PathBuf,
    files: Arc<OpenFiles>,
    /// Of its index file, once that has been read.
    layout: Mutex<Option<IndexLayout>>,
    /// Its first and last lsn, once its index file may be rebuilt.
    sealed_lsns: OnceLock<(u64, u64)>,
    is_rebuilding: AtomicBool,
    /// A frame is damaged, so its index file cannot be rebuilt.
    has_bad_frame: AtomicBool,
    /// Stands in for the index file if that was rebuilt and could not be written.
    rebuilt_rows: OnceLock<Arc<File>>,
    retired: AtomicBool,
    /// Up to here its bytes are final.
    written: AtomicU64,
    maintenance: Jobs,
}

impl Segment {
    pub(crate) fn new(
        number: u32,
        salt: u32,
        path: PathBuf,
        files: Arc<OpenFiles>,
        maintenance: Jobs,
    ) -> Self {
        Self {
            number,
            salt,
            path,
            files,
            layout: Mutex::new(None),
            sealed_lsns: OnceLock::new(),
            is_rebuilding: AtomicBool::new(false),
            has_bad_frame: AtomicBool::new(false),
            rebuilt_rows: OnceLock::new(),
            retired: AtomicBool::new(false),
            written: AtomicU64::new(0),
            maintenance,
        }
    }

    /// The number that rows carry.
    pub fn number(&self) -> u64 {
        u64::from(self.number)
    }

    pub(crate) fn short_number(&self) -> u32 {
        self.number
    }

    pub(crate) fn salt(&self) -> u32 {
        self.salt
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn rows_path(&self) -> PathBuf {
        rows_path(&self.path)
    }

    /// The file for buffered reads.
    pub(crate) fn file(&self) -> io::Result<Arc<File>> {
        let open = || open_cached(&self.path);
        self.files
            .get_or_open(self.number, FileKind::Buffered, open)
    }

    /// The file for reads of whole blocks, bypassing the page cache if `direct`.
    pub(crate) fn window_file(&self, direct: bool) -> io::Result<Arc<File>> {
        if !direct {
            return self.file();
        }
        let open = || open_read(&self.path, true);
        self.files.get_or_open(self.number, FileKind::Direct, open)
    }

    /// Reads rows from these bytes instead of the index file.
    pub(crate) fn keep_rows_in_memory(&self, rows: &[u8]) -> io::Result<()> {
        let file = File::from(memfd_create("index", MemfdFlags::CLOEXEC)?);
        file.write_all_at(rows, 0)?;
        self.rebuilt_rows.get_or_init(|| Arc::new(file));
        Ok(())
    }

    /// From now on a read that finds the index file damaged rebuilds it.
    pub(crate) fn set_sealed(&self, first_lsn: u64, last_lsn: u64) {
        self.sealed_lsns.get_or_init(|| (first_lsn, last_lsn));
    }

    /// Replaces the index file with one made from the frames, on the caller's thread; `false` if that is impossible.
    pub(crate) fn rebuild_rows(&self) -> Result<bool, ReadError> {
        if self.has_bad_frame.load(Ordering::Acquire) {
            return Ok(false);
        }
        let Some(&(first_lsn, last_lsn)) = self.sealed_lsns.get() else {
            return Ok(false);
        };

        let failed = |source| ReadError::Io {
            path: self.rows_path(),
            source,
        };
        let file = match open_read(&self.path, false) {
            Err(error) if is_out_of_descriptors(&error) => return Err(failed(error)),
            Err(_) => return Ok(false),
            Ok(file) => file,
        };
        if self.is_rebuilding.swap(true, Ordering::AcqRel) {
            return Err(failed(io::Error::other("it is being rebuilt")));
        }

        let stored = rebuild_index_file(self, &file, first_lsn, last_lsn).map(|rows| {
            replace_file(&self.rows_path(), &rows).or_else(|_| self.keep_rows_in_memory(&rows))
        });
        self.has_bad_frame
            .store(stored.is_none(), Ordering::Release);
        self.files.close_segment(self.number);
        *self.cached_layout() = None;
        self.is_rebuilding.store(false, Ordering::Release);

        let is_healed = stored.transpose().map_err(failed)?.is_some();
        if is_healed {
            // A full queue costs only the report.
            self.maintenance.try_send(Job::Healed(self.rows_path()));
        }
        Ok(is_healed)
    }

    fn rows_file(&self) -> io::Result<Arc<File>> {
        if let Some(file) = self.rebuilt_rows.get() {
            return Ok(Arc::clone(file));
        }
        let open = || open_cached(&self.rows_path());
        self.files.get_or_open(self.number, FileKind::Index, open)
    }

    /// Verifies the segment header and the directory of the index file, which is rebuilt if it is damaged. Later reads
    /// go to the disk, and find out if a file was deleted.
    pub(crate) fn verify_headers(&self) -> Result<(), ReadError> {
        self.files.close_segment(self.number);
        if let Err(error) = self.verify_directory()
            && !(matches!(error, ReadError::Damaged(_)) && self.rebuild_rows()?)
        {
            return Err(error);
        }

        let read =
            |file: Arc<File>| drop_cache(&file).and_then(|()| read_exact(&file, 0, BLOCK_BYTES));
        let page = self.file().and_then(read);
        let page = page.map_err(|error| self.read_error(self.path.clone(), 0, 0, error))?;
        match SegmentHeader::read(&page, &self.path) {
            Ok(header) if (header.number, header.salt) == (self.number, self.salt) => Ok(()),
            _ => Err(self.damage(self.path.clone(), 0, 0, "the segment header is invalid")),
        }
    }

    fn verify_directory(&self) -> Result<(), ReadError> {
        let directory = self
            .rows_file()
            .and_then(|file| drop_cache(&file).and_then(|()| Directory::read(&file)));
        match directory.map_err(|error| self.read_error(self.rows_path(), 0, 0, error))? {
            Some(found) if (found.number, found.salt) == (self.number, self.salt) => Ok(()),
            _ => Err(self.damage(self.rows_path(), 0, 0, "the index header is invalid")),
        }
    }

    /// Reads `count` rows of the index file from row number `first_row` on, and verifies each by itself. `first_index` is
    /// the log index of the first.
    pub(crate) fn read_rows(
        &self,
        first_row: u64,
        first_index: u64,
        count: usize,
    ) -> Result<impl Iterator<Item = Result<Row, ReadError>>, ReadError> {
        let read = || self.read_rows_once(first_row, first_index, count);
        let rows = match read() {
            Ok(rows) if rows.iter().all(Result::is_ok) => rows,
            Ok(_) | Err(ReadError::Damaged(_)) if self.rebuild_rows()? => read()?,
            rows => rows?,
        };
        Ok(rows.into_iter())
    }

    fn read_rows_once(
        &self,
        first_row: u64,
        first_index: u64,
        count: usize,
    ) -> Result<Vec<Result<Row, ReadError>>, ReadError> {
        let failed =
            |position, error| self.read_error(self.rows_path(), first_index, position, error);
        let file = self.rows_file().map_err(|error| failed(0, error))?;
        let layout = self.read_layout(&file).map_err(|error| failed(0, error))?;
        let start = layout
            .find_row(&file, first_row)
            .map_err(|error| failed(0, error))?;

        let slots = layout.slots.saturating_sub(start.slot).min(count as u64);
        let position = layout.position_of_slot(start.slot);
        let mut bytes = vec![0; usize_of(slots) * ROW_BYTES];
        file.read_exact_at(&mut bytes, position)
            .map_err(|error| failed(position, error))?;

        let mut stored_rows = bytes.chunks_exact(ROW_BYTES);
        let mut rows = Vec::with_capacity(count);
        let mut place = start;
        while rows.len() < count {
            let number = first_row + rows.len() as u64;
            let index = first_index + rows.len() as u64;
            // A read may begin inside a run.
            let skipped = number - place.number;
            let stored = stored_rows
                .next()
                .and_then(|bytes| decode_row(bytes, self.number, self.salt, place.number, index))
                .filter(|row| u64::from(row.entries()) > skipped);

            if let Some(row) = stored {
                let indexes = index..index + u64::from(row.entries()) - skipped;
                let wanted = count - rows.len();
                rows.extend(indexes.take(wanted).map(|index| Ok(row.entry_at(index))));
            } else {
                let reason = "an index row does not match its checksum";
                let position = layout.position_of_slot(place.slot);
                rows.push(Err(self.damage(self.rows_path(), index, position, reason)));
            }

            place.number = first_row + rows.len() as u64;
            place.slot += 1;
        }

        Ok(rows)
    }

    fn read_layout(&self, file: &File) -> io::Result<IndexLayout> {
        let cached = *self.cached_layout();
        if let Some(layout) = cached {
            return Ok(layout);
        }

        let layout = IndexLayout::read(file)?;
        *self.cached_layout() = Some(layout);
        Ok(layout)
    }

    fn cached_layout(&self) -> MutexGuard<'_, Option<IndexLayout>> {
        self.layout.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks that `record` is intact and is the entry that `row` describes.
    pub(crate) fn verify_entry(
        &self,
        group: GroupUid,
        row: &Row,
        record: &[u8],
    ) -> Result<RecordHeader, ReadError> {
        let damage =
            |reason| self.damage(self.path.clone(), row.index, row.position.into(), reason);
        if row.position == 0 {
            return Err(damage("the entry was in an invalid frame"));
        }

        let (header, _) = read_record(record, self.salt).map_err(damage)?;
        let found = (
            header.kind,
            header.group,
            header.row(self.number, row.position),
        );
        if found != (Kind::Entry, group, *row) {
            return Err(damage("the record does not match its index row"));
        }
        Ok(header)
    }

    /// Classifies a failed read of the entry `index`: unless the process lacks resources, it is damage.
    pub(crate) fn read_error(
        &self,
        path: PathBuf,
        index: u64,
        position: u64,
        source: io::Error,
    ) -> ReadError {
        if is_out_of_descriptors(&source) || source.kind() == io::ErrorKind::OutOfMemory {
            return ReadError::Io { path, source };
        }
        self.damage(path, index, position, &source.to_string())
    }

    pub(crate) fn damage(
        &self,
        path: PathBuf,
        index: u64,
        position: u64,
        reason: &str,
    ) -> ReadError {
        ReadError::Damaged(Damage {
            index,
            last_index: index,
            first_offset: 0,
            next_offset: u64::MAX,
            file: FileId::Segment(self.number),
            path,
            position,
            reason: reason.to_owned(),
        })
    }

    /// Returns the position up to which the bytes are final.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Everything before `position` is on disk and will not change.
    pub(crate) fn set_written(&self, position: u64) {
        self.written.store(position, Ordering::Release);
    }

    /// Marks the segment as dead: dropping the last reference sends it to the pool.
    pub(crate) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.files.close_segment(self.number);
        if *self.retired.get_mut() {
            // If the maintenance thread is gone, the first checkpoint after the next start finds the segment
            // dead again.
            let path = std::mem::take(&mut self.path);
            self.maintenance.free(self.number, path);
        }
    }
}

/// Length of the smallest segment that holds a record with this many stored bytes.
pub(crate) fn bytes_to_hold(stored_len: usize) -> u64 {
    (BLOCK_BYTES + blocks_up(FRAME_HEADER_BYTES + record_bytes(stored_len))) as u64
}

/// The directories and names of one log.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub(crate) log: PathBuf,
    pub(crate) pool: PathBuf,
}

impl Layout {
    pub(crate) fn of(data_directory: &Path) -> Self {
        let log = data_directory.join("wal");
        Self {
            pool: log.join("pool"),
            log,
        }
    }

    pub(crate) fn segment(&self, number: u32) -> PathBuf {
        self.log.join(format!("{number:010}.seg"))
    }

    pub(crate) fn ballast(&self) -> PathBuf {
        self.pool.join(BALLAST_NAME)
    }

    pub(crate) fn checkpoint(&self) -> PathBuf {
        self.log.join("checkpoint")
    }
}

/// The index file that belongs to a segment file.
pub(crate) fn rows_path(segment: &Path) -> PathBuf {
    segment.with_extension("idx")
}

/// The version of frames, segment headers, index files and checkpoints.
pub(crate) const FORMAT_VERSION: u32 = 4;

/// Rejects a file of another format version.
pub(crate) fn check_format(found: u32, path: &Path) -> Result<(), OpenError> {
    let path = path.to_owned();
    let known = FORMAT_VERSION;
    if found < known {
        Err(OpenError::OlderFormat { path, found, known })
    } else if found > known {
        Err(OpenError::NewerFormat { path, found, known })
    } else {
        Ok(())
    }
}

/// Far beyond what a node reaches in its lifetime, and far from an overflow.
pub(crate) const LSN_MAX: u64 = 1 << 62;

const SEGMENT_MAGIC: [u8; 8] = *b"CHRONSEG";
const HEADER_CHECKED_BYTES: usize = 64;

/// The first page of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) node_uuid: [u8; 16],
    pub(crate) number: u32,
    pub(crate) salt: u32,
    pub(crate) first_lsn: u64,
    pub(crate) segment_bytes: u64,
}

impl SegmentHeader {
    pub(crate) fn write(&self, page: &mut [u8]) {
        let page = &mut page[..BLOCK_BYTES];
        page.fill(0);
        page[0..8].copy_from_slice(&SEGMENT_MAGIC);
        page[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        page[12..16].copy_from_slice(&self.number.to_le_bytes());
        page[16..32].copy_from_slice(&self.node_uuid);
        page[32..40].copy_from_slice(&self.first_lsn.to_le_bytes());
        page[40..48].copy_from_slice(&self.segment_bytes.to_le_bytes());
        page[48..52].copy_from_slice(&self.salt.to_le_bytes());

        let checksum = crc32c::crc32c(&page[..HEADER_CHECKED_BYTES]);
        page[HEADER_CHECKED_BYTES..HEADER_CHECKED_BYTES + 4]
            .copy_from_slice(&checksum.to_le_bytes());
    }

    pub(crate) fn read(page: &[u8], path: &Path) -> Result<Self, OpenError> {
        let corrupt = |reason: &str| OpenError::Corrupt {
            path: path.to_owned(),
            position: 0,
            reason: reason.to_owned(),
        };
        if page.len() < BLOCK_BYTES || page[0..8] != SEGMENT_MAGIC {
            return Err(corrupt("it does not start with a segment header"));
        }

        // The checksum comes first, so that a damaged version is not taken for a newer one.
        if u32_at(page, HEADER_CHECKED_BYTES) != crc32c::crc32c(&page[..HEADER_CHECKED_BYTES]) {
            return Err(corrupt("the segment header does not match its checksum"));
        }

        check_format(u32_at(page, 8), path)?;
        if u64_at(page, 32) > LSN_MAX {
            return Err(corrupt("the segment header has an impossible lsn"));
        }

        Ok(Self {
            number: u32_at(page, 12),
            node_uuid: *page[16..32].first_chunk().expect("the slice has 16 bytes"),
            first_lsn: u64_at(page, 32),
            segment_bytes: u64_at(page, 40),
            salt: u32_at(page, 48),
        })
    }
}
