//! Decides which entries a backfill copies from another replica, and checks each before it is written.
//!
//! A backfill extends the log at its front, but a peer sends entries in the order of the log. So a copy covers a range
//! of about the size of an object that ends at the local start. The manifest tells the first offset only of whole objects
//! and pages, and a page cannot be read without the bucket. A copy that begins anywhere else therefore begins with its
//! first batch, whose header has the offset.

use std::ops::RangeInclusive;

use chronik_records::batch::{self, BatchHeader, NO_TIMESTAMP};

use super::{CheckedEntry, OfferedEntry};
use crate::partition::manifest::Object;
use crate::partition::{Control, LocalStart};

/// The copy of one range of entries from one peer.
#[derive(Debug)]
pub struct PeerCopy {
    /// The copy begins no earlier: the start of the manifest entry, or that of the peer's disk.
    oldest: LocalStart,
    /// The local start, before which the copy ends.
    end: LocalStart,
    first_index: u64,
    next_index: u64,
    /// The offset after the entries that were written. It is `None` until the copy has begun.
    next_offset: Option<i64>,
    /// Erased entries wait for the next entry, which shows how many offsets they had.
    erased: Option<ErasedRun>,
}

#[derive(Clone, Copy, Debug)]
struct ErasedRun {
    last_index: u64,
    term: u64,
}

/// A write of a copy. The first one is `Begin`, and the others cover the entries from there on in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyStep {
    /// The log will begin with this entry, which has this term.
    Begin {
        start: LocalStart,
        term: u64,
    },
    Put(CheckedEntry),
    /// Write the entries up to this index as a gap.
    Erase {
        last_index: u64,
        term: u64,
        next_offset: i64,
    },
}

/// A peer has sent an entry that is damaged, or does not lead up to the local log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidEntry;

impl PeerCopy {
    /// Plans a copy of about `target_bytes` from a peer whose disk begins at `source`. The local log begins at `end`,
    /// and the manifest's `entry` has the records just before that. Returns `None` if the peer has none of them.
    pub fn plan(
        entry: &Object,
        end: LocalStart,
        source: LocalStart,
        target_bytes: u64,
    ) -> Option<PeerCopy> {
        let oldest = if source.index > entry.first_index {
            source
        } else {
            LocalStart {
                index: entry.first_index,
                offset: entry.first_offset(),
            }
        };
        if oldest.index == 0 || !source.is_before(end) || !oldest.is_before(end) {
            return None;
        }

        // This assumes entries of equal size.
        let all_entries = u128::from(entry.last_index.saturating_sub(entry.first_index)) + 1;
        let count = all_entries * u128::from(target_bytes) / u128::from(entry.bytes.max(1));
        let count = u64::try_from(count.max(1)).unwrap_or(u64::MAX);
        let first_index = end.index.saturating_sub(count).max(oldest.index);

        Some(PeerCopy {
            oldest,
            end,
            first_index,
            next_index: first_index,
            next_offset: None,
            erased: None,
        })
    }

    /// Returns the indexes to request next, or `None` once the copy is complete.
    pub fn missing_indexes(&self) -> Option<RangeInclusive<u64>> {
        if self.next_index < self.end.index {
            Some(self.next_index..=self.end.index - 1)
        } else {
            None
        }
    }

    /// Takes the peer's next entry, which must be committed. After an error the copy has to be abandoned.
    pub fn take_entry(&mut self, entry: OfferedEntry) -> Result<Vec<CopyStep>, InvalidEntry> {
        if entry.index != self.next_index || entry.index >= self.end.index {
            return Err(InvalidEntry);
        }
        self.next_index += 1;
        let is_last = self.next_index == self.end.index;
        let header = self.read_batch(&entry)?;

        let mut steps = Vec::new();
        let offset = match self.next_offset {
            Some(offset) => offset,
            None => {
                let Some(start) = self.find_start(entry.index, header.as_ref()) else {
                    if is_last {
                        self.double_range();
                    }
                    return Ok(steps);
                };
                let term = entry.term;
                steps.push(CopyStep::Begin { start, term });
                start.offset
            }
        };

        // The last entry must reach the local start, also if compaction has erased the batches that led up to there.
        let base_offset = match &header {
            Some(header) => header.base_offset,
            None if is_last => self.end.offset,
            None => offset,
        };

        if entry.data.is_empty() && !entry.changes_members {
            if self.erased.is_some_and(|run| run.term != entry.term) {
                steps.extend(self.end_erased_run(offset));
            }
            self.erased = Some(ErasedRun {
                last_index: entry.index,
                term: entry.term,
            });
            if is_last {
                steps.extend(self.end_erased_run(base_offset));
            }
            self.next_offset = Some(base_offset);
            return Ok(steps);
        }

        steps.extend(self.end_erased_run(base_offset));
        let checked = CheckedEntry {
            entry,
            base_offset,
            offset_span: header.as_ref().map_or(0, BatchHeader::offset_span),
            max_timestamp: header.map_or(NO_TIMESTAMP, |header| header.max_timestamp),
        };
        self.next_offset = Some(base_offset + i64::from(checked.offset_span));
        steps.push(CopyStep::Put(checked));
        Ok(steps)
    }

