//! The block cache: windows are ranges of segments held in reusable memory. Entries of several groups are interleaved
//! and mostly read together, so a piece is loaded along with adjacent ones, in one disk read that bypasses the page
//! cache, and readers get a reference to that memory instead of a copy. The index rows of a request are known before it
//! reads, so only windows of which enough is wanted are loaded; the caller reads the other pieces on their own.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::format::segment::Segment;
use crate::io::{AlignedBuffer, start_reading, usize_of};
use crate::limits::{BLOCK_BYTES, READ_MAX_BYTES, SMALL_ENTRY_BYTES, WINDOW_BYTES};

mod prefetch;
#[cfg(test)]
mod tests;

pub use prefetch::Prefetch;
pub(crate) use prefetch::PrefetchState;

const BLOCK: u64 = BLOCK_BYTES as u64;

const WINDOW: u64 = WINDOW_BYTES as u64;

/// A piece this long is read on its own: most of its window would belong to its own group.
const LONG_PIECE_BYTES: u64 = WINDOW / 4;

/// Number of windows that one read fills. Sleeping and waking for a read cost more than its length does, but an fsync
/// may wait behind it.
const WINDOWS_PER_READ: usize = 4;

/// A window is loaded once one in this many of its bytes is wanted in small pieces, which cost forty times as much per
/// byte when read on their own.
const DENSE_SHARE: u64 = 8;

/// Larger pieces are cheap to read exactly, at about 1.3 bytes per byte. Their window is loaded only if that reads no more,
/// which is when one request wants this much of it. With three replicas a node leads only a third of what it holds.
const DENSE_PERCENT_OF_LARGE_PIECES: u64 = 75;

/// The block cache of one log. Its total memory is bounded, including what readers still hold.
#[derive(Debug, Default)]
pub(crate) struct BlockCache {
    direct: bool,
    max_windows: usize,
    lru: Mutex<LruState>,
    pool: Arc<BufferPool>,
    cursors_opened: AtomicU64,
}

/// The cached windows, and the order in which they were last used.
#[derive(Debug, Default)]
struct LruState {
    windows: Vec<Window>,
    clock: u64,
    /// Bytes of small pieces that recent requests wanted of windows that are not cached, least recently wanted first.
    demand: VecDeque<(WindowKey, u64)>,
}

#[derive(Debug)]
struct Window {
    key: WindowKey,
    memory: Arc<PooledBuffer>,
    used_at: u64,
}

/// Identifies a window's bytes: the segment, its incarnation, and the start position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WindowKey {
    segment: u32,
    salt: u32,
    start: u64,
}

/// A window that contains `bytes` of wanted pieces, up to `end`.
#[derive(Clone, Copy)]
struct WantedWindow<'a> {
    segment: &'a Segment,
    key: WindowKey,
    end: u64,
    bytes: u64,
    /// The part of `bytes` that is in small pieces.
    small_bytes: u64,
}

/// Memory that no window uses at present.
#[derive(Debug, Default)]
struct BufferPool {
    free: Mutex<Vec<AlignedBuffer>>,
    allocated: AtomicUsize,
}

/// A window's buffer, which returns to the pool when the last reader drops it.
#[derive(Debug)]
struct PooledBuffer {
    buffer: Option<AlignedBuffer>,
    len: usize,
    pool: Arc<BufferPool>,
}

/// A reader's reference to a window.
struct SharedBuffer(Arc<PooledBuffer>);

/// A cursor that serves pieces from the cache. Most lie in the same window as the previous one, and then need no lookup
/// and no reference of their own.
#[derive(Debug)]
pub(crate) struct CacheCursor<'a> {
    windows: &'a BlockCache,
    number: u64,
    /// The windows that this request alone makes worth loading, in log order.
    keys: Vec<WindowKey>,
    /// Windows that must not be evicted before their pieces are served.
    _pinned: Vec<Arc<PooledBuffer>>,
    last: Option<CurrentWindow>,
}

#[derive(Debug)]
struct CurrentWindow {
    key: WindowKey,
    bytes: Bytes,
}

impl BlockCache {
    /// Creates a cache of at most `budget_bytes`, whose reads bypass the page cache if `direct`.
    pub(crate) fn new(direct: bool, budget_bytes: usize) -> Self {
        Self {
            direct,
            max_windows: budget_bytes / WINDOW_BYTES,
            lru: Mutex::default(),
            pool: Arc::default(),
            cursors_opened: AtomicU64::new(0),
        }
    }

