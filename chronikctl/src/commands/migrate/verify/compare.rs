//! Compares the records of a partition and its copy, whose offsets differ, in bounded memory.

use std::collections::BTreeMap;

use crate::exit::Failure;

#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) offset: i64,
    pub(super) timestamp_ms: i64,
    /// The digest of the key. It is looked up among all keys, so it is longer than `digest`.
    pub(super) key: [u8; 16],
    /// Of the key, the value, the headers and the timestamp.
    pub(super) digest: [u8; 8],
    pub(super) is_tombstone: bool,
}

/// The committed records of a partition, in order.
pub(super) trait Records {
    async fn next(&mut self) -> Result<Option<Record>, Failure>;
    fn rewind(&mut self);
}

/// What a partition may have deleted.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    /// Its log starts after offset 0.
    pub(super) has_deleted: bool,
    /// Its configs keep the records from this timestamp on; `i64::MAX` if they limit its size.
    pub(super) keeps_from_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    /// The copy ends before this record of the source.
    Behind,
    /// The copy has other records, but not this one of the source.
    Missing,
    /// The target's retention has deleted this record of the source.
    Expired,
    /// The source does not have this record of the copy at that place.
    Extra,
    /// The copy continues after the source's last record.
    Appended,
    /// The copy has another value, or none, for the key of this record of the source.
    KeyDiffers,
    /// The source has no value for the key of this record of the copy.
    KeyExtra,
}

#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Records that both have.
    pub(super) equal: u64,
    /// Each with the lowest offset at which it occurs.
    pub(super) differences: BTreeMap<Difference, i64>,
}

impl Retention {
    fn may_lack(self, record: &Record) -> bool {
        self.has_deleted && record.timestamp_ms < self.keeps_from_ms
    }
}

impl Comparison {
    fn add(&mut self, difference: Difference, record: &Record) {
        let lowest = self.differences.entry(difference).or_insert(record.offset);
        *lowest = record.offset.min(*lowest);
    }
}

/// Looks for each record of the source in the rest of the copy, and stops at the first that is missing.
pub(super) async fn in_order(
    source: &mut impl Records,
    target: &mut impl Records,
    [source_retention, target_retention]: [Retention; 2],
) -> Result<Comparison, Failure> {
    let mut comparison = Comparison::default();
    let mut original = source.next().await?;
    let mut copy = target.next().await?;
    let is_first_copy = |record: &Record| copy.is_some_and(|copy| copy.digest == record.digest);
    let is_expired = |record: &Record| !is_first_copy(record) && target_retention.may_lack(record);
    if let Some(first) = original.filter(is_expired) {
        while original.as_ref().is_some_and(is_expired) {
            original = source.next().await?;
        }
        if copy.is_none() || original.as_ref().is_some_and(is_first_copy) {
            comparison.add(Difference::Expired, &first);
        } else {
            // The copy may be the one that starts earlier.
            source.rewind();
            original = source.next().await?;
        }
    }

    loop {
        // Before its first record, the source may have deleted any number.
        let skipped = if comparison.equal > 0 || !source_retention.has_deleted {
            copy
        } else {
            None
        };
        let Some(record) = original else {
            if let Some(copy) = skipped {
                comparison.add(Difference::Appended, &copy);
            }
            return Ok(comparison);
        };

        let difference = copy.map_or(Difference::Behind, |_| Difference::Missing);
        while copy.is_some_and(|copy| copy.digest != record.digest) {
            copy = target.next().await?;
        }

        if copy.is_none() {
            comparison.add(difference, &record);
            return Ok(comparison);
        }

        if let Some(extra) = skipped.filter(|first| first.digest != record.digest) {
            comparison.add(Difference::Extra, &extra);
        }
        comparison.equal += 1;
        (original, copy) = (source.next().await?, target.next().await?);
    }
}

