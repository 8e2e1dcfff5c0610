//! Control entries: commands without records that every replica of a partition applies once they are committed.
//!
//! A batch begins with its offset, which is never negative. That distinguishes the two without another column on disk.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::manifest::Change;
use super::restored::RestoredRecords;
use crate::pool::Tenant;
use crate::transaction::{ProducerEpoch, Serial};
use crate::wire::{Reader, WireError, Writer, read_all};

/// A command for all replicas of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// Deletes the records below `offset`.
    Trim { offset: i64 },
    /// The same at a client's request, which also has their bytes erased from the disks. It needs feature level 2.
    Delete { offset: i64 },
    /// Deletes the records below `offset` and replaces them with `state`.
    Keep { offset: i64, state: Bytes },
    /// Forgets idle producers. It takes effect when it is appended, like the batches around it.
    ExpireProducers(Expiry),
    /// Changes the manifest, and deletes the records below `start_offset`, the leader's log start offset.
    Manifest {
        start_offset: i64,
        change: Box<Change>,
    },
    /// Begins a transaction. It too takes effect when it is appended.
    Open(Open),
    /// No replica holds an aborted record below this offset, so the aborted list and the markers there may go.
    Settled { below: i64 },
    /// Gives a log that awaits its restore the records of a backup. It has no effect on any other log.
    Restored(Box<RestoredRecords>),
    /// Names the owner of the producers whose first batch follows. It takes effect when it is appended, and needs
    /// feature level 2.
    ProducerOwner(Tenant),
    /// Forgets producers before they expire. It takes effect when it is appended, and needs feature level 2.
    EvictProducers(Eviction),
}

/// The beginning of a transaction in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open {
    pub producer: ProducerEpoch,
    pub serial: Serial,
    /// The partition of `__transaction_state`.
    pub coordinator: u32,
    /// The leader's end offset. A follower's may be lower, if compaction has erased the preceding batches.
    pub first_offset: i64,
}

impl Open {
    /// The epoch of a transaction that is opened only to be ended, and takes no batch.
    pub const NO_EPOCH: i16 = -1;

    pub(super) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.producer.write(out).i64(self.serial.0);
        out.u32(self.coordinator).i64(self.first_offset)
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<Open, WireError> {
        Ok(Open {
            producer: ProducerEpoch::read(input)?,
            serial: Serial(input.i64()?),
            coordinator: input.u32()?,
            first_offset: input.i64()?,
        })
    }
}

/// The leader's clock as an entry of the log, so that all replicas forget the same producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// All records below this offset were appended by `now_ms`.
    pub high_watermark: i64,
    pub now_ms: i64,
    /// Producers whose last batch is known to have been appended by this time are forgotten.
    pub cutoff_ms: i64,
}

/// Which producers make room for new ones. A producer with an open transaction always stays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// Only their producers are forgotten. The default tenant stands for the producers without an owner.
    pub owners: BTreeSet<Tenant>,
    /// A producer is forgotten if it last wrote below this offset.
    pub idle_below: i64,
    /// A producer is also forgotten if its last transaction has ended below this offset.
    pub finished_below: i64,
}

impl Eviction {
    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.count(self.owners.len());
        for owner in &self.owners {
            out.text(owner.as_str());
        }
        out.i64(self.idle_below).i64(self.finished_below)
    }

    fn decode(input: &mut Reader<'_>) -> Result<Eviction, WireError> {
        Ok(Eviction {
            owners: read_tenants(input)?.into_iter().collect(),
            idle_below: input.i64()?,
            finished_below: input.i64()?,
        })
    }
}

/// Marks a control entry, in the position where a batch has its offset.
const MARK: i64 = -1;
const TRIM: u8 = 1;
const KEEP: u8 = 2;
const EXPIRE_PRODUCERS: u8 = 3;
const MANIFEST: u8 = 4;
const OPEN: u8 = 5;
const SETTLED: u8 = 6;
const RESTORED: u8 = 7;
const PRODUCER_OWNER: u8 = 8;
const EVICT_PRODUCERS: u8 = 9;
const DELETE: u8 = 16;

impl Control {
    /// Returns whether an entry's bytes are a control entry rather than batches.
    pub fn is(data: &[u8]) -> bool {
        data.starts_with(&MARK.to_le_bytes())
    }

    /// From this offset on, records are kept.
    pub fn offset(&self) -> i64 {
        match self {
            Control::Trim { offset }
            | Control::Delete { offset }
            | Control::Keep { offset, .. } => *offset,
            Control::ExpireProducers(_)
            | Control::Open(_)
            | Control::Settled { .. }
            | Control::Restored(_)
            | Control::ProducerOwner(_)
            | Control::EvictProducers(_) => 0,
            Control::Manifest { start_offset, .. } => *start_offset,
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.i64(MARK);
        match self {
            Control::Trim { offset } => out.u8(TRIM).i64(*offset),
            Control::Delete { offset } => out.u8(DELETE).i64(*offset),
            Control::Keep { offset, state } => out.u8(KEEP).i64(*offset).blob(state),
            Control::ExpireProducers(expiry) => out
                .u8(EXPIRE_PRODUCERS)
                .i64(expiry.high_watermark)
                .i64(expiry.now_ms)
                .i64(expiry.cutoff_ms),
            Control::Manifest {
                start_offset,
                change,
            } => change.encode(out.u8(MANIFEST).i64(*start_offset)),
            Control::Open(open) => open.encode(out.u8(OPEN)),
            Control::Settled { below } => out.u8(SETTLED).i64(*below),
            Control::Restored(records) => records.encode(out.u8(RESTORED)),
            Control::ProducerOwner(owner) => out.u8(PRODUCER_OWNER).text(owner.as_str()),
            Control::EvictProducers(eviction) => eviction.encode(out.u8(EVICT_PRODUCERS)),
        };

        out.finish()
    }

    pub fn decode(data: &[u8]) -> Result<Control, WireError> {
        let mut input = Reader::new(data);
        match input.i64()? {
            MARK => {}
            other => return Err(input.unknown("control entry marker", other as u64)),
        }

        let control = match input.u8()? {
            TRIM => Control::Trim {
                offset: input.i64()?,
            },
            DELETE => Control::Delete {
                offset: input.i64()?,
            },
            KEEP => Control::Keep {
                offset: input.i64()?,
                state: Bytes::copy_from_slice(input.blob()?),
            },
            EXPIRE_PRODUCERS => Control::ExpireProducers(Expiry {
                high_watermark: input.i64()?,
                now_ms: input.i64()?,
                cutoff_ms: input.i64()?,
            }),
            MANIFEST => Control::Manifest {
                start_offset: input.i64()?,
                change: Box::new(Change::decode(&mut input)?),
            },
            OPEN => Control::Open(Open::decode(&mut input)?),
            SETTLED => Control::Settled {
                below: input.i64()?,
            },
            RESTORED => Control::Restored(Box::new(RestoredRecords::decode(&mut input)?)),
            PRODUCER_OWNER => Control::ProducerOwner(read_tenant(&mut input)?),
            EVICT_PRODUCERS => Control::EvictProducers(Eviction::decode(&mut input)?),
            other => return Err(input.unknown("control entry type", other.into())),
        };
        input.end()?;
        Ok(control)
    }
}

pub(super) fn read_tenant(input: &mut Reader<'_>) -> Result<Tenant, WireError> {
    Ok(Tenant::named(&input.text()?))
}

pub(super) fn read_tenants(input: &mut Reader<'_>) -> Result<Vec<Tenant>, WireError> {
    read_all(input, size_of::<u32>(), read_tenant)
}
