//! The objects of a partition in the bucket: their names, their descriptions, and the pages that list old ones.

use std::fmt;
use std::hash::Hasher;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::MAX_ENCODED_BYTES;
use crate::raft::{MAX_POSITION, MAX_TERM};
use crate::wire::{Reader, Writer};

/// Identifies an object of one partition. It is displayed as the last segment of its key.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ObjectName {
    pub first_offset: i64,
    /// The term of the leader that wrote it.
    pub term: u64,
    /// Drawn anew for every PUT, so that no key is ever written twice.
    pub random: u64,
    pub is_page: bool,
}

/// Describes an object with consecutive Raft entries, or a page. The fields of a page sum up the objects that it lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The checksum of the object's footer, or of all bytes of a page.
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
    /// Accepts only what is displayed the same again, so a foreign key is never taken for an object.
    pub fn parse(last_segment: &str) -> Option<ObjectName> {
        let page = last_segment.strip_suffix(PAGE_SUFFIX);
        let mut fields = page.unwrap_or(last_segment).split('-');
        let name = ObjectName {
            first_offset: fields.next()?.parse().ok()?,
            term: fields.next()?.parse().ok()?,
            random: u64::from_str_radix(fields.next()?, 16).ok()?,
            is_page: page.is_some(),
        };

        if name.to_string() == last_segment {
            Some(name)
        } else {
            None
        }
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
    pub fn first_offset(&self) -> i64 {
        self.name.first_offset
    }

    pub fn is_page(&self) -> bool {
        self.name.is_page
    }

    /// Verifies the bytes of this page and returns the objects that it lists: at least one, and no page.
    pub fn read_page(&self, bytes: &[u8]) -> Result<Vec<Object>, DamagedPage> {
        if checksum(bytes) != self.checksum {
            return Err(DamagedPage(self.name));
        }
        decode_page(bytes).ok_or(DamagedPage(self.name))
    }

    /// Returns the manifest entry and the bytes of a page that lists these objects, or `None` if there are no objects.
    pub(crate) fn write_page(name: ObjectName, objects: &[Object]) -> Option<(Object, Bytes)> {
        let first = objects.first()?;
        let last = objects.last()?;
        let mut out = Writer::new();
        out.u8(PAGE_VERSION).value(objects);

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
    pub(crate) fn adjoins(&self, next: &Object) -> bool {
        !self.is_page()
            && !next.is_page()
            && self.next_offset == next.first_offset()
            && self.last_index + 1 == next.first_index
    }

    /// Whether it has at least one offset, and no number near an overflow.
    pub(crate) fn is_valid(&self) -> bool {
        (0..self.next_offset).contains(&self.first_offset())
            && self.next_offset.unsigned_abs() <= MAX_POSITION
            && self.first_index.max(self.last_index) <= MAX_POSITION
            && self.last_term <= MAX_TERM
    }
}

/// Whether the objects are valid, in log order and without an overlap.
pub(crate) fn is_valid_list(objects: &[Object]) -> bool {
    let is_ordered = objects.is_sorted_by(|object, next| object.next_offset <= next.first_offset());
    is_ordered && objects.iter().all(Object::is_valid)
}

fn decode_page(bytes: &[u8]) -> Option<Vec<Object>> {
    let mut input = Reader::new(bytes);
    if input.u8().ok()? != PAGE_VERSION {
        return None;
    }
    let objects: Vec<Object> = input.value(MAX_ENCODED_BYTES).ok()?;
    input.end().ok()?;

    if objects.is_empty() || objects.iter().any(Object::is_page) || !is_valid_list(&objects) {
        return None;
    }
    Some(objects)
}

pub(crate) fn total_bytes(objects: &[Object]) -> u64 {
    let sizes = objects.iter().map(|object| object.bytes);
    sizes.fold(0, u64::saturating_add)
}

pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    let mut hasher = SipHasher13::new();
    hasher.write(bytes);
    hasher.finish() as u32
}