/// Compares the newest record of each key, which is all that compaction preserves. Each pass over the logs covers the
/// next `max_keys` keys in the order of their digests.
pub(super) async fn by_key<R: Records>(
    source: &mut R,
    target: &mut R,
    [source_retention, target_retention]: [Retention; 2],
    max_keys: usize,
) -> Result<Comparison, Failure> {
    let mut comparison = Comparison::default();
    let mut remaining = Some([0; 16]);
    let mut last_equal = -1;
    let mut last_expired = None::<Record>;
    while let Some(from) = remaining.take() {
        let mut newest = BTreeMap::<_, [Option<Record>; 2]>::new();
        for (side, log) in [&mut *source, &mut *target].into_iter().enumerate() {
            log.rewind();
            while let Some(record) = log.next().await? {
                if record.key >= from && remaining.is_none_or(|next| record.key < next) {
                    newest.entry(record.key).or_default()[side] =
                        Some(record).filter(|record| !record.is_tombstone);
                }
                if newest.len() > max_keys {
                    remaining = newest.pop_last().map(|(key, _)| key);
                }
            }
        }

        for pair in newest.values() {
            match pair {
                [Some(one), Some(other)] if one.digest == other.digest => {
                    comparison.equal += 1;
                    last_equal = one.offset.max(last_equal);
                }
                [Some(original), None] if target_retention.may_lack(original) => {
                    comparison.add(Difference::Expired, original);
                    if last_expired.is_none_or(|last| last.offset < original.offset) {
                        last_expired = Some(*original);
                    }
                }
                [Some(original), _] => comparison.add(Difference::KeyDiffers, original),
                [None, Some(copy)] if !source_retention.may_lack(copy) => {
                    comparison.add(Difference::KeyExtra, copy);
                }
                [None, _] => {}
            }
        }
    }

    // A limit of the size deletes the oldest records, so the copy is behind if it lacks the newest.
    if let Some(record) = last_expired
        && target_retention.keeps_from_ms == i64::MAX
        && record.offset > last_equal
    {
        comparison.add(Difference::KeyDiffers, &record);
    }

    Ok(comparison)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::Difference::*;
    use super::*;

    /// Records such as `a1 b-`: a key, and a value that is also the timestamp, or `-` for a tombstone.
    struct Text(&'static str, usize);

    impl Records for Text {
        async fn next(&mut self) -> Result<Option<Record>, Failure> {
            let word = self.0.split_whitespace().nth(self.1).map(str::as_bytes);
            self.1 += 1;
            Ok(word.map(|word| Record {
                offset: self.1 as i64 - 1,
                timestamp_ms: i64::from(word[1]) - i64::from(b'0'),
                key: [word[0]; 16],
                digest: [word[0], word[1], 0, 0, 0, 0, 0, 0],
                is_tombstone: word[1] == b'-',
            }))
        }

        fn rewind(&mut self) {
            self.1 = 0;
        }
    }

    /// A log that begins with a space has deleted records, and keeps those from 3 on.
    fn retention(log: &str) -> Retention {
        Retention {
            has_deleted: log.starts_with(' '),
            keeps_from_ms: 3,
        }
    }

    fn differences(
        comparison: impl Future<Output = Result<Comparison, Failure>>,
    ) -> Vec<(Difference, i64)> {
        Vec::from_iter(comparison.now_or_never().unwrap().unwrap().differences)
    }

    #[test]
    fn only_retention_excuses_a_difference_in_order() {
        for (source, target, expected) in [
            ("a1 a1 a2", "a1 a1 a2", None),
            ("", "", None),
            ("a1 a2", "a1", Some((Behind, 1))),
            ("a1 a2 a3", "a1 a3", Some((Missing, 1))),
            ("a1 a2", "a2", Some((Missing, 0))),
            ("a1 a2 a3", "a1 a2 a1 a2 a3", Some((Extra, 2))),
            ("a2", "a1 a2", Some((Extra, 0))),
            ("a1", "a1 a2", Some((Appended, 1))),
            (" a2 a3", "a1 a2 a3", None),
            (" a2 a3", " a1 a2 a3", None),
            ("a1 a2 a3", " a3", Some((Expired, 0))),
            ("a1 a2", " ", Some((Expired, 0))),
            ("a1 a3 a4", " a4", Some((Missing, 0))),
        ] {
            let retentions = [source, target].map(retention);
            let found = differences(in_order(
                &mut Text(source, 0),
                &mut Text(target, 0),
                retentions,
            ));
            assert_eq!(found, Vec::from_iter(expected), "{source:?} {target:?}");
        }
    }

    #[test]
    fn a_size_limit_does_not_excuse_the_newest_keys() {
        let limited = Retention {
            has_deleted: true,
            keeps_from_ms: i64::MAX,
        };
        for (target, expected) in [
            ("b2 c3", vec![(Expired, 0)]),
            ("b2", vec![(Expired, 0), (KeyDiffers, 2)]),
        ] {
            let mut one = Text("a1 b2 c3", 0);
            let mut other = Text(target, 0);
            let found = differences(by_key(&mut one, &mut other, [limited; 2], 2));
            assert_eq!(found, expected, "{target:?}");
        }
    }

    #[test]
    fn only_the_newest_value_of_a_key_counts_in_any_number_of_passes() {
        for (source, target, expected) in [
            ("c1 a1 b1 a2 b-", "c1 a2", None),
            ("c1 b1 a2", "a1 c1 b1 b1 a2 d1 d-", None),
            ("a1 b1 c1 c2", "a1 b1 c1", Some((KeyDiffers, 3))),
            ("c1 a1 b1", "a1 b1", Some((KeyDiffers, 0))),
            ("b1 c1 c-", "b1 c1", Some((KeyExtra, 1))),
            ("a1 b4", " b4", Some((Expired, 0))),
            (" b4", "a1 b4", None),
        ] {
            for max_keys in 1..5 {
                let retentions = [source, target].map(retention);
                let mut one = Text(source, 0);
                let mut other = Text(target, 0);
                let found = differences(by_key(&mut one, &mut other, retentions, max_keys));
                assert_eq!(found, Vec::from_iter(expected), "{source:?} {target:?}");
            }
        }
    }
}
