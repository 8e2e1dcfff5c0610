//! Threads and reused buffers for the writes of cold files, so that the mover goes on reading while the disk writes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SendError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};

use chronik_fault::injected;
use rustc_hash::FxHashMap;

use crate::limits::{BLOCK_BYTES, COLD_BLOCK_BYTES, MOVE_BUFFER_BYTES, MOVE_SYNC_BYTES};

/// The most memory that unused buffers may hold.
const FREE_MAX_BYTES: usize = MOVE_BUFFER_BYTES / 2;

/// Bytes that are about to be written. Direct I/O needs aligned memory, so they may begin after some padding.
#[derive(Debug, Default)]
pub(super) struct WriteBuffer {
    memory: Vec<u8>,
    padding: usize,
}

impl WriteBuffer {
    pub(super) fn unaligned(bytes: &[u8]) -> Self {
        Self {
            memory: bytes.to_vec(),
            padding: 0,
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory[self.padding..]
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.padding..]
    }

    /// The vector to append to. It stays aligned as long as it grows by no more than [`WritePool::reserve`] allowed.
    pub(super) fn end(&mut self) -> &mut Vec<u8> {
        &mut self.memory
    }

    /// Cuts the bytes, or extends them with zeros.
    pub(super) fn resize(&mut self, len: usize) {
        self.memory.resize(self.padding + len, 0);
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.memory.capacity()
    }

    fn is_aligned(&self) -> bool {
        self.bytes().as_ptr().addr().is_multiple_of(BLOCK_BYTES)
    }
}

/// Without threads, which is the default, a write runs on the thread that submits it. The threads end with the pool.
#[derive(Debug, Default)]
pub(crate) struct WritePool {
    threads: Vec<SyncSender<Write>>,
    next_thread: AtomicUsize,
    written_bytes: AtomicU64,
    free: Arc<Mutex<FreeBuffers>>,
}

impl WritePool {
    /// Starts this many threads, or as many as the process may have.
    pub(crate) fn with_threads(count: usize) -> Self {
        let mut pool = Self::default();
        for _ in 0..count {
            // The channel has no capacity, so each thread has one write in flight and none waiting.
            let (sender, writes) = sync_channel::<Write>(0);
            let free = Arc::clone(&pool.free);
            let builder = std::thread::Builder::new().name("wal-mover-io".to_owned());
            let spawned = builder.spawn(move || {
                for write in writes {
                    write.run(&free);
                }
            });
            if spawned.is_ok() {
                pool.threads.push(sender);
            }
        }
        pool
    }

    /// Makes `buffer` aligned, with room for `additional` more bytes.
    pub(super) fn reserve(&self, buffer: &mut WriteBuffer, additional: usize) {
        let room = buffer.memory.capacity() - buffer.memory.len();
        if buffer.is_aligned() && room >= additional {
            return;
        }

        let capacity = capacity_for(buffer.bytes().len() + additional);
        let reused = lock(&self.free).take(capacity);
        let mut memory = reused.unwrap_or_else(|| Vec::with_capacity(capacity));
        let padding = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        memory.resize(padding, 0);
        memory.extend_from_slice(buffer.bytes());

        let outgrown = std::mem::replace(buffer, WriteBuffer { memory, padding });
        lock(&self.free).put(outgrown.memory);
    }

    /// Starts to write whole sectors. It blocks while the next thread is busy.
    pub(super) fn submit(
        &self,
        file: File,
        position: u64,
        mut buffer: WriteBuffer,
    ) -> PendingWrite {
        self.reserve(&mut buffer, 0);

        // An fsync of the WAL has to flush whatever is in the disk's cache, so not much may collect there.
        let len = buffer.bytes().len() as u64;
        let before = self.written_bytes.fetch_add(len, Ordering::Relaxed);
        let is_sync_due = before / MOVE_SYNC_BYTES != (before + len) / MOVE_SYNC_BYTES;

        let (reply, result) = sync_channel(1);
        let write = Write {
            file,
            position,
            buffer,
            is_sync_due,
            reply,
        };
        if self.threads.is_empty() {
            write.run(&self.free);
        } else {
            let nth = self.next_thread.fetch_add(1, Ordering::Relaxed) % self.threads.len();
            if let Err(SendError(write)) = self.threads[nth].send(write) {
                write.run(&self.free);
            }
        }
        PendingWrite { result }
    }
}

