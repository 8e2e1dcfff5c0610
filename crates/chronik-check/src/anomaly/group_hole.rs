//! group-hole: a group commits past records that none of its consumers received.

use super::group::Undelivered;
use crate::finding::{Anomaly, Finding, Findings};
use crate::history::Name;
use crate::state::Partition;

/// Only offsets at which another reader saw a record count; the others may be holes in the log.
pub(crate) fn check(
    findings: &mut Findings,
    group: &Name,
    partition: &Partition,
    undelivered: &Undelivered,
) {
    let offsets = undelivered.offsets.clone();
    let existing = partition.observed_offsets.within(offsets).next();
    if let Some(existing) = existing {
        let detail = format!(
            "{group} committed {} but never received the offsets from {} to {}",
            undelivered.committed,
            existing.start,
            existing.end - 1
        );
        findings.report(
            Finding::new(Anomaly::GroupHole, detail)
                .place(&partition.name)
                .offset(existing.start)
                .lines(undelivered.lines),
        );
    }
}
