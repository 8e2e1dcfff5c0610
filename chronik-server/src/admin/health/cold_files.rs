//! Warns while the cluster's feature level keeps its nodes from moving records to cold files and from compacting them.

use chronik_admin::v1::Reason;
use chronik_core::catalog::Catalog;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::feature::Feature;

use super::EXAMPLES;
use crate::admin::names::plural;

pub(in crate::admin) fn check_cold_files(catalog: &Catalog) -> Option<Reason> {
    if catalog.cluster_id.is_empty() || catalog.require(Feature::ColdFiles).is_ok() {
        return None;
    }

    let topics = catalog.topics.values();
    let compacted: Vec<&str> = topics
        .filter(|topic| !topic.internal && LogConfig::of(topic, 1).compaction.is_some())
        .map(|topic| &*topic.name)
        .collect();
    let (code, stopped) = match compacted.len() {
        0 => ("COLD_FILES_DISABLED", String::new()),
        count => (
            "COMPACTION_DISABLED",
            format!("compaction of {} is suspended, ", plural(count, "topic")),
        ),
    };

    let level = Feature::ColdFiles.level();
    Some(Reason {
        code: code.to_owned(),
        count: compacted.len().max(1) as u64,
        message: format!(
            "below feature level {level}, {stopped}damage is not repaired, and disk space is freed only in whole WAL segments"
        ),
        hint: "chronikctl upgrade status".to_owned(),
        items: compacted
            .into_iter()
            .take(EXAMPLES)
            .map(str::to_owned)
            .collect(),
    })
}
