//! ApiVersions: the API versions that this node supports; the first request of every client.

use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};

use crate::kafka::error_code::ErrorCode;
use crate::kafka::versions::{self, SupportedApi};

/// From this version on, clients must send their software name and version.
const NAMED_SOFTWARE_FROM: i16 = 3;

/// Responds immediately; `None` is a request in a version above ours, of which only the header was read.
pub(in crate::kafka) fn handle(
    version: i16,
    request: Option<&ApiVersionsRequest>,
) -> ApiVersionsResponse {
    let Some(request) = request else {
        let own = versions::APIS
            .iter()
            .filter(|row| row.api == ApiKey::ApiVersions)
            .map(advertised)
            .collect();
        return ApiVersionsResponse::default()
            .with_error_code(ErrorCode::UnsupportedVersion.number())
            .with_api_keys(own);
    };
    let named = is_software_name(&request.client_software_name)
        && is_software_name(&request.client_software_version);
    if version >= NAMED_SOFTWARE_FROM && !named {
        return ApiVersionsResponse::default().with_error_code(ErrorCode::InvalidRequest.number());
    }
    ApiVersionsResponse::default().with_api_keys(versions::APIS.iter().map(advertised).collect())
}

fn advertised(row: &SupportedApi) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(row.api as i16)
        .with_min_version(*row.advertised.start())
        .with_max_version(*row.advertised.end())
}

/// KIP-511: letters and digits, with '.' and '-' between them.
fn is_software_name(name: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    let outer = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    outer(bytes.first()) && outer(bytes.last()) && bytes.iter().copied().all(inner)
}
