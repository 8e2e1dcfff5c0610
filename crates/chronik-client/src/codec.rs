//! Request framing and response correlation, without I/O.

use std::marker::PhantomData;

use bytes::Bytes;
use chronik_security::tls::{EXPECTS_TLS, starts_tls_record};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};

use crate::decode::decode;
use crate::error::ClientError;

/// Size of the length that precedes every request and response.
pub(crate) const LENGTH_BYTES: usize = 4;
/// Larger than any response that the tools request.
const MAX_RESPONSE_BYTES: usize = 128 << 20;

/// Numbers the requests of one connection.
#[derive(Debug)]
pub(crate) struct Codec {
    client_id: StrBytes,
    correlation_id: i32,
}

/// A request whose response has not been read yet.
#[derive(Debug)]
pub struct InFlight<R> {
    correlation_id: i32,
    version: i16,
    request: PhantomData<fn() -> R>,
}

impl Codec {
    pub(crate) fn new(client_id: &str) -> Self {
        Self {
            client_id: crate::text(client_id),
            correlation_id: 0,
        }
    }

    /// Whether no request was encoded after this one.
    pub(crate) fn is_latest<R>(&self, in_flight: &InFlight<R>) -> bool {
        in_flight.correlation_id == self.correlation_id
    }

    /// Encodes a request with its length and header.
    pub(crate) fn encode<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<(Vec<u8>, InFlight<R>), ClientError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(self.client_id.clone()));
        let mut frame = vec![0; LENGTH_BYTES];
        header
            .encode(&mut frame, R::header_version(version))
            .and_then(|()| request.encode(&mut frame, version))
            .map_err(ClientError::invalid_request)?;

        let len =
            i32::try_from(frame.len() - LENGTH_BYTES).map_err(ClientError::invalid_request)?;
        frame[..LENGTH_BYTES].copy_from_slice(&len.to_be_bytes());
        let in_flight = InFlight {
            correlation_id: self.correlation_id,
            version,
            request: PhantomData,
        };
        Ok((frame, in_flight))
    }
}

impl<R: Request> InFlight<R> {
    /// Decodes the response to this request from a frame without its length.
    pub(crate) fn decode_response(self, frame: Vec<u8>) -> Result<R::Response, ClientError> {
        let mut frame = Bytes::from(frame);
        // The header has no arrays, so it needs no check.
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(self.version))
            .map_err(ClientError::invalid_response)?;
        let found = header.correlation_id;
        let expected = self.correlation_id;
        if found != expected {
            let cause = format!("correlation id {found} instead of {expected}");
            return Err(ClientError::InvalidResponse(cause));
        }
        decode(frame, self.version)
    }
}

/// Allocates the buffer for the response that follows this length.
pub(crate) fn response_buffer(length: [u8; LENGTH_BYTES]) -> Result<Vec<u8>, ClientError> {
    let len = i32::from_be_bytes(length);
    match usize::try_from(len) {
        Ok(len) if len <= MAX_RESPONSE_BYTES => Ok(vec![0; len]),
        _ if starts_tls_record(&length) => Err(ClientError::Tls(EXPECTS_TLS.to_owned())),
        _ => Err(ClientError::InvalidResponse(format!("length {len}"))),
    }
}
