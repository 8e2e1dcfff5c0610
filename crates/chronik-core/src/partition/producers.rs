//! Idempotent producers: which sequences a partition has seen, by Kafka's rules.
//!
//! The state follows from the log alone, so that every replica and every restart computes the same.

mod owners;
mod producer;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_records::batch::BatchHeader;

use super::control::{Eviction, Expiry};
use super::transactions::Transactions;
use crate::pool::{Holding, Tenant};
use crate::wire::{Reader, WireError, Writer, read_all};
use owners::{OwnerChange, OwnerNumber, Owners};
use producer::MIN_ENCODED_BYTES;
pub use producer::{BatchMetadata, LastMarker, Producer, RecentBatches};
use table::{ProducerTable, Summary};

/// Beyond this many producers, the owner that has the most loses the quarter that wrote longest ago. Producers with an
/// open transaction stay.
const MAX_PRODUCERS: usize = 16_384;
/// If no owner has this many, a quarter of its producers would make too little room, and all owners lose some.
const LARGE_OWNER_PRODUCERS: usize = MAX_PRODUCERS / 64;
/// Bounds the size of an eviction entry.
const MAX_EVICTED_OWNERS: usize = 256;
/// Precedes the owners in the encoding. Without owners, the encoding begins with the number of time marks.
const OWNERS_FOLLOW: [u8; 4] = [0xff; 4];
/// Time marks per expiration period: a producer is forgotten at most one such step late.
const MARKS_PER_EXPIRATION: i64 = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    by_id: ProducerTable,
    /// Oldest first. They date batches by the leader's clock, because record timestamps are the client's choice.
    marks: Vec<TimeMark>,
    owners: Owners,
}

/// An eviction that a leader should propose.
#[derive(Debug)]
pub(super) struct PlannedEviction {
    pub(super) eviction: Eviction,
    /// How many producers it removes.
    pub(super) producers: usize,
}

/// All records below `offset` were appended by `at_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimeMark {
    offset: i64,
    at_ms: i64,
}

