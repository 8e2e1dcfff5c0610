//! File I/O for the log: aligned memory, direct or buffered writes, and fsyncs of files and their directories.

use std::fs::{File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use memmap2::MmapMut;
use rustix::fs::{Advice, FallocateFlags, OFlags};

use crate::limits::{BLOCK_BYTES, MAINTENANCE_STEP_BYTES};

/// How long `open` is retried on EMFILE or ENFILE.
const EMFILE_TIMEOUT: Duration = Duration::from_secs(30);
const EMFILE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Rounds up to whole blocks.
pub(crate) const fn blocks_up(bytes: usize) -> usize {
    bytes.next_multiple_of(BLOCK_BYTES)
}

pub(crate) fn usize_of(number: u64) -> usize {
    usize::try_from(number).expect("positions in memory have 64 bits")
}

/// Zeroed memory that starts on a block boundary, as direct I/O requires, and that the kernel may back with huge pages,
/// which makes pinning and copying it much cheaper.
#[derive(Debug)]
pub(crate) struct AlignedBuffer {
    memory: MmapMut,
}

impl AlignedBuffer {
    pub(crate) fn new(len: usize) -> Self {
        let memory = MmapMut::map_anon(len).expect("the process gets the memory it needs");
        assert!(
            memory.as_ptr().addr().is_multiple_of(BLOCK_BYTES),
            "a mapping starts on a page"
        );
        // Only a hint: without huge pages everything still works, but slower.
        let _ = memory.advise(memmap2::Advice::HugePage);
        Self { memory }
    }

    pub(crate) fn len(&self) -> usize {
        self.memory.len()
    }

    /// Prefaults all pages now. Only a hint: if it fails, the first use pays for the page faults.
    pub(crate) fn touch(&mut self) {
        let _ = self.memory.advise(memmap2::Advice::PopulateWrite);
    }

    /// Makes it at least `len` long and keeps its bytes.
    pub(crate) fn grow(&mut self, len: usize) {
        if len <= self.len() {
            return;
        }
        let mut larger = Self::new(len);
        larger.bytes_mut()[..self.len()].copy_from_slice(self.bytes());
        *self = larger;
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.memory
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory
    }
}

/// Opens a file for reading and writing, bypassing the page cache if `direct`.
pub(crate) fn open_write(path: &Path, direct: bool) -> io::Result<File> {
    let flags = if direct { OFlags::DIRECT.bits() } else { 0 };
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options.custom_flags(flags.cast_signed());
    retry_on_emfile(|| options.open(path))
}

/// Opens a file needed for writing, retrying on EMFILE or ENFILE. Running out of descriptors says nothing about the
/// disk: failing the log for it would take the node down only because many clients connected at once.
fn retry_on_emfile(open: impl Fn() -> io::Result<File>) -> io::Result<File> {
    let begun = Instant::now();
    loop {
        match open() {
            Err(error) if is_out_of_descriptors(&error) && begun.elapsed() < EMFILE_TIMEOUT => {
                thread::sleep(EMFILE_RETRY_DELAY);
            }
            opened => return opened,
        }
    }
}

/// Opens a file for reading, bypassing the page cache if `direct`.
pub(crate) fn open_read(path: &Path, direct: bool) -> io::Result<File> {
    let flags = if direct { OFlags::DIRECT.bits() } else { 0 };
    OpenOptions::new()
        .read(true)
        .custom_flags(flags.cast_signed())
        .open(path)
}

/// A file for reads from the page cache.
pub(crate) fn open_cached(path: &Path) -> io::Result<File> {
    let file = open_read(path, false)?;
    no_readahead(&file)?;
    Ok(file)
}

/// Reads into memory that is not zeroed first.
pub(crate) fn read_exact(file: &File, start: u64, len: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let position = start + bytes.len() as u64;
        match rustix::io::pread(file, rustix::buffer::spare_capacity(&mut bytes), position) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }

    // The allocator may have given more than was asked for, and the read used it.
    bytes.truncate(len);
    Ok(Bytes::from(bytes))
}

/// Creates a file, or empties it.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    retry_on_emfile(|| options.open(path))
}

/// Creates a file of `bytes` whose blocks are reserved.
pub(crate) fn create_reserved(path: &Path, bytes: u64) -> io::Result<()> {
    let file = create(path)?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => file.set_len(bytes),
        Err(errno) => Err(errno.into()),
    }
}

