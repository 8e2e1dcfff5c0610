//! Polls: compares the records that each consumer saw at an offset with what other consumers saw there.

use super::ledger::Ledger;
use super::settle::settle;
use crate::anomaly::{
    aborted_read, corrupt, duplicate, epoch_regress, inconsistent_offset, misrouted,
    nonmonotonic_poll, phantom, stale_tail,
};
use crate::history::{Content, Isolation, Name, Poll, PollMode, Positions, Record};
use crate::state::{Gap, NO_WRITER, ReadPosition, Run};
use rustc_hash::FxHashMap;

/// Settling a fraction of the window at a time avoids paying its cost on every poll.
const SETTLE_STEPS_PER_WINDOW: u64 = 16;

/// Follows every consumer through the partitions that it reads.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    /// By client task and partition.
    positions: FxHashMap<(u32, u32), ReadPosition>,
}

impl Consumers {
    /// Forgets where a client task was in all its partitions.
    pub(super) fn forget_positions(&mut self, proc: u32) {
        self.positions.retain(|(consumer, _), _| *consumer != proc);
    }

    pub(super) fn poll(&mut self, ledger: &mut Ledger, line: u64, proc: u32, poll: &Poll) {
        for (name, records) in &poll.records {
            if records.is_empty() {
                continue;
            }

            let partition = ledger.partition_id(name);
            self.follow(ledger, line, proc, partition, poll, records);
            for record in records {
                self.observe(ledger, line, proc, partition, poll, record);
            }

            if let Some(group) = &poll.group {
                let known = &mut ledger.partitions[partition as usize];
                ledger.groups.delivered(
                    &mut ledger.findings,
                    known,
                    partition,
                    group,
                    proc,
                    line,
                    records,
                );
            }

            if ledger.is_online {
                settle_behind_frontier(ledger, partition);
            }
        }
    }

    /// The consumer assigned itself a new set of partitions, which invalidates its earlier positions.
    pub(super) fn assign(
        &mut self,
        ledger: &mut Ledger,
        line: u64,
        proc: u32,
        positions: &Positions,
    ) {
        self.forget_positions(proc);
        self.seek(ledger, line, proc, positions);
    }

    pub(super) fn seek(
        &mut self,
        ledger: &mut Ledger,
        line: u64,
        proc: u32,
        positions: &Positions,
    ) {
        for (name, position) in positions {
            let partition = ledger.partition_id(name);
            let reader = ReadPosition {
                next: *position,
                line,
                ..ReadPosition::default()
            };
            self.positions.insert((proc, partition), reader);
        }
    }

    pub(super) fn assigned(
        &mut self,
        ledger: &mut Ledger,
        line: u64,
        proc: u32,
        group: &Name,
        generation: i32,
        positions: &Positions,
    ) {
        self.seek(ledger, line, proc, positions);
        for (name, position) in positions {
            let id = ledger.partition_id(name);
            let partition = &ledger.partitions[id as usize];
            ledger.groups.assigned(
                &mut ledger.findings,
                &partition.name,
                id,
                group,
                generation,
                proc,
                line,
                *position,
            );
        }
    }

    pub(super) fn revoked(
        &mut self,
        ledger: &mut Ledger,
        proc: u32,
        group: &Name,
        partitions: &[Name],
    ) {
        for name in partitions {
            let partition = ledger.partition_id(name);
            self.positions.remove(&(proc, partition));
            ledger.groups.revoked(partition, group, proc);
        }
    }

    /// Advances the consumer's position, and records the offsets that it passed or moved back over.
    fn follow(
        &mut self,
        ledger: &mut Ledger,
        line: u64,
        proc: u32,
        id: u32,
        poll: &Poll,
        records: &[Record],
    ) {
        let reader = self.positions.entry((proc, id)).or_default();
        let partition = &mut ledger.partitions[id as usize];
        if records[0].offset >= partition.settled_below {
            // Offsets that are still tracked per record need no digest.
            reader.blocks = Default::default();
        }

        let mut next = reader.next.unwrap_or(records[0].offset);
        let mut covered_from = next.min(records[0].offset);
        for record in records {
            if record.offset < next {
                let lines = [reader.line, line];
                nonmonotonic_poll::check(
                    &mut ledger.findings,
                    &partition.name,
                    poll.mode,
                    next,
                    record.offset,
                    lines,
                );
                covered_from = covered_from.min(record.offset);
            } else if record.offset > next {
                partition.gaps.push(Gap {
                    offsets: next..record.offset,
                    mode: poll.mode,
                    lines: [reader.line, line],
                });
            }
            next = record.offset + u64::from(record.count);
        }

        partition.covered.insert(covered_from..next);
        if poll.isolation == Isolation::Committed {
            partition.covered_committed.insert(covered_from..next);
        }

        reader.next = Some(next);
        reader.line = line;
    }