    /// Whether the budget allows allocating more windows.
    pub(crate) fn can_allocate(&self) -> bool {
        self.pool.allocated.load(Ordering::Relaxed) < self.max_windows
    }

    /// Allocates and prefaults one more window, so that no reader has to wait for the kernel to allocate and zero it.
    pub(crate) fn preallocate_window(&self) {
        if let Some(mut buffer) = self.pool.allocate(self.max_windows) {
            buffer.touch();
            lock(&self.pool.free).push(buffer);
        }
    }

    /// Returns a cursor for these pieces. Their cached windows are pinned against eviction, and missing ones are loaded
    /// in few reads if they are dense enough.
    pub(crate) fn cursor_for<'a>(
        &self,
        pieces: impl Iterator<Item = (&'a Segment, Range<u64>)>,
    ) -> CacheCursor<'_> {
        let pieces: Vec<_> = pieces.collect();
        let wanted_windows = wanted_windows(pieces.iter().cloned());
        let number = self.cursors_opened.fetch_add(1, Ordering::Relaxed) + 1;
        let pinned = self.pin_or_load(wanted_windows.iter().copied());
        if pinned.len() < wanted_windows.len() {
            self.start_exact_reads(pieces.into_iter());
        }

        let dense = wanted_windows.iter().filter(|wanted| wanted.is_dense());
        CacheCursor {
            windows: self,
            number,
            keys: dense.map(|wanted| wanted.key).collect(),
            _pinned: pinned,
            last: None,
        }
    }

    /// Asks the disk for all pieces that will be read on their own, so that the reader does not wait for each in turn.
    fn start_exact_reads<'a>(&self, pieces: impl Iterator<Item = (&'a Segment, Range<u64>)>) {
        for (segment, Range { start, end }) in pieces {
            if end - start < LONG_PIECE_BYTES
                && self.find(WindowKey::of(segment, start), start).is_none()
                && let Ok(file) = segment.file()
            {
                start_reading(&file, start, end - start);
            }
        }
    }

    /// Pins the cached windows, then loads as many of the missing, dense ones as there is memory for.
    fn pin_or_load<'a>(
        &self,
        wanted_windows: impl Iterator<Item = WantedWindow<'a>>,
    ) -> Vec<Arc<PooledBuffer>> {
        let mut pinned = Vec::new();
        let mut missing = Vec::new();
        for wanted in wanted_windows {
            match self.find(wanted.key, wanted.end) {
                Some(memory) => pinned.push(memory),
                None if self.add_demand(wanted) => missing.push(wanted),
                None => {}
            }
        }

        let reads = missing
            .chunk_by(|left, right| left.key.next() == right.key)
            .flat_map(|adjacent| adjacent.chunks(WINDOWS_PER_READ));
        for read in reads {
            // A read error is reported later, when the piece is requested.
            match self.open(read[0].segment, read[0].key, read.len()) {
                Ok(opened) if !opened.is_empty() => pinned.extend(opened),
                _ => break,
            }
        }

        pinned
    }

    /// Returns whether a window is dense, together with what recent requests wanted of it: the consumers of a group, or
    /// the catch-up reads of many partitions, each want little of it. As many windows are remembered as the cache would
    /// have kept.
    fn add_demand(&self, mut wanted: WantedWindow<'_>) -> bool {
        let demand = &mut lock(&self.lru).demand;
        let known = demand.iter().position(|(key, _)| *key == wanted.key);
        let known = known.and_then(|at| demand.remove(at));
        wanted.small_bytes += known.map_or(0, |(_, bytes)| bytes);
        if wanted.is_dense() {
            return true;
        }

        if wanted.small_bytes > 0 {
            demand.push_back((wanted.key, wanted.small_bytes));
        }
        if demand.len() > self.max_windows {
            demand.pop_front();
        }
        false
    }

    fn find(&self, key: WindowKey, end: u64) -> Option<Arc<PooledBuffer>> {
        let mut lru = lock(&self.lru);
        lru.clock += 1;
        let now = lru.clock;
        let window = lru
            .windows
            .iter_mut()
            .find(|window| window.key == key)
            .filter(|window| end - key.start <= window.memory.len as u64)?;
        window.used_at = now;
        Some(Arc::clone(&window.memory))
    }

    /// Loads and caches `count` windows from `key` on, or as many as there is memory for.
    fn open(
        &self,
        segment: &Segment,
        mut key: WindowKey,
        count: usize,
    ) -> io::Result<Vec<Arc<PooledBuffer>>> {
        let to = (key.start + count as u64 * WINDOW).min(segment.written());
        let loaded = self.load(segment, key.start, to)?;
        for memory in &loaded {
            self.insert(key, Arc::clone(memory));
            key = key.next();
        }
        Ok(loaded)
    }

    /// Reads blocks into buffers from the pool, as far as any are available.
    fn load(&self, segment: &Segment, from: u64, to: u64) -> io::Result<Vec<Arc<PooledBuffer>>> {
        let starts = (from..to).step_by(WINDOW_BYTES);
        let mut buffers: Vec<PooledBuffer> = starts
            .map_while(|start| self.acquire_buffer(usize_of(WINDOW.min(to - start))))
            .collect();
        let file = segment.window_file(self.direct)?;
        fill(&mut buffers, &file, from)?;
        Ok(buffers.into_iter().map(Arc::new).collect())
    }

    fn insert(&self, key: WindowKey, memory: Arc<PooledBuffer>) {
        let mut lru = lock(&self.lru);
        lru.clock += 1;
        // A shorter one was loaded before the segment grew.
        lru.windows.retain(|window| window.key != key);
        let window = Window {
            key,
            memory,
            used_at: lru.clock,
        };
        lru.windows.push(window);
    }

    /// Returns a buffer for one more window: a free one, a new one, or that of the least recently used window.
    fn acquire_buffer(&self, len: usize) -> Option<PooledBuffer> {
        let buffer = self.pool.take(self.max_windows).or_else(|| {
            drop(self.evict()?);
            self.pool.take(self.max_windows)
        })?;
        Some(PooledBuffer {
            buffer: Some(buffer),
            len,
            pool: Arc::clone(&self.pool),
        })
    }

    /// Evicts the least recently used window that no reader holds; evicting a held one would free no memory.
    fn evict(&self) -> Option<Window> {
        let mut lru = lock(&self.lru);
        let windows = lru.windows.iter().enumerate();
        let (oldest, _) = windows
            .filter(|(_, window)| Arc::strong_count(&window.memory) == 1)
            .min_by_key(|(_, window)| window.used_at)?;
        Some(lru.windows.swap_remove(oldest))
    }
}

