//! The small bounded reader and writer behind every format that the core itself writes to disk.
//!
//! Numbers are little-endian and variable-size values are length-prefixed. A reader never allocates for a length that
//! the remaining bytes cannot justify.
//!
//! Metadata derives its encoding with `serde` and `postcard` instead: see [`Writer::value`]. That encoding has no names,
//! so the order of fields and of enum variants is the format, and golden-bytes tests guard it.

use std::fmt;

use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// Why bytes from disk or from a peer were rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("{needed} bytes were needed at position {position}, {left} are left")]
    Short {
        position: usize,
        needed: usize,
        left: usize,
    },
    #[error("{what} at position {position} has the unknown value {value}")]
    Unknown {
        what: &'static str,
        position: usize,
        value: u64,
    },
    #[error("text at position {position} is not UTF-8")]
    NotText { position: usize },
    #[error("{left} bytes follow the end")]
    Trailing { left: usize },
    #[error("the value at position {position} has {len} bytes, and the limit is {max_bytes}")]
    TooLarge {
        position: usize,
        len: usize,
        max_bytes: usize,
    },
    #[error("the value at position {position} is malformed: {cause}")]
    Malformed {
        position: usize,
        cause: postcard::Error,
    },
}

/// Reads what [`Writer`] wrote.
pub struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
}

/// Collects one encoded value.
#[derive(Default)]
pub struct Writer {
    bytes: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Reader { bytes, position: 0 }
    }

    pub fn position(&self) -> usize {
        self.position
    }

    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    pub fn u8(&mut self) -> Result<u8, WireError> {
        Ok(self.take(1)?[0])
    }

    pub fn u16(&mut self) -> Result<u16, WireError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub fn u32(&mut self) -> Result<u32, WireError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub fn u64(&mut self) -> Result<u64, WireError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub fn i16(&mut self) -> Result<i16, WireError> {
        Ok(i16::from_le_bytes(self.array()?))
    }

    pub fn i32(&mut self) -> Result<i32, WireError> {
        Ok(i32::from_le_bytes(self.array()?))
    }

    pub fn i64(&mut self) -> Result<i64, WireError> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let bytes = self.take(N)?;
        Ok(bytes.try_into().expect("take returns exactly N bytes"))
    }

    pub fn blob(&mut self) -> Result<&'a [u8], WireError> {
        let len = self.u32()? as usize;
        self.take(len)
    }

    pub fn text(&mut self) -> Result<String, WireError> {
        let position = self.position;
        let bytes = self.blob()?;
        let text = std::str::from_utf8(bytes).map_err(|_| WireError::NotText { position })?;
        Ok(text.to_owned())
    }

    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, WireError>,
    ) -> Result<Option<T>, WireError> {
        match self.u8()? {
            0 => Ok(None),
            1 => read(self).map(Some),
            other => Err(self.unknown("option", other.into())),
        }
    }

    /// Reads what [`Writer::value`] wrote, unless its encoding is longer than `max_bytes`.
    ///
    /// A false element count cannot exhaust memory: `serde` reserves at most 1 MiB ahead for a collection, and every
    /// element that it then reads consumes input. `T` must not be recursive, because nothing limits the depth.
    pub fn value<T: DeserializeOwned>(&mut self, max_bytes: usize) -> Result<T, WireError> {
        let position = self.position;
        let bytes = self.blob()?;
        if bytes.len() > max_bytes {
            return Err(WireError::TooLarge {
                position,
                len: bytes.len(),
                max_bytes,
            });
        }

        let (value, rest) = postcard::take_from_bytes(bytes)
            .map_err(|cause| WireError::Malformed { position, cause })?;
        if !rest.is_empty() {
            return Err(WireError::Trailing { left: rest.len() });
        }
        Ok(value)
    }

    /// Reads a count of elements that take at least `min_bytes` each, which bounds what the caller may allocate.
    pub fn count(&mut self, min_bytes: usize) -> Result<usize, WireError> {
        let count = self.u32()? as usize;
        let needed = count.saturating_mul(min_bytes.max(1));
        if needed > self.remaining() {
            return Err(WireError::Short {
                position: self.position,
                needed,
                left: self.remaining(),
            });
        }
        Ok(count)
    }

    /// Consumes `prefix` if the input continues with it, and returns whether it does.
    pub(crate) fn skip_prefix(&mut self, prefix: &[u8]) -> bool {
        let is_next = self.bytes[self.position..].starts_with(prefix);
        if is_next {
            self.position += prefix.len();
        }
        is_next
    }

    /// Checks that all input was consumed: trailing bytes indicate a different format.
    pub fn end(self) -> Result<(), WireError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(WireError::Trailing { left }),
        }
    }

    pub fn unknown(&self, what: &'static str, value: u64) -> WireError {
        WireError::Unknown {
            what,
            position: self.position,
            value,
        }
    }

    pub fn take(&mut self, needed: usize) -> Result<&'a [u8], WireError> {
        let left = self.remaining();
        if needed > left {
            return Err(WireError::Short {
                position: self.position,
                needed,
                left,
            });
        }

        let bytes = &self.bytes[self.position..self.position + needed];
        self.position += needed;
        Ok(bytes)
    }
}

