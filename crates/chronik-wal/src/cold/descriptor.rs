//! The descriptor of a cold file: all that retention, timestamp lookups and compaction need without opening it.

use crate::format::frame::{u32_at, u64_at};
use crate::limits::BLOCK_BYTES;
use crate::record::GroupUid;

/// Far beyond any index or file length, and far from an overflow.
pub(super) const NUMBER_MAX: u64 = 1 << 62;

/// A cold file as of the end of one round. It has at least one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ColdFile {
    pub(crate) first_index: u64,
    pub(crate) last_index: u64,
    pub(crate) last_term: u64,
    pub(crate) first_offset: u64,
    pub(crate) next_offset: u64,
    /// The timestamp of the first entry that has one, or `i64::MIN`.
    pub(crate) first_ts: i64,
    /// `i64::MIN` if all entries are erased.
    pub(crate) max_ts: i64,
    /// Stored bytes of the entries.
    pub(crate) bytes: u64,
    /// The valid length of the file, in whole sectors.
    pub(crate) len: u64,
    pub(crate) generation: u64,
    /// Random, and part of every block header, so that neither another file's block nor a record passes for one.
    pub(crate) salt: u32,
    pub(crate) blocks: u16,
    /// It has a footer and no longer grows.
    pub(crate) is_closed: bool,
}

const _: () = assert!(size_of::<ColdFile>() == ColdFile::ENCODED_BYTES);

/// Identifies a file in caches, whatever its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ColdKey {
    group: GroupUid,
    first_index: u64,
    generation: u64,
    salt: u32,
}

impl ColdFile {
    pub(crate) const ENCODED_BYTES: usize = 88;

    /// Returns the descriptor of a file that has no entry yet.
    pub(crate) fn empty(first_index: u64, generation: u64, salt: u32) -> Self {
        Self {
            first_index,
            last_index: first_index.wrapping_sub(1),
            last_term: 0,
            first_offset: 0,
            next_offset: 0,
            first_ts: i64::MIN,
            max_ts: i64::MIN,
            bytes: 0,
            len: 0,
            generation,
            salt,
            blocks: 0,
            is_closed: false,
        }
    }

    pub(super) fn id(&self, group: GroupUid) -> ColdKey {
        ColdKey {
            group,
            first_index: self.first_index,
            generation: self.generation,
            salt: self.salt,
        }
    }

    pub(crate) fn name(&self) -> String {
        name_of(self.first_index, self.generation)
    }

    /// Returns the first index and the generation in the name of a file.
    pub(crate) fn parse_name(name: &str) -> Option<(u64, u64)> {
        let (first_index, generation) = name.split_once('-')?;
        let first_index = first_index.parse().ok()?;
        let generation = generation.parse().ok()?;
        if name_of(first_index, generation) != name {
            return None;
        }

        Some((first_index, generation))
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for number in [
            self.first_index,
            self.last_index,
            self.last_term,
            self.first_offset,
            self.next_offset,
            self.first_ts.cast_unsigned(),
            self.max_ts.cast_unsigned(),
            self.bytes,
            self.len,
            self.generation,
        ] {
            out.extend_from_slice(&number.to_le_bytes());
        }

        out.extend_from_slice(&self.salt.to_le_bytes());
        out.extend_from_slice(&self.blocks.to_le_bytes());
        out.extend_from_slice(&[self.is_closed.into(), 0]);
    }

    /// Decodes the first [`Self::ENCODED_BYTES`]. They have no checksum of their own.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..Self::ENCODED_BYTES)?;
        let file = Self {
            first_index: u64_at(bytes, 0),
            last_index: u64_at(bytes, 8),
            last_term: u64_at(bytes, 16),
            first_offset: u64_at(bytes, 24),
            next_offset: u64_at(bytes, 32),
            first_ts: u64_at(bytes, 40).cast_signed(),
            max_ts: u64_at(bytes, 48).cast_signed(),
            bytes: u64_at(bytes, 56),
            len: u64_at(bytes, 64),
            generation: u64_at(bytes, 72),
            salt: u32_at(bytes, 80),
            blocks: u16::from_le_bytes([bytes[84], bytes[85]]),
            is_closed: bytes[86] != 0,
        };

        let is_possible = (file.first_index..=NUMBER_MAX).contains(&file.last_index)
            && (1..=NUMBER_MAX).contains(&file.len)
            && file.len.is_multiple_of(BLOCK_BYTES as u64)
            && file.bytes <= file.len;
        if is_possible { Some(file) } else { None }
    }
}

fn name_of(first_index: u64, generation: u64) -> String {
    format!("{first_index:020}-{generation}")
}
