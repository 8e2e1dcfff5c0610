//! Reads an object from downloaded bytes: its footer, and the blocks that the footer lists.
//!
//! The blocks follow each other from position 0 up to the footer, so a checksum covers every byte. Beside the block
//! index, the footer has a section with group, first index, last index and stored bytes (u64); one with term, index and
//! offset (u64) of the first entry of each term; and one with the uncompressed length (u32) of each block's body.

use std::ops::Range;

use bytes::Bytes;
use chronik_fault::without_faults;

use crate::cold::block::{Block, BlockInfo};
use crate::cold::block_index::{
    BlockIndex, SECTION_BODY_LENS, SECTION_OBJECT, SECTION_TERMS, TRAILER_BYTES, encode_footer,
    find_section, trailer_of,
};
use crate::cold::descriptor::{ColdFile, NUMBER_MAX};
use crate::cold::search::{Search, SearchTarget};
use crate::error::ObjectError;
use crate::format::frame::{u32_at, u64_at};
use crate::io::usize_of;
use crate::limits::{COLD_FOOTER_MAX_BYTES, ZSTD_BODY_MAX_BYTES};
use crate::read::index::From;
use crate::record::GroupUid;

const OBJECT_SECTION_BYTES: usize = 32;
const TERM_BYTES: usize = 24;
const CUT: ObjectError = ObjectError::Damaged("bytes are missing");

/// What is known of an object without its blocks. It has at least one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectSummary {
    pub group: GroupUid,
    pub first_index: u64,
    pub last_index: u64,
    pub last_term: u64,
    pub first_offset: u64,
    pub next_offset: u64,
    /// Negative if it has no record.
    pub max_ts: i64,
    /// Stored bytes of the entries, before compression.
    pub bytes: u64,
    pub len: u64,
    pub footer_position: u64,
    /// It covers the random salt of the blocks, so it identifies the object.
    pub footer_checksum: u32,
}

/// The first entry of a term in one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TermStart {
    pub term: u64,
    pub index: u64,
    pub offset: u64,
}

/// The verified footer of an object. Blocks are named by their numbers in it.
#[derive(Debug, Clone)]
pub struct Footer {
    summary: ObjectSummary,
    /// What the headers of the blocks are checked against.
    file: ColdFile,
    blocks: Vec<BlockInfo>,
    body_lens: Vec<u32>,
    terms: Vec<TermStart>,
}

impl Footer {
    /// The length of a footer with this many blocks and terms.
    pub(super) fn len_for(blocks: usize, terms: usize) -> usize {
        let fixed = 4 * 8 + OBJECT_SECTION_BYTES + TRAILER_BYTES;
        fixed + blocks * (BlockInfo::ENCODED_BYTES + 4) + terms * TERM_BYTES
    }

    pub(super) fn encode(
        group: GroupUid,
        salt: u32,
        blocks: &[BlockInfo],
        body_lens: &[u32],
        terms: &[TermStart],
        bytes: u64,
    ) -> Vec<u8> {
        let first = blocks[0];
        let last = blocks[blocks.len() - 1];
        let object = [group, first.first_index, last.last_index, bytes];
        let object = object.map(u64::to_le_bytes).concat();
        let terms = terms.iter();
        let terms = terms.flat_map(|start| [start.term, start.index, start.offset]);
        let terms = Vec::from_iter(terms.flat_map(u64::to_le_bytes));
        let body_lens = Vec::from_iter(body_lens.iter().copied().flat_map(u32::to_le_bytes));
        let more = [
            (SECTION_OBJECT, &object[..]),
            (SECTION_TERMS, &terms[..]),
            (SECTION_BODY_LENS, &body_lens[..]),
        ];
        encode_footer(blocks, &more, salt)
    }

    /// From the last 20 or more bytes of an object, returns how many of its last bytes [`Self::parse`] needs.
    pub fn len_from_tail(tail: &[u8]) -> Result<u64, ObjectError> {
        let trailer: &[u8; TRAILER_BYTES] = tail.last_chunk().ok_or(CUT)?;
        match u32_at(trailer, 0) as usize {
            len @ ..=COLD_FOOTER_MAX_BYTES => Ok((len + TRAILER_BYTES) as u64),
            _ => Err(ObjectError::Damaged("the footer is too long")),
        }
    }

    /// Parses the footer at the end of `tail`, which are the last bytes of an object of `object_len` bytes.
    pub fn parse(tail: &[u8], object_len: u64) -> Result<Self, ObjectError> {
        let len = Self::len_from_tail(tail)?;
        let start = tail.len().checked_sub(usize_of(len)).ok_or(CUT)?;
        let position = object_len.checked_sub(len).ok_or(CUT)?;
        let (sections, trailer) = tail[start..].split_at(usize_of(len) - TRAILER_BYTES);
        if trailer != trailer_of(sections, u32_at(trailer, 8)) {
            return Err(ObjectError::Damaged(
                "the footer does not match its checksum",
            ));
        }
        Self::decode_sections(sections, trailer, position..object_len)
            .ok_or(ObjectError::Damaged("the footer does not describe it"))
    }

