//! Idempotent producers: which sequences a partition has seen, by Kafka's rules.
//!
//! The state follows from the log alone, so that every replica and every restart computes the same.

use std::collections::{BTreeMap, VecDeque};

use chronik_records::batch::BatchHeader;

use super::control::Expiry;
use super::transactions::Transactions;
use crate::transaction::Serial;
use crate::wire::{Reader, WireError, Writer};

/// Number of recent batches remembered per producer: as many as a client may have in flight.
const REMEMBERED_BATCHES: usize = 5;
/// Beyond this many producers the quarter that wrote longest ago is forgotten, except those with an open transaction.
const MAX_PRODUCERS: usize = 16_384;
/// Time marks per expiration period: a producer is forgotten at most one such step late.
const MARKS_PER_EXPIRATION: i64 = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    by_id: BTreeMap<i64, Producer>,
    /// Oldest first. They date batches by the leader's clock, because record timestamps are the client's choice.
    marks: Vec<TimeMark>,
}

/// All records below `offset` were appended by `at_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimeMark {
    offset: i64,
    at_ms: i64,
}

/// One producer's recent past in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producer {
    pub epoch: i16,
    /// Empty if the epoch is known from a marker alone.
    pub batches: VecDeque<BatchMetadata>,
    pub marker: Option<LastMarker>,
}

/// The marker that ended a producer's latest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastMarker {
    pub serial: Serial,
    pub offset: i64,
    pub timestamp_ms: i64,
    pub coordinator_epoch: i32,
}

