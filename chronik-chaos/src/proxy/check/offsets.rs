//! A set of offsets, kept as ranges.

use std::collections::BTreeMap;
use std::ops::Range;

/// Maps the start of each range to its end. Ranges neither overlap nor touch, and hold no negative offset.
#[derive(Clone, Default)]
pub(super) struct Offsets(BTreeMap<i64, i64>);

impl Offsets {
    pub(super) fn insert(&mut self, range: Range<i64>) {
        let mut start = range.start.max(0);
        let mut end = range.end;
        if start >= end {
            return;
        }

        while let Some((&other_start, &other_end)) = self.0.range(..=end).next_back()
            && other_end >= start
        {
            self.0.remove(&other_start);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.0.insert(start, end);
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<i64>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    pub(super) fn range_count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn count(&self) -> u64 {
        self.ranges()
            .map(|range| range.end.abs_diff(range.start))
            .sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn first(&self) -> Option<i64> {
        self.0.keys().next().copied()
    }

    pub(super) fn covers(&self, range: Range<i64>) -> bool {
        let candidate = self.0.range(..=range.start).next_back();
        candidate.is_some_and(|(_, end)| *end >= range.end)
    }

    pub(super) fn within(&self, bounds: Range<i64>) -> Offsets {
        let mut result = Offsets::default();
        for (&start, &end) in self.0.range(..bounds.end).rev() {
            if end <= bounds.start {
                break;
            }
            result.insert(start.max(bounds.start)..end.min(bounds.end));
        }
        result
    }

    pub(super) fn without(&self, other: &Offsets) -> Offsets {
        let mut result = Offsets::default();
        for mut rest in self.ranges() {
            for removed in other.within(rest.clone()).ranges() {
                result.insert(rest.start..removed.start);
                rest.start = removed.end;
            }
            result.insert(rest);
        }
        result
    }

    pub(super) fn shared_with(&self, other: &Offsets) -> Offsets {
        self.without(&self.without(other))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_behave_like_a_set(inserts in prop::collection::vec((0usize..2, 0i64..40, 0i64..6), 0..20)) {
            let mut sets = [Offsets::default(), Offsets::default()];
            let mut models = [BTreeSet::new(), BTreeSet::new()];
            for (side, start, length) in inserts {
                sets[side].insert(start..start + length);
                models[side].extend(start..start + length);
            }

            prop_assert!(sets[0].without(&sets[1]).ranges().flatten().eq(&models[0] - &models[1]));
            prop_assert!(sets[0].shared_with(&sets[1]).ranges().flatten().eq(&models[0] & &models[1]));
            prop_assert_eq!(sets[0].covers(10..14), models[0].range(10..14).count() == 4);
        }
    }
}
