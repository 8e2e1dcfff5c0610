//! A replica's response to a request for entries, and its encoding.

use bytes::Bytes;

use crate::wire::{Reader, WireError, Writer};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Offer {
    /// Consecutive entries from the requested index on, and the replica's commit index.
    Entries {
        committed: u64,
        entries: Vec<OfferedEntry>,
    },
    /// The entries up to this index are damaged, trimmed, or not in its log.
    Lacks { through: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OfferedEntry {
    pub index: u64,
    pub term: u64,
    pub changes_members: bool,
    pub data: Bytes,
}

impl Offer {
    /// The size of its entries' data.
    pub fn data_bytes(&self) -> usize {
        match self {
            Offer::Entries { entries, .. } => entries.iter().map(|entry| entry.data.len()).sum(),
            Offer::Lacks { .. } => 0,
        }
    }

    pub fn write(&self, out: &mut Writer) {
        match self {
            Offer::Lacks { through } => _ = out.u8(0).u64(*through),
            Offer::Entries { committed, entries } => {
                out.u8(1).u64(*committed).count(entries.len());
                for entry in entries {
                    out.u64(entry.index).u64(entry.term);
                    out.u8(entry.changes_members.into()).blob(&entry.data);
                }
            }
        }
    }

    pub fn read(input: &mut Reader<'_>) -> Result<Offer, WireError> {
        match input.u8()? {
            0 => Ok(Offer::Lacks {
                through: input.u64()?,
            }),
            1 => Ok(Offer::Entries {
                committed: input.u64()?,
                entries: (0..input.count(21)?)
                    .map(|_| OfferedEntry::read(input))
                    .collect::<Result<_, _>>()?,
            }),
            other => Err(input.unknown("offer type", other.into())),
        }
    }
}

impl OfferedEntry {
    fn read(input: &mut Reader<'_>) -> Result<OfferedEntry, WireError> {
        Ok(OfferedEntry {
            index: input.u64()?,
            term: input.u64()?,
            changes_members: input.u8()? != 0,
            data: Bytes::copy_from_slice(input.blob()?),
        })
    }
}
