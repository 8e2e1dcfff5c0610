//! The changes to responses that keep a client behind the proxy: broker addresses, and the versions on offer.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::{Message, StrBytes};

use crate::Api;
use crate::failure::Failure;
use crate::message::{ResponseBody, decoded_versions, encode_response};

/// A broker's address within a response.
pub(crate) struct Endpoint<'a> {
    pub(crate) id: i32,
    pub(crate) host: &'a mut StrBytes,
    pub(crate) port: &'a mut i32,
}

/// Finds the addresses that a client may connect to. Produce, Fetch and the share APIs have them only after a leader
/// change. The hosts in ACL, quorum and Streams responses are not for connecting to brokers, and stay as they are.
pub(crate) fn endpoints(response: &mut ResponseBody) -> Vec<Endpoint<'_>> {
    // Each response has a type of its own for the same three fields.
    macro_rules! collect {
        ($nodes:expr, $id:ident) => {
            $nodes
                .into_iter()
                .map(|node| Endpoint {
                    id: node.$id.0,
                    host: &mut node.host,
                    port: &mut node.port,
                })
                .collect()
        };
    }

    let mut endpoints: Vec<Endpoint<'_>> = match response {
        ResponseBody::Metadata(body) => collect!(&mut body.brokers, node_id),
        ResponseBody::DescribeCluster(body) => collect!(&mut body.brokers, broker_id),
        ResponseBody::FindCoordinator(body) => {
            if body.coordinators.is_empty() {
                collect!([body], node_id)
            } else {
                collect!(&mut body.coordinators, node_id)
            }
        }
        ResponseBody::Produce(body) => collect!(&mut body.node_endpoints, node_id),
        ResponseBody::Fetch(body) => collect!(&mut body.node_endpoints, node_id),
        ResponseBody::ShareFetch(body) => collect!(&mut body.node_endpoints, node_id),
        ResponseBody::ShareAcknowledge(body) => collect!(&mut body.node_endpoints, node_id),
        _ => Vec::new(),
    };

    // An error comes with a placeholder instead of an address.
    endpoints.retain(|endpoint| *endpoint.port > 0 && !endpoint.host.is_empty());
    endpoints
}

/// Hides the versions that are too new for the codec. No minimum is raised: librdkafka, for one, disables compression
/// unless Produce version 0 is on offer.
pub(crate) fn lower_versions(response: &mut ApiVersionsResponse) {
    response.api_keys.retain_mut(|offered| {
        if let Some(known) = decoded_versions(Api(offered.api_key)) {
            offered.max_version = offered.max_version.min(*known.end());
        }
        offered.min_version <= offered.max_version
    });
}

/// The answer to an ApiVersions request that is itself too new. It has version 0, and names the version to try next.
pub(crate) fn refuse_api_versions(correlation_id: i32) -> Result<Bytes, Failure> {
    let known = ApiVersion::default()
        .with_api_key(ApiKey::ApiVersions as i16)
        .with_max_version(ApiVersionsRequest::VERSIONS.max);
    let response = ApiVersionsResponse::default()
        .with_error_code(ResponseError::UnsupportedVersion.code())
        .with_api_keys(vec![known]);
    encode_response(&response, 0, correlation_id)
}

/// Whether an ApiVersions response has an error code, and so may not be in the version of its request.
pub(crate) fn is_api_versions_refusal(frame: &[u8]) -> bool {
    // The code follows the length and the correlation id.
    frame.get(8..10).is_some_and(|code| code != [0, 0])
}