impl CacheCursor<'_> {
    /// Returns the bytes `start..end` of a segment, or `None` if they are better read without the cache.
    pub(crate) fn piece(
        &mut self,
        segment: &Segment,
        start: u64,
        end: u64,
    ) -> io::Result<Option<Bytes>> {
        if end > segment.written() || end - start > READ_MAX_BYTES {
            return Ok(None);
        }
        if end - start >= LONG_PIECE_BYTES {
            let from = start - start % BLOCK;
            let to = end.next_multiple_of(BLOCK);
            let memory = self.windows.load(segment, from, to)?.pop();
            return Ok(memory.and_then(|memory| part(&memory.share(), start - from, end - from)));
        }

        // A piece that ends in the next window is put together from both.
        let border = end - end % WINDOW;
        if start >= border {
            return Ok(self.read_within_window(segment, start, end));
        }

        let parts = (
            self.read_within_window(segment, start, border),
            self.read_within_window(segment, border, end),
        );
        Ok(match parts {
            (Some(left), Some(right)) => Some([left, right].concat().into()),
            _ => None,
        })
    }

    /// Returns bytes of one window, if it is cached.
    fn read_within_window(&mut self, segment: &Segment, start: u64, end: u64) -> Option<Bytes> {
        if start == end {
            return Some(Bytes::new());
        }

        let key = WindowKey::of(segment, start);
        let from = key.start;
        if !self
            .last
            .as_ref()
            .is_some_and(|current| current.key == key && end - from <= current.bytes.len() as u64)
        {
            let bytes = self.windows.find(key, end)?.share();
            self.last = Some(CurrentWindow { key, bytes });
        }

        part(&self.last.as_ref()?.bytes, start - from, end - from)
    }
}

impl WantedWindow<'_> {
    fn is_dense(&self) -> bool {
        let len = WINDOW.min(self.segment.written() - self.key.start);
        self.small_bytes * DENSE_SHARE >= len
            || self.bytes * 100 >= len * DENSE_PERCENT_OF_LARGE_PIECES
    }
}

impl WindowKey {
    /// Returns the key of the window that contains this byte.
    fn of(segment: &Segment, position: u64) -> Self {
        Self {
            segment: segment.short_number(),
            salt: segment.salt(),
            start: position - position % WINDOW,
        }
    }

