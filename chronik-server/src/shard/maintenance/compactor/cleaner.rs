//! Applies a compaction pass to each log entry, on the log's low-priority thread.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use chronik_core::compaction::{Outcome, Pass, Retained, without_records};
use chronik_core::partition::Control;
use chronik_records::{BatchHeader, Compression, batch, compress, decompress_records};
use chronik_wal::{Rewrite, Rewritten, Row};

use crate::limits::LARGE_BATCH_BYTES;
use crate::shard::log_io::CHANGES_MEMBERS;

/// Decides whether each log entry is kept, rewritten or erased.
#[derive(Debug)]
pub(super) struct Cleaner {
    pass: Pass,
    /// The offset after the last record of the pass. That record's batch is kept as a placeholder.
    end_offset: i64,
    /// Per producer, the base offsets of the batches from which its state is recovered.
    producers: HashMap<i64, Vec<i64>>,
    /// When the first retained tombstone may be removed.
    tombstones_until_ms: AtomicI64,
}

impl Rewrite for Cleaner {
    fn rewrite(&self, row: &Row, stored: &[u8]) -> Rewritten {
        if row.flags & CHANGES_MEMBERS != 0 || Control::is(stored) {
            return Rewritten::Unchanged;
        }
        if stored.is_empty() {
            // The empty entry with which a leader started its term.
            return Rewritten::Erased;
        }
        let Ok(header) = BatchHeader::read(stored) else {
            return Rewritten::Unchanged;
        };
        // A corrupt batch must not get a new checksum: readers must be able to detect the corruption.
        if header.len() != stored.len() || header.crc != batch::checksum(stored) {
            return Rewritten::Unchanged;
        }
        let Ok(records) = decompress_records(stored, LARGE_BATCH_BYTES) else {
            return Rewritten::Unchanged;
        };
        let Outcome {
            retained,
            tombstones_until_ms,
        } = self.pass.clean(&header, &records);
        if let Some(until_ms) = tombstones_until_ms {
            self.tombstones_until_ms
                .fetch_min(until_ms, Ordering::Relaxed);
        }
        match retained {
            Retained::Unchanged => Rewritten::Unchanged,
            Retained::Nothing if !self.needs_placeholder(&header) => Rewritten::Erased,
            Retained::Nothing if header.record_count == 0 => Rewritten::Unchanged,
            Retained::Nothing => replacement(&without_records(&header), &[]),
            Retained::Records(header, records) => match header.compression() {
                Ok(codec @ (Compression::Gzip | Compression::Snappy | Compression::Lz4)) => {
                    replacement(&header, &compress(codec, &records))
                }
                // The zstd encoder is young, and a rewritten batch may become the only copy of its records.
                _ => replacement(&header.uncompressed(), &records),
            },
        }
    }
}

impl Cleaner {
    pub(super) fn new(pass: Pass, end_offset: i64, producers: HashMap<i64, Vec<i64>>) -> Cleaner {
        Cleaner {
            pass,
            end_offset,
            producers,
            tombstones_until_ms: AtomicI64::new(i64::MAX),
        }
    }

    pub(super) fn pass(&self) -> &Pass {
        &self.pass
    }

    pub(super) fn tombstones_until_ms(&self) -> i64 {
        self.tombstones_until_ms.load(Ordering::Relaxed)
    }

    /// Whether an empty batch must be kept: to mark the end of the log, or to detect its producer's duplicates.
    fn needs_placeholder(&self, header: &BatchHeader) -> bool {
        let offsets = self.producers.get(&header.producer_id);
        let is_remembered = offsets.is_some_and(|offsets| offsets.contains(&header.base_offset));
        header.next_offset() >= self.end_offset || (header.is_idempotent() && is_remembered)
    }
}

fn replacement(header: &BatchHeader, records: &[u8]) -> Rewritten {
    Rewritten::Replaced {
        bytes: Bytes::from(batch::assemble(header, records)),
        max_ts: header.max_timestamp,
    }
}
