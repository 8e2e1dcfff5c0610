//! duplicate: one record at two offsets. An error for an idempotent producer; otherwise at most one copy per attempt is
//! allowed.

use crate::finding::{Anomaly, Finding, Findings};
use crate::history::Value;
use crate::state::{Partition, Run, Send, Writer};

/// Checks a run at offsets that no reader had read before.
pub(crate) fn check(
    findings: &mut Findings,
    partition: &Partition,
    writer: &mut Writer,
    run: &Run,
) {
    if !writer.read.overlaps(&run.seqs()) {
        return;
    }

    let copies: Vec<_> = writer.read.within(run.seqs()).collect();
    for seqs in copies {
        let offset = run.offset + (seqs.start - run.seq);
        let value = writer.value(seqs.start);
        let idempotent = writer.idempotent;
        let mut lines = [0; 3];
        let mut first_place = None;
        if let Some((first, send)) = writer.send_of_mut(seqs.start) {
            send.copies_seen += 1;
            lines = send.lines();
            first_place = send.read_offset.map(|base| base + (seqs.start - first));
        }

        if !idempotent {
            findings.count(Anomaly::Duplicate, seqs.end - seqs.start);
            continue;
        }

        findings.report_once(run.writer, seqs.start, || {
            let first = first_place.map_or("another offset".to_owned(), |first| {
                format!("offset {first}")
            });
            let detail = format!("{value} of an idempotent producer is at {first} and at {offset}");
            Finding::new(Anomaly::Duplicate, detail)
                .place(&partition.name)
                .offset(offset)
                .value(value)
                .lines(lines.into_iter().chain([run.line]))
        });
    }
}

/// Reports more copies than attempts, for a non-idempotent producer.
pub(crate) fn check_copies(
    findings: &mut Findings,
    partition: &Partition,
    writer: u32,
    value: Value,
    send: &Send,
) {
    if send.wire.is_some() || send.outcome.is_none() || send.copies_seen <= send.copies_allowed {
        return;
    }
    findings.report_once(writer, value.seq, || {
        let seen = send.copies_seen;
        let allowed = send.copies_allowed;
        let detail = format!("{value} is in the log {seen} times after {allowed} attempt(s)");
        Finding::new(Anomaly::Duplicate, detail)
            .place(&partition.name)
            .value(value)
            .lines(send.lines())
    });
}
