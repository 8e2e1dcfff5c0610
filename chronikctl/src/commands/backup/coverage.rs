//! Says what a backup leaves out, in the same words for all verbs.

use chronik_admin::v1::BackupCoverage;

use crate::exit::Verdict;
use crate::output::{Report, Tone, plural};

/// Adds a line about the backup's patterns, and one about the partitions that it lacks.
pub(super) fn add_footers(report: &mut Report, id: u64, coverage: Option<&BackupCoverage>) {
    let Some(coverage) = coverage else {
        return;
    };

    if let Some(selection) = describe_selection(coverage) {
        let line = format!("backup {id} selects {selection}");
        report.footers.push((Tone::Plain, line));
    }
    if coverage.missing_partitions > 0 {
        let line = format!(
            "backup {id} is PARTIAL: it lacks {}",
            describe_missing(coverage)
        );
        report.footers.push((Tone::Warn, line));
    }
}

/// Returns the outcome of a command that has otherwise succeeded.
pub(super) fn judge(coverage: Option<&BackupCoverage>) -> Verdict {
    match coverage {
        Some(coverage) if coverage.missing_partitions > 0 => Verdict::Partial,
        _ => Verdict::Yes,
    }
}

/// Returns `None` if all topics are selected.
pub(super) fn describe_selection(coverage: &BackupCoverage) -> Option<String> {
    let topics = coverage.topics.join(", ");
    let exclude = coverage.exclude.join(", ");
    match (topics.as_str(), exclude.as_str()) {
        ("", "") => None,
        (_, "") => Some(format!("only the topics {topics}")),
        ("", _) => Some(format!("all topics except {exclude}")),
        _ => Some(format!("only the topics {topics}, except {exclude}")),
    }
}

pub(super) fn describe_missing(coverage: &BackupCoverage) -> String {
    let mut names = coverage.missing_names.join(", ");
    if coverage.missing_partitions > coverage.missing_names.len() as u64 {
        names.push_str(", and more");
    }
    let partitions = plural(coverage.missing_partitions, "unavailable partition");
    format!("{partitions} ({names})")
}
