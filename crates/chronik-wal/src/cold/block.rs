//! A block of a cold file: consecutive entries that are read and verified together.
//!
//! Header, 80 bytes: magic, the file's salt, checksum of the rest of the header, checksum of the body (u32), group (u64),
//! version and codec (u8), two zeros, then the [`BlockInfo`]. That includes the block's position, so a block that was
//! written to the wrong place is not accepted.
//!
//! The body is a sequence of entries and gaps. Each begins with a tag byte, which says what differs from the previous
//! one: term, flags and version, or a base offset other than the previous next offset. Those follow, then the record
//! count. An entry continues with the change of its timestamp, its length and its bytes; a gap with its number of
//! entries. Numbers are LEB128 varints, and changes are zigzag-encoded. In an object the body may be compressed; its
//! checksum covers the bytes as they are stored.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use chronik_fault::injected;

use crate::cold::descriptor::{ColdFile, NUMBER_MAX};
use crate::cold::source::ByteSource;
use crate::cold::zstd;
use crate::error::ObjectError;
use crate::format::frame::{u32_at, u64_at};
use crate::read::index::From;
use crate::read::reader::StoredEntry;
use crate::record::{GroupUid, Row, Trim, flags};

/// The [`Row::segment`] of entries from cold files. No segment of the WAL has this number.
pub(crate) const COLD_SEGMENT: u64 = u32::MAX as u64;

pub(super) const HEADER_BYTES: usize = INFO_FROM + BlockInfo::ENCODED_BYTES;
const INFO_FROM: usize = 28;
const CHECKED_FROM: usize = 12;
const MAGIC: [u8; 4] = *b"CBLK";
const VERSION: u8 = 1;
pub(super) const CODEC_AT: usize = 25;
/// The body is stored as it is.
pub(super) const CODEC_NONE: u8 = 0;
pub(super) const CODEC_ZSTD: u8 = 1;

/// Upper bound of what an entry or a gap takes in a body, besides the entry's bytes.
const FRAMING_MAX_BYTES: usize = 48;

const IS_GAP: u8 = 1;
const HAS_TERM: u8 = 2;
const HAS_FLAGS: u8 = 4;
const HAS_OFFSET: u8 = 8;

/// Consecutive erased entries of one term, and the offsets that they spanned together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) first_index: u64,
    pub(crate) entries: u64,
    pub(crate) term: u64,
    pub(crate) base_offset: u64,
    pub(crate) record_count: u32,
}

/// What a cold file consists of.
#[derive(Debug, Clone)]
pub(crate) enum Item {
    Entry(StoredEntry),
    Gap(Gap),
}

impl Item {
    /// Returns the part that continues a log which ends at `end`, if any. An erased entry becomes a gap.
    ///
    /// Replicas compact at different times, so their gaps differ: what has no records is moved up to `end.offset`.
    pub(crate) fn following(self, end: Trim) -> Result<Option<Self>, ObjectError> {
        let expected = end.index + 1;
        let found = match &self {
            Self::Entry(entry) => entry.row.index,
            Self::Gap(gap) => gap.first_index,
        };
        if found > expected {
            return Err(ObjectError::NotConsecutive { expected, found });
        }
        let last = self.last_row();
        if last.index < expected {
            return Ok(None);
        }
        if last.next_offset() > NUMBER_MAX {
            return Err(ObjectError::Damaged("an offset is beyond 2^62"));
        }

        let base_offset = last.base_offset.max(end.offset);
        Ok(Some(match self {
            Self::Entry(mut entry) if !last.is_erased() => {
                if last.record_count == 0 {
                    entry.row.base_offset = base_offset;
                }
                Self::Entry(entry)
            }
            _ => Self::Gap(Gap {
                first_index: expected,
                entries: last.index - end.index,
                term: last.term,
                base_offset,
                record_count: u32::try_from(last.next_offset().saturating_sub(base_offset))
                    .expect("it only became shorter"),
            }),
        }))
    }

    /// Where a log ends with this item.
    pub(crate) fn end(&self) -> Trim {
        let last = self.last_row();
        Trim {
            index: last.index,
            term: last.term,
            offset: last.next_offset(),
        }
    }

    pub(crate) fn into_entry(self) -> Option<StoredEntry> {
        match self {
            Self::Entry(entry) => Some(entry),
            Self::Gap(_) => None,
        }
    }

    fn last_row(&self) -> Row {
        match self {
            Self::Entry(entry) => entry.row,
            Self::Gap(gap) => gap.last_row(),
        }
    }
}

impl Gap {
    /// Returns its entries through `index`, which is not before the first. Only the last entry of a gap spans offsets.
    pub(crate) fn through(self, index: u64) -> Self {
        if index < self.last_row().index {
            Self {
                entries: index + 1 - self.first_index,
                record_count: 0,
                ..self
            }
        } else {
            self
        }
    }

