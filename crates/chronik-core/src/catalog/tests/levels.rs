//! Tests of how the catalog keeps its feature level, and refuses what that level does not allow.

use crate::catalog::{Catalog, CatalogError, Command, Outcome};
use crate::feature::{Feature, FeatureLevel};
use crate::ids::{HistoryId, NodeId};
use crate::wire::WireError;

fn bootstrap(feature_level: FeatureLevel) -> Command {
    Command::Bootstrap {
        cluster_id: "c".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: vec![NodeId(1)],
        seen: Vec::new(),
        feature_level,
        security: Default::default(),
    }
}

fn catalog_at(level: FeatureLevel) -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(bootstrap(level));
    catalog
}

#[test]
fn a_feature_is_refused_below_its_level_with_the_command_that_enables_it() {
    for feature in Feature::ALL {
        assert_eq!(catalog_at(feature.level()).require(*feature), Ok(()));
        let refused = catalog_at(FeatureLevel::V1).require(*feature).unwrap_err();
        assert!(refused.to_string().contains("chronikctl upgrade finalize"));
    }
}

#[test]
fn only_the_features_above_the_current_level_and_up_to_the_target_are_added() {
    let added = Feature::added_between(FeatureLevel::V1, FeatureLevel::V2);
    assert_eq!(
        added,
        [
            Feature::BackupCuts,
            Feature::DirectoryChecks,
            Feature::ProducerEviction,
            Feature::DiskLatency,
            Feature::TrimErasure,
            Feature::IncompleteReplicas,
            Feature::PartialBackups
        ]
    );
    assert!(Feature::added_between(FeatureLevel::V2, FeatureLevel::V2).is_empty());
}

#[test]
fn the_command_of_the_test_level_is_gated_and_an_ordinary_program_cannot_decode_it() {
    let too_early = catalog_at(FeatureLevel::V1).apply(Command::TestUpgrade);
    assert!(matches!(
        too_early,
        Outcome::Rejected(CatalogError::FeatureDisabled(_))
    ));
    let allowed = catalog_at(FeatureLevel::TEST).apply(Command::TestUpgrade);
    assert_eq!(allowed, Outcome::Done);

    let error = Command::decode(&Command::TestUpgrade.encode()).unwrap_err();
    assert!(
        matches!(
            error,
            WireError::Unknown {
                what: "feature level",
                value: 3,
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn a_catalog_keeps_its_level_and_an_unsupported_level_is_rejected() {
    for level in (1..=FeatureLevel::newest().0).map(FeatureLevel) {
        let catalog = catalog_at(level);
        assert_eq!(catalog.feature_level, level);
        assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
    }
    for level in [0, FeatureLevel::newest().0 + 1].map(FeatureLevel) {
        assert!(Command::decode(&bootstrap(level).encode()).is_err());
        assert!(Catalog::decode(&catalog_at(level).encode()).is_err());
    }
}
