//! The block cache: windows are ranges of segments held in reusable memory. Entries of several groups are interleaved
//! and mostly read together, so a piece is loaded along with its neighbours, in one disk read that bypasses the page
//! cache, and readers get a reference to that memory instead of a copy.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::io::{AlignedBuffer, usize_of};
use crate::limits::{BLOCK_BYTES, READ_MAX_BYTES, WINDOW_BYTES};
use crate::segment::Segment;

mod prefetch;
#[cfg(test)]
mod tests;

pub(crate) use prefetch::Pace;
pub use prefetch::Prefetch;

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
const PAYING_SHARE: usize = 8;

/// Number of consecutive windows that must fail to pay off before reads bypass the cache, and of paying windows that
/// restore the full credit.
const MOST_CREDIT: u32 = 16;

/// While windows do not pay off, one in this many pieces tries the cache again; a prime, so that it does not fall into
/// step with window boundaries.
const PIECES_PER_PROBE: usize = 61;

/// The block cache of one log. Its total memory is bounded, including what readers still hold.
#[derive(Debug, Default)]
pub(crate) struct Windows {
    direct: bool,
    most_windows: usize,
    held: Mutex<Held>,
    pool: Arc<Pool>,
    credit: AtomicU32,
    refused: AtomicUsize,
    visits: AtomicU64,
}

/// The cached windows, and the order in which they were last used.
#[derive(Debug, Default)]
struct Held {
    windows: Vec<Window>,
    clock: u64,
}

#[derive(Debug)]
struct Window {
    place: Place,
    memory: Arc<PooledBuffer>,
    used_at: u64,
}

/// Identifies a window's bytes: the segment, its incarnation, and the start position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    segment: u32,
    salt: u32,
    start: u64,
}

/// A window that contains wanted pieces, up to `end`.
struct Need<'a> {
    segment: &'a Segment,
    place: Place,
    end: u64,
}

/// Memory that no window uses at present.
#[derive(Debug, Default)]
struct Pool {
    free: Mutex<Vec<AlignedBuffer>>,
    made: AtomicUsize,
}

/// A window's buffer, which returns to the pool when the last reader drops it.
#[derive(Debug)]
struct PooledBuffer {
    buffer: Option<AlignedBuffer>,
    len: usize,
    given_bytes: AtomicUsize,
    pool: Arc<Pool>,
}

/// A reader's reference to a window.
struct Share(Arc<PooledBuffer>);

/// A cursor that serves pieces from the cache. Most lie in the same window as the previous one, and then need no lookup
/// and no reference of their own.
#[derive(Debug)]
pub(crate) struct CacheCursor<'a> {
    windows: &'a Windows,
    number: u64,
    /// The windows of the pieces that were known in advance, in log order.
    places: Vec<Place>,
    /// Windows that must not be evicted before their pieces are served.
    _awaited: Vec<Arc<PooledBuffer>>,
    last: Option<Stay>,
}

#[derive(Debug)]
struct Stay {
    place: Place,
    memory: Arc<PooledBuffer>,
    bytes: Bytes,
}

impl Windows {
    /// Creates a cache of at most `budget_bytes`, whose reads bypass the page cache if `direct`.
    pub(crate) fn new(direct: bool, budget_bytes: usize) -> Self {
        Self {
            direct,
            most_windows: budget_bytes / WINDOW_BYTES,
            held: Mutex::default(),
            pool: Arc::default(),
            credit: AtomicU32::new(MOST_CREDIT),
            refused: AtomicUsize::new(0),
            visits: AtomicU64::new(0),
        }
    }

    /// Whether the budget allows allocating more windows.
    pub(crate) fn has_unmade(&self) -> bool {
        self.pool.made.load(Ordering::Relaxed) < self.most_windows
    }

    /// Allocates and prefaults one more window, so that no reader has to wait for the kernel to allocate and zero it.
    pub(crate) fn make_one(&self) {
        if let Some(mut buffer) = self.pool.make(self.most_windows) {
            buffer.touch();
            lock(&self.pool.free).push(buffer);
        }
    }

