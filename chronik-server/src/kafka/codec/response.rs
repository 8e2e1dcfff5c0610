//! An outgoing response: length, correlation id and body as chunks for one vectored write.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::{Encodable, HeaderVersion};

use super::header::Header;
use crate::kafka::admission::Charge;
use crate::kafka::budget::Reservation;
use crate::kafka::request_order::FetchPermit;

/// The length prefix and the correlation id.
const PREFIX_BYTES: usize = 8;

/// The complete response to one request.
#[derive(Debug, Default)]
pub(in crate::kafka) struct Response {
    pub(in crate::kafka) chunks: Vec<Bytes>,
    pub(in crate::kafka) hold: Option<Box<Hold>>,
    /// The working memory that the response holds until it is written.
    pub(in crate::kafka) charge: Option<Arc<Charge>>,
}

/// What a response with records holds until it is written: its connection's fetch permit, and its memory reservation.
#[derive(Debug)]
pub(in crate::kafka) struct Hold {
    pub(in crate::kafka) permit: FetchPermit,
    pub(in crate::kafka) _reservation: Option<Reservation>,
}

/// A response that the codec failed to encode, which is a bug in this program.
#[derive(Debug, thiserror::Error)]
#[error("API {key} version {version}: {reason}")]
pub(in crate::kafka) struct Unencodable {
    key: i16,
    version: i16,
    reason: String,
}

impl Response {
    /// Encodes a response of the generated codec.
    pub(in crate::kafka) fn encode<T: Encodable + HeaderVersion>(
        header: &Header,
        body: &T,
    ) -> Result<Response, Unencodable> {
        let version = header.version;
        let encode = || -> Result<BytesMut, String> {
            let size = body
                .compute_size(version)
                .map_err(|error| format!("{error:#}"))?;
            let mut bytes = begin(header, T::header_version(version) > 0, size);
            body.encode(&mut bytes, version)
                .map_err(|error| format!("{error:#}"))?;
            Ok(bytes)
        };

        let bytes = encode().map_err(|reason| Unencodable {
            key: header.key,
            version,
            reason,
        })?;
        Ok(Response::finish(bytes, Vec::new()))
    }

    /// Completes a response started with [`begin`]; `rest` follows the first chunk unchanged.
    pub(in crate::kafka) fn finish(mut first: BytesMut, rest: Vec<Bytes>) -> Response {
        let len = first.len() - 4 + rest.iter().map(Bytes::len).sum::<usize>();
        let len = i32::try_from(len).expect("responses stay below 2 GiB");
        first[..4].copy_from_slice(&len.to_be_bytes());
        let mut chunks = Vec::with_capacity(1 + rest.len());
        chunks.push(first.freeze());
        chunks.extend(rest);
        Response {
            chunks,
            hold: None,
            charge: None,
        }
    }

    pub(in crate::kafka) fn len(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }
}

/// A buffer with room for `body_bytes`, beginning with the length (filled in later) and the response header.
pub(in crate::kafka) fn begin(header: &Header, flexible: bool, body_bytes: usize) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + 1 + body_bytes);
    bytes.put_i32(0);
    bytes.put_i32(header.correlation_id);
    if flexible {
        bytes.put_u8(0);
    }
    bytes
}