    /// Returns the header of a batch that is intact and continues the copy, or `None` for an entry without records.
    fn read_batch(&self, entry: &OfferedEntry) -> Result<Option<BatchHeader>, InvalidEntry> {
        if entry.changes_members || entry.data.is_empty() || Control::is(&entry.data) {
            return Ok(None);
        }

        let header = BatchHeader::read(&entry.data).map_err(|_| InvalidEntry)?;
        let is_intact =
            header.len() == entry.data.len() && header.crc == batch::checksum(&entry.data);
        let next_offset = header.base_offset.checked_add(header.offset_span().into());
        let is_in_order = header.base_offset >= self.next_offset.unwrap_or(self.oldest.offset)
            && next_offset.is_some_and(|next_offset| next_offset <= self.end.offset);
        if is_intact && is_in_order {
            Ok(Some(header))
        } else {
            Err(InvalidEntry)
        }
    }

    /// Returns the start of a log that begins with this entry, if its offset is known.
    fn find_start(&self, index: u64, header: Option<&BatchHeader>) -> Option<LocalStart> {
        if index == self.oldest.index {
            return Some(self.oldest);
        }
        let offset = header?.base_offset;
        Some(LocalStart { index, offset })
    }

    /// The range had no batch to begin with, so the copy starts over at an earlier entry.
    fn double_range(&mut self) {
        let count = self.end.index - self.first_index;
        let first_index = self.first_index.saturating_sub(count);
        self.first_index = first_index.max(self.oldest.index);
        self.next_index = self.first_index;
    }

