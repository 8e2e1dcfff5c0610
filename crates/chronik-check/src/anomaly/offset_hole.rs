//! offset-hole: an offset has no record, although the contract forbids such holes.

use crate::finding::{Anomaly, Finding, Findings};
use crate::state::{Gap, Partition};

/// Reports a gap that a reader passed, in which no reader saw a record, and that no acknowledgement explains.
pub(crate) fn check(findings: &mut Findings, partition: &mut Partition, gap: &Gap) {
    let from = gap.offsets.start.max(partition.log_start());
    if from >= gap.offsets.end {
        return;
    }

    for unacked in partition.acked_offsets.missing(from..gap.offsets.end) {
        for hole in partition.reported_holes.missing(unacked) {
            let detail = format!(
                "no record is at the offsets from {} to {}",
                hole.start,
                hole.end - 1
            );
            findings.report(
                Finding::new(Anomaly::OffsetHole, detail)
                    .place(&partition.name)
                    .offset(hole.start)
                    .lines(gap.lines),
            );
            partition.reported_holes.insert(hole);
        }
    }
}
