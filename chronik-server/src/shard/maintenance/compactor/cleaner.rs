//! The second phase of a compaction pass: decides for each stored entry whether it is kept, rewritten or erased.
//!
//! Which records survive is decided by `chronik_core::compaction::Pass`. This file decodes the entries for it, and
//! builds the batches that replace them.

use std::collections::HashSet;

use chronik_core::compaction::{Outcome, Pass, Retained, without_records};
use chronik_core::partition::Control;
use chronik_records::{BatchHeader, batch, decompress_records};
use chronik_wal::{Rewritten, Row};

use crate::limits::LARGE_BATCH_BYTES;
use crate::shard::wal_records::CHANGES_MEMBERS;
use crate::storage::erasure::{assemble_compressed, assemble_entry};

/// Decides whether each log entry is kept, rewritten or erased.
#[derive(Debug)]
pub(super) struct Cleaner {
    pass: Pass,
    /// The offset after the last record of the pass. The batch with that record is kept even if it becomes empty, so
    /// that a consumer can still advance to this offset.
    end_offset: i64,
    /// The base offsets of the batches from which the state of producers is recovered.
    producer_batches: HashSet<i64>,
    /// When the first retained tombstone may be removed.
    tombstones_until_ms: i64,
    kept_bytes: u64,
}

/// What a log entry holds.
pub(super) enum Content {
    /// The entry with which a leader started its term, or one that was erased before it was replicated.
    Empty,
    Members,
    Control,
    /// A batch with a valid checksum.
    Batch(BatchHeader),
    CorruptBatch,
}

impl Content {
    pub(super) fn of(row: &Row, stored: &[u8]) -> Content {
        if row.flags & CHANGES_MEMBERS != 0 {
            return Content::Members;
        }
        if stored.is_empty() {
            return Content::Empty;
        }
        if Control::is(stored) {
            return Content::Control;
        }

        match BatchHeader::read(stored) {
            Ok(header) if header.len() == stored.len() && header.crc == batch::checksum(stored) => {
                Content::Batch(header)
            }
            _ => Content::CorruptBatch,
        }
    }
}

impl Cleaner {
    pub(super) fn new(pass: Pass, end_offset: i64, producer_batches: HashSet<i64>) -> Cleaner {
        Cleaner {
            pass,
            end_offset,
            producer_batches,
            tombstones_until_ms: i64::MAX,
            kept_bytes: 0,
        }
    }

    pub(super) fn tombstones_until_ms(&self) -> i64 {
        self.tombstones_until_ms
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    pub(super) fn rewrite(&mut self, row: &Row, stored: &[u8]) -> Rewritten {
        let rewritten = match Content::of(row, stored) {
            Content::Batch(header) => self.rewrite_batch(header, stored),
            Content::Empty => Rewritten::Erased,
            Content::Control if self.is_spent_control(row, stored) => Rewritten::Erased,
            // A corrupt batch must not get a new checksum: readers must be able to detect the corruption.
            Content::Control | Content::Members | Content::CorruptBatch => Rewritten::Unchanged,
        };

        self.kept_bytes += match &rewritten {
            Rewritten::Unchanged => stored.len() as u64,
            Rewritten::Erased => 0,
            Rewritten::Replaced { bytes, .. } => bytes.len() as u64,
        };
        rewritten
    }

    /// Whether a control entry has no effect any more, so that no replica needs to replay it.
    fn is_spent_control(&self, row: &Row, stored: &[u8]) -> bool {
        Control::decode(stored)
            .is_ok_and(|control| self.pass.is_spent(&control, row.base_offset as i64))
    }

    fn rewrite_batch(&mut self, header: BatchHeader, stored: &[u8]) -> Rewritten {
        let Ok(records) = decompress_records(stored, LARGE_BATCH_BYTES) else {
            return Rewritten::Unchanged;
        };

        let Outcome {
            retained,
            tombstones_until_ms,
        } = self.pass.clean(&header, &records);
        if let Some(until_ms) = tombstones_until_ms {
            self.tombstones_until_ms = self.tombstones_until_ms.min(until_ms);
        }

        match retained {
            Retained::Unchanged => Rewritten::Unchanged,
            Retained::Nothing if !self.must_keep_empty_batch(&header) => Rewritten::Erased,
            Retained::Nothing if header.record_count == 0 => Rewritten::Unchanged,
            Retained::Nothing => assemble_entry(&without_records(&header), &[]),
            Retained::Records(header, records) => assemble_compressed(&header, &records),
        }
    }

    /// Whether an empty batch must be kept: to mark the end of the log, or to detect its producer's duplicates.
    fn must_keep_empty_batch(&self, header: &BatchHeader) -> bool {
        header.next_offset() >= self.end_offset
            || self.producer_batches.contains(&header.base_offset)
    }
}

#[cfg(test)]
mod tests {
    use chronik_core::compaction::OffsetMap;
    use chronik_records::{BatchBuilder, Compression};

    use super::*;

    #[test]
    fn the_remainder_of_a_batch_keeps_its_codec() {
        for codec in [
            Compression::None,
            Compression::Gzip,
            Compression::Snappy,
            Compression::Lz4,
            Compression::Zstd,
        ] {
            let mut builder = BatchBuilder::default();
            builder.push(1, Some(b"key"), Some(b"old"), &[]);
            builder.push(2, Some(b"key"), Some(b"new"), &[]);
            let stored = builder.build_compressed(codec);
            let header = BatchHeader::read(&stored).unwrap();

            let mut keys = OffsetMap::new((0, 0), 10, 1 << 10);
            keys.put(b"key", header.base_offset + 1).unwrap();
            let pass = Pass {
                keys,
                now_ms: 0,
                delete_retention_ms: 0,
                tombstones_below: 0,
                transactions: Default::default(),
                last_batch_offset: i64::MAX,
                awaiting_marker: Default::default(),
            };
            let mut cleaner = Cleaner::new(pass, header.next_offset(), HashSet::new());
            let Rewritten::Replaced { bytes, .. } = cleaner.rewrite_batch(header, &stored) else {
                panic!("the {codec:?} batch was not rewritten");
            };

            let header = BatchHeader::read(&bytes).unwrap();
            assert_eq!(header.compression(), Ok(codec));
            assert_eq!(header.record_count, 1);
            let records = decompress_records(&bytes, LARGE_BATCH_BYTES).unwrap();
            assert!(records.windows(3).any(|value| value == b"new"));
        }
    }
}