    fn observe(
        &mut self,
        ledger: &mut Ledger,
        line: u64,
        proc: u32,
        id: u32,
        poll: &Poll,
        record: &Record,
    ) {
        let Content::Value(value) = record.content else {
            return observe_invalid(ledger, line, id, record);
        };

        let writer = ledger.writer_seen(id, value);
        let run = Run {
            offset: record.offset,
            count: u64::from(record.count),
            writer,
            seq: value.seq,
            epoch: record.leader_epoch.unwrap_or(-1),
            line,
        };

        let partition = &mut ledger.partitions[id as usize];
        if poll.mode == PollMode::Final {
            ledger.writers[writer as usize]
                .final_read
                .insert(run.seqs());
            partition.final_offsets.insert(run.offsets());
        }

        if partition.transactional || poll.transaction.is_some() {
            let writers = &ledger.writers;
            ledger.transactions.read(
                &mut ledger.findings,
                &partition.name,
                writers,
                &run,
                poll.isolation,
                poll.transaction,
            );
        }

        if run.offset >= partition.settled_below {
            return observe_tracked(ledger, id, run);
        }

        let split = partition.settled_below.min(run.offset + run.count);
        self.observe_evicted(ledger, proc, id, run.part(run.offset..split));
        if split < run.offset + run.count {
            observe_tracked(ledger, id, run.part(split..run.offset + run.count));
        }
    }

    /// Handles a run behind the window, where digests replace the records.
    fn observe_evicted(&mut self, ledger: &mut Ledger, proc: u32, id: u32, run: Run) {
        let partition = &ledger.partitions[id as usize];
        let writer = &mut ledger.writers[run.writer as usize];
        let known = phantom::check(&mut ledger.findings, partition, writer, &run)
            && aborted_read::check(&mut ledger.findings, partition, writer, &run);
        if known && !writer.read.covers(&run.seqs()) {
            writer.read.insert(run.seqs());
            if partition.observed_offsets.overlaps(&run.offsets()) {
                inconsistent_offset::report_evicted(&mut ledger.findings, partition, writer, &run);
            }
        }

        let identity = ledger.writers[run.writer as usize].identity();
        let reader = self.positions.entry((proc, id)).or_default();
        let findings = &mut ledger.findings;
        let line = run.line;
        let blocks = &partition.blocks;

        blocks.compare(
            &mut reader.blocks,
            run.offset,
            identity,
            run.seq,
            run.count,
            |block| {
                inconsistent_offset::report_block(findings, partition, block, line);
            },
        );
    }
}

/// Checks the high watermarks in the response to a poll that was invoked at the line `began`.
pub(super) fn check_high_watermarks(ledger: &mut Ledger, began: u64, line: u64, poll: &Poll) {
    for (name, offset) in &poll.high_watermarks {
        let id = ledger.partition_id(name);
        let partition = &mut ledger.partitions[id as usize];
        stale_tail::check_high_watermark(&mut ledger.findings, partition, began, line, *offset);
    }
}

