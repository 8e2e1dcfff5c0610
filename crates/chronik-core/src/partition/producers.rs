//! Idempotent producers: which sequences a partition has seen, by Kafka's rules.
//!
//! The state follows from the log alone, so that every replica and every restart computes the same.

mod producer;
mod table;

use bytes::Bytes;
use chronik_records::batch::BatchHeader;

use super::control::Expiry;
use super::transactions::Transactions;
use crate::wire::{Reader, WireError, Writer, read_all};
use producer::MIN_ENCODED_BYTES;
pub use producer::{BatchMetadata, LastMarker, Producer, RecentBatches};
use table::ProducerTable;

/// Beyond this many producers the quarter that wrote longest ago is forgotten, except those with an open transaction.
const MAX_PRODUCERS: usize = 16_384;
/// Time marks per expiration period: a producer is forgotten at most one such step late.
const MARKS_PER_EXPIRATION: i64 = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    by_id: ProducerTable,
    /// Oldest first. They date batches by the leader's clock, because record timestamps are the client's choice.
    marks: Vec<TimeMark>,
}

/// All records below `offset` were appended by `at_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimeMark {
    offset: i64,
    at_ms: i64,
}

/// How to roll back a batch or an expiry if its entry is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Undo {
    /// Unused for an expiry.
    producer: i64,
    before: Before,
    /// Producers that expired, or were forgotten to make room.
    evicted: Vec<(i64, Producer)>,
}

/// The producer's previous state.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Before {
    /// Nothing, an older epoch, or the state before a marker.
    Other(Option<Box<Producer>>),
    /// The same state without the newest batch, plus the batch that it evicted.
    Same { oldest: Option<BatchMetadata> },
    /// The entry is an expiry, and these were the time marks.
    Marks(Vec<TimeMark>),
}

/// Whether a batch is new to a partition or a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    New,
    /// It was appended before: the response is that of the original.
    Duplicate(BatchMetadata),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    #[error("sequence {got} does not follow {last}")]
    OutOfOrder { got: i32, last: i32 },
    #[error("a new producer epoch begins with sequence 0, not {got}")]
    EpochNotAtZero { got: i32 },
    #[error("producer epoch {got} is older than {current}")]
    OldEpoch { got: i16, current: i16 },
    #[error("a batch of an idempotent producer needs a sequence and an epoch")]
    Incomplete,
}

impl Producers {
    /// Checks a batch's sequence and epoch against everything appended so far. Batches without a producer id are always
    /// new.
    pub fn check_sequence(&self, batch: &BatchHeader) -> Result<Verdict, SequenceError> {
        if !batch.is_idempotent() {
            return Ok(Verdict::New);
        }
        if (batch.base_sequence < 0 && !is_written_by_broker(batch)) || batch.producer_epoch < 0 {
            return Err(SequenceError::Incomplete);
        }
        let Some(producer) = self.get(batch.producer_id) else {
            return Ok(Verdict::New);
        };
        if batch.producer_epoch < producer.epoch {
            return Err(SequenceError::OldEpoch {
                got: batch.producer_epoch,
                current: producer.epoch,
            });
        }
        if is_written_by_broker(batch) {
            return Ok(Verdict::New);
        }
        if batch.producer_epoch > producer.epoch {
            return match batch.base_sequence {
                0 => Ok(Verdict::New),
                got => Err(SequenceError::EpochNotAtZero { got }),
            };
        }
        producer.check_sequence(batch.base_sequence, last_sequence(batch))
    }

    /// Records a batch that is in the log. Returns none if it changes no producer state.
    pub(super) fn record(
        &mut self,
        batch: &BatchHeader,
        transactions: &Transactions,
    ) -> Option<Undo> {
        if !batch.is_idempotent() || is_written_by_broker(batch) {
            return None;
        }

        let base_offset = batch.base_offset;
        let seen = BatchMetadata {
            first_sequence: batch.base_sequence,
            last_sequence: last_sequence(batch),
            base_offset,
            last_offset: base_offset + i64::from(batch.last_offset_delta),
            max_timestamp: batch.max_timestamp,
        };

        let before = match self.get(batch.producer_id) {
            Some(mut producer) if producer.epoch == batch.producer_epoch => {
                let oldest = producer.batches.push(seen);
                self.by_id.insert(batch.producer_id, &producer);
                Before::Same { oldest }
            }
            older => {
                let mut producer = Producer {
                    epoch: batch.producer_epoch,
                    batches: RecentBatches::default(),
                    marker: older.as_ref().and_then(|older| older.marker),
                };
                producer.batches.push(seen);
                self.by_id.insert(batch.producer_id, &producer);
                Before::Other(older.map(Box::new))
            }
        };

        Some(Undo {
            producer: batch.producer_id,
            before,
            evicted: self.evict_oldest(transactions),
        })
    }

