//! Sends: which records were attempted, which were acknowledged, and which must never appear.

use super::ledger::Ledger;
use super::{HistoryError, Incomplete};
use crate::anomaly::transaction::Ended;
use crate::anomaly::{aborted_read, ack_offset_implausible, split_brain_ack};
use crate::classify::{classify, possible_copies};
use crate::history::{Outcome, SendEnd, SendInvoke};
use crate::state::{AckHigh, AckedBatch, Send};

/// Placeholder id for a partition that the producer does not know yet.
const UNKNOWN_PARTITION: u32 = u32::MAX;

/// Maximum undecided sends per writer, and acknowledged batches per partition, in online mode.
const MAX_UNDECIDED_SENDS: usize = 1 << 18;

/// In online mode, once a writer has more tracked sends than this, its oldest unanswered ones are dropped: they may
/// still appear, but their order is no longer checked.
const MAX_UNANSWERED_SENDS: usize = 1 << 10;

/// Identifies a send by its writer and the sequence of its first record.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendId {
    writer: u32,
    seq: u64,
}

pub(super) fn begin_send(
    ledger: &mut Ledger,
    line: u64,
    invoke: &SendInvoke,
) -> Result<SendId, HistoryError> {
    let bound_partition = if invoke.partition.as_str().ends_with("/*") {
        None
    } else {
        Some(ledger.partition_id(&invoke.partition))
    };
    let acked_before =
        bound_partition.and_then(|partition| ledger.partitions[partition as usize].ack_high);
    let id = ledger.writer_id(
        bound_partition,
        invoke.value.producer,
        invoke.value.incarnation,
    );
    let writer = &mut ledger.writers[id as usize];
    let seq = invoke.value.seq;
    let seqs = seq..seq + u64::from(invoke.count);
    if writer.invoked.overlaps(&seqs) {
        return Err(HistoryError::ValueReused {
            line,
            value: invoke.value,
        });
    }

    writer.invoked.insert(seqs);
    writer.idempotent |= invoke.wire.is_some();
    writer.transactional |= invoke.transaction.is_some();
    let send = Send {
        count: invoke.count,
        copies_allowed: 1,
        copies_seen: 1,
        outcome: None,
        acks: invoke.acks,
        wire: invoke.wire,
        wire_ambiguous: false,
        retried: false,
        transaction: invoke.transaction,
        acked_before,
        invoke_line: line,
        end_line: 0,
        read_line: 0,
        partition: bound_partition.unwrap_or(UNKNOWN_PARTITION),
        acked_offset: None,
        read_offset: None,
        settled: false,
    };
    writer.sends.insert(seq, Box::new(send));
    if ledger.is_online {
        limit_tracked_sends(ledger, id);
    }

    if let Some(transaction) = invoke.transaction {
        ledger
            .transactions
            .wrote(transaction, id, seq, invoke.count, line);
        if let Some(partition) = bound_partition {
            ledger.partitions[partition as usize].transactional = true;
        }
    }

    Ok(SendId { writer: id, seq })
}

pub(super) fn end_send(ledger: &mut Ledger, line: u64, send_id: SendId, end: &SendEnd) {
    let SendId { writer: id, seq } = send_id;
    let reported_partition = end.partition.as_ref().map(|name| ledger.partition_id(name));
    let writer = &mut ledger.writers[id as usize];
    let Some(send) = writer.sends.get_mut(seq) else {
        // The send was dropped at the tracking limit, which the report mentions.
        return;
    };

    send.end_line = line;
    send.copies_allowed = possible_copies(&end.attempts, ledger.contract);
    send.retried = end.attempts.len() > 1;
    send.wire_ambiguous = end
        .attempts
        .iter()
        .any(|attempt| attempt.wire.is_some() && attempt.wire != send.wire);
    if let (UNKNOWN_PARTITION, Some(partition)) = (send.partition, reported_partition) {
        send.partition = partition;
    }

    let outcome = match classify(end, ledger.contract) {
        // With acks=0 the broker guarantees nothing.
        Outcome::Ok if send.acks == 0 => Outcome::Info,
        outcome => outcome,
    };
    send.outcome = Some(outcome);
    match outcome {
        Outcome::Ok => record_ack(ledger, line, id, seq, end),
        Outcome::Fail => record_failure(ledger, id, seq),
        Outcome::Info => {}
    }
}