    pub(super) fn of(row: &Row) -> Self {
        Self {
            first_index: row.index,
            entries: 1,
            term: row.term,
            base_offset: row.base_offset,
            record_count: row.record_count,
        }
    }

    /// Returns a row without bytes for each entry. The last one spans all the offsets, so no row ends after the entry
    /// that it stands for did.
    pub(crate) fn rows(self) -> impl Iterator<Item = Row> {
        (self.first_index..self.first_index + self.entries).map(move |index| self.row(index))
    }

    pub(super) fn last_row(self) -> Row {
        self.row(self.first_index + self.entries - 1)
    }

    fn row(self, index: u64) -> Row {
        let is_last = index + 1 == self.first_index + self.entries;
        Row {
            index,
            base_offset: self.base_offset,
            max_ts: i64::MIN,
            term: self.term,
            segment: COLD_SEGMENT,
            position: 0,
            len: 0,
            record_count: if is_last { self.record_count } else { 0 },
            flags: flags::ERASED,
            version: 0,
        }
    }

    /// Returns one gap for this one and the next, if that is possible.
    fn join(self, next: Self) -> Option<Self> {
        let span = next
            .last_row()
            .next_offset()
            .checked_sub(self.base_offset)?;
        let joined = Self {
            entries: self.entries + next.entries,
            record_count: span.try_into().ok()?,
            ..self
        };
        if self.term == next.term {
            Some(joined)
        } else {
            None
        }
    }
}

/// Where a block is and what it holds: a part of its header, and its row in the block index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BlockInfo {
    pub(super) position: u64,
    pub(super) first_index: u64,
    pub(super) last_index: u64,
    pub(super) first_offset: u64,
    pub(super) next_offset: u64,
    pub(super) max_ts: i64,
    /// Includes the header. It is zero for entries whose block headers were not found.
    pub(super) len: u32,
}

impl BlockInfo {
    pub(super) const ENCODED_BYTES: usize = 52;

    pub(super) fn end(&self) -> u64 {
        self.position + u64::from(self.len)
    }

    /// Sets the length from the body as it is stored.
    pub(super) fn with_body(mut self, stored: &[u8]) -> Self {
        let len = HEADER_BYTES + stored.len();
        self.len = len.try_into().expect("an entry fits into a segment");
        self
    }

    pub(super) fn is_missing(&self) -> bool {
        self.len == 0
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for number in [
            self.position,
            self.first_index,
            self.last_index,
            self.first_offset,
            self.next_offset,
            self.max_ts.cast_unsigned(),
        ] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.len.to_le_bytes());
    }

    /// Returns `None` unless the bytes describe a block within `file`.
    pub(super) fn decode(bytes: &[u8], file: &ColdFile) -> Option<Self> {
        let bytes = bytes.get(..Self::ENCODED_BYTES)?;
        let info = Self {
            position: u64_at(bytes, 0),
            first_index: u64_at(bytes, 8),
            last_index: u64_at(bytes, 16),
            first_offset: u64_at(bytes, 24),
            next_offset: u64_at(bytes, 32),
            max_ts: u64_at(bytes, 40).cast_signed(),
            len: u32_at(bytes, 48),
        };

        let is_within = (info.first_index..=file.last_index).contains(&info.last_index)
            && info.len as usize > HEADER_BYTES
            && info.position.checked_add(info.len.into())? <= file.len;
        if is_within { Some(info) } else { None }
    }

    /// Returns `None` unless the bytes begin with an intact header that belongs at this position of this file.
    pub(super) fn from_header(
        bytes: &[u8],
        group: GroupUid,
        file: &ColdFile,
        position: u64,
    ) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;
        let is_intact = header[..4] == MAGIC
            && u32_at(header, 4) == file.salt
            && u32_at(header, 8) == checksum(&header[CHECKED_FROM..])
            && u64_at(header, 16) == group
            && matches!(header[24..=CODEC_AT], [VERSION, CODEC_NONE | CODEC_ZSTD]);
        if !is_intact {
            return None;
        }

        let info = Self::decode(&header[INFO_FROM..], file)?;
        if info.position == position {
            Some(info)
        } else {
            None
        }
    }

    /// Checks that `bytes` are this block of this file, as it was stored.
    pub(super) fn verify(
        &self,
        bytes: &[u8],
        group: GroupUid,
        file: &ColdFile,
    ) -> Result<(), &'static str> {
        if Self::from_header(bytes, group, file, self.position) != Some(*self) {
            return Err("a block header is damaged");
        }
        let is_intact = u32_at(bytes, CHECKED_FROM) == checksum(&bytes[HEADER_BYTES..]);
        if is_intact || injected!(ChecksumNotChecked) {
            Ok(())
        } else {
            Err("a block does not match its checksum")
        }
    }

    pub(super) fn header(&self, group: GroupUid, salt: u32, codec: u8, body: &[u8]) -> Vec<u8> {
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.extend_from_slice(&MAGIC);
        header.extend_from_slice(&salt.to_le_bytes());
        header.extend_from_slice(&[0; 4]);
        header.extend_from_slice(&checksum(body).to_le_bytes());
        header.extend_from_slice(&group.to_le_bytes());
        header.extend_from_slice(&[VERSION, codec, 0, 0]);
        self.encode(&mut header);

        let own = checksum(&header[CHECKED_FROM..]);
        header[8..CHECKED_FROM].copy_from_slice(&own.to_le_bytes());
        header
    }
}