    /// Records a marker. Sequences continue across it, unless it raises the epoch.
    pub(super) fn record_marker(
        &mut self,
        batch: &BatchHeader,
        marker: LastMarker,
        transactions: &Transactions,
    ) -> Undo {
        let before = self.get(batch.producer_id).map(Box::new);
        let (epoch, batches) = match &before {
            Some(known) if known.epoch >= batch.producer_epoch => {
                (known.epoch, known.batches.clone())
            }
            _ => (batch.producer_epoch, RecentBatches::default()),
        };

        let producer = Producer {
            epoch,
            batches,
            marker: Some(marker),
        };
        self.by_id.insert(batch.producer_id, &producer);

        Undo {
            producer: batch.producer_id,
            before: Before::Other(before),
            evicted: self.evict_oldest(transactions),
        }
    }

    /// The entry that the leader should propose now, if any: a producer may have expired, or new batches need a time mark.
    pub fn plan_expiry(
        &self,
        high_watermark: i64,
        now_ms: i64,
        expiration_ms: i64,
    ) -> Option<Expiry> {
        if self.is_empty() {
            return None;
        }

        let cutoff_ms = now_ms.saturating_sub(expiration_ms);
        let has_expired_mark = self
            .marks
            .first()
            .is_some_and(|mark| mark.at_ms <= cutoff_ms);
        let step_ms = (expiration_ms / MARKS_PER_EXPIRATION).unsigned_abs();
        let needs_mark = self.marks.last().is_none_or(|last| {
            let has_new_batches = high_watermark > last.offset;
            // A mark from the future was made by a leader with a wrong clock; the next entry corrects it.
            (has_new_batches || last.at_ms > now_ms) && last.at_ms.abs_diff(now_ms) >= step_ms
        });

        if !has_expired_mark && !needs_mark {
            return None;
        }

        Some(Expiry {
            high_watermark,
            now_ms,
            cutoff_ms,
        })
    }

    /// Applies an expiry entry. As in Kafka, a forgotten producer may continue with any sequence and epoch.
    pub(super) fn expire(&mut self, expiry: Expiry, transactions: &Transactions) -> Undo {
        let before = Before::Marks(self.marks.clone());
        for mark in &mut self.marks {
            mark.at_ms = mark.at_ms.min(expiry.now_ms);
        }

        if self
            .marks
            .last()
            .is_none_or(|last| last.offset < expiry.high_watermark)
        {
            self.marks.push(TimeMark {
                offset: expiry.high_watermark,
                at_ms: expiry.now_ms,
            });
        }

        let expired_marks = self
            .marks
            .extract_if(.., |mark| mark.at_ms <= expiry.cutoff_ms);
        let below = expired_marks.map(|mark| mark.offset).max().unwrap_or(0);
        Undo {
            producer: -1,
            before,
            evicted: self.remove_below(below, transactions),
        }
    }

    /// Rolls back the newest batch or expiry.
    pub(super) fn undo(&mut self, undo: Undo) {
        for (id, producer) in &undo.evicted {
            self.by_id.insert(*id, producer);
        }

        match undo.before {
            Before::Marks(marks) => self.marks = marks,
            Before::Other(Some(producer)) => self.by_id.insert(undo.producer, &producer),
            Before::Other(None) => self.by_id.remove(undo.producer),
            Before::Same { oldest } => {
                let mut producer = self
                    .get(undo.producer)
                    .expect("the batch to forget is remembered");
                producer.batches.undo_push(oldest);
                self.by_id.insert(undo.producer, &producer);
            }
        }
    }

    pub fn contains(&self, producer_id: i64) -> bool {
        self.by_id.contains(producer_id)
    }

