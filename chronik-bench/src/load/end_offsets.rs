//! Tracks a consumer's progress per partition towards end offsets that were taken at one time, since a live topic has
//! no fixed end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};

use crate::topic::Offsets;

/// Querying a consumer's positions takes a lock per partition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a partition EOF must hold to count as the end. Compaction may have removed the last records, so that no
/// position reaches the end offset; but a new leader may briefly report an earlier end.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// The partitions that have not been read to their end offsets yet.
#[derive(Debug)]
pub(crate) struct EndOffsetTracker {
    left: BTreeMap<(String, i32), RemainingRange>,
    /// Partition numbers that occur in two topics: a partition EOF event does not name its topic.
    ambiguous: BTreeSet<i32>,
    next_check: Instant,
}

#[derive(Debug)]
struct RemainingRange {
    position: i64,
    /// Exclusive.
    end: i64,
    /// Time of the last partition EOF, and the position that was observed next.
    last_eof: Option<(Instant, Option<i64>)>,
}

impl EndOffsetTracker {
    /// A partition whose start is unknown is not read.
    pub(crate) fn new(from: &Offsets, to: &Offsets) -> Self {
        let mut numbers = BTreeSet::new();
        let ambiguous = from.keys().map(|(_, number)| *number);
        let ambiguous = ambiguous
            .filter(|number| !numbers.insert(*number))
            .collect();
        let range = |(partition_key, end): (&(String, i32), &i64)| {
            let position = *from.get(partition_key)?;
            if position >= *end {
                return None;
            }
            let range = RemainingRange {
                position,
                end: *end,
                last_eof: None,
            };
            Some((partition_key.clone(), range))
        };

        Self {
            left: to.iter().filter_map(range).collect(),
            ambiguous,
            next_check: Instant::now(),
        }
    }

    pub(crate) fn are_reached(&self) -> bool {
        self.left.is_empty()
    }

    /// Returns the next offset to read in each remaining partition.
    pub(crate) fn positions(&self) -> Offsets {
        let left = self.left.iter();
        left.map(|(partition_key, range)| (partition_key.clone(), range.position))
            .collect()
    }

    /// Returns the number of offsets between the positions and the ends: an upper bound on the unread records.
    pub(crate) fn unread(&self) -> u64 {
        let left = self.left.values();
        left.map(|range| range.end.abs_diff(range.position)).sum()
    }

    /// Handles a partition EOF event for this partition number.
    pub(crate) fn on_eof(&mut self, partition: i32, now: Instant) {
        if self.ambiguous.contains(&partition) {
            return;
        }
        let found = self
            .left
            .iter_mut()
            .find(|((_, number), _)| *number == partition);
        if let Some((_, range)) = found {
            range.last_eof = Some((now, None));
        }
    }

    /// Checks the consumer's positions, if a check is due. They include transaction markers, which no poll returns.
    pub(crate) fn poll_positions<Context: ConsumerContext>(
        &mut self,
        consumer: &BaseConsumer<Context>,
        now: Instant,
    ) {
        if now >= self.next_check && !self.are_reached() {
            self.next_check = now + POLL_INTERVAL;
            self.compare(&positions(consumer), now);
        }
    }

    fn compare(&mut self, positions: &Offsets, now: Instant) {
        for (partition_key, range) in &mut self.left {
            let position = positions
                .get(partition_key)
                .copied()
                .unwrap_or(range.position);
            range.position = range.position.max(position);
            match &mut range.last_eof {
                Some((_, at @ None)) => *at = Some(position),
                // More records arrived after the EOF; another EOF will follow.
                Some((_, Some(at))) if position > *at => range.last_eof = None,
                _ => {}
            }
        }

        let is_settled = |met: &(Instant, Option<i64>)| now.duration_since(met.0) >= SETTLED_AFTER;
        self.left.retain(|_, range| {
            range.position < range.end && !range.last_eof.as_ref().is_some_and(is_settled)
        });
    }
}

/// Returns the consumer's position in each partition from which it has read.
pub(crate) fn positions<Context: ConsumerContext>(consumer: &BaseConsumer<Context>) -> Offsets {
    let Ok(list) = consumer.position() else {
        return Offsets::new();
    };

    let elements = list.elements();
    let known = elements
        .iter()
        .filter_map(|element| match element.offset() {
            Offset::Offset(offset) => {
                Some(((element.topic().to_owned(), element.partition()), offset))
            }
            _ => None,
        });
    known.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOMENT: Duration = Duration::from_millis(100);

    fn offsets<const N: usize>(of: [(&str, i32, i64); N]) -> Offsets {
        of.map(|(topic, number, offset)| ((topic.to_owned(), number), offset))
            .into()
    }

    #[test]
    fn only_positions_show_that_a_live_topic_is_read() {
        let now = Instant::now();
        let from = offsets([("a", 0, 0), ("a", 1, 5), ("a", 2, 0)]);
        let mut ends =
            EndOffsetTracker::new(&from, &offsets([("a", 0, 10), ("a", 1, 5), ("a", 2, 10)]));
        assert_eq!(ends.unread(), 20);

        // Repeated EOFs on one partition say nothing about the other.
        for _ in 0..5 {
            ends.on_eof(0, now);
            ends.compare(&offsets([("a", 0, 12)]), now + MOMENT);
        }

        assert!(!ends.are_reached());
        assert_eq!(ends.positions(), offsets([("a", 2, 0)]));
        ends.compare(&offsets([("a", 2, 10)]), now + MOMENT);
        assert!(ends.are_reached());
    }

    #[test]
    fn compacted_records_are_not_awaited() {
        let now = Instant::now();
        let to = offsets([("a", 0, 10)]);
        let mut ends = EndOffsetTracker::new(&offsets([("a", 0, 0)]), &to);
        ends.on_eof(0, now);

        // That EOF was not the final one.
        ends.compare(&offsets([("a", 0, 3)]), now + MOMENT);
        ends.compare(&offsets([("a", 0, 7)]), now + 2 * MOMENT);
        ends.compare(&offsets([("a", 0, 7)]), now + 2 * SETTLED_AFTER);
        assert_eq!(ends.unread(), 3);

        ends.on_eof(0, now);
        ends.compare(&offsets([("a", 0, 7)]), now + MOMENT);
        assert!(!ends.are_reached());
        ends.compare(&offsets([("a", 0, 7)]), now + SETTLED_AFTER);
        assert!(ends.are_reached());
    }

    #[test]
    fn an_ambiguous_eof_is_ignored() {
        let now = Instant::now();
        let from = offsets([("a", 0, 0), ("b", 0, 0)]);
        let mut ends = EndOffsetTracker::new(&from, &offsets([("a", 0, 1), ("b", 0, 1)]));
        ends.on_eof(0, now);
        ends.compare(&Offsets::new(), now + SETTLED_AFTER);
        assert_eq!(ends.unread(), 2);
    }
}
