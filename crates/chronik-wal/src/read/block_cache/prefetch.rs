//! Prefetching: while a client processes a response, the disk would be idle. A client that reads the log window by
//! window will advance as far with its next request as it did with the last. This only loads windows, so a wrong guess
//! costs a read and changes no response.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::{BlockCache, CacheCursor, WINDOW, WantedWindow, WindowKey, lock};
use crate::format::segment::Segment;

/// How far a client's last request got.
#[derive(Debug, Default)]
pub(crate) struct PrefetchState {
    cursor_number: u64,
    front: Option<WindowKey>,
}

/// Windows that a client is likely to need next.
#[derive(Debug)]
pub struct Prefetch {
    cache: Arc<BlockCache>,
    /// A client that does not consume its response must not keep a segment from being reused.
    segment: Weak<Segment>,
    cursor_number: u64,
    /// The windows in which the client's groups continue. Prefetching begins at their end.
    unfinished: Range<WindowKey>,
    count: usize,
}

impl PrefetchState {
    /// Records the windows that a request read. `stops` are the positions in their segments up to which its groups were
    /// read.
    pub(crate) fn step<'a>(
        &mut self,
        cache: &Arc<BlockCache>,
        cursor: &CacheCursor<'_>,
        stops: impl Iterator<Item = (&'a Arc<Segment>, u64)> + Clone,
    ) -> Option<Prefetch> {
        let count = self.advance(cursor)?;
        let front = self.front?;
        let mut stops = stops.map(|(segment, stop)| (WindowKey::of(segment, stop), segment));
        let rear = stops.clone().map(|(key, _)| key).min()?;
        let (_, segment) = stops.find(|(key, _)| key.segment == front.segment)?;

        Some(Prefetch {
            cache: Arc::clone(cache),
            segment: Arc::downgrade(segment),
            cursor_number: cursor.number,
            unfinished: rear..front.next(),
            count,
        })
    }

    /// Returns by how many windows the client advanced, if it skipped none and is the only reader. Several readers keep
    /// the disk busy anyway, and would evict each other's windows before they were used.
    fn advance(&mut self, cursor: &CacheCursor<'_>) -> Option<usize> {
        let is_only_reader =
            std::mem::replace(&mut self.cursor_number, cursor.number) + 1 == cursor.number;
        let before = std::mem::replace(&mut self.front, cursor.keys.last().copied())?;
        let new = &cursor.keys[cursor.keys.partition_point(|key| *key <= before)..];
        let mut steps = std::iter::once(&before).chain(new).zip(new);
        let is_sequential = steps.all(|(from, to)| from.next() == *to || to.start == 0);
        if is_only_reader && is_sequential && !new.is_empty() {
            Some(new.len())
        } else {
            None
        }
    }
}

impl Prefetch {
    /// Runs the prefetch. Call it where blocking is allowed, after the response has released its windows.
    pub fn run(self) {
        let cache = &self.cache;
        let is_only_reader = cache.cursors_opened.load(Ordering::Relaxed) == self.cursor_number;
        if !is_only_reader {
            return;
        }
        let Some(segment) = self.segment.upgrade() else {
            return;
        };

        // A read error is reported when the data is requested.
        let Ok(file) = segment
            .window_file(cache.direct)
            .and_then(|file| file.metadata())
        else {
            return;
        };

        let end = segment.written().min(file.len());
        let _pinned: Vec<_> = lock(&cache.lru)
            .windows
            .iter()
            .filter(|window| self.unfinished.contains(&window.key))
            .map(|window| Arc::clone(&window.memory))
            .collect();

        let keys = std::iter::successors(Some(self.unfinished.end), |key| Some(key.next()));
        let wanted_windows = keys.take(self.count).map(|key| WantedWindow {
            segment: &segment,
            key,
            end: key.start + WINDOW,
            bytes: WINDOW,
            small_bytes: 0,
        });
        cache.pin_or_load(wanted_windows.take_while(|wanted| wanted.end <= end));
    }
}
