//! Compaction of a single batch within one pass.

use std::collections::BTreeSet;

use chronik_records::batch::NO_TIMESTAMP;
use chronik_records::{BatchHeader, Record, records};

use super::offset_map::{OffsetMap, OffsetMapFull};
use crate::partition::Control;
use crate::partition::TransactionView;

/// One compaction pass over the log.
#[derive(Clone, Debug)]
pub struct Pass {
    pub keys: OffsetMap,
    pub now_ms: i64,
    /// How long tombstones are retained after a pass first processes them.
    pub delete_retention_ms: i64,
    /// No replica holds a record that is superseded by a tombstone, or aborted by a marker, below this offset.
    pub tombstones_below: i64,
    pub transactions: TransactionView,
    /// Nothing expires from this offset on, which is at or before the log's last data batch. Many libraries restore
    /// their state by reading until they see the record before the end offset, or before the last marker.
    pub last_batch_offset: i64,
    /// The producers of which the pass has kept transactional records since their last marker. It starts empty.
    pub awaiting_marker: BTreeSet<i64>,
}

/// The result of compacting a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub retained: Retained,
    /// When the first retained tombstone may be removed.
    pub tombstones_until_ms: Option<i64>,
}

/// What is left of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Retained {
    /// Nothing changes.
    Unchanged,
    /// No record is left.
    Nothing,
    /// These records, uncompressed, under this header.
    Records(BatchHeader, Vec<u8>),
}

/// Records the offset of each key in a batch, from offset `from` on. Unparsable records are skipped, since they are never
/// dropped.
pub fn index_keys(
    header: &BatchHeader,
    bytes: &[u8],
    from: i64,
    keys: &mut OffsetMap,
) -> Result<(), OffsetMapFull> {
    if header.is_control() {
        return Ok(());
    }
    for record in records(header, bytes).map_while(Result::ok) {
        let offset = record.offset(header);
        if let Some(key) = record.key
            && offset >= from
        {
            keys.put(key, offset)?;
        }
    }
    Ok(())
}

impl Pass {
    /// Decides which records of a batch to keep; `bytes` is the uncompressed data after its header. It must be
    /// called for the batches in order, from the start of the log.
    pub fn clean(&mut self, header: &BatchHeader, bytes: &[u8]) -> Outcome {
        // As in Kafka, a marker gets its delete horizon only when no record of its transaction is left.
        if header.is_control() && self.awaiting_marker.remove(&header.producer_id) {
            return Outcome {
                retained: Retained::Unchanged,
                tombstones_until_ms: None,
            };
        }

        let outcome = self.clean_records(header, bytes);
        if header.is_transactional()
            && !header.is_control()
            && outcome.retained != Retained::Nothing
        {
            self.awaiting_marker.insert(header.producer_id);
        }
        outcome
    }

    fn clean_records(&self, header: &BatchHeader, bytes: &[u8]) -> Outcome {
        let all: Result<Vec<Record<&[u8]>>, _> = if self.transactions.is_aborted(header) {
            Ok(Vec::new())
        } else {
            records(header, bytes).collect()
        };

        // Unparsable batches are kept.
        let Ok(all) = all else {
            return Outcome {
                retained: Retained::Unchanged,
                tombstones_until_ms: None,
            };
        };

        let kept: Vec<Record<&[u8]>> = all
            .iter()
            .filter(|record| self.should_retain(header, record))
            .copied()
            .collect();
        let has_tombstones = kept.iter().any(|record| expires(header, record));

        // The first pass that keeps a tombstone stamps its batch with the time from which it may be removed.
        let mut horizon_ms = None;
        let mut fresh_horizon = None;
        if has_tombstones {
            horizon_ms = header.delete_horizon_ms();
            if horizon_ms.is_none() {
                fresh_horizon = Some(self.now_ms.saturating_add(self.delete_retention_ms));
                horizon_ms = fresh_horizon;
            }
        }

        let retained = match kept.len() {
            0 => Retained::Nothing,
            count if count == all.len() && fresh_horizon.is_none() => Retained::Unchanged,
            _ => rewrite(header, &kept, fresh_horizon),
        };
        Outcome {
            retained,
            tombstones_until_ms: horizon_ms,
        }
    }

    /// Whether a control entry at `base_offset` may be erased. Every member has compacted beyond it, and a later member
    /// gets its effect with a snapshot.
    pub fn is_spent(&self, control: &Control, base_offset: i64) -> bool {
        if base_offset >= self.tombstones_below {
            return false;
        }

        match control {
            Control::Trim { .. } | Control::Delete { .. } | Control::Keep { .. } => false,
            Control::Open(open) => !self.transactions.needs_open_entry(open.first_offset),
            Control::Settled { below } => !self.transactions.needs_settled_entry(*below),
            Control::ExpireProducers(_)
            | Control::EvictProducers(_)
            | Control::ProducerOwner(_)
            | Control::Manifest { .. }
            | Control::Restored(_) => true,
        }
    }

    fn should_retain(&self, header: &BatchHeader, record: &Record<&[u8]>) -> bool {
        let is_at_end = header.base_offset >= self.last_batch_offset;
        let Some(key) = record.key else {
            // Without a key, no later record could ever replace it.
            return is_at_end;
        };
        let offset = record.offset(header);
        if !header.is_control() && self.keys.newest(key).is_some_and(|newest| newest > offset) {
            return false;
        }

        let is_past_horizon = header
            .delete_horizon_ms()
            .is_some_and(|horizon| horizon <= self.now_ms);
        let is_expired =
            expires(header, record) && is_past_horizon && offset < self.tombstones_below;
        is_at_end || !is_expired
    }
}

/// Tombstones and markers are removed at their batch's delete horizon.
fn expires(header: &BatchHeader, record: &Record<&[u8]>) -> bool {
    record.value.is_none() || header.is_control()
}

/// Returns the header of an empty batch that preserves the offsets and the producer's sequences.
pub fn without_records(header: &BatchHeader) -> BatchHeader {
    // Some clients fail on a control batch without a record.
    if header.is_control() {
        return BatchHeader::without_records(header.base_offset, header.leader_epoch);
    }
    BatchHeader {
        record_count: 0,
        max_timestamp: NO_TIMESTAMP,
        ..header.uncompressed()
    }
}

pub(super) fn rewrite(
    header: &BatchHeader,
    retained: &[Record<&[u8]>],
    horizon: Option<i64>,
) -> Retained {
    let rebased = horizon.map_or(*header, |horizon| header.with_delete_horizon(horizon));
    let newest = retained.iter().map(|record| record.timestamp_ms).max();
    let max_timestamp = match newest {
        Some(newest @ 0..) if !header.is_log_append_time() => newest,
        // The header has the append time, or a later record time than any that is left.
        _ => header.max_timestamp,
    };
    let header = BatchHeader {
        record_count: i32::try_from(retained.len())
            .expect("the batch had at least as many records"),
        max_timestamp,
        ..rebased
    };

    let mut bytes = Vec::new();
    for record in retained {
        record.write(header.base_timestamp, &mut bytes);
    }
    Retained::Records(header, bytes)
}
