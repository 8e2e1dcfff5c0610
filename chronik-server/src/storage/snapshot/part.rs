//! A snapshot's data for one Raft group: its boundaries, and the state from which a replica can start.

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::partition::EpochStart;
use chronik_core::raft::Install;
use chronik_core::wire::{Reader, WireError, Writer};

/// One group, as one of its replicas knew it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub group: GroupUid,
    /// The highest term that the replica had seen.
    pub term: u64,
    /// Everything here is as of this entry, which is committed.
    pub committed: u64,
    pub committed_term: u64,
    /// The group's log start offset.
    pub start_offset: i64,
    /// The end offset of the committed records.
    pub high_watermark: i64,
    /// The start offset of each leader epoch.
    pub epochs: Vec<EpochStart>,
    /// The snapshot that a leader would send to an empty replica.
    pub install: Install,
    /// The consumer groups stored in this partition, as of its last record.
    pub consumer_groups: Option<Bytes>,
}

/// Minimum encoded size of a part.
const MIN_BYTES: usize = 8 * 6 + 4 + 4 + 1;
const EPOCH_BYTES: usize = 12;

impl Part {
    /// Returns the approximate encoded size before compression.
    pub(crate) fn weight_bytes(&self) -> usize {
        let groups = self.consumer_groups.as_ref().map_or(0, Bytes::len);
        MIN_BYTES + self.epochs.len() * EPOCH_BYTES + self.install.state.len() + groups
    }

    fn write(&self, out: &mut Writer) {
        out.u64(self.group.0)
            .u64(self.term)
            .u64(self.committed)
            .u64(self.committed_term)
            .i64(self.start_offset)
            .i64(self.high_watermark)
            .count(self.epochs.len());
        for start in &self.epochs {
            out.i32(start.epoch).i64(start.offset);
        }

        out.blob(&self.install.encode());
        match &self.consumer_groups {
            Some(image) => out.u8(1).blob(image),
            None => out.u8(0),
        };
    }

    fn read(input: &mut Reader<'_>) -> Result<Part, WireError> {
        Ok(Part {
            group: GroupUid(input.u64()?),
            term: input.u64()?,
            committed: input.u64()?,
            committed_term: input.u64()?,
            start_offset: input.i64()?,
            high_watermark: input.i64()?,
            epochs: (0..input.count(EPOCH_BYTES)?)
                .map(|_| {
                    Ok(EpochStart {
                        epoch: input.i32()?,
                        offset: input.i64()?,
                    })
                })
                .collect::<Result<_, _>>()?,
            install: Install::decode(input.blob()?)?,
            consumer_groups: match input.u8()? {
                0 => None,
                1 => Some(Bytes::copy_from_slice(input.blob()?)),
                other => return Err(input.unknown("mark of consumer groups", other.into())),
            },
        })
    }
}

/// Encodes the parts of one section.
pub(super) fn write_all(parts: &[Part]) -> Bytes {
    let mut out = Writer::new();
    out.count(parts.len());
    parts.iter().for_each(|part| part.write(&mut out));
    out.finish()
}

pub(super) fn read_all(bytes: &[u8]) -> Result<Vec<Part>, WireError> {
    let mut input = Reader::new(bytes);
    let parts = (0..input.count(MIN_BYTES)?)
        .map(|_| Part::read(&mut input))
        .collect::<Result<_, _>>()?;
    input.end()?;
    Ok(parts)
}