impl Writer {
    pub fn new() -> Self {
        Writer::default()
    }

    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Writer {
            bytes: Vec::with_capacity(bytes),
        }
    }

    pub fn u8(&mut self, value: u8) -> &mut Self {
        self.raw(&[value])
    }

    pub fn u16(&mut self, value: u16) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub fn i16(&mut self, value: i16) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub fn i32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub fn i64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub fn blob(&mut self, bytes: &[u8]) -> &mut Self {
        self.count(bytes.len());
        self.raw(bytes)
    }

    pub fn text(&mut self, text: &str) -> &mut Self {
        self.blob(text.as_bytes())
    }

    pub fn option<T>(
        &mut self,
        value: Option<T>,
        write: impl FnOnce(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        match value {
            Some(value) => write(self.u8(1), value),
            None => self.u8(0),
        }
    }

    /// Writes a value in its derived encoding, after the length of that encoding.
    pub fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> &mut Self {
        let bytes =
            postcard::to_stdvec(value).expect("every sequence in our formats knows its length");
        self.blob(&bytes)
    }

    pub fn count(&mut self, count: usize) -> &mut Self {
        self.u32(u32::try_from(count).expect("a value on disk has fewer than 2^32 elements"))
    }

    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    /// Like [`Writer::finish`], without spare capacity: for bytes that stay in memory.
    pub(crate) fn finish_exact(self) -> Bytes {
        Bytes::copy_from_slice(&self.bytes)
    }

    pub fn finish(self) -> Bytes {
        Bytes::from(self.bytes)
    }
}

/// Reads a count and then that many elements, each of which takes at least `min_bytes`.
pub(crate) fn read_all<'a, T>(
    input: &mut Reader<'a>,
    min_bytes: usize,
    read: impl Fn(&mut Reader<'a>) -> Result<T, WireError>,
) -> Result<Vec<T>, WireError> {
    (0..input.count(min_bytes)?).map(|_| read(input)).collect()
}

/// Encodes an `imbl` map or set as a sequence: `#[serde(with = "crate::wire::as_sequence")]`.
///
/// The `serde` feature of `imbl` stays off, because it allocates for whatever count the input claims.
pub(crate) mod as_sequence {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<'a, C, S>(collection: &'a C, serializer: S) -> Result<S::Ok, S::Error>
    where
        &'a C: IntoIterator<Item: Serialize>,
        S: Serializer,
    {
        let items: Vec<_> = collection.into_iter().collect();
        items.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, C, D>(deserializer: D) -> Result<C, D::Error>
    where
        C: IntoIterator<Item: Deserialize<'de>> + FromIterator<<C as IntoIterator>::Item>,
        D: Deserializer<'de>,
    {
        let items = Vec::<C::Item>::deserialize(deserializer)?;
        Ok(items.into_iter().collect())
    }
}