/// How to roll back a batch or a control entry if its entry is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Undo {
    /// Unused for a control entry.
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
    /// The entry is an expiry or an eviction, and these were the time marks.
    Marks(Vec<TimeMark>),
    /// The entry names an owner.
    Owner(OwnerChange),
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
            Some(mut producer)
                if producer.epoch == batch.producer_epoch && !producer.is_unclaimed() =>
            {
                let oldest = producer.batches.push(seen);
                self.by_id.insert(batch.producer_id, &producer);
                Before::Same { oldest }
            }
            older => {
                let owner = match &older {
                    Some(known) if !known.is_unclaimed() => known.owner,
                    _ => self.owners.current(),
                };
                let mut producer = Producer {
                    epoch: batch.producer_epoch,
                    batches: RecentBatches::default(),
                    marker: older.as_ref().and_then(|older| older.marker),
                    owner,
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
            // A marker comes from the coordinator, so the current owner has nothing to do with it. The next batch
            // gives the producer an owner.
            owner: before
                .as_ref()
                .map_or(OwnerNumber::NONE, |known| known.owner),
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
            evicted: self.by_id.remove_if(|producer| {
                producer.last_offset < below && transactions.open_of(producer.id).is_none()
            }),
        }
    }

    /// Narrows the widest eviction that is safe to a quarter of its owners' producers, those that wrote longest ago.
    /// Returns none if it would remove no producer.
    pub(super) fn plan_eviction(
        &self,
        widest: &Eviction,
        transactions: &Transactions,
    ) -> Option<PlannedEviction> {
        let owners = self.numbers_of(&widest.owners);
        let held: usize = owners.iter().map(|owner| self.by_id.count_of(*owner)).sum();
        let mut oldest: Vec<Summary> = self
            .by_id
            .summaries()
            .filter(|producer| is_evicted(*producer, &owners, widest, transactions))
            .collect();
        oldest.sort_unstable_by_key(|producer| producer.last_offset);
        oldest.truncate(held.div_ceil(4));

        let mut names = BTreeSet::new();
        let mut producers = 0;
        let mut below = 0;
        for producer in oldest {
            let name = self.owners.name_of(producer.owner);
            names.insert(name.cloned().unwrap_or_default());
            producers += 1;
            below = producer.last_offset + 1;
            if names.len() == MAX_EVICTED_OWNERS {
                break;
            }
        }
        if producers == 0 {
            return None;
        }

        let eviction = Eviction {
            owners: names,
            idle_below: widest.idle_below.min(below),
            finished_below: widest.finished_below.min(below),
        };
        Some(PlannedEviction {
            eviction,
            producers,
        })
    }

    /// Applies an eviction entry. A producer that returns is treated as after an expiry.
    pub(super) fn evict(&mut self, eviction: &Eviction, transactions: &Transactions) -> Undo {
        let owners = self.numbers_of(&eviction.owners);
        Undo {
            producer: -1,
            before: Before::Marks(self.marks.clone()),
            evicted: self
                .by_id
                .remove_if(|producer| is_evicted(producer, &owners, eviction, transactions)),
        }
    }

    /// The owner that the next new producer gets.
    pub(super) fn current_owner(&self) -> Option<&Tenant> {
        self.owners.name_of(self.owners.current())
    }

    /// Whether the next batch of this producer makes the current owner its owner.
    pub(super) fn takes_current_owner(&self, producer_id: i64) -> bool {
        self.get(producer_id)
            .is_none_or(|producer| producer.is_unclaimed())
    }

    /// Whether a batch adds its producer to an account, and so needs room in the pool. A known producer without an owner
    /// is charged to its topic already, so only the batch of a user moves it to another account.
    pub fn needs_admission(&self, producer_id: i64, user: Option<&Tenant>) -> bool {
        if user.is_some() {
            self.takes_current_owner(producer_id)
        } else {
            !self.contains(producer_id)
        }
    }

    /// Applies an entry that names the owner of the new producers after it.
    pub(super) fn set_owner(&mut self, owner: &Tenant) -> Undo {
        let by_id = &self.by_id;
        let change = self
            .owners
            .select(owner, |number| by_id.count_of(number) > 0);
        Undo {
            producer: -1,
            before: Before::Owner(change),
            evicted: Vec::new(),
        }
    }

    /// Returns how many producers each owner has. Those without an owner come first, under the name `unowned`. An owner
    /// keeps its position for as long as it has producers.
    pub fn count_by_owner(&self, unowned: &Tenant) -> Vec<Holding> {
        std::iter::once((OwnerNumber::NONE, unowned))
            .chain(self.owners.iter())
            .map(|(number, tenant)| Holding {
                tenant: tenant.clone(),
                amount: self.by_id.count_of(number),
            })
            .collect()
    }

    /// Rolls back the newest batch or control entry.
    pub(super) fn undo(&mut self, undo: Undo) {
        for (id, producer) in &undo.evicted {
            self.by_id.insert(*id, producer);
        }

        match undo.before {
            Before::Marks(marks) => self.marks = marks,
            Before::Owner(change) => self.owners.undo(change),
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
        if !self.owners.is_unused() {
            self.owners.encode(out.raw(&OWNERS_FOLLOW));
        }
        encode_marks(&self.marks, out);
        out.count(self.len());
        self.by_id.share_chunks()
    }

    pub fn decode(input: &mut Reader<'_>) -> Result<Producers, WireError> {
        let mut owners = Owners::default();
        if input.skip_prefix(&OWNERS_FOLLOW) {
            owners = Owners::decode(input)?;
        }

        let marks = decode_marks(input)?;
        let mut by_id = ProducerTable::default();
        for _ in 0..input.count(MIN_ENCODED_BYTES)? {
            let (id, producer) = Producer::decode_checked(input)?;
            by_id.insert(id, &producer);
        }
        Ok(Producers {
            by_id,
            marks,
            owners,
        })
    }

    /// Forgets the producers that wrote longest ago, once there are too many. The choice depends only on the log, so
    /// that all replicas forget the same ones.
    fn evict_oldest(&mut self, transactions: &Transactions) -> Vec<(i64, Producer)> {
        if self.by_id.len() <= MAX_PRODUCERS {
            return Vec::new();
        }

        let largest = self.find_large_owner(transactions);
        let is_candidate = |producer: &Summary| largest.is_none_or(|owner| owner == producer.owner);
        let mut last_offsets: Vec<i64> = self
            .by_id
            .summaries()
            .filter(is_candidate)
            .map(|producer| match transactions.open_of(producer.id) {
                Some(_) => i64::MAX,
                None => producer.last_offset,
            })
            .collect();
        let quarter = last_offsets.len().min(MAX_PRODUCERS) / 4;
        let oldest_kept = *last_offsets.select_nth_unstable(quarter).1;

        self.by_id.remove_if(|producer| {
            is_candidate(&producer)
                && producer.last_offset < oldest_kept
                && transactions.open_of(producer.id).is_none()
        })
    }

    /// Returns the owner with the most producers outside a transaction, if it has [`LARGE_OWNER_PRODUCERS`].
    fn find_large_owner(&self, transactions: &Transactions) -> Option<OwnerNumber> {
        let mut counts: BTreeMap<OwnerNumber, usize> = BTreeMap::new();
        for producer in self.by_id.summaries() {
            if transactions.open_of(producer.id).is_none() {
                *counts.entry(producer.owner).or_default() += 1;
            }
        }

        counts
            .into_iter()
            .filter(|(_, count)| *count >= LARGE_OWNER_PRODUCERS)
            .max_by_key(|(_, count)| *count)
            .map(|(owner, _)| owner)
    }

    /// The default tenant stands for the producers without an owner.
    fn numbers_of(&self, names: &BTreeSet<Tenant>) -> BTreeSet<OwnerNumber> {
        let mut numbers: BTreeSet<OwnerNumber> = self
            .owners
            .iter()
            .filter(|(_, name)| names.contains(*name))
            .map(|(number, _)| number)
            .collect();
        if names.contains(&Tenant::default()) {
            numbers.insert(OwnerNumber::NONE);
        }
        numbers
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
            Before::Owner(change) => change.encode(out.u8(5)),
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
            5 => Before::Owner(OwnerChange::decode(input)?),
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

    /// Whether the producer has no owner, and its epoch is known from a marker alone.
    fn is_unclaimed(&self) -> bool {
        self.owner == OwnerNumber::NONE && self.batches.is_empty()
    }

    fn last_offset(&self) -> i64 {
        let batch = self.batches.last().map_or(-1, |seen| seen.last_offset);
        batch.max(self.marker.map_or(-1, |marker| marker.offset))
    }
}

/// `owners` has the numbers of the eviction's owners.
fn is_evicted(
    producer: Summary,
    owners: &BTreeSet<OwnerNumber>,
    eviction: &Eviction,
    transactions: &Transactions,
) -> bool {
    let is_idle = producer.last_offset < eviction.idle_below;
    let has_finished = producer.is_finished && producer.last_offset < eviction.finished_below;
    (is_idle || has_finished)
        && owners.contains(&producer.owner)
        && transactions.open_of(producer.id).is_none()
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
