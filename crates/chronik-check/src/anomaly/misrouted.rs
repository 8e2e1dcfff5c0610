//! misrouted: a record is read from a different partition than the one it was sent to or acknowledged in.

use crate::finding::{Anomaly, Finding, Findings};
use crate::state::{Partition, Send};

/// Checks a send whose partition an external partitioner chose, and which was read in `partition`.
pub(crate) fn check_position(
    findings: &mut Findings,
    partition: &Partition,
    (writer, seq): (u32, u64),
    send: &Send,
) {
    if send.acked_offset.is_none() {
        return;
    }
    findings.report_once(writer, seq, || {
        let detail =
            format!("sequence {seq} was acknowledged in another partition than it is read in");
        let mut finding = Finding::new(Anomaly::Misrouted, detail)
            .place(&partition.name)
            .lines(send.lines());
        finding.offset = send.read_offset;
        finding
    });
}
