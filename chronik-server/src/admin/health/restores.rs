//! Reports the topics that are being restored from a backup, and those whose retention is still paused after that.

use chronik_admin::FindingCode;
use chronik_admin::v1::Reason;
use chronik_core::catalog::{Catalog, RestorePhase};

use super::EXAMPLES;
use crate::admin::names::plural;

pub(in crate::admin) fn check_restores(catalog: &Catalog) -> Vec<Reason> {
    let mut restoring = Vec::new();
    let mut paused = Vec::new();
    for topic in catalog.topics.values() {
        match topic.restore_phase() {
            RestorePhase::Offsets | RestorePhase::Records => restoring.push(topic.name.to_string()),
            RestorePhase::RetentionPaused => paused.push(topic.name.to_string()),
            RestorePhase::Done => {}
        }
    }

    let mut warnings = Vec::new();
    if !restoring.is_empty() {
        let topics = plural(restoring.len(), "topic");
        warnings.push(Reason {
            code: FindingCode::Restoring.name().to_owned(),
            count: restoring.len() as u64,
            message: format!("clients wait for the restore of {topics} from a backup"),
            hint: "chronikctl backup restore-status".to_owned(),
            items: restoring.into_iter().take(EXAMPLES).collect(),
        });
    }

    if !paused.is_empty() {
        let topics = plural(paused.len(), "restored topic");
        warnings.push(Reason {
            code: FindingCode::RetentionPaused.name().to_owned(),
            count: paused.len() as u64,
            message: format!(
                "retention deletes nothing from {topics} until an operator resumes it"
            ),
            hint: "chronikctl backup resume-retention --all --dry-run".to_owned(),
            items: paused.into_iter().take(EXAMPLES).collect(),
        });
    }
    warnings
}
