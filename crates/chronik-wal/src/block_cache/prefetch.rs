//! Prefetching: while a client processes a response, the disk would be idle. A client that reads the log window by
//! window will advance as far with its next request as it did with the last. This only loads windows, so a wrong guess
//! costs a read and changes no response.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::{CacheCursor, Need, Place, WINDOW, Windows, lock};
use crate::segment::Segment;

/// How far a client's last request got.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    visit: u64,
    front: Option<Place>,
}

/// Windows that a client is likely to need next.
#[derive(Debug)]
pub struct Prefetch {
    windows: Arc<Windows>,
    /// A client that does not consume its response must not keep a segment from being reused.
    segment: Weak<Segment>,
    visit: u64,
    /// The windows in which the client's groups continue. Prefetching begins at their end.
    unfinished: Range<Place>,
    count: usize,
}

impl Pace {
    /// Records a request's visit to the cache. `stops` are the positions in their segments up to which its groups were
    /// read.
    pub(crate) fn step<'a>(
        &mut self,
        windows: &Arc<Windows>,
        visit: &CacheCursor<'_>,
        stops: impl Iterator<Item = (&'a Arc<Segment>, u64)> + Clone,
    ) -> Option<Prefetch> {
        let count = self.advance(visit)?;
        let front = self.front?;
        let mut stops = stops.map(|(segment, stop)| (Place::of(segment, stop), segment));
        let rear = stops.clone().map(|(place, _)| place).min()?;
        let (_, segment) = stops.find(|(place, _)| place.segment == front.segment)?;
        Some(Prefetch {
            windows: Arc::clone(windows),
            segment: Arc::downgrade(segment),
            visit: visit.number,
            unfinished: rear..front.next(),
            count,
        })
    }

    /// Returns by how many windows the client advanced, if it skipped none and is the only reader. Several readers keep
    /// the disk busy anyway, and would evict each other's windows before they were used.
    fn advance(&mut self, visit: &CacheCursor<'_>) -> Option<usize> {
        let is_alone = std::mem::replace(&mut self.visit, visit.number) + 1 == visit.number;
        let before = std::mem::replace(&mut self.front, visit.places.last().copied())?;
        let new = &visit.places[visit.places.partition_point(|place| *place <= before)..];
        let mut steps = std::iter::once(&before).chain(new).zip(new);
        let is_straight = steps.all(|(from, to)| from.next() == *to || to.start == 0);
        (is_alone && is_straight && !new.is_empty()).then_some(new.len())
    }
}

impl Prefetch {
    /// Runs the prefetch. Call it where blocking is allowed, after the response has released its windows.
    pub fn run(self) {
        let windows = &self.windows;
        let is_alone = windows.visits.load(Ordering::Relaxed) == self.visit;
        let Some(segment) = self.segment.upgrade().filter(|_| is_alone) else {
            return;
        };
        // A read error is reported when the data is requested.
        let Ok(file) = segment
            .window_file(windows.direct)
            .and_then(|file| file.metadata())
        else {
            return;
        };
        let end = segment.written().min(file.len());
        let _spared: Vec<_> = (lock(&windows.held).windows.iter())
            .filter(|window| self.unfinished.contains(&window.place))
            .map(|window| Arc::clone(&window.memory))
            .collect();
        let places = std::iter::successors(Some(self.unfinished.end), |place| Some(place.next()));
        let needs = places.take(self.count).map(|place| Need {
            segment: &segment,
            place,
            end: place.start + WINDOW,
        });
        windows.gather(needs.take_while(|need| need.end <= end));
    }
}
