//! Spare segments: recycled ones first, otherwise preallocated by writing zeros in small steps, because an fsync of
//! previously written blocks needs no file system journal work.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::io::{AlignedBuffer, create_reserved, free_bytes, open_write, sync_directory};
use crate::limits::MAINTENANCE_STEP_BYTES;
use crate::maintenance::remove_if_exists;

/// Number of recycled segments that are kept beyond the wanted number.
pub(crate) const SURPLUS: usize = 2;

/// A file at least as long as a segment that is deleted when the disk is full. It makes room for what
/// frees segments: a checkpoint, and a round that moves the live entries of an old segment.
pub(crate) const BALLAST_NAME: &str = "ballast";

/// The maintenance thread's view of the pool directory.
#[derive(Debug)]
pub(crate) struct Pool {
    directory: PathBuf,
    segment_bytes: u64,
    wanted: usize,
    /// Recycled segments are kept while fewer spares than this are ready.
    limit: usize,
    ballast_bytes: u64,
    ready: usize,
    next_name: u64,
    /// The zeros that fill new segments, allocated on first use.
    zeros: Option<AlignedBuffer>,
}

impl Pool {
    /// Lists the spare segments left by the previous process and removes those that are half written or of another
    /// size.
    pub(crate) fn open(
        directory: &Path,
        segment_bytes: u64,
        wanted: usize,
    ) -> io::Result<(Self, Vec<PathBuf>)> {
        let mut spares = Vec::new();
        let mut next_name = 0;
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            let len = std::fs::metadata(&path).map_or(0, |file| file.len());
            let has_size = len == segment_bytes;
            if path.ends_with(BALLAST_NAME) {
                continue;
            }

            let name = path
                .file_stem()
                .and_then(|stem| stem.to_str())
                .and_then(|stem| stem.parse::<u64>().ok());
            next_name = next_name.max(name.map_or(0, |name| name + 1));

            let whole = path
                .extension()
                .is_some_and(|extension| extension == "spare")
                && has_size;
            if whole && name.is_some() {
                spares.push(path);
            } else {
                remove_if_exists(&path)?;
            }
        }

        spares.sort();
        Ok((
            Self {
                directory: directory.to_owned(),
                segment_bytes,
                wanted,
                limit: wanted + SURPLUS,
                ballast_bytes: segment_bytes,
                ready: spares.len(),
                next_name,
                zeros: None,
            },
            spares,
        ))
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    fn ballast(&self) -> PathBuf {
        self.directory.join(BALLAST_NAME)
    }

    /// Takes over the sizes that the WAL thread asks for, where they are above the usual ones.
    pub(crate) fn set_sizes(&mut self, limit: usize, ballast_bytes: u64) {
        self.limit = limit.max(self.wanted + SURPLUS);

        // It is 0 until the WAL thread has started.
        if ballast_bytes == 0 || ballast_bytes == self.ballast_bytes {
            return;
        }
        self.ballast_bytes = ballast_bytes;
        if self.ballast_len() > 2 * ballast_bytes {
            // This fails if a round has just taken the file. A ballast that stays too long does no harm either.
            let _ = open_write(&self.ballast(), false).and_then(|file| file.set_len(ballast_bytes));
        }
    }

    fn ballast_len(&self) -> u64 {
        std::fs::metadata(self.ballast()).map_or(0, |file| file.len())
    }

    pub(crate) fn has_ballast(&self) -> bool {
        self.ballast_len() >= self.ballast_bytes
    }

    /// Creates the ballast file, or replaces a shorter one.
    pub(crate) fn create_ballast(&self) -> io::Result<()> {
        // An attempt that fails takes all free space for a moment, in which the WAL thread finds none for a round.
        if free_bytes(&self.directory) < self.ballast_bytes.saturating_sub(self.ballast_len()) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let loaded = create_reserved(&self.ballast(), self.ballast_bytes);
        if loaded.is_err() {
            self.drop_ballast();
        }
        loaded
    }