/// A value that contains its own key in a map.
pub(crate) trait Keyed {
    type Key: Ord + Clone;

    fn key(&self) -> Self::Key;
}

/// Encodes only the values of a map, so that a decoded key cannot contradict its value.
pub(crate) mod as_values {
    use imbl::OrdMap;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Keyed;

    pub(crate) fn serialize<V, S>(map: &OrdMap<V::Key, V>, serializer: S) -> Result<S::Ok, S::Error>
    where
        V: Keyed + Serialize,
        S: Serializer,
    {
        let values: Vec<&V> = map.values().collect();
        values.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, V, D>(deserializer: D) -> Result<OrdMap<V::Key, V>, D::Error>
    where
        V: Keyed + Clone + Deserialize<'de>,
        D: Deserializer<'de>,
    {
        let values = Vec::<V>::deserialize(deserializer)?;
        Ok(values
            .into_iter()
            .map(|value| (value.key(), value))
            .collect())
    }
}

/// Decodes a sequence, and fails as soon as it has more than `MAX` elements. For `#[serde(deserialize_with)]`.
pub fn at_most<'de, const MAX: usize, T, D>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    deserializer.deserialize_seq(BoundedSequence {
        max: MAX,
        elements: Vec::new(),
    })
}

struct BoundedSequence<T> {
    max: usize,
    elements: Vec<T>,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for BoundedSequence<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {} elements", self.max)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut sequence: A) -> Result<Vec<T>, A::Error> {
        while let Some(element) = sequence.next_element()? {
            if self.elements.len() == self.max {
                return Err(A::Error::invalid_length(self.max + 1, &self));
            }
            self.elements.push(element);
        }
        Ok(self.elements)
    }
}

/// The limit for [`Reader::value`] where the layer below has limited the input already.
pub const ANY_SIZE: usize = usize::MAX;

/// Returns the length of a value's derived encoding, without building it.
pub(crate) fn encoded_len<T: Serialize + ?Sized>(value: &T) -> usize {
    postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default())
        .expect("every sequence in our formats knows its length")
}

/// Returns the frame that [`Writer::value`] makes of one value.
#[cfg(test)]
pub(crate) fn encode_value<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = Writer::new();
    out.value(value);
    out.finish().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_limited_in_size_and_must_fill_its_frame() {
        let bytes = encode_value(&[1_u8, 2, 3]);
        assert_eq!(Reader::new(&bytes).value(3), Ok([1_u8, 2, 3]));

        let too_large = Reader::new(&bytes).value::<[u8; 3]>(2);
        assert!(matches!(too_large, Err(WireError::TooLarge { len: 3, .. })));

        let shorter = Reader::new(&bytes).value::<[u8; 2]>(3);
        assert_eq!(shorter, Err(WireError::Trailing { left: 1 }));
    }

    #[test]
    fn a_false_count_is_rejected_without_allocating_for_it() {
        #[derive(Debug, Deserialize)]
        struct Map(#[serde(with = "as_sequence")] imbl::OrdMap<u64, u64>);

        let bytes = encode_value(&(u64::MAX >> 8));
        let map = Reader::new(&bytes).value(ANY_SIZE).map(|Map(map)| map);
        assert!(matches!(map, Err(WireError::Malformed { .. })));
    }

    #[test]
    fn a_bounded_sequence_refuses_one_element_more() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Pair(#[serde(deserialize_with = "at_most::<2, _, _>")] Vec<u8>);

        let decode = |elements: Vec<u8>| Reader::new(&encode_value(&elements)).value::<Pair>(9);
        assert_eq!(decode(vec![1, 2]), Ok(Pair(vec![1, 2])));
        assert!(decode(vec![1, 2, 3]).is_err());
    }
}
