//! stale-tail: a reported log end offset is lower than one reported before the request began.
//!
//! Chronik confirms its leadership before it answers ListOffsets, so for Chronik this is an error. Kafka does not, and
//! a fetch's high watermark may legitimately lag: those are warnings.

use crate::contract::Contract;
use crate::finding::{Anomaly, Finding, Findings};
use crate::state::{Partition, ReportedOffset};

pub(crate) fn check_log_end(
    findings: &mut Findings,
    partition: &mut Partition,
    contract: Contract,
    began: u64,
    line: u64,
    offset: u64,
) {
    if let Some(before) = partition
        .log_end
        .before(began)
        .filter(|before| offset < before.offset)
    {
        let finding = finding(partition, "log end", before, offset, [began, line]);
        findings.report(if contract.log_end_is_linearizable() {
            finding
        } else {
            finding.warning()
        });
    }
    partition.log_end.record(offset, line);
}

pub(crate) fn check_high_watermark(
    findings: &mut Findings,
    partition: &mut Partition,
    began: u64,
    line: u64,
    offset: u64,
) {
    if let Some(before) = partition
        .high_watermark
        .before(began)
        .filter(|before| offset < before.offset)
    {
        findings
            .report(finding(partition, "high watermark", before, offset, [began, line]).warning());
    }
    partition.high_watermark.record(offset, line);
}

fn finding(
    partition: &Partition,
    what: &str,
    before: ReportedOffset,
    offset: u64,
    lines: [u64; 2],
) -> Finding {
    let detail = format!(
        "the {what} was reported as {} and later as {offset}",
        before.offset
    );
    Finding::new(Anomaly::StaleTail, detail)
        .place(&partition.name)
        .offset(offset)
        .lines(lines.into_iter().chain([before.line]))
}
