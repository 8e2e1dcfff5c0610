//! A set of records of one topic, written as `0:5,0:8-12,3:40`.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use crate::args;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OffsetSet {
    /// The ranges of a partition are in ascending order, and do not touch each other. There is at least one.
    by_partition: BTreeMap<i32, Vec<Range<i64>>>,
    range_count: usize,
}

impl OffsetSet {
    /// Parses a list of `PARTITION:OFFSET` and `PARTITION:FIRST-LAST`.
    pub(crate) fn parse(text: &str) -> Result<OffsetSet, String> {
        let mut items = Vec::new();
        for item in text.split(',') {
            items.push(parse_item(item).ok_or_else(|| {
                format!("{item:?} is not PARTITION:OFFSET or PARTITION:FIRST-LAST, such as 0:17 or 2:100-199")
            })?);
        }
        items.sort_by_key(|(_, offsets)| offsets.start);

        let mut set = OffsetSet::default();
        for (partition, offsets) in items {
            set.push(partition, offsets);
        }
        Ok(set)
    }

    /// Adds offsets, which must not start before those that were last added to the partition.
    pub(crate) fn push(&mut self, partition: i32, offsets: Range<i64>) {
        let ranges = self.by_partition.entry(partition).or_default();
        if let Some(last) = ranges.last_mut()
            && offsets.start <= last.end
        {
            last.end = last.end.max(offsets.end);
        } else {
            ranges.push(offsets);
            self.range_count += 1;
        }
    }

    /// The memory of the set is proportional to this.
    pub(crate) fn range_count(&self) -> usize {
        self.range_count
    }

    pub(crate) fn offset_count(&self) -> u64 {
        let ranges = self.by_partition.values().flatten();
        ranges
            .map(|range| range.end.abs_diff(range.start))
            .fold(0, u64::saturating_add)
    }

    pub(crate) fn partitions(&self) -> Vec<i32> {
        self.by_partition.keys().copied().collect()
    }

    pub(crate) fn contains(&self, partition: i32, offset: i64) -> bool {
        self.span_from(partition, offset)
            .is_some_and(|span| span.start == offset)
    }

    /// Returns the smallest range that has all of a partition's offsets from this one on, if there are any.
    pub(crate) fn span_from(&self, partition: i32, offset: i64) -> Option<Range<i64>> {
        let ranges = self.by_partition.get(&partition)?;
        let first = ranges.get(ranges.partition_point(|range| range.end <= offset))?;
        Some(first.start.max(offset)..ranges.last()?.end)
    }

    /// Returns the ranges of a partition, without the offsets before this one.
    pub(crate) fn ranges_from(
        &self,
        partition: i32,
        offset: i64,
    ) -> impl Iterator<Item = Range<i64>> {
        let ranges = self.by_partition.get(&partition).into_iter().flatten();
        ranges
            .map(move |range| range.start.max(offset)..range.end)
            .filter(|range| !range.is_empty())
    }
}

impl fmt::Display for OffsetSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (partition, ranges) in &self.by_partition {
            for range in ranges {
                write!(formatter, "{separator}{partition}:{}", range.start)?;
                if range.end - range.start > 1 {
                    write!(formatter, "-{}", range.end - 1)?;
                }
                separator = ",";
            }
        }
        Ok(())
    }
}

fn parse_item(item: &str) -> Option<(i32, Range<i64>)> {
    let (partition, offsets) = item.split_once(':')?;
    let (first, last) = offsets.split_once('-').unwrap_or((offsets, offsets));
    let partition: i32 = args::integer(partition)?;
    let first: i64 = args::integer(first)?;
    let last: i64 = args::integer(last)?;

    if partition < 0 || last < first {
        return None;
    }
    Some((partition, first..last.checked_add(1)?))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn malformed_items_are_refused() {
        for text in [
            "",
            "5",
            "0:",
            "0:-1",
            "-1:0",
            "0:9-8",
            "0:+1",
            "0:1,",
            "0:9223372036854775807",
        ] {
            assert!(OffsetSet::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_set_has_exactly_the_listed_offsets(items in vec((0..3_i32, 0..30_i64, 0..5_i64), 1..12)) {
            let words = items.iter().map(|(partition, first, more)| format!("{partition}:{first}-{}", first + more));
            let set = OffsetSet::parse(&Vec::from_iter(words).join(",")).unwrap();
            for offset in 0..40 {
                let is_listed = items.iter().any(|&(partition, first, more)| partition == 1 && (first..=first + more).contains(&offset));
                prop_assert_eq!(set.contains(1, offset), is_listed);
            }
            prop_assert_eq!(OffsetSet::parse(&set.to_string()).unwrap(), set);
        }

        #[test]
        fn no_text_panics(text in "[0-9:,é-]{0,24}") {
            _ = OffsetSet::parse(&text);
        }
    }
}
