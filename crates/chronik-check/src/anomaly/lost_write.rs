//! lost-write: a record was acknowledged or proven, a reader passed its offset, and no reader ever saw it.
//!
//! Proven means that another record of its batch was read, since a batch is written atomically. A record proven by a
//! later sequence of its stream is an idempotent-gap.

use crate::finding::{Anomaly, Finding, Findings};
use crate::state::{Partition, Writer};

/// Whether any record of the batch at `base` is lost.
pub(crate) fn check(
    findings: &mut Findings,
    partition: &Partition,
    writer: &Writer,
    id: u32,
    seq: u64,
    base: u64,
) -> bool {
    let Some(send) = writer.sends.get(seq) else {
        return false;
    };
    let seqs = seq..seq + u64::from(send.count);
    if writer.read.covers(&seqs)
        || send.transaction.is_some()
        || !(send.is_acked() || send.read_offset.is_some())
    {
        return false;
    }

    let mut lost = false;
    for missing in writer.read.missing(seqs) {
        let offsets = base + (missing.start - seq)..base + (missing.end - seq);
        // Only offsets that a reader has passed count as lost; records at unread offsets may still exist.
        let Some(passed) = partition
            .covered
            .within(offsets.start.max(partition.log_start())..offsets.end)
            .next()
        else {
            continue;
        };

        lost = true;
        let value = writer.value(seq + (passed.start - base));
        findings.report_once(id, value.seq, || {
            let count = passed.end - passed.start;
            let detail = format!("{count} record(s) from {value} were acknowledged, but consumers read past their offsets without receiving them");
            Finding::new(Anomaly::LostWrite, detail)
                .place(&partition.name)
                .offset(passed.start)
                .value(value)
                .lines(send.lines())
        });
    }

    lost
}
