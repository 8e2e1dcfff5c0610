//! The block cache: windows are ranges of segments held in reusable memory. Entries of several groups are interleaved
//! and mostly read together, so a piece is loaded along with adjacent ones, in one disk read that bypasses the page
//! cache, and readers get a reference to that memory instead of a copy.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::format::segment::Segment;
use crate::io::{AlignedBuffer, usize_of};
use crate::limits::{BLOCK_BYTES, READ_MAX_BYTES, WINDOW_BYTES};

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

/// A window pays off if at least one in this many of its bytes was served by the time it is evicted. A third is usual
/// with three replicas, because each node leads a third of what it holds; and small pieces cost forty times as much per
/// byte when read on their own.
const USEFUL_SHARE: usize = 8;

/// Number of consecutive windows that must fail to pay off before reads bypass the cache, and of paying windows that
/// restore the full credit.
const MAX_CREDIT: u32 = 16;

/// While windows do not pay off, one in this many pieces tries the cache again; a prime, so that it does not fall into
/// step with window boundaries.
const PIECES_PER_PROBE: usize = 61;

/// The block cache of one log. Its total memory is bounded, including what readers still hold.
#[derive(Debug, Default)]
pub(crate) struct BlockCache {
    direct: bool,
    max_windows: usize,
    lru: Mutex<LruState>,
    pool: Arc<BufferPool>,
    credit: AtomicU32,
    bypassed: AtomicUsize,
    cursors_opened: AtomicU64,
}

/// The cached windows, and the order in which they were last used.
#[derive(Debug, Default)]
struct LruState {
    windows: Vec<Window>,
    clock: u64,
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

/// A window that contains wanted pieces, up to `end`.
struct WantedWindow<'a> {
    segment: &'a Segment,
    key: WindowKey,
    end: u64,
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
    served_bytes: AtomicUsize,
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
    /// The windows of the pieces that were known in advance, in log order.
    keys: Vec<WindowKey>,
    /// Windows that must not be evicted before their pieces are served.
    _pinned: Vec<Arc<PooledBuffer>>,
    last: Option<CurrentWindow>,
}

#[derive(Debug)]
struct CurrentWindow {
    key: WindowKey,
    memory: Arc<PooledBuffer>,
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
            credit: AtomicU32::new(MAX_CREDIT),
            bypassed: AtomicUsize::new(0),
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

