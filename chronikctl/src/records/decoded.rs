//! A record before and after decoding.

use std::borrow::Cow;

use chronik_records::Header;

use super::encode_hex;
use super::format::Side;
use crate::kafka::{FetchedRecord, RecordRef};

/// A compressed record can have millions of empty headers. Decoding and `--where` see only this many.
const MAX_HEADERS: usize = 10_000;

/// A record as it is in the log.
pub(crate) struct RawRecord<'a> {
    pub(super) offset: i64,
    pub(super) timestamp_ms: i64,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) headers: Vec<Header<'a>>,
}

impl<'a> From<&'a FetchedRecord> for RawRecord<'a> {
    fn from(record: &'a FetchedRecord) -> RawRecord<'a> {
        let headers = record.headers.iter().take(MAX_HEADERS);
        RawRecord {
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: headers
                .map(|(name, value)| (name.as_bytes(), value.as_deref()))
                .collect(),
        }
    }
}

impl<'a> From<&RecordRef<'a>> for RawRecord<'a> {
    fn from(record: &RecordRef<'a>) -> RawRecord<'a> {
        RawRecord {
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: record.fields.key,
            value: record.fields.value,
            headers: record.fields.headers().take(MAX_HEADERS).collect(),
        }
    }
}

impl<'a> RawRecord<'a> {
    pub(super) fn schema_header(&self, side: Side) -> Option<&'a [u8]> {
        let mut headers = self.headers.iter();
        let (_, value) = headers.rfind(|(name, _)| *name == side.schema_header())?;
        *value
    }
}

/// The key and value of a record; none where they are null.
pub(crate) struct Decoded<'a> {
    pub(crate) key: Option<Datum<'a>>,
    pub(crate) value: Option<Datum<'a>>,
}

impl<'a> Decoded<'a> {
    /// The record as it is, without a format.
    pub(crate) fn raw(record: &RawRecord<'a>) -> Decoded<'a> {
        let as_it_is = |bytes| Datum {
            bytes,
            content: Content::Raw,
        };
        Decoded {
            key: record.key.map(as_it_is),
            value: record.value.map(as_it_is),
        }
    }

    /// Says why the value, or else the key, could not be decoded.
    pub(crate) fn problem(&self) -> Option<String> {
        if let Some(reason) = self.value.as_ref().and_then(Datum::problem) {
            return Some(format!("value: {reason}"));
        }
        let reason = self.key.as_ref()?.problem()?;
        Some(format!("key: {reason}"))
    }
}

/// A key or a value.
pub(crate) struct Datum<'a> {
    /// The bytes in the log.
    pub(crate) bytes: &'a [u8],
    pub(crate) content: Content,
}

pub(crate) enum Content {
    /// No format applies: text if it is UTF-8, and hex otherwise.
    Raw,
    Hex,
    Json {
        /// On one line.
        json: String,
        /// Such as `Avro, schema 7`.
        format: String,
        /// The format has only strings, so quotes would say nothing.
        is_string: bool,
    },
    /// Why the bytes do not match their format.
    Failed(String),
}

impl Datum<'_> {
    /// What a person reads and searches. Control characters are not escaped yet.
    pub(crate) fn text(&self) -> Cow<'_, str> {
        match &self.content {
            Content::Raw => readable(self.bytes),
            Content::Hex | Content::Failed(_) => format!("0x{}", encode_hex(self.bytes)).into(),
            Content::Json {
                json, is_string, ..
            } => {
                if *is_string && let Ok(text) = serde_json::from_str::<String>(json) {
                    return text.into();
                }
                Cow::Borrowed(json.as_str())
            }
        }
    }

    /// The name of the format, if it was decoded.
    pub(crate) fn format(&self) -> Option<&str> {
        match &self.content {
            Content::Json { format, .. } => Some(format.as_str()),
            _ => None,
        }
    }

    pub(crate) fn problem(&self) -> Option<&str> {
        match &self.content {
            Content::Failed(reason) => Some(reason.as_str()),
            _ => None,
        }
    }

    /// The bytes to search for text: the decoded form where there is one.
    pub(crate) fn searchable(&self) -> Cow<'_, [u8]> {
        match self.content {
            Content::Raw | Content::Failed(_) => self.bytes.into(),
            Content::Hex | Content::Json { .. } => self.text().into_owned().into_bytes().into(),
        }
    }

    /// Whether it is this text, as it is shown or as `0x` and its bytes in hex.
    pub(crate) fn is_exactly(&self, wanted: &str) -> bool {
        if let Some(hex) = wanted.strip_prefix("0x")
            && hex.len() == 2 * self.bytes.len()
            && encode_hex(self.bytes) == hex
        {
            return true;
        }
        *self.searchable() == *wanted.as_bytes()
    }
}

/// Returns text unchanged, and anything else as hex.
pub(crate) fn readable(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| format!("0x{}", encode_hex(bytes)).into(), Cow::from)
}
