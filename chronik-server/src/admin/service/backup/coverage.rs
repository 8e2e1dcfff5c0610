//! Converts what a backup leaves out from and to the API's messages, and loads what the backups hold together.

use chronik_admin::v1::{BackupCoverage, BackupCreateRequest};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use chronik_core::feature::Feature;
use chronik_core::tier::backup::copies::{BackupTopics, find_unsuperseded, name_missed_partitions};
use chronik_core::tier::backup::{Coverage, TopicSelection};

use crate::admin::errors::feature_disabled;
use crate::bucket::BucketError;
use crate::remote::backups::{BackupError, Survey};

/// The most missing partitions that a message names.
const MAX_NAMED: usize = 20;
/// Every pattern is compared with every topic, and stored in the backup's root.
const MAX_PATTERNS: usize = 1000;

/// Returns the selection of a request, if this cluster can create such a backup.
pub(super) fn parse_selection(
    request: &BackupCreateRequest,
    catalog: &Catalog,
) -> Result<TopicSelection, AdminError> {
    let selection = TopicSelection {
        topics: request.topics.clone(),
        exclude: request.exclude.clone(),
    };
    if selection.is_all() {
        return Ok(selection);
    }

    if selection.topics.len() + selection.exclude.len() > MAX_PATTERNS {
        let message = format!("a backup takes at most {MAX_PATTERNS} patterns");
        return Err(AdminError::new(Code::InvalidArgument, message));
    }
    for pattern in selection.topics.iter().chain(&selection.exclude) {
        TopicSelection::check_pattern(pattern)
            .map_err(|error| AdminError::new(Code::InvalidArgument, error.to_string()))?;
    }

    catalog
        .require(Feature::PartialBackups)
        .map_err(feature_disabled)?;
    selection.require_matches(catalog).map_err(|error| {
        AdminError::new(Code::NotFound, error.to_string()).hint("chronikctl topic list")
    })?;
    Ok(selection)
}

/// Returns `None` for a backup that leaves nothing out.
pub(super) fn describe_coverage(coverage: &Coverage) -> Option<BackupCoverage> {
    if coverage.is_whole() {
        return None;
    }
    Some(BackupCoverage {
        topics: coverage.selection.topics.clone(),
        exclude: coverage.selection.exclude.clone(),
        ..describe_missing(coverage.name_missing())
    })
}

pub(super) fn describe_missing(mut names: Vec<String>) -> BackupCoverage {
    let missing_partitions = names.len() as u64;
    names.truncate(MAX_NAMED);
    BackupCoverage {
        missing_partitions,
        missing_names: names,
        ..BackupCoverage::default()
    }
}

/// Names the partitions that were unavailable at the latest attempt to back them up.
pub(super) fn find_missed_partitions(survey: &Survey, catalog: &Catalog) -> Vec<String> {
    let reliable = survey.reliable_roots(catalog);
    name_missed_partitions(&reliable, |topic| catalog.topic_by_id(topic).is_some())
}

/// Reads the topics of those backups that may have the newest copy of a partition. That is usually only the newest one.
pub(super) async fn load_newest_copies<'a>(
    survey: &'a Survey,
    catalog: &Catalog,
) -> Result<Vec<BackupTopics<'a>>, BucketError> {
    load_copies_as_of(survey, catalog, u64::MAX).await
}

/// Like [`load_newest_copies`], without the backups after `last_id`.
pub(super) async fn load_copies_as_of<'a>(
    survey: &'a Survey,
    catalog: &Catalog,
    last_id: u64,
) -> Result<Vec<BackupTopics<'a>>, BucketError> {
    let mut reliable = survey.reliable_roots(catalog);
    reliable.retain(|root| root.id <= last_id);

    let mut loaded = Vec::new();
    let mut unsuperseded = find_unsuperseded(&survey.roots(), &reliable);
    for backup in survey.readable.iter().rev() {
        let root = backup.root();
        if root.id > last_id || !unsuperseded.contains(&root.id) {
            continue;
        }

        match backup.load_topics().await {
            Ok(topics) => loaded.push(BackupTopics {
                root,
                is_reliable: reliable.iter().any(|other| other.id == root.id),
                topics,
            }),
            Err(BackupError::Bucket(error)) => return Err(error),
            // A backup that cannot be read supersedes no other.
            Err(BackupError::NotFound(_) | BackupError::Damaged { .. }) => {
                reliable.retain(|other| other.id != root.id);
                unsuperseded = find_unsuperseded(&survey.roots(), &reliable);
            }
        }
    }

    loaded.reverse();
    Ok(loaded)
}
