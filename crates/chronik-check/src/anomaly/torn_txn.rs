//! torn-txn: read_committed consumers see part of a transaction and skip the rest.

use crate::finding::{Anomaly, Finding, Findings};
use crate::state::{Partition, Writer};

/// Reports one write of the transaction that consumers read past without seeing it.
pub(crate) fn report(
    findings: &mut Findings,
    partition: &Partition,
    writer: &Writer,
    (id, seq): (u32, u64),
    transaction: u64,
    offset: u64,
    end_line: u64,
) {
    let value = writer.value(seq);
    findings.report_once(id, seq, || {
        let evidence = writer.send_of(seq).map_or([0; 3], |(_, send)| send.lines());
        let detail = format!(
            "{value} of transaction {transaction} is not visible, though other records of the transaction are"
        );
        Finding::new(Anomaly::TornTxn, detail)
            .place(&partition.name)
            .offset(offset)
            .value(value)
            .lines(evidence.into_iter().chain([end_line]))
    });
}