    pub fn get(&self, producer_id: i64) -> Option<Producer> {
        self.by_id.get(producer_id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (i64, Producer)> {
        self.by_id.iter()
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn encode(&self, out: &mut Writer) {
        for chunk in self.encode_shared(out) {
            out.raw(&chunk);
        }
    }

    /// Writes the beginning of the encoding, and returns the rest by reference. Later changes do not affect it.
    pub(super) fn encode_shared(&self, out: &mut Writer) -> Vec<Bytes> {
        encode_marks(&self.marks, out);
        out.count(self.len());
        self.by_id.share_chunks()
    }

    pub fn decode(input: &mut Reader<'_>) -> Result<Producers, WireError> {
        let marks = decode_marks(input)?;
        let mut by_id = ProducerTable::default();
        for _ in 0..input.count(MIN_ENCODED_BYTES)? {
            let (id, producer) = Producer::decode_checked(input)?;
            by_id.insert(id, &producer);
        }
        Ok(Producers { by_id, marks })
    }

    /// Forgets the producers that wrote longest ago, once there are too many. The choice depends only on offsets, so
    /// that all replicas forget the same ones.
    fn evict_oldest(&mut self, transactions: &Transactions) -> Vec<(i64, Producer)> {
        if self.by_id.len() <= MAX_PRODUCERS {
            return Vec::new();
        }

        let mut last_offsets: Vec<i64> = self
            .by_id
            .last_offsets()
            .map(|(id, last_offset)| match transactions.open_of(id) {
                Some(_) => i64::MAX,
                None => last_offset,
            })
            .collect();
        let (_, oldest_kept, _) = last_offsets.select_nth_unstable(MAX_PRODUCERS / 4);
        self.remove_below(*oldest_kept, transactions)
    }

    /// Removes the producers that last wrote below `offset` and have no open transaction.
    fn remove_below(&mut self, offset: i64, transactions: &Transactions) -> Vec<(i64, Producer)> {
        self.by_id
            .remove_if(|id, last_offset| last_offset < offset && transactions.open_of(id).is_none())
    }
}

impl Undo {
    pub(super) fn encode(&self, out: &mut Writer) {
        out.i64(self.producer);
        match &self.before {
            Before::Other(None) => _ = out.u8(0),
            Before::Other(Some(producer)) => {
                out.u8(1).raw(producer.encode(self.producer).as_bytes());
            }
            Before::Same { oldest: None } => _ = out.u8(2),
            Before::Same {
                oldest: Some(oldest),
            } => {
                out.u8(3).raw(oldest.encode().as_bytes());
            }
            Before::Marks(marks) => encode_marks(marks, out.u8(4)),
        }

        out.count(self.evicted.len());
        for (id, producer) in &self.evicted {
            out.raw(producer.encode(*id).as_bytes());
        }
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<Undo, WireError> {
        let producer = input.i64()?;
        let before = match input.u8()? {
            0 => Before::Other(None),
            1 => {
                let (_, older) = Producer::decode_checked(input)?;
                Before::Other(Some(Box::new(older)))
            }
            2 => Before::Same { oldest: None },
            3 => Before::Same {
                oldest: Some(BatchMetadata::decode(input)?),
            },
            4 => Before::Marks(decode_marks(input)?),
            other => return Err(input.unknown("producer undo", other.into())),
        };

        let evicted = read_all(input, MIN_ENCODED_BYTES, Producer::decode_checked)?;
        Ok(Undo {
            producer,
            before,
            evicted,
        })
    }
}

impl Producer {
    fn check_sequence(&self, first: i32, last: i32) -> Result<Verdict, SequenceError> {
        if let Some(seen) = self
            .batches
            .iter()
            .find(|seen| seen.first_sequence == first && seen.last_sequence == last)
        {
            return Ok(Verdict::Duplicate(*seen));
        }

        let newest = self.batches.last().map_or(-1, |seen| seen.last_sequence);
        if first == next_sequence(newest) {
            Ok(Verdict::New)
        } else {
            Err(SequenceError::OutOfOrder {
                got: first,
                last: newest,
            })
        }
    }

    fn last_offset(&self) -> i64 {
        let batch = self.batches.last().map_or(-1, |seen| seen.last_offset);
        batch.max(self.marker.map_or(-1, |marker| marker.offset))
    }
}

fn encode_marks(marks: &[TimeMark], out: &mut Writer) {
    out.count(marks.len());
    for mark in marks {
        out.i64(mark.offset).i64(mark.at_ms);
    }
}

fn decode_marks(input: &mut Reader<'_>) -> Result<Vec<TimeMark>, WireError> {
    (0..input.count(16)?)
        .map(|_| {
            Ok(TimeMark {
                offset: input.i64()?,
                at_ms: input.i64()?,
            })
        })
        .collect()
}

/// Markers and the offsets of a transaction have a producer id, but no sequence.
fn is_written_by_broker(batch: &BatchHeader) -> bool {
    batch.is_transactional() && batch.base_sequence == -1
}

/// Sequences count from 0 to `i32::MAX` and then wrap around.
fn next_sequence(sequence: i32) -> i32 {
    if sequence == i32::MAX {
        0
    } else {
        sequence + 1
    }
}

fn last_sequence(batch: &BatchHeader) -> i32 {
    let last = i64::from(batch.base_sequence) + i64::from(batch.last_offset_delta);
    let wrapped = if last > i64::from(i32::MAX) {
        last - i64::from(i32::MAX) - 1
    } else {
        last
    };
    wrapped as i32
}
