//! Decodes untrusted messages in memory proportional to their size.
//!
//! `kafka-protocol` reserves memory for as many elements as an array declares, so four corrupt bytes could abort the
//! process. A trial pass therefore runs the same decoder over a buffer that yields no count larger than the remaining
//! bytes. Every element takes at least one byte, so the trial succeeds only if all counts are real. Unlike the
//! server's request validator, this needs no schema.

use std::ops::Range;

use bytes::{Buf, Bytes, TryGetError};
use kafka_protocol::protocol::Decodable;
use kafka_protocol::protocol::buf::ByteBuf;

use crate::error::ClientError;

/// The decoder reads no more than this of a varint.
const MAX_VARINT_BYTES: usize = 5;

/// Varints below this pass unchecked: they may be tag numbers, and as counts they reserve little.
const SMALL_VARINT: usize = 1 << 14;

/// The result of [`decode_prefix`].
#[derive(Debug)]
pub struct Decoded<T> {
    pub message: T,
    /// The bytes after the message.
    pub rest: Bytes,
    /// How many numbers and lengths were read, which is a measure of the memory that the message takes.
    pub fields: usize,
}

/// Decodes a message that takes exactly these bytes.
pub fn decode<T: Decodable>(bytes: Bytes, version: i16) -> Result<T, ClientError> {
    let decoded =
        decode_prefix(bytes, version, usize::MAX).map_err(ClientError::InvalidResponse)?;
    match decoded.rest.len() {
        0 => Ok(decoded.message),
        left => Err(ClientError::InvalidResponse(format!(
            "{left} trailing bytes"
        ))),
    }
}

/// Decodes the message at the start of `bytes`, if it has fewer than `max_fields` fields. A string or a set of records
/// is not copied, so the limit bounds the memory however large the message is.
pub fn decode_prefix<T: Decodable>(
    bytes: Bytes,
    version: i16,
    max_fields: usize,
) -> Result<Decoded<T>, String> {
    let pass = |is_trial| {
        let mut input = Input {
            bytes: bytes.clone(),
            is_trial,
            fields: 0,
            max_fields,
            withheld: 0,
            expects_bytes: false,
        };
        let message = T::decode(&mut input, version);
        if input.fields >= max_fields || input.expects_bytes {
            return Err(format!("more than {max_fields} fields"));
        }

        Ok(Decoded {
            message: message.map_err(|error| error.to_string())?,
            rest: input.bytes,
            fields: input.fields,
        })
    };
    pass(true)?;
    pass(false)
}

struct Input {
    bytes: Bytes,
    is_trial: bool,
    fields: usize,
    max_fields: usize,
    /// By how much the trial lowered the latest number. If the decoder asks for bytes next, the number was their length
    /// and not a count, so this many more are taken.
    withheld: usize,
    /// The latest number was a varint above `max_fields`, which is valid only as a length.
    expects_bytes: bool,
}

impl Buf for Input {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    /// Every number is read through this method. It cannot fail, so it stops the decoder by ending the input.
    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.withheld = 0;
        self.fields = if self.expects_bytes {
            self.max_fields
        } else {
            self.fields + 1
        };
        if self.fields >= self.max_fields {
            self.bytes.clear();
        }
    }

    /// A count cannot be told from an ordinary field, so the trial caps both: a capped count is still too large to be
    /// satisfied, and a capped field is discarded with the trial.
    fn try_get_i32(&mut self) -> Result<i32, TryGetError> {
        let value = self.chunk().try_get_i32()?;
        self.advance(size_of::<i32>());

        let cap = self.max_fields.min(self.remaining() + 1);
        let cap = i32::try_from(cap).unwrap_or(i32::MAX);
        if self.is_trial && value > cap {
            self.withheld = (value - cap) as usize;
            return Ok(cap);
        }
        Ok(value)
    }

    /// Flexible versions store counts and lengths as varints, read byte by byte. The only other values read this way
    /// are booleans and tag numbers.
    fn try_get_u8(&mut self) -> Result<u8, TryGetError> {
        let first = self.chunk().try_get_u8()?;
        if first < 0x80 || !self.is_trial {
            self.advance(1);
            return Ok(first);
        }

        let mut requested = 0_usize;
        let available = self.remaining();
        let mut width = None;
        for (index, byte) in self.bytes.iter().take(MAX_VARINT_BYTES).enumerate() {
            requested |= usize::from(byte & 0x7f) << (7 * index);
            if *byte < 0x80 {
                width = Some(index + 1);
                break;
            }
        }

        match width {
            Some(_) if requested <= available.min(self.max_fields).max(SMALL_VARINT) => {
                self.advance(1);
                Ok(first)
            }
            Some(width) if requested <= available => {
                self.advance(width);
                self.withheld = requested - 1;
                self.expects_bytes = true;
                Ok(1)
            }
            _ => Err(TryGetError {
                requested,
                available,
            }),
        }
    }
}

