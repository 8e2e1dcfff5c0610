//! Settling: a range of the log that consumers have passed is checked in offset order and, in online mode, forgotten.

use super::Checker;
use crate::anomaly::{
    ack_offset_implausible, duplicate, idempotent_gap, lost_write, nonmonotonic_send, poll_skip,
    realtime_order,
};
use crate::history::Outcome;
use crate::state::{AckedBatch, NO_WRITER, Run, Settled};

impl Checker {
    /// Checks everything below `upto`, which must never decrease.
    pub(super) fn settle(&mut self, id: u32, upto: u64) {
        // A run is forgotten as a whole, so the boundary moves to its end.
        let mut settled_below = upto;
        while let Some((_, run)) = self.partitions[id as usize].observed.pop_below(upto) {
            settled_below = settled_below.max(run.offset + run.count);
            self.settle_run(id, run);
        }

        while let Some((offset, claim)) = self.partitions[id as usize].acked_batches.pop_below(upto)
        {
            self.settle_acked_batch(id, offset, claim);
        }

        let partition = &mut self.partitions[id as usize];
        ack_offset_implausible::check_overlaps(&mut self.findings, partition, &self.writers, upto);
        poll_skip::check_gaps(&mut self.findings, partition, self.contract, upto);
        self.groups.settle(&mut self.findings, partition, id, upto);
        partition.settled_below = settled_below;
    }

    fn settle_run(&mut self, id: u32, run: Run) {
        if run.writer == NO_WRITER {
            return self.suppress_acked_batch(id, run);
        }

        if self.is_online {
            let identity = self.writers[run.writer as usize].identity();
            let blocks = &mut self.partitions[id as usize].blocks;
            blocks.record(run.offset, identity, run.seq, run.count);
        }

        let mut seq = run.seq;
        while seq < run.seq + run.count {
            let writer = &self.writers[run.writer as usize];
            let next = || writer.sends.range(seq..run.seq + run.count).next();
            let next = || next().map(|(first, send)| (first, &**send));
            let Some((first, send)) = writer.send_of(seq).or_else(next) else {
                return;
            };
            seq = first + u64::from(send.count);
            self.settle_send(id, run.writer, first);
        }
    }

    /// An acknowledged record that was read back as unattributable is reported as such, not also as lost.
    fn suppress_acked_batch(&mut self, id: u32, run: Run) {
        let partition = &self.partitions[id as usize];
        for (base, claim) in partition
            .acked_batches
            .range(0..run.offset + run.count)
            .rev()
        {
            if base + claim.count <= run.offset {
                break;
            }
            for offset in run.offset.max(base)..(run.offset + run.count).min(base + claim.count) {
                self.findings
                    .suppress(claim.writer, claim.seq + (offset - base));
            }
        }
    }

    /// Settles a send that was read.
    fn settle_send(&mut self, id: u32, writer_id: u32, seq: u64) {
        let partition = &mut self.partitions[id as usize];
        let writer = &mut self.writers[writer_id as usize];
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
        let findings = &mut self.findings;
        ack_offset_implausible::check_position(findings, partition, writer_id, value, &send);
        duplicate::check_copies(findings, partition, writer_id, value, &send);

        let settled = Settled {
            seq,
            count: send.count,
            offset: place,
            wire: send.wire.filter(|_| !send.wire_ambiguous),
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
                    nonmonotonic_send::check(
                        findings, partition, writer_id, value, &last, &settled,
                    );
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
            &self.writers,
            writer_id,
            value,
            &send,
            place,
        );
        lost_write::check(
            findings,
            partition,
            &self.writers[writer_id as usize],
            writer_id,
            seq,
            place,
        );
        if self.is_online && send.outcome.is_some() {
            self.writers[writer_id as usize].sends.remove(seq);
        }
    }

    /// Settles an acknowledged send: it was read, or it is lost, or no consumer reached its offset.
    fn settle_acked_batch(&mut self, id: u32, offset: u64, claim: AckedBatch) {
        let partition = &self.partitions[id as usize];
        let writer = &mut self.writers[claim.writer as usize];
        let Some(send) = writer.sends.get_mut(claim.seq) else {
            return;
        };
        if send.read_offset.is_some() || send.settled {
            return;
        }

        debug_assert_eq!(send.outcome, Some(Outcome::Ok));
        let is_in_transaction = send.transaction.is_some();
        let lost = lost_write::check(
            &mut self.findings,
            partition,
            writer,
            claim.writer,
            claim.seq,
            offset,
        );
        let is_decided = lost || partition.covered.contains(offset);

        // The rest of its transaction may still affect the verdict.
        if self.is_online && is_decided && !is_in_transaction {
            writer.sends.remove(claim.seq);
        }
    }
}
