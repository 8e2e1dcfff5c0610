//! What a partition remembers of one producer, and its compact encoding.
//!
//! Every number is a zigzag varint. A batch is stored as its differences from the batch before it, which are small.

use std::ops::Deref;

use super::owners::OwnerNumber;
use crate::transaction::Serial;
use crate::wire::{Reader, WireError};

/// Number of recent batches remembered per producer: as many as a client may have in flight.
const REMEMBERED_BATCHES: usize = 5;
const MAX_VARINT_BYTES: usize = 10;
/// The id, the epoch, the flags, and the number of batches.
pub(super) const MIN_ENCODED_BYTES: usize = 4;
/// An owner adds one number to those, a marker four, and each batch five.
const MAX_ENCODED_BYTES: usize =
    (MIN_ENCODED_BYTES + 1 + 4 + 5 * REMEMBERED_BATCHES) * MAX_VARINT_BYTES;
/// The flags say which optional parts follow.
const HAS_MARKER: u8 = 1;
const HAS_OWNER: u8 = 2;

/// One producer's recent past in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producer {
    pub epoch: i16,
    /// Empty if the epoch is known from a marker alone.
    pub batches: RecentBatches,
    pub marker: Option<LastMarker>,
    pub(super) owner: OwnerNumber,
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchMetadata {
    pub first_sequence: i32,
    pub last_sequence: i32,
    pub base_offset: i64,
    pub last_offset: i64,
    pub max_timestamp: i64,
}

/// A producer's latest batches, oldest first. They are stored inline, so that decoding a producer allocates nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecentBatches {
    /// Those from `len` on have the default value.
    batches: [BatchMetadata; REMEMBERED_BATCHES],
    len: usize,
}

/// The encoding of a producer or a batch, on the stack.
pub(super) struct Encoded {
    bytes: [u8; MAX_ENCODED_BYTES],
    len: usize,
}

impl Producer {
    pub(super) fn encode(&self, id: i64) -> Encoded {
        let mut out = Encoded::new();
        out.push(id);
        out.push(self.epoch.into());

        let has_owner = self.owner != OwnerNumber::NONE;
        let marker_flag = if self.marker.is_some() { HAS_MARKER } else { 0 };
        let owner_flag = if has_owner { HAS_OWNER } else { 0 };
        out.push(i64::from(marker_flag | owner_flag));
        if has_owner {
            out.push(self.owner.0.into());
        }
        if let Some(marker) = self.marker {
            out.push(marker.serial.0);
            out.push(marker.offset);
            out.push(marker.timestamp_ms);
            out.push(marker.coordinator_epoch.into());
        }

        out.push(self.batches.len() as i64);
        let mut previous = BatchMetadata::default();
        for batch in self.batches.iter() {
            batch.encode_after(&previous, &mut out);
            previous = *batch;
        }
        out
    }

    /// Returns the producer with its id.
    pub(super) fn decode(input: &mut Reader<'_>) -> Result<(i64, Producer), WireError> {
        let id = read_varint(input)?;
        let epoch = read_varint(input)?;
        let flags: u8 = read_varint(input)?;
        if flags > (HAS_MARKER | HAS_OWNER) {
            return Err(input.unknown("flags of a producer", flags.into()));
        }

        let mut owner = OwnerNumber::NONE;
        if flags & HAS_OWNER != 0 {
            owner = OwnerNumber(read_varint(input)?);
        }
        let mut marker = None;
        if flags & HAS_MARKER != 0 {
            marker = Some(LastMarker {
                serial: Serial(read_varint(input)?),
                offset: read_varint(input)?,
                timestamp_ms: read_varint(input)?,
                coordinator_epoch: read_varint(input)?,
            });
        }

        let count: usize = read_varint(input)?;
        if count > REMEMBERED_BATCHES {
            return Err(input.unknown("batches of a producer", count as u64));
        }
        let mut batches = RecentBatches::default();
        let mut previous = BatchMetadata::default();
        for _ in 0..count {
            previous = BatchMetadata::decode_after(&previous, input)?;
            batches.push(previous);
        }

        Ok((
            id,
            Producer {
                epoch,
                batches,
                marker,
                owner,
            },
        ))
    }

