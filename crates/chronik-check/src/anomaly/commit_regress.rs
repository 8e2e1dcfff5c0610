//! commit-regress: a group's fetched committed offset is below one that was acknowledged before the fetch began.

use super::group::GroupPartition;
use crate::finding::{Anomaly, Finding, Findings};
use crate::history::Name;

/// `reported` is the coordinator's response to an offset fetch invoked at line `began`.
pub(crate) fn check(
    findings: &mut Findings,
    group: &Name,
    partition: &Name,
    state: &mut GroupPartition,
    began: u64,
    line: u64,
    reported: Option<u64>,
) {
    let Some(committed) = state.committed.filter(|committed| committed.line < began) else {
        return;
    };

    let lowest_legal = state
        .lowest_open()
        .map_or(committed.offset, |open| open.min(committed.offset));
    if reported.is_some_and(|reported| reported >= lowest_legal) {
        return;
    }

    let reported_text = reported.map_or("nothing".to_owned(), |reported| reported.to_string());
    let detail = format!(
        "{group} had committed {} in {partition}, but OffsetFetch returned {reported_text}",
        committed.offset
    );
    let mut finding = Finding::new(Anomaly::CommitRegress, detail)
        .place(partition)
        .lines([committed.line, line]);
    finding.offset = reported;
    findings.report(finding);

    // Do not report the consequences as further anomalies.
    state.committed = None;
}
