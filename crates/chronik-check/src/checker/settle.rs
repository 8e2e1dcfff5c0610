//! Settling: a range of the log that consumers have passed is checked in offset order and, in online mode, forgotten.

use super::ledger::Ledger;
use crate::anomaly::{
    ack_offset_implausible, duplicate, idempotent_gap, lost_write, nonmonotonic_send, poll_skip,
    realtime_order,
};
use crate::history::Outcome;
use crate::state::{AckedBatch, NO_WRITER, Run, Settled};

/// Checks everything below `upto`, which must never decrease.
pub(super) fn settle(ledger: &mut Ledger, id: u32, upto: u64) {
    // A run is forgotten as a whole, so the boundary moves to its end.
    let mut settled_below = upto;
    while let Some((_, run)) = ledger.partitions[id as usize].observed.pop_below(upto) {
        settled_below = settled_below.max(run.offset + run.count);
        settle_run(ledger, id, run);
    }

    while let Some((offset, claim)) = ledger.partitions[id as usize].acked_batches.pop_below(upto) {
        settle_acked_batch(ledger, id, offset, claim);
    }

    let partition = &mut ledger.partitions[id as usize];
    ack_offset_implausible::check_overlaps(&mut ledger.findings, partition, &ledger.writers, upto);
    poll_skip::check_gaps(&mut ledger.findings, partition, ledger.contract, upto);
    ledger
        .groups
        .settle(&mut ledger.findings, partition, id, upto);
    partition.settled_below = settled_below;
}

fn settle_run(ledger: &mut Ledger, id: u32, run: Run) {
    if run.writer == NO_WRITER {
        return suppress_acked_batch(ledger, id, run);
    }

    if ledger.is_online {
        let identity = ledger.writers[run.writer as usize].identity();
        let blocks = &mut ledger.partitions[id as usize].blocks;
        blocks.record(run.offset, identity, run.seq, run.count);
    }

    let mut seq = run.seq;
    while seq < run.seq + run.count {
        let writer = &ledger.writers[run.writer as usize];
        let next_send = writer.send_of(seq).or_else(|| {
            let (first, send) = writer.sends.range(seq..run.seq + run.count).next()?;
            Some((first, &**send))
        });
        let Some((first, send)) = next_send else {
            return;
        };
        seq = first + u64::from(send.count);
        settle_send(ledger, id, run.writer, first);
    }
}

/// An acknowledged record that was read back as unattributable is reported as such, not also as lost.
fn suppress_acked_batch(ledger: &mut Ledger, id: u32, run: Run) {
    let partition = &ledger.partitions[id as usize];
    for (base, claim) in partition
        .acked_batches
        .range(0..run.offset + run.count)
        .rev()
    {
        if base + claim.count <= run.offset {
            break;
        }
        for offset in run.offset.max(base)..(run.offset + run.count).min(base + claim.count) {
            ledger
                .findings
                .suppress(claim.writer, claim.seq + (offset - base));
        }
    }
}

/// Settles a send that was read.
fn settle_send(ledger: &mut Ledger, id: u32, writer_id: u32, seq: u64) {
    let partition = &mut ledger.partitions[id as usize];
    let writer = &mut ledger.writers[writer_id as usize];
    let value = writer.value(seq);
    let Some(send) = writer.sends.get_mut(seq) else {
        return;
    };
    let Some(place) = send.read_offset else {
        return;
    };
    if send.settled {
        return;
    }

    send.settled = true;
    let send = send.clone();
    let findings = &mut ledger.findings;
    ack_offset_implausible::check_position(findings, partition, writer_id, value, &send);
    duplicate::check_copies(findings, partition, writer_id, value, &send);

    let settled = Settled {
        seq,
        count: send.count,
        offset: place,
        wire: if send.wire_ambiguous { None } else { send.wire },
        unsure: send.retried || !send.is_acked(),
        acked: send.is_acked(),
        invoke_line: send.invoke_line,
        end_line: send.end_line,
        read_line: send.read_line,
    };

    let last = partition.last_settled.get(&writer_id).copied();
    match last {
        Some(last) if settled.seq < last.seq => {
            if idempotent_gap::is_one_stream(&last, &settled) {
                idempotent_gap::report_later(
                    findings, partition, writer_id, value, &last, &settled,
                );
            } else {
                nonmonotonic_send::check(findings, partition, writer_id, value, &last, &settled);
            }
        }
        last => {
            if let Some(last) = last {
                idempotent_gap::check_missing(
                    findings, partition, writer, writer_id, &last, &settled,
                );
            }
            partition.last_settled.insert(writer_id, settled);
        }
    }

    realtime_order::check(
        findings,
        partition,
        &ledger.writers,
        writer_id,
        value,
        &send,
        place,
    );
    lost_write::check(
        findings,
        partition,
        &ledger.writers[writer_id as usize],
        writer_id,
        seq,
        place,
    );
    if ledger.is_online && send.outcome.is_some() {
        ledger.writers[writer_id as usize].sends.remove(seq);
    }
}

/// Settles an acknowledged send: it was read, or it is lost, or no consumer reached its offset.
fn settle_acked_batch(ledger: &mut Ledger, id: u32, offset: u64, claim: AckedBatch) {
    let partition = &ledger.partitions[id as usize];
    let writer = &mut ledger.writers[claim.writer as usize];
    let Some(send) = writer.sends.get_mut(claim.seq) else {
        return;
    };
    if send.read_offset.is_some() || send.settled {
        return;
    }

    debug_assert_eq!(send.outcome, Some(Outcome::Ok));
    let is_in_transaction = send.transaction.is_some();
    let lost = lost_write::check(
        &mut ledger.findings,
        partition,
        writer,
        claim.writer,
        claim.seq,
        offset,
    );
    let is_decided = lost || partition.covered.contains(offset);

    // The rest of its transaction may still affect the verdict.
    if ledger.is_online && is_decided && !is_in_transaction {
        writer.sends.remove(claim.seq);
    }
}