    fn decode_sections(sections: &[u8], trailer: &[u8], place: Range<u64>) -> Option<Self> {
        let object = find_section(sections, SECTION_OBJECT)?.get(..OBJECT_SECTION_BYTES)?;
        let [group, first_index, last_index, bytes] = [0, 8, 16, 24].map(|at| u64_at(object, at));
        if first_index == 0 || last_index > NUMBER_MAX {
            return None;
        }

        let file = ColdFile {
            last_index,
            len: place.start,
            ..ColdFile::empty(first_index, 0, u32_at(trailer, 8))
        };
        let blocks = BlockIndex::decode(sections, &file)?.blocks(&file).to_vec();
        let (body_lens, _) = find_section(sections, SECTION_BODY_LENS)?.as_chunks::<4>();
        let body_lens = Vec::from_iter(body_lens.iter().copied().map(u32::from_le_bytes));
        let (terms, _) = find_section(sections, SECTION_TERMS)?.as_chunks::<TERM_BYTES>();
        let terms = Vec::from_iter(terms.iter().map(|row| TermStart {
            term: u64_at(row, 0),
            index: u64_at(row, 8),
            offset: u64_at(row, 16),
        }));
        let is_possible = |(info, body_len): (&BlockInfo, &u32)| {
            *body_len as usize <= ZSTD_BODY_MAX_BYTES.max(info.len as usize)
                && info.next_offset <= NUMBER_MAX
        };

        // The block index has checked that blocks neither overlap nor pass the footer.
        let is_valid = blocks.iter().map(|info| u64::from(info.len)).sum::<u64>() == place.start
            && body_lens.len() == blocks.len()
            && blocks.iter().zip(&body_lens).all(is_possible)
            && terms.first()?.index == first_index
            && terms.last()?.index <= last_index
            && terms.is_sorted_by(|term, next| term.index < next.index);

        let summary = ObjectSummary {
            group,
            first_index,
            last_index,
            last_term: terms.last()?.term,
            first_offset: blocks.first()?.first_offset,
            next_offset: blocks.last()?.next_offset,
            max_ts: blocks.iter().map(|info| info.max_ts).max()?,
            bytes,
            len: place.end,
            footer_position: place.start,
            footer_checksum: u32_at(trailer, TRAILER_BYTES - 4),
        };

        if !is_valid {
            return None;
        }

        Some(Self {
            summary,
            file,
            blocks,
            body_lens,
            terms,
        })
    }

    pub fn summary(&self) -> &ObjectSummary {
        &self.summary
    }

    pub fn terms(&self) -> &[TermStart] {
        &self.terms
    }

    /// The blocks that have the entries from `from` on.
    pub fn blocks_from(&self, from: From) -> Range<usize> {
        self.blocks
            .partition_point(|info| from.is_after(info.last_index, info.next_offset))
            ..self.blocks.len()
    }

    /// Where these blocks are in the object.
    pub fn byte_range(&self, blocks: Range<usize>) -> Range<u64> {
        let start = |number: usize| {
            let info = self.blocks.get(number);
            info.map_or(self.summary.footer_position, |info| info.position)
        };
        start(blocks.start)..start(blocks.end)
    }

    /// The offset after the last entry of a block.
    pub fn next_offset(&self, block: usize) -> u64 {
        self.blocks[block].next_offset
    }

    /// The memory that a block takes once it is decoded.
    pub fn decoded_bytes(&self, block: usize) -> u64 {
        self.body_lens[block].into()
    }

    /// Verifies and decodes a block, into memory of its own. `bytes` begin at `bytes_position` of the object.
    pub fn decode(
        &self,
        block: usize,
        bytes: &[u8],
        bytes_position: u64,
    ) -> Result<Block, ObjectError> {
        let info = self.blocks[block];
        let group = self.summary.group;
        let stored = Bytes::copy_from_slice(cut_block(&info, bytes, bytes_position).ok_or(CUT)?);
        // The injected bug that skips checksums is one of local cold files, not of objects.
        let decoded = without_faults(|| Block::decode(&stored, group, &self.file, info));
        match decoded.map_err(ObjectError::Damaged)? {
            decoded if decoded.body_len() as u64 == self.decoded_bytes(block) => Ok(decoded),
            _ => Err(ObjectError::Damaged("a block does not match the footer")),
        }
    }

    /// Verifies the checksums of all blocks of the whole object, without decoding them.
    pub fn verify(&self, object: &[u8]) -> Result<(), ObjectError> {
        self.blocks.iter().try_for_each(|info| {
            let stored = cut_block(info, object, 0).ok_or(CUT)?;
            without_faults(|| info.verify(stored, self.summary.group, &self.file))
                .map_err(ObjectError::Damaged)
        })
    }

    /// Begins a lookup by timestamp among the entries that end after `offset`.
    pub fn search(&self, offset: u64, target: SearchTarget) -> Search {
        Search::new(&self.blocks, offset, target)
    }
}

fn cut_block<'a>(info: &BlockInfo, bytes: &'a [u8], bytes_position: u64) -> Option<&'a [u8]> {
    let start = usize_of(info.position.checked_sub(bytes_position)?);
    bytes.get(start..)?.get(..info.len as usize)
}
