//! The final check after the cluster heals: every acknowledged record must be in the final log.

use super::ledger::Ledger;
use crate::anomaly::{dirty_then_lost, final_lost, unseen};
use crate::finding::Findings;
use crate::history::FinalRead;
use crate::state::{FinalBounds, Partition, Writer};
use std::ops::Range;

/// What became of a record that the final read did not deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MissingRecord {
    /// Deleted on purpose, or impossible to determine.
    Deleted,
    Lost {
        offset: Option<u64>,
    },
    /// The final read did not get that far.
    NotReached {
        offset: Option<u64>,
    },
}

pub(super) fn record_final_read(ledger: &mut Ledger, line: u64, read: &FinalRead) {
    let id = ledger.partition_id(&read.partition);
    let bounds = &mut ledger.partitions[id as usize].final_bounds;
    let before = bounds.take();
    *bounds = Some(FinalBounds {
        start: before.map_or(read.start, |before| before.start.max(read.start)),
        end: before.map_or(read.end, |before| before.end.max(read.end)),
        reached: before.map_or(read.reached, |before| before.reached.max(read.reached)),
        line,
    });
}

pub(super) fn check_final_reads(ledger: &mut Ledger) {
    for (id, writer) in ledger.writers.iter().enumerate().skip(1) {
        let id = id as u32;
        check_writer(&mut ledger.findings, &ledger.partitions, id, writer);
    }
}

fn check_writer(findings: &mut Findings, partitions: &[Partition], id: u32, writer: &Writer) {
    for acked in writer.acked.iter() {
        for seqs in writer.final_read.missing(acked) {
            for seqs in by_send(writer, seqs) {
                let Some((partition, bounds, missing)) =
                    classify_missing(partitions, writer, seqs.start)
                else {
                    continue;
                };
                let lines = evidence(writer, seqs.start, bounds.line);
                match missing {
                    MissingRecord::Deleted => {}
                    MissingRecord::Lost { offset } => {
                        final_lost::report(findings, partition, id, writer, &seqs, offset, lines)
                    }
                    MissingRecord::NotReached { offset } => {
                        unseen::report(findings, partition, id, writer, &seqs, offset, lines)
                    }
                }
            }
        }
    }

    if writer.transactional {
        // Records seen by read_uncommitted consumers may legitimately have been aborted.
        return;
    }

    for read in writer.read.iter() {
        for seqs in writer.final_read.missing(read) {
            for seqs in writer
                .acked
                .missing(seqs)
                .into_iter()
                .flat_map(|seqs| by_send(writer, seqs))
            {
                if let Some((partition, bounds, MissingRecord::Lost { offset })) =
                    classify_missing(partitions, writer, seqs.start)
                {
                    let lines = evidence(writer, seqs.start, bounds.line);
                    dirty_then_lost::report(findings, partition, id, writer, &seqs, offset, lines);
                }
            }
        }
    }
}

/// Splits a sequence range at the boundaries of the sends that are still tracked.
fn by_send(writer: &Writer, seqs: Range<u64>) -> Vec<Range<u64>> {
    let mut parts = Vec::new();
    let mut from = seqs.start;
    for (first, _) in writer.sends.range(seqs.start + 1..seqs.end) {
        parts.push(from..first);
        from = first;
    }
    parts.push(from..seqs.end);
    parts
}

fn classify_missing<'a>(
    partitions: &'a [Partition],
    writer: &Writer,
    seq: u64,
) -> Option<(&'a Partition, FinalBounds, MissingRecord)> {
    let known = writer.send_of(seq);
    let bound_partition = writer
        .bound_partition
        .or_else(|| known.map(|(_, send)| send.partition))?;
    let partition = partitions.get(bound_partition as usize)?;
    let bounds = partition.final_bounds?;
    let base = known
        .and_then(|(first, send)| Some(send.read_offset.or(send.acked_offset)? + (seq - first)));
    let missing = match base {
        Some(offset) if offset < bounds.start => MissingRecord::Deleted,
        Some(offset) if offset >= bounds.reached && offset < bounds.end => {
            MissingRecord::NotReached { offset: base }
        }
        Some(_) => MissingRecord::Lost { offset: base },
        None => classify_without_offset(bounds, writer, seq),
    };
    Some((partition, bounds, missing))
}

/// Online mode forgets the offset, and some acknowledgements have none, so the order of the writer's sequences is used
/// instead.
fn classify_without_offset(bounds: FinalBounds, writer: &Writer, seq: u64) -> MissingRecord {
    let first_seen = writer
        .final_read
        .first()
        .map_or(u64::MAX, |first| first.start);
    let seen_end = writer.final_read.end().unwrap_or(0);
    if bounds.start > 0 && seq < first_seen {
        MissingRecord::Deleted
    } else if seq < seen_end || bounds.reached >= bounds.end {
        MissingRecord::Lost { offset: None }
    } else {
        MissingRecord::NotReached { offset: None }
    }
}

fn evidence(writer: &Writer, seq: u64, final_line: u64) -> [u64; 4] {
    let [invoke, end, read] = writer.send_of(seq).map_or([0; 3], |(_, send)| send.lines());
    [invoke, end, read, final_line]
}
