//! Validates a request's bytes against its schema before any decoder sees them.
//!
//! The generated decoders reserve memory based on counts on the wire. This pass first proves that every count is backed
//! by actual bytes, and that the decoded form takes no more memory than the frame's size justifies.
//! It also measures the request's [`Shape`], from which its cost follows. The schemas are public for `tests/cost`.

use super::schema::REQUESTS;
use crate::limits::STRING_BYTES;

/// The decoded form may take this multiple of the frame's length plus [`DECODED_SLACK_BYTES`].
const DECODED_FACTOR: u64 = 2;
/// Memory that any frame may take when decoded, regardless of its length.
const DECODED_SLACK_BYTES: u64 = 4 << 20;
/// Memory that one unknown tagged field takes in the decoder's map.
const UNKNOWN_TAG_BYTES: u64 = 96;
/// The upper end of version ranges without one.
pub(in crate::kafka) const NEWEST: i16 = i16::MAX;

/// Why a request's bytes were rejected before decoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::kafka) enum ValidationError {
    #[error("{needed} bytes were announced, {left} are left")]
    Short { needed: u64, left: u64 },
    #[error("a value that must be present is null")]
    Null,
    #[error("a string has {0} bytes, {STRING_BYTES} are allowed")]
    LongString(u64),
    #[error("a variable-length number is longer than five bytes")]
    Varint,
    #[error("a tagged field is longer or shorter than announced")]
    TagLength,
    #[error("the decoded request would take more than {allowed} bytes")]
    Memory { allowed: u64 },
    #[error("no schema for this request")]
    NoSchema,
}

/// What a request consists of.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kafka) struct Shape {
    /// The bytes that the schema accounts for. Any further ones are ignored.
    pub(in crate::kafka) len: usize,
    /// The elements of all arrays, and the unknown tagged fields.
    pub(in crate::kafka) elements: usize,
    pub(in crate::kafka) string_bytes: usize,
    /// The sum, over all elements, of the strings that precede the element in the structures around it.
    pub(in crate::kafka) inherited_string_bytes: usize,
    /// A null array usually asks for everything.
    pub(in crate::kafka) has_null_array: bool,
}

/// One request's layout.
pub struct RequestSchema {
    pub(super) key: i16,
    pub flexible_from: i16,
    pub body: &'static Struct,
}

/// A sequence of fields.
pub struct Struct {
    pub fields: &'static [Field],
}

/// One field, the versions that carry it, and how.
#[derive(Clone, Copy)]
pub struct Field {
    /// Kafka's entity type, such as `topicName`, or else the field's own name.
    pub name: &'static str,
    pub present: Versions,
    pub nullable: Versions,
    pub tagged: Versions,
    tag: u32,
    pub kind: Kind,
}

/// An inclusive range of versions.
#[derive(Clone, Copy)]
pub struct Versions {
    min: i16,
    max: i16,
}

#[derive(Clone, Copy)]
pub enum Kind {
    /// A number of bytes that never changes.
    Fixed(usize),
    String,
    Bytes,
    /// The element kind, and the memory that each element takes when decoded.
    Array(&'static Kind, u64),
    Struct(&'static Struct),
}

pub(super) const fn between(min: i16, max: i16) -> Versions {
    Versions { min, max }
}

pub(super) const fn field(name: &'static str, present: Versions, kind: Kind) -> Field {
    const NEVER: Versions = between(1, 0);
    Field {
        name,
        present,
        nullable: NEVER,
        tagged: NEVER,
        tag: 0,
        kind,
    }
}

impl Field {
    pub(super) const fn nullable(mut self, versions: Versions) -> Field {
        self.nullable = versions;
        self
    }

    pub(super) const fn tagged(mut self, versions: Versions, tag: u32) -> Field {
        self.tagged = versions;
        self.tag = tag;
        self
    }
}

impl Versions {
    pub const fn contains(self, version: i16) -> bool {
        self.min <= version && version <= self.max
    }
}

pub fn schema(key: i16) -> Option<&'static RequestSchema> {
    let row = REQUESTS
        .binary_search_by_key(&key, |request| request.key)
        .ok()?;
    Some(&REQUESTS[row])
}

/// Checks a request body, and measures it.
pub(in crate::kafka) fn validate(
    key: i16,
    version: i16,
    body: &[u8],
) -> Result<Shape, ValidationError> {
    let request = schema(key).ok_or(ValidationError::NoSchema)?;
    let allowed = DECODED_FACTOR * body.len() as u64 + DECODED_SLACK_BYTES;
    let flexible = version >= request.flexible_from;
    let mut validator = Validator {
        rest: body,
        version,
        flexible,
        allowed,
        memory_left: allowed,
        shape: Shape::default(),
        enclosing_string_bytes: 0,
    };
    validator.fields(request.body)?;
    validator.shape.len = body.len() - validator.rest.len();
    Ok(validator.shape)
}

struct Validator<'a> {
    rest: &'a [u8],
    version: i16,
    flexible: bool,
    allowed: u64,
    memory_left: u64,
    shape: Shape,
    /// The strings read so far in the structures around the current position.
    enclosing_string_bytes: usize,
}

