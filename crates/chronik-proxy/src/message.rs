//! The table of the APIs that the proxy decodes. All others pass through as bytes.
//!
//! Throughout this crate a frame includes its length prefix, so that an unchanged one is forwarded without a copy.

use std::fmt::Display;
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use chronik_client::{Decoded, decode_prefix, text};
use kafka_protocol::messages::{self, ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, Request};

use crate::Api;
use crate::failure::Failure;
use crate::limits::{MAX_REQUEST_FIELDS, MAX_RESPONSE_FIELDS};

pub(crate) const LENGTH_BYTES: usize = 4;

macro_rules! decoded_apis {
    ($($api:ident: $request:ident, $response:ident;)*) => {
        #[derive(Debug)]
        pub(crate) enum RequestBody {
            $($api(messages::$request),)*
            Opaque,
        }

        #[derive(Debug)]
        pub(crate) enum ResponseBody {
            $($api(messages::$response),)*
            Opaque,
        }

        /// The versions that the proxy understands, if it decodes this API.
        pub(crate) fn decoded_versions(api: Api) -> Option<RangeInclusive<i16>> {
            let key = api.key()?;
            let versions = match key {
                $(ApiKey::$api => messages::$request::VERSIONS,)*
                _ => return None,
            };
            Some(versions.min..=last_version_with_names(key).unwrap_or(versions.max))
        }

        impl RequestBody {
            /// Also returns the number of fields.
            pub(crate) fn decode(api: Api, version: i16, frame: &Bytes) -> Result<(Self, usize), Failure> {
                match api.key() {
                    $(Some(ApiKey::$api) => {
                        let decoded = decode_request(frame, version)?;
                        Ok((Self::$api(decoded.message), decoded.fields))
                    })*
                    _ => Ok((Self::Opaque, 0)),
                }
            }

            /// Decodes the response to this request, and also returns the number of fields.
            pub(crate) fn decode_response(&self, version: i16, frame: &Bytes) -> Result<(ResponseBody, usize), Failure> {
                match self {
                    $(Self::$api(_request) => {
                        let decoded = decode_response(frame, version)?;
                        Ok((ResponseBody::$api(decoded.message), decoded.fields))
                    })*
                    Self::Opaque => Ok((ResponseBody::Opaque, 0)),
                }
            }
        }

        impl ResponseBody {
            pub(crate) fn encode(&self, version: i16, correlation_id: i32) -> Result<Bytes, Failure> {
                match self {
                    $(Self::$api(body) => encode_response(body, version, correlation_id),)*
                    Self::Opaque => Err(cannot_encode("it was not decoded")),
                }
            }

            pub(crate) fn throttle_time_ms(&mut self) -> Option<&mut i32> {
                match self {
                    $(Self::$api(body) => Some(&mut body.throttle_time_ms),)*
                    Self::Opaque => None,
                }
            }
        }
    };
}

decoded_apis! {
    Produce: ProduceRequest, ProduceResponse;
    Fetch: FetchRequest, FetchResponse;
    ListOffsets: ListOffsetsRequest, ListOffsetsResponse;
    Metadata: MetadataRequest, MetadataResponse;
    OffsetCommit: OffsetCommitRequest, OffsetCommitResponse;
    OffsetFetch: OffsetFetchRequest, OffsetFetchResponse;
    FindCoordinator: FindCoordinatorRequest, FindCoordinatorResponse;
    JoinGroup: JoinGroupRequest, JoinGroupResponse;
    Heartbeat: HeartbeatRequest, HeartbeatResponse;
    LeaveGroup: LeaveGroupRequest, LeaveGroupResponse;
    SyncGroup: SyncGroupRequest, SyncGroupResponse;
    ApiVersions: ApiVersionsRequest, ApiVersionsResponse;
    InitProducerId: InitProducerIdRequest, InitProducerIdResponse;
    AddPartitionsToTxn: AddPartitionsToTxnRequest, AddPartitionsToTxnResponse;
    AddOffsetsToTxn: AddOffsetsToTxnRequest, AddOffsetsToTxnResponse;
    EndTxn: EndTxnRequest, EndTxnResponse;
    TxnOffsetCommit: TxnOffsetCommitRequest, TxnOffsetCommitResponse;
    DescribeCluster: DescribeClusterRequest, DescribeClusterResponse;
    ConsumerGroupHeartbeat: ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse;
    ShareFetch: ShareFetchRequest, ShareFetchResponse;
    ShareAcknowledge: ShareAcknowledgeRequest, ShareAcknowledgeResponse;
}