/// Handles a run in the part of the log that is tracked per record.
fn observe_tracked(ledger: &mut Ledger, id: u32, run: Run) {
    let partition = &ledger.partitions[id as usize];
    let end = run.offset + run.count;
    if !partition.observed_offsets.overlaps(&run.offsets()) {
        return observe_first(ledger, id, run);
    }
    let before = partition.observed.until(run.offset);
    if let Some((_, known)) = before
        && known.offset + known.count >= end
    {
        let known = *known;
        return compare_runs(ledger, id, known, run);
    }

    let from = before.map_or(run.offset, |(offset, _)| offset);
    let known: Vec<Run> = partition
        .observed
        .range(from..end)
        .map(|(_, known)| *known)
        .collect();
    let mut cursor = run.offset;
    for known in known {
        let known_end = known.offset + known.count;
        if known_end <= cursor {
            continue;
        }
        if cursor < known.offset {
            observe_first(ledger, id, run.part(cursor..known.offset));
        }
        let shared = known.offset.max(cursor)..known_end.min(end);
        cursor = shared.end;
        compare_runs(ledger, id, known, run.part(shared));
    }

    if cursor < end {
        observe_first(ledger, id, run.part(cursor..end));
    }
}

/// Handles offsets that were read before: the records must be the same.
fn compare_runs(ledger: &mut Ledger, id: u32, known: Run, run: Run) {
    let expected = known.part(run.offsets());
    let same = expected.writer == run.writer && expected.seq == run.seq;
    if same {
        return;
    }
    if known.writer == NO_WRITER {
        ledger.writers[run.writer as usize].read.insert(run.seqs());
        return;
    }

    let partition = &ledger.partitions[id as usize];
    let writer = &mut ledger.writers[run.writer as usize];
    if phantom::check(&mut ledger.findings, partition, writer, &run)
        && aborted_read::check(&mut ledger.findings, partition, writer, &run)
    {
        writer.read.insert(run.seqs());
        inconsistent_offset::report(
            &mut ledger.findings,
            partition,
            &ledger.writers,
            &expected,
            &run,
        );
    }

    // In any case the record was delivered, so it must not be reported as lost.
    ledger.writers[run.writer as usize].read.insert(run.seqs());
}

/// Handles offsets that are read for the first time.
fn observe_first(ledger: &mut Ledger, id: u32, run: Run) {
    let partition = &mut ledger.partitions[id as usize];
    let writer = &mut ledger.writers[run.writer as usize];
    phantom::check(&mut ledger.findings, partition, writer, &run);
    aborted_read::check(&mut ledger.findings, partition, writer, &run);
    duplicate::check(&mut ledger.findings, partition, writer, &run);
    writer.read.insert(run.seqs());
    epoch_regress::check(&mut ledger.findings, partition, &run);

    let from = writer.send_of(run.seq).map_or(run.seq, |(first, _)| first);
    for (first, send) in writer.sends.range_mut(from..run.seq + run.count) {
        let within = run.seq.max(first);
        let offset = run.offset + (within - run.seq);
        let Some(base) = offset.checked_sub(within - first) else {
            continue;
        };
        if send.read_offset.is_none() || send.acked_offset == Some(base) {
            send.read_offset = Some(base);
            send.read_line = run.line;
        }
        if send.partition != id {
            let value = (run.writer, first);
            misrouted::check_position(&mut ledger.findings, partition, value, send);
            send.partition = id;
        }
    }

    partition.observed_offsets.insert(run.offsets());
    partition.observed.insert(run.offset, run);
}

/// Handles a record that does not belong to this run and partition; it still occupies its offsets.
fn observe_invalid(ledger: &mut Ledger, line: u64, id: u32, record: &Record) {
    let partition = &mut ledger.partitions[id as usize];
    corrupt::report(&mut ledger.findings, partition, id, line, record);
    let run = Run {
        offset: record.offset,
        count: u64::from(record.count),
        writer: NO_WRITER,
        seq: record.offset,
        epoch: -1,
        line,
    };

    for missing in partition.observed_offsets.missing(run.offsets()) {
        partition.observed.insert(missing.start, run.part(missing));
    }
    partition.observed_offsets.insert(run.offsets());
}

fn settle_behind_frontier(ledger: &mut Ledger, id: u32) {
    let partition = &ledger.partitions[id as usize];
    // A reader that looked at the tail only does not move the frontier: its interval is not the first.
    let frontier = partition.covered.first().map_or(0, |first| first.end);
    let upto = frontier.saturating_sub(ledger.window_offsets);
    if upto >= partition.settled_below + ledger.window_offsets / SETTLE_STEPS_PER_WINDOW {
        settle(ledger, id, upto);
    }
}