    /// Deletes the ballast file; returns `false` if it was already gone.
    pub(crate) fn drop_ballast(&self) -> bool {
        std::fs::remove_file(self.ballast()).is_ok()
    }

    /// Whether the log has what it needs to free a full disk: the ballast and a spare segment.
    pub(crate) fn has_reserve(&self) -> bool {
        self.ready >= self.wanted.min(1) && self.has_ballast()
    }

    pub(crate) fn wants_more(&self) -> bool {
        self.ready < self.wanted
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ready == 0
    }

    /// Whether there is a spare besides the reserve.
    pub(crate) fn has_spare(&self) -> bool {
        self.ready > 1
    }

    pub(crate) fn taken(&mut self) {
        self.ready = self.ready.saturating_sub(1);
    }

    fn new_name(&mut self, extension: &str) -> PathBuf {
        self.next_name += 1;
        self.directory
            .join(format!("{:010}.{extension}", self.next_name))
    }

    /// Takes a dead segment out of the log; the caller syncs the log's directory.
    pub(crate) fn recycle(&mut self, path: &Path) -> io::Result<Option<PathBuf>> {
        let has_other_size =
            !std::fs::metadata(path).is_ok_and(|file| file.len() == self.segment_bytes);
        // The ballast gets the space first: the next round needs it.
        if has_other_size || self.ready >= self.limit || !self.has_ballast() {
            remove_if_exists(path)?;
            return Ok(None);
        }

        let spare = self.new_name("spare");
        std::fs::rename(path, &spare)?;
        sync_directory(&self.directory)?;
        self.ready += 1;
        Ok(Some(spare))
    }

    pub(crate) fn start_preallocation(&mut self, direct: bool) -> io::Result<Preallocation> {
        let path = self.new_name("part");
        let opened =
            create_reserved(&path, self.segment_bytes).and_then(|()| open_write(&path, direct));
        match opened {
            Ok(file) => Ok(Preallocation {
                path,
                file,
                position: 0,
                segment_bytes: self.segment_bytes,
            }),
            Err(error) => {
                remove_if_exists(&path)?;
                Err(error)
            }
        }
    }

    /// Writes one step; returns `true` when the segment is fully written.
    pub(crate) fn preallocate(
        &mut self,
        preallocation: &mut Preallocation,
        step_bytes: usize,
    ) -> io::Result<bool> {
        let zeros = self.zeros.get_or_insert_with(|| {
            let mut zeros = AlignedBuffer::new(MAINTENANCE_STEP_BYTES);
            // Untouched memory maps to many small zero pages, each of which is pinned for each write.
            zeros.touch();
            zeros
        });
        preallocation.write(&zeros.bytes()[..step_bytes])
    }

    /// Turns a preallocated segment into a spare.
    pub(crate) fn finish(&mut self, preallocation: Preallocation) -> io::Result<PathBuf> {
        let spare = preallocation.path.with_extension("spare");
        preallocation.file.sync_all()?;
        std::fs::rename(&preallocation.path, &spare)?;
        sync_directory(&self.directory)?;
        self.ready += 1;
        Ok(spare)
    }
}

/// A spare segment that is being preallocated.
#[derive(Debug)]
pub(crate) struct Preallocation {
    path: PathBuf,
    file: File,
    position: u64,
    segment_bytes: u64,
}

impl Preallocation {
    fn write(&mut self, zeros: &[u8]) -> io::Result<bool> {
        let left = self.segment_bytes - self.position;
        let now = left.min(zeros.len() as u64);
        let zeros = &zeros[..usize::try_from(now).expect("a step fits into memory")];
        self.file.write_all_at(zeros, self.position)?;
        // Otherwise the log's next fsync flushes all of this that is still in the disk's write cache.
        self.file.sync_data()?;
        self.position += now;
        Ok(self.position == self.segment_bytes)
    }

    /// Deletes the partial file to free its space.
    pub(crate) fn abandon(self) {
        // The next start removes it too.
        let _ = std::fs::remove_file(&self.path);
    }
}