/// Durably zeroes a file from `start` to its end, and keeps its blocks reserved. The usual file systems write no data for
/// that. A file that is gone has nothing to zero.
pub(crate) fn zero_from(path: &Path, start: u64) -> io::Result<()> {
    use rustix::io::Errno;

    let file = match open_write(path, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let end = file.metadata()?.len();
    if start >= end {
        return Ok(());
    }

    match rustix::fs::fallocate(&file, FallocateFlags::ZERO_RANGE, start, end - start) {
        Ok(()) => {}
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => write_zeros(&file, start, end)?,
        Err(errno) => return Err(errno.into()),
    }
    file.sync_all()
}

fn write_zeros(file: &File, start: u64, end: u64) -> io::Result<()> {
    let zeros = vec![0; MAINTENANCE_STEP_BYTES];
    for position in (start..end).step_by(zeros.len()) {
        let len = zeros.len().min(usize_of(end - position));
        file.write_all_at(&zeros[..len], position)?;
        // Otherwise the log's next fsync may have to flush all of it.
        file.sync_data()?;
    }
    Ok(())
}

/// Whether the directory's file system accepts an aligned direct write.
pub(crate) fn probe_direct(directory: &Path) -> bool {
    let path = directory.join("probe");
    let written = create_reserved(&path, BLOCK_BYTES as u64)
        .and_then(|()| open_write(&path, true))
        .and_then(|file| file.write_all_at(AlignedBuffer::new(BLOCK_BYTES).bytes(), 0));
    let is_direct = match written {
        // A full disk accepts no write of any kind, so being able to open the file has to suffice.
        Err(error) if is_disk_full(&error) => open_write(&path, true).is_ok(),
        written => written.is_ok(),
    };

    // A leftover probe file is truncated by the next probe.
    let _ = std::fs::remove_file(&path);
    is_direct
}

/// Fsyncs a directory, making its entries durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    retry_on_emfile(|| File::open(directory))?.sync_all()
}

/// Writes a whole file under a temporary name, and renames it into place once it is durable.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let file = create(&temporary)?;
    if let Err(error) = file.write_all_at(bytes, 0).and_then(|()| file.sync_data()) {
        // On a full disk, the part that was written would keep a smaller file from being written.
        let _ = std::fs::remove_file(&temporary);
        return Err(error);
    }
    std::fs::rename(&temporary, path)?;
    sync_directory(path.parent().expect("files of the log are in a directory"))
}

/// Drops a file's pages from the page cache, so that the next read goes to the disk.
pub(crate) fn drop_cache(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Keeps the kernel from reading ahead into blocks that are not written yet.
pub(crate) fn no_readahead(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, Advice::Random)?)
}

/// Starts reading a range into the page cache. Only a hint: the read that follows reports any error.
pub(crate) fn start_reading(file: &File, position: u64, len: u64) {
    if let Some(len) = NonZeroU64::new(len) {
        let _ = rustix::fs::fadvise(file, position, Some(len), Advice::WillNeed);
    }
}

/// Free space on the file system of `directory`; unlimited if the file system does not report it.
pub(crate) fn free_bytes(directory: &Path) -> u64 {
    match rustix::fs::statvfs(directory) {
        Ok(space) if space.f_blocks > 0 => space.f_bavail.saturating_mul(space.f_frsize),
        _ => u64::MAX,
    }
}

/// Size of the file system of `directory`, if it reports one.
pub(crate) fn disk_bytes(directory: &Path) -> Option<u64> {
    let space = rustix::fs::statvfs(directory).ok()?;
    Some(space.f_blocks.saturating_mul(space.f_frsize))
}

/// Whether an error says that there is no space left.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Whether an error says that this process, or the machine, has too many files open.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

/// Whether a failed read says something about the data, and not about the rights or resources of the process.
pub fn is_unreadable(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(
        Errno::from_io_error(error),
        Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN | Errno::NODATA | Errno::ILSEQ)
    )
}

/// Returns an unguessable number that distinguishes this use of a segment from earlier ones.
pub(crate) fn random_salt() -> io::Result<u32> {
    let mut salt = [0; 4];
    let mut filled = 0;
    while filled < salt.len() {
        filled +=
            rustix::rand::getrandom(&mut salt[filled..], rustix::rand::GetRandomFlags::empty())?;
    }
    Ok(u32::from_le_bytes(salt))
}

/// Returns how many bytes this thread has read: by system calls, and from disks.
#[cfg(test)]
pub(crate) fn thread_read_bytes() -> [u64; 2] {
    let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    ["rchar: ", "read_bytes: "].map(|name| {
        let value = counters.lines().find_map(|line| line.strip_prefix(name));
        value.unwrap().parse().unwrap()
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rustix::io::Errno;

    use super::*;

    #[test]
    fn both_ways_to_zero_keep_the_start_and_the_length_of_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let len = MAINTENANCE_STEP_BYTES + 3 * BLOCK_BYTES;
        let mut expected = vec![7; BLOCK_BYTES];
        expected.resize(len, 0);

        std::fs::write(&path, vec![7; len]).unwrap();
        zero_from(&path, BLOCK_BYTES as u64).unwrap();
        assert!(std::fs::read(&path).unwrap() == expected);

        std::fs::write(&path, vec![7; len]).unwrap();
        let file = open_write(&path, false).unwrap();
        write_zeros(&file, BLOCK_BYTES as u64, len as u64).unwrap();
        assert!(std::fs::read(&path).unwrap() == expected);
    }

    #[test]
    fn emfile_is_retried_and_eio_is_not() {
        let attempts = Cell::new(0);
        let open = |error: Errno| {
            attempts.set(attempts.get() + 1);
            match attempts.get() {
                1 | 2 => Err(error.into()),
                _ => File::open("/dev/null"),
            }
        };
        assert!(retry_on_emfile(|| open(Errno::MFILE)).is_ok());
        assert_eq!(attempts.take(), 3);
        assert!(retry_on_emfile(|| open(Errno::IO)).is_err());
        assert_eq!(attempts.get(), 1);
    }
}