/// The columns that an entry or a gap is encoded against.
#[derive(Debug, Clone, Copy, Default)]
struct Previous {
    term: u64,
    flags: [u8; 2],
    next_offset: u64,
    max_ts: i64,
}

/// A block that is being filled. The caller owns the memory, and passes the vector that ends with the body so far.
#[derive(Debug)]
pub(super) struct BlockBuilder {
    info: BlockInfo,
    previous: Previous,
    /// The gap at the end, which is not encoded while it may grow.
    gap: Option<Gap>,
}

impl BlockBuilder {
    pub(super) fn new(position: u64, first_index: u64, first_offset: u64) -> Self {
        Self {
            info: BlockInfo {
                position,
                first_index,
                last_index: first_index,
                first_offset,
                next_offset: first_offset,
                max_ts: i64::MIN,
                len: 0,
            },
            previous: Previous {
                next_offset: first_offset,
                ..Previous::default()
            },
            gap: None,
        }
    }

    /// Upper bound of a block's length after one more entry of `stored_len` bytes.
    pub(super) fn len_with(body_len: usize, stored_len: usize) -> usize {
        HEADER_BYTES + body_len + 2 * FRAMING_MAX_BYTES + stored_len
    }

    pub(super) fn position(&self) -> u64 {
        self.info.position
    }

    pub(super) fn push_entry(&mut self, body: &mut Vec<u8>, row: &Row, bytes: &[u8]) {
        self.end_gap(body);
        self.put_columns(body, 0, row, [row.flags, row.version]);
        put_change(body, row.max_ts.wrapping_sub(self.previous.max_ts));
        put_varint(body, bytes.len() as u64);
        body.extend_from_slice(bytes);
        self.previous.max_ts = row.max_ts;
        self.info.max_ts = self.info.max_ts.max(row.max_ts);
    }

    pub(super) fn push_gap(&mut self, body: &mut Vec<u8>, gap: Gap) {
        let joined = self.gap.and_then(|last| last.join(gap));
        if joined.is_none() {
            self.end_gap(body);
        }
        self.gap = joined.or(Some(gap));
    }

    /// Completes the body. The result still lacks its length, which [`BlockInfo::with_body`] adds.
    pub(super) fn finish(mut self, body: &mut Vec<u8>) -> BlockInfo {
        self.end_gap(body);
        self.info
    }

    fn end_gap(&mut self, body: &mut Vec<u8>) {
        if let Some(gap) = self.gap.take() {
            self.put_columns(body, IS_GAP, &gap.last_row(), self.previous.flags);
            put_varint(body, gap.entries);
        }
    }

    fn put_columns(&mut self, body: &mut Vec<u8>, kind: u8, row: &Row, flags: [u8; 2]) {
        let tag_at = body.len();
        body.push(kind);
        if row.term != self.previous.term {
            body[tag_at] |= HAS_TERM;
            put_varint(body, row.term);
        }

        if flags != self.previous.flags {
            body[tag_at] |= HAS_FLAGS;
            body.extend_from_slice(&flags);
        }

        let skipped = row.base_offset.wrapping_sub(self.previous.next_offset);
        if skipped != 0 {
            body[tag_at] |= HAS_OFFSET;
            put_change(body, skipped.cast_signed());
        }

        put_varint(body, row.record_count.into());
        self.previous = Previous {
            term: row.term,
            flags,
            next_offset: row.next_offset(),
            ..self.previous
        };
        self.info.last_index = row.index;
        self.info.next_offset = row.next_offset();
    }
}

fn put_change(body: &mut Vec<u8>, change: i64) {
    put_varint(body, ((change << 1) ^ (change >> 63)).cast_unsigned());
}

fn put_varint(body: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        body.push(number as u8 | 0x80);
        number >>= 7;
    }
    body.push(number as u8);
}

/// A block that was read and verified.
#[derive(Debug, Clone)]
pub struct Block {
    info: BlockInfo,
    body: Bytes,
}