    /// Returns a cursor for reading several pieces.
    pub(crate) fn visit(&self) -> CacheCursor<'_> {
        self.visit_for(std::iter::empty())
    }

    /// Returns a cursor for pieces that are known in advance: their windows are pinned against eviction, and missing
    /// ones are loaded in few reads.
    pub(crate) fn visit_for<'a>(
        &self,
        pieces: impl Iterator<Item = (&'a Segment, Range<u64>)>,
    ) -> CacheCursor<'_> {
        let needs = needs(pieces);
        CacheCursor {
            windows: self,
            number: self.visits.fetch_add(1, Ordering::Relaxed) + 1,
            places: needs.iter().map(|need| need.place).collect(),
            _awaited: self.gather(needs.into_iter()),
            last: None,
        }
    }

    /// Pins the cached windows, then loads as many of the missing ones as there is memory for.
    fn gather<'a>(&self, needs: impl Iterator<Item = Need<'a>>) -> Vec<Arc<PooledBuffer>> {
        let (mut gathered, mut missing) = (Vec::new(), Vec::new());
        for need in needs {
            match self.find(need.place, need.end) {
                Some(memory) => gathered.push(memory),
                None => missing.push(need),
            }
        }
        let reads = missing
            .chunk_by(|left, right| left.place.next() == right.place)
            .flat_map(|neighbours| neighbours.chunks(WINDOWS_PER_READ));
        for read in reads.take_while(|_| self.has_credit()) {
            // A read error is reported later, when the piece is requested.
            match self.open(read[0].segment, read[0].place, read.len()) {
                Ok(opened) if !opened.is_empty() => gathered.extend(opened),
                _ => break,
            }
        }
        gathered
    }

    fn find(&self, place: Place, end: u64) -> Option<Arc<PooledBuffer>> {
        let mut held = lock(&self.held);
        held.clock += 1;
        let now = held.clock;
        let window = held
            .windows
            .iter_mut()
            .find(|window| window.place == place)
            .filter(|window| end - place.start <= window.memory.len as u64)?;
        window.used_at = now;
        Some(Arc::clone(&window.memory))
    }

    /// Loads and caches `count` windows from `place` on, or as many as there is memory for.
    fn open(
        &self,
        segment: &Segment,
        mut place: Place,
        count: usize,
    ) -> io::Result<Vec<Arc<PooledBuffer>>> {
        let to = (place.start + count as u64 * WINDOW).min(segment.written());
        let loaded = self.load(segment, place.start, to)?;
        for memory in &loaded {
            self.keep(place, Arc::clone(memory));
            place = place.next();
        }
        Ok(loaded)
    }

    /// Reads blocks into buffers from the pool, as far as any are available.
    fn load(&self, segment: &Segment, from: u64, to: u64) -> io::Result<Vec<Arc<PooledBuffer>>> {
        let starts = (from..to).step_by(WINDOW_BYTES);
        let mut lent: Vec<PooledBuffer> = starts
            .map_while(|start| self.lend(usize_of(WINDOW.min(to - start))))
            .collect();
        let file = segment.window_file(self.direct)?;
        fill(&mut lent, &file, from)?;
        Ok(lent.into_iter().map(Arc::new).collect())
    }

    fn keep(&self, place: Place, memory: Arc<PooledBuffer>) {
        let mut held = lock(&self.held);
        held.clock += 1;
        // A shorter one was loaded before the segment grew.
        held.windows.retain(|window| window.place != place);
        let window = Window {
            place,
            memory,
            used_at: held.clock,
        };
        held.windows.push(window);
    }

    /// Returns a buffer for one more window: a free one, a new one, or that of the least recently used window.
    fn lend(&self, len: usize) -> Option<PooledBuffer> {
        let buffer = self.pool.take(self.most_windows).or_else(|| {
            let evicted = self.evict()?;
            self.note(&evicted);
            drop(evicted);
            self.pool.take(self.most_windows)
        })?;
        Some(PooledBuffer {
            buffer: Some(buffer),
            len,
            given_bytes: AtomicUsize::new(0),
            pool: Arc::clone(&self.pool),
        })
    }

    /// Evicts the least recently used window that no reader holds; evicting a held one would free no memory.
    fn evict(&self) -> Option<Window> {
        let mut held = lock(&self.held);
        let windows = held.windows.iter().enumerate();
        let (oldest, _) = windows
            .filter(|(_, window)| Arc::strong_count(&window.memory) == 1)
            .min_by_key(|(_, window)| window.used_at)?;
        Some(held.windows.swap_remove(oldest))
    }

    fn note(&self, evicted: &Window) {
        let given_bytes = evicted.memory.given_bytes.load(Ordering::Relaxed);
        // It was prefetched and never used, which says nothing about the layout of pieces.
        if given_bytes == 0 {
            return;
        }
        let paid = given_bytes >= evicted.memory.len / PAYING_SHARE;
        let credit = self.credit.load(Ordering::Relaxed);
        let changed = if paid {
            (credit + 1).min(MOST_CREDIT)
        } else {
            credit.saturating_sub(1)
        };
        // Concurrent readers may lose an update; this is only an estimate.
        self.credit.store(changed, Ordering::Relaxed);
    }

    fn has_credit(&self) -> bool {
        self.credit.load(Ordering::Relaxed) > 0
    }

    fn is_worth_it(&self) -> bool {
        self.has_credit()
            || self
                .refused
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
            return self.within(segment, start, end);
        }
        let parts = (
            self.within(segment, start, border)?,
            self.within(segment, border, end)?,
        );
        Ok(match parts {
            (Some(left), Some(right)) => Some([left, right].concat().into()),
            _ => None,
        })
    }

    /// Returns bytes of one window, which is loaded if it is not cached and is worth loading.
    fn within(&mut self, segment: &Segment, start: u64, end: u64) -> io::Result<Option<Bytes>> {
        if start == end {
            return Ok(Some(Bytes::new()));
        }
        let place = Place::of(segment, start);
        let from = place.start;
        let stays = |stay: &Stay| stay.place == place && end - from <= stay.bytes.len() as u64;
        if !self.last.as_ref().is_some_and(stays) {
            // Drop the previous window first, or its memory could not be reused for the next one.
            self.last = None;
            self.last = self.enter(segment, place, end)?;
        }
        let given = self.last.as_ref().and_then(|stay| {
            let given_bytes = usize_of(end - start);
            stay.memory
                .given_bytes
                .fetch_add(given_bytes, Ordering::Relaxed);
            part(&stay.bytes, start - from, end - from)
        });
        Ok(given)
    }

    fn enter(&self, segment: &Segment, place: Place, end: u64) -> io::Result<Option<Stay>> {
        let memory = match self.windows.find(place, end) {
            None if self.windows.is_worth_it() => self.windows.open(segment, place, 1)?.pop(),
            found => found,
        };
        Ok(memory.map(|memory| Stay {
            place,
            bytes: memory.share(),
            memory,
        }))
    }
}