/// A write in flight. Dropping it waits too: a write that completed later could overwrite what the next round has put
/// at the same position.
#[derive(Debug)]
pub(super) struct PendingWrite {
    result: Receiver<io::Result<()>>,
}

impl PendingWrite {
    pub(super) fn wait(self) -> io::Result<()> {
        self.result.recv().map_err(io::Error::other)?
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        // If the result was taken already, this returns because the sender is gone.
        let _ = self.result.recv();
    }
}

#[derive(Debug)]
struct Write {
    file: File,
    position: u64,
    buffer: WriteBuffer,
    is_sync_due: bool,
    reply: SyncSender<io::Result<()>>,
}

impl Write {
    fn run(self, free: &Mutex<FreeBuffers>) {
        let mut result = self.file.write_all_at(self.buffer.bytes(), self.position);
        if result.is_ok() && self.is_sync_due && !injected!(ColdRecordedBeforeSync) {
            result = self.file.sync_data();
        }

        lock(free).put(self.buffer.memory);
        let _ = self.reply.try_send(result);
    }
}

/// Empty buffers by their capacity. Their pages are mapped already, which makes them much cheaper than new ones.
#[derive(Debug, Default)]
struct FreeBuffers {
    by_capacity: FxHashMap<usize, Vec<Vec<u8>>>,
    bytes: usize,
}

impl FreeBuffers {
    fn take(&mut self, capacity: usize) -> Option<Vec<u8>> {
        let memory = self.by_capacity.get_mut(&capacity)?.pop()?;
        self.bytes -= capacity;
        Some(memory)
    }

    fn put(&mut self, mut memory: Vec<u8>) {
        let capacity = memory.capacity();
        let is_standard = capacity == capacity_for(capacity.saturating_sub(BLOCK_BYTES));
        if is_standard && self.bytes + capacity <= FREE_MAX_BYTES {
            memory.clear();
            self.bytes += capacity;
            self.by_capacity.entry(capacity).or_default().push(memory);
        }
    }
}

/// Rounds up to one of a few sizes, so that buffers can be reused. Each size has two more sectors: one for the
/// alignment, and one for the end of the previous block.
fn capacity_for(len: usize) -> usize {
    let block_len = len.saturating_sub(BLOCK_BYTES).max(BLOCK_BYTES);
    let rounded = if block_len > COLD_BLOCK_BYTES {
        block_len.next_multiple_of(COLD_BLOCK_BYTES)
    } else {
        block_len.next_power_of_two()
    };
    rounded + 2 * BLOCK_BYTES
}

fn lock(free: &Mutex<FreeBuffers>) -> MutexGuard<'_, FreeBuffers> {
    free.lock().expect("no thread panics with the lock")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sector(byte: u8) -> WriteBuffer {
        WriteBuffer::unaligned(&[byte; BLOCK_BYTES])
    }

    #[test]
    fn a_written_buffer_is_used_again() {
        let pool = WritePool::with_threads(2);
        let mut first = sector(1);
        pool.reserve(&mut first, COLD_BLOCK_BYTES);
        let capacity = first.heap_bytes();
        let file = tempfile::tempfile().unwrap();
        pool.submit(file, 0, first).wait().unwrap();
        assert_eq!(lock(&pool.free).bytes, capacity);

        let mut second = sector(2);
        pool.reserve(&mut second, COLD_BLOCK_BYTES);
        assert_eq!(lock(&pool.free).bytes, 0);
        assert!(second.is_aligned());
        assert_eq!(second.bytes(), [2; BLOCK_BYTES]);
    }

    #[test]
    fn a_dropped_write_has_completed_and_a_failed_one_says_so() {
        let pool = WritePool::with_threads(2);
        let file = tempfile::NamedTempFile::new().unwrap();
        drop(pool.submit(file.reopen().unwrap(), 0, sector(7)));
        assert_eq!(std::fs::read(file.path()).unwrap(), [7; BLOCK_BYTES]);

        let read_only = File::open(file.path()).unwrap();
        assert!(pool.submit(read_only, 0, sector(8)).wait().is_err());
    }
}
