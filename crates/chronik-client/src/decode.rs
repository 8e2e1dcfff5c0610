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

/// Decodes a message that takes exactly these bytes.
pub fn decode<T: Decodable>(bytes: Bytes, version: i16) -> Result<T, ClientError> {
    let pass = |is_trial| {
        let bytes = bytes.clone();
        let mut input = Input { bytes, is_trial };
        let message = T::decode(&mut input, version).map_err(ClientError::invalid_response)?;
        match input.remaining() {
            0 => Ok(message),
            left => Err(ClientError::InvalidResponse(format!(
                "{left} trailing bytes"
            ))),
        }
    };
    pass(true)?;
    pass(false)
}

struct Input {
    bytes: Bytes,
    is_trial: bool,
}

impl Buf for Input {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }

    /// A count cannot be told from an ordinary field, so the trial caps both: a capped count is still too large to be
    /// satisfied, and a capped field is discarded with the trial.
    fn try_get_i32(&mut self) -> Result<i32, TryGetError> {
        let value = self.bytes.try_get_i32()?;
        let cap = i32::try_from(self.remaining() + 1).unwrap_or(i32::MAX);
        Ok(if self.is_trial { value.min(cap) } else { value })
    }

    /// Flexible versions store counts and lengths as varints, read byte by byte. The only other values read this way
    /// are booleans and tag numbers, which fit one byte.
    fn try_get_u8(&mut self) -> Result<u8, TryGetError> {
        let mut requested = 0_usize;
        for (index, byte) in self.bytes.iter().take(MAX_VARINT_BYTES).enumerate() {
            requested |= usize::from(byte & 0x7f) << (7 * index);
            if *byte < 0x80 {
                break;
            }
        }

        let available = self.remaining();
        if requested >= 0x80 && requested > available {
            return Err(TryGetError {
                requested,
                available,
            });
        }
        self.bytes.try_get_u8()
    }
}

impl ByteBuf for Input {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.bytes.slice(range)
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        self.bytes.split_to(size)
    }
}

#[cfg(test)]
mod tests {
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
