//! precommitted-read: a read-committed consumer sees a record before its transaction's commit was requested.

use crate::finding::{Anomaly, Finding, Findings};
use crate::history::{Name, Value};

pub(crate) fn report(
    findings: &mut Findings,
    partition: &Name,
    writer: u32,
    value: Value,
    offset: u64,
    transaction: u64,
    lines: [u64; 2],
) {
    findings.report_once(writer, value.seq, || {
        let detail = format!("{value} of transaction {transaction} was visible to a read_committed consumer before its commit was requested");
        Finding::new(Anomaly::PrecommittedRead, detail)
            .place(partition)
            .offset(offset)
            .value(value)
            .lines(lines)
    });
}