impl Place {
    /// Returns the place of the window that contains this byte.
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

impl Pool {
    fn take(&self, most: usize) -> Option<AlignedBuffer> {
        let free = lock(&self.free).pop();
        free.or_else(|| self.make(most))
    }

    fn make(&self, most: usize) -> Option<AlignedBuffer> {
        let more = |made: usize| (made < most).then_some(made + 1);
        let made = self
            .made
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        made.ok().map(|_| AlignedBuffer::new(WINDOW_BYTES))
    }
}

impl PooledBuffer {
    fn share(self: &Arc<Self>) -> Bytes {
        Bytes::from_owner(Share(Arc::clone(self)))
    }

    fn target(&mut self) -> IoSliceMut<'_> {
        let buffer = self.buffer.as_mut().expect("it is lent until the drop");
        IoSliceMut::new(&mut buffer.bytes_mut()[..self.len])
    }
}

impl AsRef<[u8]> for Share {
    fn as_ref(&self) -> &[u8] {
        let buffer = self.0.buffer.as_ref().expect("it is lent until the drop");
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
fn needs<'a>(pieces: impl Iterator<Item = (&'a Segment, Range<u64>)>) -> Vec<Need<'a>> {
    let mut needs: Vec<Need<'a>> = Vec::new();
    for (segment, Range { start, end }) in pieces {
        if end > segment.written() || end - start >= LONG_PIECE_BYTES {
            continue;
        }
        for from in (start - start % WINDOW..end).step_by(WINDOW_BYTES) {
            let (place, end) = (Place::of(segment, from), end.min(from + WINDOW));
            match needs.last_mut().filter(|need| need.place == place) {
                Some(need) => need.end = need.end.max(end),
                None => needs.push(Need {
                    segment,
                    place,
                    end,
                }),
            }
        }
    }
    needs.sort_unstable_by_key(|need| (need.place, Reverse(need.end)));
    needs.dedup_by_key(|need| need.place);
    needs
}

/// Fills the buffers in order from the file, and shortens those that the file does not fill.
fn fill(lent: &mut [PooledBuffer], file: &File, from: u64) -> io::Result<()> {
    let mut targets: Vec<IoSliceMut<'_>> = lent.iter_mut().map(PooledBuffer::target).collect();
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
    for memory in lent {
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
