//! The objects of a partition in the bucket: their names, their descriptions, and the pages that list old ones.

use std::fmt;
use std::hash::Hasher;

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use crate::raft::{MAX_POSITION, MAX_TERM};
use crate::wire::{Reader, WireError, Writer, read_all};

/// Identifies an object of one partition. It is displayed as the last segment of its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// The cluster under whose prefix it is: see `Catalog::cluster_of`.
    pub origin: u32,
    pub first_offset: i64,
    /// The term of the leader that wrote it.
    pub term: u64,
    pub random: u64,
    pub is_page: bool,
}

/// An object with consecutive entries of the log, or a page, which sums up the objects that it lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Object {
    pub name: ObjectName,
    pub first_index: u64,
    pub last_index: u64,
    pub last_term: u64,
    pub next_offset: i64,
    pub max_ts: i64,
    /// Stored bytes of the entries, as `retention.bytes` counts them.
    pub bytes: u64,
    /// The length in the bucket.
    pub len: u64,
    pub footer_position: u64,
    /// Of the footer, or of a whole page.
    pub checksum: u32,
    /// It holds no record that is superseded by a newer one below this offset.
    pub clean_offset: i64,
    /// The number of objects that a page lists; otherwise 1.
    pub objects: u32,
}

/// The bytes of a page are not those that the manifest describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("manifest page {0} is damaged")]
pub struct DamagedPage(pub ObjectName);

const PAGE_SUFFIX: &str = ".page";
const PAGE_VERSION: u8 = 1;

impl ObjectName {
    pub(super) const ENCODED_BYTES: usize = 29;

    /// Accepts only what is displayed the same again, so a foreign key is never taken for an object.
    pub fn parse(origin: u32, last_segment: &str) -> Option<ObjectName> {
        let page = last_segment.strip_suffix(PAGE_SUFFIX);
        let mut fields = page.unwrap_or(last_segment).split('-');
        let name = ObjectName {
            origin,
            first_offset: fields.next()?.parse().ok()?,
            term: fields.next()?.parse().ok()?,
            random: u64::from_str_radix(fields.next()?, 16).ok()?,
            is_page: page.is_some(),
        };
        (name.to_string() == last_segment).then_some(name)
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.u32(self.origin).i64(self.first_offset).u64(self.term);
        out.u64(self.random).u8(self.is_page.into());
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<ObjectName, WireError> {
        Ok(ObjectName {
            origin: input.u32()?,
            first_offset: input.i64()?,
            term: input.u64()?,
            random: input.u64()?,
            is_page: input.u8()? != 0,
        })
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offset = self.first_offset;
        let term = self.term;
        let random = self.random;
        let suffix = if self.is_page { PAGE_SUFFIX } else { "" };
        write!(f, "{offset:020}-{term}-{random:016x}{suffix}")
    }
}

impl Object {
    const ENCODED_BYTES: usize = ObjectName::ENCODED_BYTES + 80;

    pub fn first_offset(&self) -> i64 {
        self.name.first_offset
    }

    pub fn is_page(&self) -> bool {
        self.name.is_page
    }

    /// Verifies the bytes of this page and returns the objects that it lists: at least one, and no page.
    pub fn read_page(&self, bytes: &[u8]) -> Result<Vec<Object>, DamagedPage> {
        let read = || {
            let mut input = Reader::new(bytes);
            let version = input.u8().ok()?;
            let objects = decode_objects(&mut input).ok()?;
            let is_valid = version == PAGE_VERSION
                && input.end().is_ok()
                && !objects.is_empty()
                && !objects.iter().any(Object::is_page);
            is_valid.then_some(objects)
        };
        let is_intact = checksum(bytes) == self.checksum;
        let objects = is_intact.then(read).flatten();
        objects.ok_or(DamagedPage(self.name))
    }

    /// Returns the line and the bytes of a page of these objects; none if there are none.
    pub(super) fn write_page(name: ObjectName, objects: &[Object]) -> Option<(Object, Bytes)> {
        let first = objects.first()?;
        let last = objects.last()?;
        let mut out = Writer::new();
        encode_objects(objects, out.u8(PAGE_VERSION));

        let bytes = out.finish();
        let page = Object {
            name: ObjectName {
                first_offset: first.first_offset(),
                is_page: true,
                ..name
            },
            first_index: first.first_index,
            max_ts: objects.iter().map(|object| object.max_ts).max()?,
            bytes: total_bytes(objects),
            len: bytes.len() as u64,
            footer_position: 0,
            checksum: checksum(&bytes),
            clean_offset: objects.iter().map(|object| object.clean_offset).min()?,
            objects: objects.len() as u32,
            ..*last
        };
        Some((page, bytes))
    }

    /// Whether the entries of `next` follow these without a gap, so that one object can hold both.
    pub(super) fn adjoins(&self, next: &Object) -> bool {
        !self.is_page()
            && !next.is_page()
            && self.next_offset == next.first_offset()
            && self.last_index + 1 == next.first_index
    }

    /// Whether it has at least one offset, and no number near an overflow.
    pub(super) fn is_valid(&self) -> bool {
        (0..self.next_offset).contains(&self.first_offset())
            && self.next_offset.unsigned_abs() <= MAX_POSITION
            && self.first_index.max(self.last_index) <= MAX_POSITION
            && self.last_term <= MAX_TERM
    }

    fn encode(&self, out: &mut Writer) {
        self.name.encode(out);
        out.u64(self.first_index).u64(self.last_index);
        out.u64(self.last_term).i64(self.next_offset);
        out.i64(self.max_ts).u64(self.bytes).u64(self.len);
        out.u64(self.footer_position).u32(self.checksum);
        out.i64(self.clean_offset).u32(self.objects);
    }

    fn decode(input: &mut Reader<'_>) -> Result<Object, WireError> {
        Ok(Object {
            name: ObjectName::decode(input)?,
            first_index: input.u64()?,
            last_index: input.u64()?,
            last_term: input.u64()?,
            next_offset: input.i64()?,
            max_ts: input.i64()?,
            bytes: input.u64()?,
            len: input.u64()?,
            footer_position: input.u64()?,
            checksum: input.u32()?,
            clean_offset: input.i64()?,
            objects: input.u32()?,
        })
    }
}

pub(super) fn encode_objects(objects: &[Object], out: &mut Writer) {
    out.count(objects.len());
    objects.iter().for_each(|object| object.encode(out));
}

/// Reads objects that are valid, in order and without an overlap.
pub(super) fn decode_objects(input: &mut Reader<'_>) -> Result<Vec<Object>, WireError> {
    let objects = read_all(input, Object::ENCODED_BYTES, Object::decode)?;
    let is_ordered = objects.is_sorted_by(|one, next| one.next_offset <= next.first_offset());
    if is_ordered && objects.iter().all(Object::is_valid) {
        Ok(objects)
    } else {
        Err(input.unknown("list of objects", objects.len() as u64))
    }
}

pub(super) fn total_bytes(objects: &[Object]) -> u64 {
    let sizes = objects.iter().map(|object| object.bytes);
    sizes.fold(0, u64::saturating_add)
}

pub(super) fn checksum(bytes: &[u8]) -> u32 {
    let mut hasher = SipHasher13::new();
    hasher.write(bytes);
    hasher.finish() as u32
}