impl Validator<'_> {
    fn fields(&mut self, layout: &'static Struct) -> Result<(), ValidationError> {
        for field in layout.fields {
            if field.present.contains(self.version) && !field.tagged.contains(self.version) {
                self.value(field.kind, field.nullable.contains(self.version))?;
            }
        }
        if self.flexible {
            self.tags(layout)
        } else {
            Ok(())
        }
    }

    fn tags(&mut self, layout: &'static Struct) -> Result<(), ValidationError> {
        for _ in 0..self.varint()? {
            let tag = self.varint()?;
            let len = u64::from(self.varint()?);
            self.need(len)?;
            let known = layout
                .fields
                .iter()
                .find(|field| field.tag == tag && field.tagged.contains(self.version));
            match known {
                Some(field) => {
                    let left_before = self.rest.len() as u64;
                    self.value(field.kind, field.nullable.contains(self.version))?;
                    if left_before - self.rest.len() as u64 != len {
                        return Err(ValidationError::TagLength);
                    }
                }
                None => {
                    self.charge(UNKNOWN_TAG_BYTES)?;
                    self.shape.elements += 1;
                    self.skip(len)?;
                }
            }
        }
        Ok(())
    }

    fn value(&mut self, kind: Kind, nullable: bool) -> Result<(), ValidationError> {
        match kind {
            Kind::Fixed(len) => self.skip(len as u64),
            Kind::Struct(layout) => {
                // A nullable struct begins with a byte that says whether it is present.
                if nullable && self.take::<1>()? != [1] {
                    return Ok(());
                }
                self.fields(layout)
            }
            Kind::String => {
                let len = if self.flexible {
                    self.compact_len()?
                } else {
                    self.int16_len()?
                };
                self.count_string(len.unwrap_or(0))?;
                self.slice(len, nullable)
            }
            Kind::Bytes => {
                let len = if self.flexible {
                    self.compact_len()?
                } else {
                    self.int32_len()?
                };
                self.slice(len, nullable)
            }
            Kind::Array(element, memory) => {
                let count = if self.flexible {
                    self.compact_len()?
                } else {
                    self.int32_len()?
                };
                self.array(count, nullable, *element, memory)
            }
        }
    }

    fn count_string(&mut self, len: u64) -> Result<(), ValidationError> {
        if len > STRING_BYTES as u64 {
            return Err(ValidationError::LongString(len));
        }

        self.shape.string_bytes += len as usize;
        self.enclosing_string_bytes += len as usize;
        Ok(())
    }

    fn slice(&mut self, len: Option<u64>, nullable: bool) -> Result<(), ValidationError> {
        match len {
            Some(len) => self.skip(len),
            None if nullable => Ok(()),
            None => Err(ValidationError::Null),
        }
    }

    fn array(
        &mut self,
        count: Option<u64>,
        nullable: bool,
        element: Kind,
        memory: u64,
    ) -> Result<(), ValidationError> {
        let Some(count) = count else {
            self.shape.has_null_array = true;
            return if nullable {
                Ok(())
            } else {
                Err(ValidationError::Null)
            };
        };

        // Every element takes at least a byte, and the decoder reserves for all of them at once.
        self.need(count)?;
        self.charge(count.saturating_mul(memory))?;

        let inherited = self.enclosing_string_bytes;
        self.shape.elements += count as usize;
        self.shape.inherited_string_bytes += count as usize * inherited;
        if let Kind::Fixed(len) = element {
            return self.skip(count * len as u64);
        }

        for _ in 0..count {
            self.value(element, false)?;
            self.enclosing_string_bytes = inherited;
        }
        Ok(())
    }

    fn compact_len(&mut self) -> Result<Option<u64>, ValidationError> {
        Ok(u64::from(self.varint()?).checked_sub(1))
    }

    fn int16_len(&mut self) -> Result<Option<u64>, ValidationError> {
        let bytes = self.take::<2>()?;
        negative_is_null(i16::from_be_bytes(bytes).into())
    }

    fn int32_len(&mut self) -> Result<Option<u64>, ValidationError> {
        let bytes = self.take::<4>()?;
        negative_is_null(i32::from_be_bytes(bytes).into())
    }

    fn varint(&mut self) -> Result<u32, ValidationError> {
        let mut value = 0u32;
        for shift in (0..35).step_by(7) {
            let [byte] = self.take::<1>()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(ValidationError::Varint)
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], ValidationError> {
        let (bytes, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(ValidationError::Short {
                needed: N as u64,
                left: self.rest.len() as u64,
            })?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn skip(&mut self, len: u64) -> Result<(), ValidationError> {
        self.need(len)?;
        self.rest = &self.rest[len as usize..];
        Ok(())
    }

    fn need(&self, needed: u64) -> Result<(), ValidationError> {
        let left = self.rest.len() as u64;
        if needed > left {
            Err(ValidationError::Short { needed, left })
        } else {
            Ok(())
        }
    }

    fn charge(&mut self, memory: u64) -> Result<(), ValidationError> {
        let left = self.memory_left.checked_sub(memory);
        self.memory_left = left.ok_or(ValidationError::Memory {
            allowed: self.allowed,
        })?;
        Ok(())
    }
}

fn negative_is_null(len: i64) -> Result<Option<u64>, ValidationError> {
    match len {
        -1 => Ok(None),
        len => u64::try_from(len)
            .map(Some)
            .map_err(|_| ValidationError::Null),
    }
}
