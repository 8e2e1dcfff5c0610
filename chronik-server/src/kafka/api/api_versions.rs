//! ApiVersions: the API versions that this node supports; the first request of every client.

use chronik_core::catalog::Catalog;
use chronik_core::feature::FeatureLevel;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;

use crate::kafka::error_code::ErrorCode;
use crate::kafka::versions::{self, SupportedApi};

/// From this version on, clients must send their software name and version.
const NAMED_SOFTWARE_FROM: i16 = 3;
/// From this version on, the response lists features (KIP-584).
const FEATURES_FROM: i16 = 3;
/// The name under which `kafka-features describe` shows the feature level.
const FEATURE_NAME: &str = "chronik.version";

/// Responds immediately; `None` is a request in a version above ours, of which only the header was read.
pub(in crate::kafka) fn handle(
    version: i16,
    request: Option<&ApiVersionsRequest>,
    catalog: &Catalog,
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
    let response = ApiVersionsResponse::default()
        .with_api_keys(versions::APIS.iter().map(advertised).collect());
    match version >= FEATURES_FROM {
        true => with_features(response, catalog),
        false => response,
    }
}

fn with_features(response: ApiVersionsResponse, catalog: &Catalog) -> ApiVersionsResponse {
    let supported = SupportedFeatureKey::default()
        .with_name(StrBytes::from_static_str(FEATURE_NAME))
        .with_min_version(FeatureLevel::V1.0.cast_signed())
        .with_max_version(FeatureLevel::newest().0.cast_signed());
    let response = response.with_supported_features(vec![supported]);
    // A node that has no catalog yet does not know the cluster's level.
    if catalog.cluster_id.is_empty() {
        return response;
    }
    let level = catalog.feature_level.0.cast_signed();
    let finalized = FinalizedFeatureKey::default()
        .with_name(StrBytes::from_static_str(FEATURE_NAME))
        .with_min_version_level(level)
        .with_max_version_level(level);
    // The level never decreases, so it is its own epoch.
    response
        .with_finalized_features_epoch(level.into())
        .with_finalized_features(vec![finalized])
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