fn limit_tracked_sends(ledger: &mut Ledger, id: u32) {
    let sends = &mut ledger.writers[id as usize].sends;
    while sends.len() > MAX_UNANSWERED_SENDS
        && let Some(oldest) = sends.first()
        && oldest.outcome == Some(Outcome::Info)
    {
        sends.pop_below(u64::MAX);
    }

    if sends.len() > MAX_UNDECIDED_SENDS {
        sends.pop_below(u64::MAX);
        ledger.incomplete.insert(Incomplete::TooManyUndecidedSends);
    }
}

fn record_failure(ledger: &mut Ledger, id: u32, seq: u64) {
    let writer = &mut ledger.writers[id as usize];
    let Some(send) = writer.sends.remove(seq) else {
        return;
    };

    let seqs = seq..seq + u64::from(send.count);
    writer.failed.insert(seqs.clone());
    writer
        .rejections
        .insert(seq, [send.invoke_line, send.end_line]);
    if ledger.is_online && writer.rejections.len() > MAX_UNANSWERED_SENDS {
        writer.rejections.pop_first();
    }

    if writer.read.overlaps(&seqs) {
        let place = ledger
            .partitions
            .get(send.partition as usize)
            .map(|partition| &partition.name);
        aborted_read::report(
            &mut ledger.findings,
            place,
            id,
            writer.value(seq),
            send.read_offset,
            send.lines(),
        );
    }

    if let Some(transaction) = send.transaction {
        ledger.transactions.write_failed(transaction, id, seq);
    }
}

fn record_ack(ledger: &mut Ledger, line: u64, id: u32, seq: u64, end: &SendEnd) {
    let writer = &mut ledger.writers[id as usize];
    let value = writer.value(seq);
    let Some(send) = writer.sends.get_mut(seq) else {
        return;
    };

    let seqs = seq..seq + u64::from(send.count);
    if send.transaction.is_none() {
        writer.acked.insert(seqs);
    }

    let Some(partition) = ledger.partitions.get_mut(send.partition as usize) else {
        return;
    };

    if let (Some(epoch), Some(node)) = (end.leader_epoch, end.node) {
        split_brain_ack::check_ack(&mut ledger.findings, partition, epoch, node, line);
    }
    let Some(offset) = end.offset else {
        return;
    };
    if ack_offset_implausible::is_zero_for_later(send, offset) {
        ack_offset_implausible::report_zero(&mut ledger.findings, partition, id, value, send);
        return;
    }

    send.acked_offset = Some(offset);
    let claim = AckedBatch {
        count: u64::from(send.count),
        writer: id,
        seq,
        line,
    };
    let last = offset + claim.count - 1;
    ack_offset_implausible::record_ack(partition, offset, claim);
    if ledger.is_online && partition.acked_batches.len() > MAX_UNDECIDED_SENDS {
        partition.acked_batches.pop_below(u64::MAX);
        ledger.incomplete.insert(Incomplete::TooManyUndecidedSends);
    }

    if partition.ack_high.is_none_or(|high| high.offset < last) {
        partition.ack_high = Some(AckHigh {
            offset: last,
            writer: id,
            line,
        });
    }

    if send.settled {
        // The record was read long ago; its acknowledged offset is known only now.
        ack_offset_implausible::check_position(&mut ledger.findings, partition, id, value, send);
        if ledger.is_online {
            writer.sends.remove(seq);
        }
    }
}

/// A committed write must survive; an aborted one must not be visible.
pub(super) fn end_transactional_writes(ledger: &mut Ledger, line: u64, ended: Ended) {
    for (writer_id, seq, count) in ended.writes {
        let writer = &mut ledger.writers[writer_id as usize];
        let seqs = seq..seq + u64::from(count);
        if ended.committed {
            if writer.send_of(seq).is_none_or(|(_, send)| send.is_acked()) {
                writer.acked.insert(seqs);
            }
        } else if !ended.visible.contains(&(writer_id, seq)) {
            if ledger.is_online {
                writer.sends.remove(seq);
            }
        } else {
            let send = writer.send_of(seq).map(|(_, send)| send);
            let place = send.and_then(|send| ledger.partitions.get(send.partition as usize));
            let lines = send.map_or([0; 3], |send| send.lines());
            let lines = [lines[0], lines[2], line];
            let offset = send.and_then(|send| send.read_offset);
            aborted_read::report(
                &mut ledger.findings,
                place.map(|partition| &partition.name),
                writer_id,
                writer.value(seq),
                offset,
                lines,
            );
        }
    }
}