impl Block {
    pub(super) fn read(
        source: &dyn ByteSource,
        group: GroupUid,
        file: &ColdFile,
        info: BlockInfo,
    ) -> io::Result<Self> {
        let damaged = |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        if info.is_missing() {
            return damaged("a block header is damaged or unreadable");
        }
        let bytes = source.read_range(info.position, info.len as usize)?;
        Self::decode(&bytes, group, file, info).or_else(damaged)
    }

    pub(super) fn decode(
        bytes: &Bytes,
        group: GroupUid,
        file: &ColdFile,
        info: BlockInfo,
    ) -> Result<Self, &'static str> {
        info.verify(bytes, group, file)?;
        let body = match bytes[CODEC_AT] {
            CODEC_ZSTD => zstd::decompress(&bytes[HEADER_BYTES..])
                .ok_or("a block cannot be decompressed")?
                .into(),
            _ => bytes.slice(HEADER_BYTES..),
        };
        let block = Self { info, body };
        if !block.decoder().matches_header(&info) {
            return Err("the entries of a block do not match its header");
        }
        Ok(block)
    }

    pub(super) fn body_len(&self) -> usize {
        self.body.len()
    }

    /// Returns the entries from `from` on, without gaps. They share the block's memory.
    pub fn entries(&self, from: From) -> impl Iterator<Item = StoredEntry> {
        let items = self.items(move |row| from.is_after(row.index, row.next_offset()));
        items.filter_map(Item::into_entry)
    }

    /// Returns the entries and gaps, without those at the start whose last row `is_before` accepts.
    pub(crate) fn items(&self, is_before: impl Fn(&Row) -> bool) -> impl Iterator<Item = Item> {
        let wanted = self.decoder().skip_while(move |decoded| match decoded {
            Decoded::Entry(row, _) => is_before(row),
            Decoded::Gap(gap) => is_before(&gap.last_row()),
        });
        wanted.map(|decoded| match decoded {
            Decoded::Entry(row, range) => Item::Entry(StoredEntry {
                row,
                bytes: self.body.slice(range),
            }),
            Decoded::Gap(gap) => Item::Gap(gap),
        })
    }

    fn decoder(&self) -> Decoder<'_> {
        Decoder {
            body: &self.body,
            position: 0,
            index: self.info.first_index,
            previous: Previous {
                next_offset: self.info.first_offset,
                ..Previous::default()
            },
        }
    }
}

/// An [`Item`] that does not hold a reference to the block's memory yet.
enum Decoded {
    Entry(Row, Range<usize>),
    Gap(Gap),
}

/// Decodes a body up to its end or its first malformed byte.
struct Decoder<'a> {
    body: &'a [u8],
    position: usize,
    index: u64,
    previous: Previous,
}

impl Decoder<'_> {
    fn matches_header(mut self, info: &BlockInfo) -> bool {
        while self.position < self.body.len() {
            if self.next().is_none() {
                return false;
            }
        }
        (self.index, self.previous.next_offset) == (info.last_index + 1, info.next_offset)
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.body.get(self.position)?;
        self.position += 1;
        Some(byte)
    }

    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn change(&mut self) -> Option<i64> {
        let number = self.varint()?;
        Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }
}

impl Iterator for Decoder<'_> {
    type Item = Decoded;

    fn next(&mut self) -> Option<Decoded> {
        let tag = self.byte().filter(|tag| *tag < 2 * HAS_OFFSET)?;
        if tag & HAS_TERM != 0 {
            self.previous.term = self.varint()?;
        }
        if tag & HAS_FLAGS != 0 {
            self.previous.flags = [self.byte()?, self.byte()?];
        }

        let index = self.index;
        let mut base_offset = self.previous.next_offset;
        if tag & HAS_OFFSET != 0 {
            base_offset = base_offset.wrapping_add_signed(self.change()?);
        }

        let record_count = u32::try_from(self.varint()?).ok()?;
        self.previous.next_offset = base_offset.checked_add(record_count.into())?;
        if tag & IS_GAP != 0 {
            let entries = self.varint().filter(|entries| *entries > 0)?;
            self.index = index.checked_add(entries)?;
            return Some(Decoded::Gap(Gap {
                first_index: index,
                entries,
                term: self.previous.term,
                base_offset,
                record_count,
            }));
        }

        self.index = index.checked_add(1)?;
        self.previous.max_ts = self.previous.max_ts.wrapping_add(self.change()?);
        let len = u32::try_from(self.varint()?).ok()?;
        let range = self.position..self.position + len as usize;
        self.position = Some(range.end).filter(|end| *end <= self.body.len())?;

        let row = Row {
            index,
            base_offset,
            max_ts: self.previous.max_ts,
            term: self.previous.term,
            segment: COLD_SEGMENT,
            position: 0,
            len,
            record_count,
            flags: self.previous.flags[0],
            version: self.previous.flags[1],
        };
        Some(Decoded::Entry(row, range))
    }
}

/// CRC-32C.
pub(super) fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}
