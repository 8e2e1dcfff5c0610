//! The block index of a cold file: read from its footer, or rebuilt from its block headers.
//!
//! The footer is a sequence of sections, each with its kind and length (u32); a reader skips kinds that it does not
//! know. The last 20 bytes of the file follow: length of the sections, version, the file's salt (u32), magic, and the
//! checksum of the footer up to there (u32). The zeros that fill the last sector come before the footer.

use std::io;

use crate::cold::block::{BlockInfo, HEADER_BYTES, checksum};
use crate::cold::descriptor::ColdFile;
use crate::cold::source::ByteSource;
use crate::format::frame::u32_at;
use crate::io::usize_of;
use crate::limits::{BLOCK_BYTES, COLD_FOOTER_MAX_BYTES};
use crate::record::GroupUid;

const SECTOR: u64 = BLOCK_BYTES as u64;
const MAGIC: [u8; 4] = *b"CEND";
const VERSION: u32 = 1;
pub(super) const TRAILER_BYTES: usize = 20;

/// The section that has a [`BlockInfo`] for each block.
const SECTION_BLOCKS: u32 = 1;
/// The sections that only an object has.
pub(super) const SECTION_OBJECT: u32 = 2;
pub(super) const SECTION_TERMS: u32 = 3;
pub(super) const SECTION_BODY_LENS: u32 = 4;

/// The blocks in the first `len` bytes of a file. They cover its entries without a gap: a missing block stands for
/// those whose headers were not found.
#[derive(Debug, Clone, Default)]
pub(super) struct BlockIndex {
    blocks: Vec<BlockInfo>,
    len: u64,
}

impl BlockIndex {
    /// Whether this index, made for some descriptor of the file, has all the blocks of this one.
    pub(super) fn covers(&self, file: &ColdFile) -> bool {
        let last = self.blocks.last();
        last.is_some_and(|last| last.last_index >= file.last_index)
    }

    /// Returns the blocks that the file had as of this descriptor.
    pub(super) fn blocks(&self, file: &ColdFile) -> &[BlockInfo] {
        &self.blocks[..self
            .blocks
            .partition_point(|block| block.first_index <= file.last_index)]
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.blocks.capacity() * size_of::<BlockInfo>()
    }

    /// Returns `None` if the file is open or its footer is damaged.
    pub(super) fn read_footer(
        source: &dyn ByteSource,
        file: &ColdFile,
    ) -> io::Result<Option<Self>> {
        if !file.is_closed {
            return Ok(None);
        }
        let Some(trailer_at) = file.len.checked_sub(TRAILER_BYTES as u64) else {
            return Ok(None);
        };
        let Some(trailer) = source.try_range(trailer_at, TRAILER_BYTES)? else {
            return Ok(None);
        };

        let len = u32_at(&trailer, 0) as usize;
        if len > COLD_FOOTER_MAX_BYTES {
            return Ok(None);
        }
        let Some(start) = trailer_at.checked_sub(len as u64) else {
            return Ok(None);
        };

        let sections = source.try_range(start, len)?;
        let sections = sections.filter(|sections| trailer == trailer_of(sections, file.salt));
        Ok(sections.and_then(|sections| Self::decode(&sections, file)))
    }

    pub(super) fn decode(sections: &[u8], file: &ColdFile) -> Option<Self> {
        let rows = find_section(sections, SECTION_BLOCKS)?;
        let mut blocks = Vec::with_capacity(rows.len() / BlockInfo::ENCODED_BYTES);
        let mut next_index = file.first_index;
        let mut end = 0;
        for row in rows.chunks(BlockInfo::ENCODED_BYTES) {
            let block = BlockInfo::decode(row, file)
                .filter(|block| block.first_index == next_index && block.position >= end)?;
            next_index = block.last_index + 1;
            end = block.end();
            blocks.push(block);
        }

        Some(Self {
            blocks,
            len: file.len,
        })
        .filter(|index| index.covers(file))
    }

