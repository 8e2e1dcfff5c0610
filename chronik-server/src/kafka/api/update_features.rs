//! UpdateFeatures: succeeds if every feature already has the requested level. All features follow the cluster's feature
//! level, which only the admin API raises, after it has asked every node.

use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

use super::api_versions::finalized_features;
use super::convert::error_text;
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let cluster = context.broker().view().catalog.feature_level;
    let mut results = Vec::new();
    for update in request.feature_updates {
        let feature: &str = &update.feature;
        let finalized = finalized_features(cluster).find(|(name, _)| *name == feature);
        let level = finalized.map_or(0, |(_, level)| level);
        if update.max_version_level != level {
            let message = format!(
                "{feature:.64} is at level {level} and cannot be changed by itself; `chronikctl upgrade finalize` raises all features that the nodes support"
            );
            return refuse((ErrorCode::InvalidUpdateVersion, message));
        }
        let result = UpdatableFeatureResult::default().with_error_message(None);
        results.push(result.with_feature(update.feature));
    }

    UpdateFeaturesResponse::default()
        .with_error_message(None)
        .with_results(results)
}

pub(in crate::kafka) fn refuse((error, message): Rejection) -> UpdateFeaturesResponse {
    UpdateFeaturesResponse::default()
        .with_error_code(error.number())
        .with_error_message(Some(error_text(&message)))
}