/// Later versions of these APIs identify topics by id, while rules and observations of offsets go by name.
fn last_version_with_names(key: ApiKey) -> Option<i16> {
    match key {
        ApiKey::OffsetCommit | ApiKey::OffsetFetch => Some(9),
        ApiKey::TxnOffsetCommit => Some(5),
        _ => None,
    }
}

/// Decodes the part of the header that all APIs and versions share.
pub(crate) fn decode_request_header(frame: &Bytes) -> Result<RequestHeader, Failure> {
    let header = decode_prefix(frame.slice(LENGTH_BYTES..), 1, MAX_REQUEST_FIELDS);
    Ok(header.map_err(invalid_request)?.message)
}

/// Ignores bytes after the request, as brokers do. Some versions of librdkafka send them.
pub(crate) fn decode_request<R: Request>(
    frame: &Bytes,
    version: i16,
) -> Result<Decoded<R>, Failure> {
    decode_frame::<RequestHeader, R>(frame, version, MAX_REQUEST_FIELDS).map_err(invalid_request)
}

pub(crate) fn decode_response<R: Decodable + HeaderVersion>(
    frame: &Bytes,
    version: i16,
) -> Result<Decoded<R>, Failure> {
    decode_frame::<ResponseHeader, R>(frame, version, MAX_RESPONSE_FIELDS).map_err(invalid_response)
}

fn decode_frame<H: Decodable, B: Decodable + HeaderVersion>(
    frame: &Bytes,
    version: i16,
    max_fields: usize,
) -> Result<Decoded<B>, String> {
    let header = decode_prefix::<H>(
        frame.slice(LENGTH_BYTES..),
        B::header_version(version),
        max_fields,
    )?;
    decode_prefix(header.rest, version, max_fields)
}

pub(crate) fn check_correlation(frame: &Bytes, correlation_id: i32) -> Result<(), Failure> {
    let mut header = &frame[LENGTH_BYTES..];
    if header.try_get_i32() != Ok(correlation_id) {
        return Err(invalid_response("it has the wrong correlation id"));
    }
    Ok(())
}

pub(crate) fn encode_request<R: Request>(
    body: &R,
    version: i16,
    correlation_id: i32,
    client: &str,
) -> Result<Bytes, Failure> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(text(client)));
    encode_frame(&header, body, version)
}

pub(crate) fn encode_response<R: Encodable + HeaderVersion>(
    body: &R,
    version: i16,
    correlation_id: i32,
) -> Result<Bytes, Failure> {
    let header = ResponseHeader::default().with_correlation_id(correlation_id);
    encode_frame(&header, body, version)
}

fn encode_frame<B: Encodable + HeaderVersion>(
    header: &impl Encodable,
    body: &B,
    version: i16,
) -> Result<Bytes, Failure> {
    let mut frame = vec![0; LENGTH_BYTES];
    header
        .encode(&mut frame, B::header_version(version))
        .map_err(cannot_encode)?;
    body.encode(&mut frame, version).map_err(cannot_encode)?;

    let length = i32::try_from(frame.len() - LENGTH_BYTES).map_err(cannot_encode)?;
    frame[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}

pub(crate) fn invalid_request(cause: impl Display) -> Failure {
    Failure::Problem(format!("a client sent an invalid request: {cause}"))
}

pub(crate) fn invalid_response(cause: impl Display) -> Failure {
    Failure::Problem(format!("a broker sent an invalid response: {cause}"))
}

fn cannot_encode(cause: impl Display) -> Failure {
    Failure::Problem(format!("the proxy cannot encode a message: {cause}"))
}