    /// Adds the blocks that the file has gained since this index was made, from their headers.
    pub(super) fn extend(
        &mut self,
        source: &dyn ByteSource,
        group: GroupUid,
        file: &ColdFile,
    ) -> io::Result<()> {
        let mut position = self.len;
        while !self.covers(file) {
            let (first_index, first_offset) = match self.blocks.last() {
                Some(last) => (last.last_index + 1, last.next_offset),
                None => (file.first_index, file.first_offset),
            };
            let found = find_block(source, group, file, position, first_index)?;
            let (next_index, next_offset) = match found {
                Some(block) => (block.first_index, block.first_offset),
                None => (file.last_index + 1, file.next_offset),
            };

            if next_index > first_index {
                self.blocks.push(BlockInfo {
                    position,
                    first_index,
                    last_index: next_index - 1,
                    first_offset,
                    next_offset,
                    max_ts: file.max_ts,
                    len: 0,
                });
            }

            self.blocks.extend(found);
            position = found.map_or(file.len, |block| block.end());
        }

        self.len = file.len;
        Ok(())
    }
}

/// Returns the first block from `position` on that begins at or after `first_index`.
fn find_block(
    source: &dyn ByteSource,
    group: GroupUid,
    file: &ColdFile,
    position: u64,
    first_index: u64,
) -> io::Result<Option<BlockInfo>> {
    // Without damage it is here, or after the zeros that ended a round.
    for start in [position, position.next_multiple_of(SECTOR)] {
        let header = source.try_range(start, HEADER_BYTES)?;
        let block = header.and_then(|header| BlockInfo::from_header(&header, group, file, start));
        if block.is_some_and(|block| block.first_index == first_index) {
            return Ok(block);
        }
    }

    // Sector by sector, so that an unreadable one hides only the headers that it overlaps.
    for start in (position - position % SECTOR..file.len).step_by(BLOCK_BYTES) {
        let bytes = match source.try_range(start, BLOCK_BYTES + HEADER_BYTES)? {
            Some(bytes) => bytes,
            None => source.try_range(start, BLOCK_BYTES)?.unwrap_or_default(),
        };
        let found = (usize_of(position.saturating_sub(start))..bytes.len().min(BLOCK_BYTES))
            .filter_map(|at| BlockInfo::from_header(&bytes[at..], group, file, start + at as u64))
            .find(|block| block.first_index >= first_index);
        if found.is_some() {
            return Ok(found);
        }
    }

    Ok(None)
}

/// Returns the footer of a file with these blocks and further sections.
pub(super) fn encode_footer(blocks: &[BlockInfo], more: &[(u32, &[u8])], salt: u32) -> Vec<u8> {
    let mut rows = Vec::new();
    let mut footer = Vec::new();
    blocks.iter().for_each(|block| block.encode(&mut rows));
    for (kind, section) in [(SECTION_BLOCKS, &rows[..])].iter().chain(more) {
        let len = u32::try_from(section.len()).expect("a file has few blocks");
        footer.extend([*kind, len].map(u32::to_le_bytes).concat());
        footer.extend_from_slice(section);
    }
    footer.extend(trailer_of(&footer, salt));
    footer
}

pub(super) fn trailer_of(sections: &[u8], salt: u32) -> Vec<u8> {
    let len = u32::try_from(sections.len()).expect("a file has few blocks");
    let mut trailer = [len, VERSION, salt].map(u32::to_le_bytes).concat();
    trailer.extend_from_slice(&MAGIC);
    trailer.extend(crc32c::crc32c_append(checksum(sections), &trailer).to_le_bytes());
    trailer
}

pub(super) fn find_section(mut sections: &[u8], kind: u32) -> Option<&[u8]> {
    loop {
        let (header, rest) = sections.split_at_checked(8)?;
        let (section, rest) = rest.split_at_checked(u32_at(header, 4) as usize)?;
        if u32_at(header, 0) == kind {
            return Some(section);
        }
        sections = rest;
    }
}