    fn end_erased_run(&mut self, next_offset: i64) -> Option<CopyStep> {
        let ErasedRun { last_index, term } = self.erased.take()?;
        Some(CopyStep::Erase {
            last_index,
            term,
            next_offset,
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_records::BatchBuilder;
    use proptest::prelude::*;

    use super::*;

    const FIRST_INDEX: u64 = 2;
    const FIRST: LocalStart = LocalStart {
        index: FIRST_INDEX,
        offset: 0,
    };

    /// What a peer has at one index.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Held {
        /// A batch of one record.
        Batch,
        /// Such a batch, which compaction has erased.
        Erased,
        Control,
    }

    /// A peer's log, in which every third entry begins a term.
    struct Source {
        entries: Vec<OfferedEntry>,
        end: LocalStart,
    }

    impl Source {
        fn new(log: &[Held]) -> Source {
            let mut entries = Vec::new();
            let mut end = FIRST;
            for held in log {
                let term = end.index / 3;
                let data = match held {
                    Held::Batch => build_batch(end.offset, term),
                    Held::Erased => Bytes::new(),
                    Held::Control => Control::Trim { offset: 0 }.encode(),
                };
                entries.push(OfferedEntry {
                    index: end.index,
                    term,
                    changes_members: false,
                    data,
                });
                end.index += 1;
                end.offset += i64::from(*held != Held::Control);
            }
            Source { entries, end }
        }

        /// One manifest entry covers the whole log, with 10 bytes for each Raft entry.
        fn plan(
            &self,
            local_start: LocalStart,
            source: LocalStart,
            bytes: u64,
        ) -> Option<PeerCopy> {
            let entry = Object {
                first_index: FIRST_INDEX,
                last_index: self.end.index - 1,
                next_offset: self.end.offset,
                bytes: 10 * self.entries.len() as u64,
                ..Object::default()
            };
            PeerCopy::plan(&entry, local_start, source, bytes)
        }

        fn run(&self, mut copy: PeerCopy) -> Result<Vec<CopyStep>, InvalidEntry> {
            let mut steps = Vec::new();
            while let Some(indexes) = copy.missing_indexes() {
                let entry = &self.entries[(indexes.start() - FIRST_INDEX) as usize];
                steps.extend(copy.take_entry(entry.clone())?);
            }
            Ok(steps)
        }
    }

    fn build_batch(offset: i64, term: u64) -> Bytes {
        let mut builder = BatchBuilder::idempotent(-1, -1, -1);
        builder.push(7, None, Some(&b"value"[..]), &[]);
        let mut data = builder.build();
        batch::assign_offset(&mut data, offset, term as i32);
        data.into()
    }

    fn at(index: u64, offset: i64) -> LocalStart {
        LocalStart { index, offset }
    }

    /// Checks that the steps lead up to `end` without a hole, and returns where they begin.
    fn check_steps(steps: &[CopyStep], end: LocalStart) -> LocalStart {
        let CopyStep::Begin { start, .. } = steps[0] else {
            panic!("{steps:?}");
        };

        let mut next = start;
        for step in &steps[1..] {
            match step {
                CopyStep::Begin { .. } => panic!("{steps:?}"),
                CopyStep::Put(checked) => {
                    assert_eq!(checked.entry.index, next.index);
                    assert!(checked.base_offset >= next.offset);
                    let span = i64::from(checked.offset_span);
                    next = at(next.index + 1, checked.base_offset + span);
                }
                CopyStep::Erase {
                    last_index,
                    next_offset,
                    ..
                } => {
                    assert!(*last_index >= next.index && *next_offset >= next.offset);
                    next = at(last_index + 1, *next_offset);
                }
            }
        }

        assert_eq!(next.index, end.index);
        assert!(next.offset <= end.offset);
        start
    }

    fn any_log() -> impl Strategy<Value = Vec<Held>> {
        let held = prop::sample::select(vec![Held::Batch, Held::Erased, Held::Control]);
        prop::collection::vec(held, 1..30)
    }

    #[test]
    fn a_copy_begins_at_a_batch_or_where_the_offset_is_known() {
        use Held::{Batch, Control, Erased};

        let source = Source::new(&[Erased, Batch, Batch, Erased, Batch, Erased, Control]);
        for (peer_start, bytes, expected) in [
            (FIRST, 1000, Some(FIRST)),
            (FIRST, 40, Some(at(6, 4))),
            // The last two entries have no batch.
            (FIRST, 20, Some(at(6, 4))),
            (at(5, 3), 1000, Some(at(5, 3))),
            (at(8, 6), 1000, None),
            (source.end, 1000, None),
        ] {
            let copy = source.plan(source.end, peer_start, bytes);
            let start = copy.map(|copy| check_steps(&source.run(copy).unwrap(), source.end));
            assert_eq!(start, expected, "{peer_start:?}, {bytes} bytes");
        }
    }

    #[test]
    fn a_batch_that_is_damaged_or_has_other_offsets_is_refused() {
        let mut flipped = build_batch(1, 1).to_vec();
        flipped[batch::HEADER_LEN] ^= 1;

        for data in [Bytes::from(flipped), build_batch(0, 1), build_batch(3, 1)] {
            let mut source = Source::new(&[Held::Batch; 3]);
            source.entries[1].data = data;
            let copy = source.plan(source.end, FIRST, 1000).unwrap();
            assert_eq!(source.run(copy), Err(InvalidEntry));
        }
    }

    proptest! {
        #[test]
        fn successive_copies_bring_every_batch_once(log in any_log(), bytes in 0..200_u64) {
            let source = Source::new(&log);
            let mut start = source.end;
            let mut batches = 0;
            while let Some(copy) = source.plan(start, FIRST, bytes) {
                let steps = source.run(copy).unwrap();
                start = check_steps(&steps, start);
                for step in steps {
                    if let CopyStep::Put(checked) = step {
                        batches += checked.offset_span as usize;
                    }
                }
            }

            prop_assert_eq!(start.offset, 0);
            prop_assert_eq!(batches, log.iter().filter(|held| **held == Held::Batch).count());
        }

        #[test]
        fn a_changed_entry_is_refused_or_keeps_the_order(
            log in any_log(),
            bytes in 0..200_u64,
            position in any::<usize>(),
            byte in any::<u8>(),
        ) {
            let mut source = Source::new(&log);
            let changed = &mut source.entries[position % log.len()];
            let mut data = changed.data.to_vec();
            match data.len() {
                0 => data.push(byte),
                len => data[position % len] = byte,
            }
            changed.data = data.into();

            let copy = source.plan(source.end, FIRST, bytes);
            if let Some(Ok(steps)) = copy.map(|copy| source.run(copy)) {
                check_steps(&steps, source.end);
            }
        }
    }
}