/// A batch that was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMetadata {
    pub first_sequence: i32,
    pub last_sequence: i32,
    pub base_offset: i64,
    pub last_offset: i64,
    pub max_timestamp: i64,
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
    Other(Option<Producer>),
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
        let Some(producer) = self.by_id.get(&batch.producer_id) else {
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

        let before = match self
            .by_id
            .get_mut(&batch.producer_id)
            .filter(|producer| producer.epoch == batch.producer_epoch)
        {
            Some(producer) => {
                let is_full = producer.batches.len() == REMEMBERED_BATCHES;
                let oldest = if is_full {
                    producer.batches.pop_front()
                } else {
                    None
                };
                producer.batches.push_back(seen);
                Before::Same { oldest }
            }
            None => {
                let producer = Producer {
                    epoch: batch.producer_epoch,
                    batches: VecDeque::from([seen]),
                    marker: self.get(batch.producer_id).and_then(|older| older.marker),
                };
                Before::Other(self.by_id.insert(batch.producer_id, producer))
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
        let before = self.get(batch.producer_id).cloned();
        let (epoch, batches) = match &before {
            Some(known) if known.epoch >= batch.producer_epoch => {
                (known.epoch, known.batches.clone())
            }
            _ => (batch.producer_epoch, VecDeque::new()),
        };

        let producer = Producer {
            epoch,
            batches,
            marker: Some(marker),
        };
        self.by_id.insert(batch.producer_id, producer);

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
        if self.by_id.is_empty() {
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
        self.by_id.extend(undo.evicted);
        match undo.before {
            Before::Marks(marks) => self.marks = marks,
            Before::Other(Some(producer)) => _ = self.by_id.insert(undo.producer, producer),
            Before::Other(None) => _ = self.by_id.remove(&undo.producer),
            Before::Same { oldest } => {
                let producer = self
                    .by_id
                    .get_mut(&undo.producer)
                    .expect("the batch to forget is remembered");
                producer.batches.pop_back();
                if let Some(oldest) = oldest {
                    producer.batches.push_front(oldest);
                }
            }
        }
    }

    pub fn get(&self, producer_id: i64) -> Option<&Producer> {
        self.by_id.get(&producer_id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (i64, &Producer)> {
        self.by_id.iter().map(|(id, producer)| (*id, producer))
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn encode(&self, out: &mut Writer) {
        out.count(self.by_id.len());
        for (id, producer) in &self.by_id {
            out.i64(*id);
            producer.encode(out);
        }
        encode_marks(&self.marks, out);
    }

    pub fn decode(input: &mut Reader<'_>) -> Result<Producers, WireError> {
        let by_id = (0..input.count(14)?)
            .map(|_| Ok((input.i64()?, Producer::decode(input)?)))
            .collect::<Result<_, _>>()?;
        let marks = decode_marks(input)?;
        Ok(Producers { by_id, marks })
    }

    /// Forgets the producers that wrote longest ago, once there are too many. The choice depends only on offsets, so
    /// that all replicas forget the same ones.
    fn evict_oldest(&mut self, transactions: &Transactions) -> Vec<(i64, Producer)> {
        if self.by_id.len() <= MAX_PRODUCERS {
            return Vec::new();
        }

        let mut last_offsets: Vec<i64> = self
            .iter()
            .map(|(id, producer)| match transactions.open_of(id) {
                Some(_) => i64::MAX,
                None => producer.last_offset(),
            })
            .collect();
        let (_, oldest_kept, _) = last_offsets.select_nth_unstable(MAX_PRODUCERS / 4);
        self.remove_below(*oldest_kept, transactions)
    }

    /// Removes the producers that last wrote below `offset` and have no open transaction.
    fn remove_below(&mut self, offset: i64, transactions: &Transactions) -> Vec<(i64, Producer)> {
        let is_idle = |id: &i64, producer: &mut Producer| {
            producer.last_offset() < offset && transactions.open_of(*id).is_none()
        };
        self.by_id.extract_if(.., is_idle).collect()
    }
}

impl Undo {
    pub(super) fn encode(&self, out: &mut Writer) {
        out.i64(self.producer);
        match &self.before {
            Before::Other(None) => _ = out.u8(0),
            Before::Other(Some(producer)) => {
                out.u8(1);
                producer.encode(out);
            }
            Before::Same { oldest: None } => _ = out.u8(2),
            Before::Same {
                oldest: Some(oldest),
            } => {
                out.u8(3);
                oldest.encode(out);
            }
            Before::Marks(marks) => encode_marks(marks, out.u8(4)),
        }

        out.count(self.evicted.len());
        for (id, producer) in &self.evicted {
            out.i64(*id);
            producer.encode(out);
        }
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<Undo, WireError> {
        let producer = input.i64()?;
        let before = match input.u8()? {
            0 => Before::Other(None),
            1 => Before::Other(Some(Producer::decode(input)?)),
            2 => Before::Same { oldest: None },
            3 => Before::Same {
                oldest: Some(BatchMetadata::decode(input)?),
            },
            4 => Before::Marks(decode_marks(input)?),
            other => return Err(input.unknown("producer undo", other.into())),
        };

        let evicted = (0..input.count(14)?)
            .map(|_| Ok((input.i64()?, Producer::decode(input)?)))
            .collect::<Result<_, _>>()?;
        Ok(Undo {
            producer,
            before,
            evicted,
        })
    }
}

impl BatchMetadata {
    fn encode(&self, out: &mut Writer) {
        out.i32(self.first_sequence).i32(self.last_sequence);
        out.i64(self.base_offset)
            .i64(self.last_offset)
            .i64(self.max_timestamp);
    }

    fn decode(input: &mut Reader<'_>) -> Result<BatchMetadata, WireError> {
        Ok(BatchMetadata {
            first_sequence: input.i32()?,
            last_sequence: input.i32()?,
            base_offset: input.i64()?,
            last_offset: input.i64()?,
            max_timestamp: input.i64()?,
        })
    }
}

impl Producer {
    fn encode(&self, out: &mut Writer) {
        out.option(self.marker, |out, marker| {
            out.i64(marker.serial.0).i64(marker.offset);
            out.i64(marker.timestamp_ms).i32(marker.coordinator_epoch)
        });
        out.i16(self.epoch).count(self.batches.len());
        for batch in &self.batches {
            batch.encode(out);
        }
    }

    fn decode(input: &mut Reader<'_>) -> Result<Producer, WireError> {
        let marker = input.option(|input| {
            Ok(LastMarker {
                serial: Serial(input.i64()?),
                offset: input.i64()?,
                timestamp_ms: input.i64()?,
                coordinator_epoch: input.i32()?,
            })
        })?;
        let epoch = input.i16()?;

        let batches = (0..input.count(32)?)
            .map(|_| BatchMetadata::decode(input))
            .collect::<Result<VecDeque<_>, _>>()?;
        if batches.is_empty() && marker.is_none() {
            return Err(input.unknown("batches of a producer", 0));
        }

        Ok(Producer {
            epoch,
            batches,
            marker,
        })
    }

    fn check_sequence(&self, first: i32, last: i32) -> Result<Verdict, SequenceError> {
        if let Some(seen) = self
            .batches
            .iter()
            .find(|seen| seen.first_sequence == first && seen.last_sequence == last)
        {
            return Ok(Verdict::Duplicate(*seen));
        }

        let newest = self.batches.back().map_or(-1, |seen| seen.last_sequence);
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
        let batch = self.batches.back().map_or(-1, |seen| seen.last_offset);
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