    fn next(self) -> Self {
        let start = self.start + WINDOW;
        Self { start, ..self }
    }
}

impl BufferPool {
    fn take(&self, max: usize) -> Option<AlignedBuffer> {
        let free = lock(&self.free).pop();
        free.or_else(|| self.allocate(max))
    }

    fn allocate(&self, max: usize) -> Option<AlignedBuffer> {
        let more = |allocated: usize| (allocated < max).then_some(allocated + 1);
        let allocated = self
            .allocated
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        allocated.ok().map(|_| AlignedBuffer::new(WINDOW_BYTES))
    }
}

impl PooledBuffer {
    fn share(self: &Arc<Self>) -> Bytes {
        Bytes::from_owner(SharedBuffer(Arc::clone(self)))
    }

    fn target(&mut self) -> IoSliceMut<'_> {
        let buffer = self
            .buffer
            .as_mut()
            .expect("the buffer is taken only on drop");
        IoSliceMut::new(&mut buffer.bytes_mut()[..self.len])
    }
}

impl AsRef<[u8]> for SharedBuffer {
    fn as_ref(&self) -> &[u8] {
        let buffer = self
            .0
            .buffer
            .as_ref()
            .expect("the buffer is taken only on drop");
        &buffer.bytes()[..self.0.len]
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        lock(&self.pool.free).extend(self.buffer.take());
    }
}

/// Returns how far a piece can be served without copying: a short one that continues into the next window is copied.
pub(crate) fn uncopied_end(Range { start, end }: Range<u64>) -> u64 {
    if end - start >= LONG_PIECE_BYTES {
        end
    } else {
        end.min(start - start % WINDOW + WINDOW)
    }
}

/// Returns the windows of these pieces, deduplicated and in log order.
fn wanted_windows<'a>(
    pieces: impl Iterator<Item = (&'a Segment, Range<u64>)>,
) -> Vec<WantedWindow<'a>> {
    let mut wanted_windows: Vec<WantedWindow<'a>> = Vec::new();
    for (segment, Range { start, end }) in pieces {
        if end > segment.written() || end - start >= LONG_PIECE_BYTES {
            continue;
        }

        let is_small = end - start < SMALL_ENTRY_BYTES;
        for from in (start - start % WINDOW..end).step_by(WINDOW_BYTES) {
            let key = WindowKey::of(segment, from);
            let end = end.min(from + WINDOW);
            let bytes = end - start.max(from);
            let mut wanted = WantedWindow {
                segment,
                key,
                end,
                bytes,
                small_bytes: if is_small { bytes } else { 0 },
            };
            if !wanted_windows
                .last_mut()
                .is_some_and(|last| merge(&mut wanted, last))
            {
                wanted_windows.push(wanted);
            }
        }
    }

    wanted_windows.sort_unstable_by_key(|wanted| wanted.key);
    wanted_windows.dedup_by(merge);
    wanted_windows
}

/// Adds `other` to `kept` if they are the same window.
fn merge<'a>(other: &mut WantedWindow<'a>, kept: &mut WantedWindow<'a>) -> bool {
    let is_same = other.key == kept.key;
    if is_same {
        kept.end = kept.end.max(other.end);
        kept.bytes += other.bytes;
        kept.small_bytes += other.small_bytes;
    }
    is_same
}

/// Fills the buffers in order from the file, and shortens those that the file does not fill.
fn fill(buffers: &mut [PooledBuffer], file: &File, from: u64) -> io::Result<()> {
    let mut targets: Vec<IoSliceMut<'_>> = buffers.iter_mut().map(PooledBuffer::target).collect();
    let mut unfilled = &mut targets[..];
    let mut filled_bytes = 0;
    while !unfilled.is_empty() {
        let position = from + filled_bytes as u64;
        let count = rustix::io::retry_on_intr(|| rustix::io::preadv(file, unfilled, position))?;
        if count == 0 {
            break;
        }
        filled_bytes += count;
        IoSliceMut::advance_slices(&mut unfilled, count);
    }

    for memory in buffers {
        memory.len = memory.len.min(filled_bytes);
        filled_bytes -= memory.len;
    }
    Ok(())
}

/// Returns `None` if the file ended before `to`.
fn part(bytes: &Bytes, from: u64, to: u64) -> Option<Bytes> {
    let from = usize_of(from);
    let to = usize_of(to);
    if to > bytes.len() {
        return None;
    }

    Some(bytes.slice(from..to))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .expect("nothing panics while it holds the lock")
}
