//! The stamp: the 48 bytes that say which producer sent a record, and when.
//!
//! A generated value starts with its stamp. The user's values must stay valid JSON or Avro, so their stamp travels as a
//! record header, and its checksum covers a digest of the key and the value.

use std::ffi::CStr;

use chronik_check::header::{Header, HeaderError, body_hash};
use rdkafka::message::{BorrowedMessage, Message};

use crate::native;

pub(super) const STAMP_HEADER: &str = "chronik-bench";
const STAMP_HEADER_NATIVE: &CStr = c"chronik-bench";

/// Returns the stamp of a record from either place, after verifying its checksum.
pub(crate) fn read_stamp(message: &BorrowedMessage<'_>) -> Result<Header, HeaderError> {
    match native::last_header(message, STAMP_HEADER_NATIVE) {
        Some(stamp) => decode_detached(stamp, message.key(), message.payload()),
        None => Header::decode(message.payload().unwrap_or_default()),
    }
}

/// Returns the hash with which a stamp is encoded for a record header.
pub(super) fn content_hash(key: Option<&[u8]>, value: Option<&[u8]>) -> u64 {
    body_hash(&digest(key, value))
}

fn decode_detached(
    stamp: &[u8],
    key: Option<&[u8]>,
    value: Option<&[u8]>,
) -> Result<Header, HeaderError> {
    Header::decode(&[stamp, digest(key, value).as_slice()].concat())
}

fn digest(key: Option<&[u8]>, value: Option<&[u8]>) -> [u8; 16] {
    let mut digest = [0; 16];
    digest[..8].copy_from_slice(&key.map_or(0, body_hash).to_le_bytes());
    digest[8..].copy_from_slice(&value.map_or(0, body_hash).to_le_bytes());
    digest
}

#[cfg(test)]
mod tests {
    use chronik_check::history::Value;

    use super::*;

    #[test]
    fn a_changed_key_or_value_is_corrupt() {
        let header = Header {
            run: 9,
            partition_hash: 0,
            value: Value {
                producer: 1,
                incarnation: 0,
                seq: 2,
            },
            intended_ns: 77,
        };
        let key = Some(b"key".as_slice());
        let stamp = header.encode(content_hash(key, None));
        assert_eq!(decode_detached(&stamp, key, None), Ok(header));

        for (key, value) in [(None, None), (None, key), (key, Some(b"".as_slice()))] {
            let decoded = decode_detached(&stamp, key, value);
            assert!(matches!(decoded, Err(HeaderError::Corrupt { .. })));
        }
    }
}
