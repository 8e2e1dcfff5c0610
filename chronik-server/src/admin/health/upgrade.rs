//! Reports the features that a cluster lacks only because its feature level has not been raised.

use chronik_admin::FindingCode;
use chronik_admin::v1::{NodeReport, Reason};
use chronik_core::catalog::Catalog;
use chronik_core::feature::{Feature, FeatureLevel};

use super::Reports;

/// Stays quiet until every member reports a higher level, because finalizing would be refused before that.
pub(in crate::admin) fn check_feature_level(
    catalog: &Catalog,
    reports: &Reports<'_>,
) -> Option<Reason> {
    if catalog.cluster_id.is_empty() {
        return None;
    }

    let levels: Option<Vec<FeatureLevel>> = reports
        .values()
        .map(|report| max_level_of(report.ok()?))
        .collect();
    let supported = levels?.into_iter().min()?;
    let level = catalog.feature_level;
    let features = Feature::added_between(level, supported);
    if features.is_empty() {
        return None;
    }

    Some(Reason {
        code: FindingCode::UpgradeNotFinalized.name().to_owned(),
        count: features.len() as u64,
        message: format!(
            "every node supports feature level {supported}, but the cluster is at level {level} and does without the newer features"
        ),
        hint: "chronikctl upgrade finalize --dry-run".to_owned(),
        items: features
            .into_iter()
            .map(|feature| feature.description().to_owned())
            .collect(),
    })
}

fn max_level_of(report: &NodeReport) -> Option<FeatureLevel> {
    let levels = report.feature_levels.as_ref()?;
    Some(FeatureLevel(levels.max.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::FeatureLevels;
    use chronik_core::ids::NodeId;

    use super::*;

    #[test]
    fn a_lower_level_is_reported_only_once_it_can_be_raised() {
        let [older, newer] = [1, 2].map(|max| NodeReport {
            feature_levels: Some(FeatureLevels { min: 1, max }),
            ..NodeReport::default()
        });

        for (level, second, is_reported) in [
            (FeatureLevel::V1, Ok(&newer), true),
            (FeatureLevel::V1, Ok(&older), false),
            (FeatureLevel::V1, Err("no route"), false),
            (FeatureLevel::V2, Ok(&newer), false),
        ] {
            let mut catalog = Catalog::default();
            catalog.cluster_id = "green".into();
            catalog.feature_level = level;
            let reports = Reports::from([(NodeId(1), Ok(&newer)), (NodeId(2), second)]);
            let reason = check_feature_level(&catalog, &reports);
            assert_eq!(reason.is_some(), is_reported, "{level}, {second:?}");
        }
    }
}