impl ByteBuf for Input {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.bytes.slice(range)
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        // A length beyond the end fails in the second pass, at this same field.
        let size = (size + self.withheld).min(self.remaining());
        self.withheld = 0;
        self.expects_bytes = false;
        self.bytes.split_to(size)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
    use kafka_protocol::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };
    use kafka_protocol::messages::{FetchResponse, JoinGroupResponse, MetadataResponse};
    use kafka_protocol::protocol::Encodable;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::{text, topic_name};

    /// The last version with fixed-size counts, and the first with varints.
    const VERSIONS: [i16; 2] = [8, 9];

    /// Has fields larger than the message, and lengths of more than one varint byte.
    fn sample(version: i16) -> (MetadataResponse, Vec<u8>) {
        let broker = MetadataResponseBroker::default()
            .with_host(text(&"h".repeat(200)))
            .with_port(i32::MAX);
        let partition =
            MetadataResponsePartition::default().with_offline_replicas(vec![1_000_000.into(); 130]);
        let topic = MetadataResponseTopic::default()
            .with_name(Some(topic_name("t")))
            .with_is_internal(true)
            .with_partitions(vec![partition]);
        let response = MetadataResponse::default()
            .with_brokers(vec![broker])
            .with_topics(vec![topic]);
        let mut bytes = Vec::new();
        response.encode(&mut bytes, version).unwrap();
        (response, bytes)
    }

    fn decode_metadata(bytes: &[u8], version: i16) -> Option<MetadataResponse> {
        decode(Bytes::copy_from_slice(bytes), version).ok()
    }

    #[test]
    fn only_the_complete_message_decodes() {
        for version in VERSIONS {
            let (response, mut bytes) = sample(version);
            assert_eq!(decode_metadata(&bytes, version), Some(response));
            assert!((0..bytes.len()).all(|len| decode_metadata(&bytes[..len], version).is_none()));
            bytes.push(0);
            assert_eq!(decode_metadata(&bytes, version), None);
        }
    }

    #[test]
    fn a_huge_count_at_any_position_does_not_abort() {
        let counts: [&[u8]; 2] = [b"\x7f\xff\xff\xff", b"\xff\xff\xff\xff\x0f"];
        for (version, count) in VERSIONS.into_iter().zip(counts) {
            let (_, valid) = sample(version);
            for at in 0..valid.len() - count.len() {
                let mut bytes = valid.clone();
                bytes[at..][..count.len()].copy_from_slice(count);
                decode_metadata(&bytes, version);
            }
        }
    }

    #[test]
    fn the_limit_on_fields_refuses_long_arrays_but_not_long_bytes() {
        for version in [5, 6] {
            let is_accepted = |members| {
                let response = JoinGroupResponse::default().with_members(members);
                let mut bytes = Vec::new();
                response.encode(&mut bytes, version).unwrap();
                decode_prefix::<JoinGroupResponse>(bytes.into(), version, 100)
                    .is_ok_and(|decoded| decoded.message == response)
            };
            let member = JoinGroupResponseMember::default();

            assert!(!is_accepted(vec![member.clone(); 90]));
            assert!(!is_accepted(vec![member.clone(); 20_000]));
            assert!(is_accepted(vec![
                member.with_metadata(
                    vec![0xff; 100_000].into()
                );
                3
            ]));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..300), version in 4_i16..13) {
            let bytes = Bytes::from(bytes);
            _ = decode::<MetadataResponse>(bytes.clone(), version);
            _ = decode::<FetchResponse>(bytes.clone(), version);
            _ = decode::<JoinGroupResponse>(bytes, version);
        }
    }
}