    /// Returns a cursor for reading several pieces.
    pub(crate) fn cursor(&self) -> CacheCursor<'_> {
        self.cursor_for(std::iter::empty())
    }

    /// Returns a cursor for pieces that are known in advance: their windows are pinned against eviction, and missing
    /// ones are loaded in few reads.
    pub(crate) fn cursor_for<'a>(
        &self,
        pieces: impl Iterator<Item = (&'a Segment, Range<u64>)>,
    ) -> CacheCursor<'_> {
        let wanted_windows = wanted_windows(pieces);
        CacheCursor {
            windows: self,
            number: self.cursors_opened.fetch_add(1, Ordering::Relaxed) + 1,
            keys: wanted_windows.iter().map(|wanted| wanted.key).collect(),
            _pinned: self.pin_or_load(wanted_windows.into_iter()),
            last: None,
        }
    }

    /// Pins the cached windows, then loads as many of the missing ones as there is memory for.
    fn pin_or_load<'a>(
        &self,
        wanted_windows: impl Iterator<Item = WantedWindow<'a>>,
    ) -> Vec<Arc<PooledBuffer>> {
        let (mut pinned, mut missing) = (Vec::new(), Vec::new());
        for wanted in wanted_windows {
            match self.find(wanted.key, wanted.end) {
                Some(memory) => pinned.push(memory),
                None => missing.push(wanted),
            }
        }
        let reads = missing
            .chunk_by(|left, right| left.key.next() == right.key)
            .flat_map(|adjacent| adjacent.chunks(WINDOWS_PER_READ));
        for read in reads.take_while(|_| self.has_credit()) {
            // A read error is reported later, when the piece is requested.
            match self.open(read[0].segment, read[0].key, read.len()) {
                Ok(opened) if !opened.is_empty() => pinned.extend(opened),
                _ => break,
            }
        }
        pinned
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
            let evicted = self.evict()?;
            self.update_credit(&evicted);
            drop(evicted);
            self.pool.take(self.max_windows)
        })?;
        Some(PooledBuffer {
            buffer: Some(buffer),
            len,
            served_bytes: AtomicUsize::new(0),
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

    fn update_credit(&self, evicted: &Window) {
        let served_bytes = evicted.memory.served_bytes.load(Ordering::Relaxed);
        // It was prefetched and never used, which says nothing about the layout of pieces.
        if served_bytes == 0 {
            return;
        }
        let paid = served_bytes >= evicted.memory.len / USEFUL_SHARE;
        let credit = self.credit.load(Ordering::Relaxed);
        let changed = if paid {
            (credit + 1).min(MAX_CREDIT)
        } else {
            credit.saturating_sub(1)
        };
        // Concurrent readers may lose an update; this is only an estimate.
        self.credit.store(changed, Ordering::Relaxed);
    }

    fn has_credit(&self) -> bool {
        self.credit.load(Ordering::Relaxed) > 0
    }

    fn should_load(&self) -> bool {
        self.has_credit()
            || self
                .bypassed
                .fetch_add(1, Ordering::Relaxed)
                .is_multiple_of(PIECES_PER_PROBE)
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
            let (from, to) = (start - start % BLOCK, end.next_multiple_of(BLOCK));
            let memory = self.windows.load(segment, from, to)?.pop();
            return Ok(memory.and_then(|memory| part(&memory.share(), start - from, end - from)));
        }
        // A piece that ends in the next window is put together from both.
        let border = end - end % WINDOW;
        if start >= border {
            return self.read_within_window(segment, start, end);
        }
        let parts = (
            self.read_within_window(segment, start, border)?,
            self.read_within_window(segment, border, end)?,
        );
        Ok(match parts {
            (Some(left), Some(right)) => Some([left, right].concat().into()),
            _ => None,
        })
    }

    /// Returns bytes of one window, which is loaded if it is not cached and is worth loading.
    fn read_within_window(
        &mut self,
        segment: &Segment,
        start: u64,
        end: u64,
    ) -> io::Result<Option<Bytes>> {
        if start == end {
            return Ok(Some(Bytes::new()));
        }
        let key = WindowKey::of(segment, start);
        let from = key.start;
        let is_current = |current: &CurrentWindow| {
            current.key == key && end - from <= current.bytes.len() as u64
        };
        if !self.last.as_ref().is_some_and(is_current) {
            // Drop the previous window first, or its memory could not be reused for the next one.
            self.last = None;
            self.last = self.find_or_load(segment, key, end)?;
        }
        let served = self.last.as_ref().and_then(|current| {
            let served_bytes = usize_of(end - start);
            current
                .memory
                .served_bytes
                .fetch_add(served_bytes, Ordering::Relaxed);
            part(&current.bytes, start - from, end - from)
        });
        Ok(served)
    }

    fn find_or_load(
        &self,
        segment: &Segment,
        key: WindowKey,
        end: u64,
    ) -> io::Result<Option<CurrentWindow>> {
        let memory = match self.windows.find(key, end) {
            None if self.windows.should_load() => self.windows.open(segment, key, 1)?.pop(),
            found => found,
        };
        Ok(memory.map(|memory| CurrentWindow {
            key,
            bytes: memory.share(),
            memory,
        }))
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
    match end - start >= LONG_PIECE_BYTES {
        true => end,
        false => end.min(start - start % WINDOW + WINDOW),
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
        for from in (start - start % WINDOW..end).step_by(WINDOW_BYTES) {
            let (key, end) = (WindowKey::of(segment, from), end.min(from + WINDOW));
            match wanted_windows.last_mut().filter(|wanted| wanted.key == key) {
                Some(wanted) => wanted.end = wanted.end.max(end),
                None => wanted_windows.push(WantedWindow { segment, key, end }),
            }
        }
    }
    wanted_windows.sort_unstable_by_key(|wanted| (wanted.key, Reverse(wanted.end)));
    wanted_windows.dedup_by_key(|wanted| wanted.key);
    wanted_windows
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
    let (from, to) = (usize_of(from), usize_of(to));
    (to <= bytes.len()).then(|| bytes.slice(from..to))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .expect("nothing panics while it holds the lock")
}
