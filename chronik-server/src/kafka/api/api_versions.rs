//! ApiVersions: the API versions that this node supports; the first request of every client.

use std::iter::once;

use chronik_admin::FEATURE_NAME;
use chronik_core::catalog::Catalog;
use chronik_core::feature::FeatureLevel;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;

use crate::kafka::error_code::ErrorCode;
use crate::kafka::versions::{self, SupportedApi};
use crate::traffic::Meter;

/// From this version on, clients must send their software name and version.
const NAMED_SOFTWARE_FROM: i16 = 3;
/// From this version on, the response lists features (KIP-584).
const FEATURES_FROM: i16 = 3;
/// Kafka's features, each with its level.
const KAFKA_FEATURES: [(&str, i16); 3] = [
    ("group.version", 1),
    // 4.0-IV3: the release that has the other two and no share groups, and a level that every 4.x tool can name. User
    // interfaces show it as the cluster's version; clients negotiate by API versions and ignore it.
    ("metadata.version", 25),
    ("transaction.version", 2),
];

/// Responds immediately; `None` is a request in a version above ours, of which only the header was read.
pub(in crate::kafka) fn handle(
    version: i16,
    request: Option<&ApiVersionsRequest>,
    catalog: &Catalog,
    meter: &Meter,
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
    if named {
        meter.set_software(
            &request.client_software_name,
            &request.client_software_version,
        );
    }

    let response = ApiVersionsResponse::default()
        .with_api_keys(versions::APIS.iter().map(advertised).collect());
    if version >= FEATURES_FROM {
        with_features(response, catalog)
    } else {
        response
    }
}

fn with_features(response: ApiVersionsResponse, catalog: &Catalog) -> ApiVersionsResponse {
    let oldest = FeatureLevel::V1.0;
    let newest = FeatureLevel::newest().0;
    let own = (FEATURE_NAME, oldest.cast_signed(), newest.cast_signed());
    let supported = once(own).chain(KAFKA_FEATURES.map(|(name, level)| (name, level, level)));
    let supported = supported.map(|(name, min, max)| {
        SupportedFeatureKey::default()
            .with_name(StrBytes::from_static_str(name))
            .with_min_version(min)
            .with_max_version(max)
    });
    let response = response.with_supported_features(supported.collect());

    // A node that has no catalog yet does not know the cluster's level.
    if catalog.cluster_id.is_empty() {
        return response;
    }

    let finalized = finalized_features(catalog.feature_level).map(|(name, level)| {
        FinalizedFeatureKey::default()
            .with_name(StrBytes::from_static_str(name))
            .with_min_version_level(level)
            .with_max_version_level(level)
    });

    // The level never decreases, so it is its own epoch.
    response
        .with_finalized_features_epoch(catalog.feature_level.0.into())
        .with_finalized_features(finalized.collect())
}

/// The features of a cluster at this feature level, each with its own level.
pub(super) fn finalized_features(
    cluster: FeatureLevel,
) -> impl Iterator<Item = (&'static str, i16)> {
    once((FEATURE_NAME, cluster.0.cast_signed())).chain(KAFKA_FEATURES)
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