    /// Like [`Producer::decode`], for bytes from a disk or a peer: it refuses a producer that has written nothing.
    pub(super) fn decode_checked(input: &mut Reader<'_>) -> Result<(i64, Producer), WireError> {
        let (id, producer) = Producer::decode(input)?;
        if producer.batches.is_empty() && producer.marker.is_none() {
            return Err(input.unknown("batches of a producer", 0));
        }
        Ok((id, producer))
    }
}

impl BatchMetadata {
    pub(super) fn encode(&self) -> Encoded {
        let mut out = Encoded::new();
        self.encode_after(&BatchMetadata::default(), &mut out);
        out
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<BatchMetadata, WireError> {
        BatchMetadata::decode_after(&BatchMetadata::default(), input)
    }

    /// The differences wrap around, because clients choose sequences and timestamps.
    fn encode_after(&self, previous: &BatchMetadata, out: &mut Encoded) {
        out.push(
            self.first_sequence
                .wrapping_sub(previous.last_sequence)
                .into(),
        );
        out.push(self.last_sequence.wrapping_sub(self.first_sequence).into());
        out.push(self.base_offset.wrapping_sub(previous.last_offset));
        out.push(self.last_offset.wrapping_sub(self.base_offset));
        out.push(self.max_timestamp.wrapping_sub(previous.max_timestamp));
    }

    fn decode_after(
        previous: &BatchMetadata,
        input: &mut Reader<'_>,
    ) -> Result<BatchMetadata, WireError> {
        let first_sequence = previous.last_sequence.wrapping_add(read_varint(input)?);
        let last_sequence = first_sequence.wrapping_add(read_varint(input)?);
        let base_offset = previous.last_offset.wrapping_add(read_varint(input)?);
        let last_offset = base_offset.wrapping_add(read_varint(input)?);
        let max_timestamp = previous.max_timestamp.wrapping_add(read_varint(input)?);
        Ok(BatchMetadata {
            first_sequence,
            last_sequence,
            base_offset,
            last_offset,
            max_timestamp,
        })
    }
}

impl RecentBatches {
    /// Adds the newest batch, and returns the oldest if that had to make room.
    pub(super) fn push(&mut self, batch: BatchMetadata) -> Option<BatchMetadata> {
        if self.len < REMEMBERED_BATCHES {
            self.batches[self.len] = batch;
            self.len += 1;
            return None;
        }

        let oldest = std::mem::replace(&mut self.batches[0], batch);
        self.batches.rotate_left(1);
        Some(oldest)
    }

    /// Reverts the [`RecentBatches::push`] that returned `oldest`.
    pub(super) fn undo_push(&mut self, oldest: Option<BatchMetadata>) {
        let before = std::mem::take(self);
        let kept = &before[..before.len.saturating_sub(1)];
        for batch in oldest.iter().chain(kept) {
            self.push(*batch);
        }
    }
}

impl Deref for RecentBatches {
    type Target = [BatchMetadata];

    fn deref(&self) -> &[BatchMetadata] {
        &self.batches[..self.len]
    }
}

impl IntoIterator for RecentBatches {
    type Item = BatchMetadata;
    type IntoIter = std::iter::Take<std::array::IntoIter<BatchMetadata, REMEMBERED_BATCHES>>;

    fn into_iter(self) -> Self::IntoIter {
        self.batches.into_iter().take(self.len)
    }
}

impl Encoded {
    fn new() -> Encoded {
        Encoded {
            bytes: [0; MAX_ENCODED_BYTES],
            len: 0,
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    fn push(&mut self, number: i64) {
        let mut rest = ((number << 1) ^ (number >> 63)).cast_unsigned();
        while rest >= 0x80 {
            self.bytes[self.len] = rest as u8 | 0x80;
            self.len += 1;
            rest >>= 7;
        }
        self.bytes[self.len] = rest as u8;
        self.len += 1;
    }
}

fn read_varint<T: TryFrom<i64>>(input: &mut Reader<'_>) -> Result<T, WireError> {
    let mut zigzag = 0_u64;
    for position in 0..MAX_VARINT_BYTES {
        let byte = input.u8()?;
        zigzag |= u64::from(byte & 0x7f) << (7 * position);
        if byte < 0x80 {
            let number = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();
            return T::try_from(number)
                .map_err(|_| input.unknown("a number of a producer", zigzag));
        }
    }
    Err(input.unknown("an endless varint", zigzag))
}
