//! The checker's state: writers with their sends, partitions with the records observed in them, and consumers.

use crate::history::{Name, Outcome, PollMode, Value, Wire};
use crate::online::{BlockDigests, BlockReader, IntervalSet};
use crate::sorted_deque::SortedDeque;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// Placeholder writer for records whose payload cannot be attributed; their sequence is their offset.
pub(crate) const NO_WRITER: u32 = 0;

/// One incarnation of one producer in one partition, or in all partitions if it cannot choose the partition.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    pub(crate) producer: u32,
    pub(crate) incarnation: u32,
    /// `None` for a writer that uses a third-party partitioner.
    pub(crate) bound_partition: Option<u32>,
    pub(crate) idempotent: bool,
    pub(crate) transactional: bool,
    pub(crate) invoked: IntervalSet,
    /// Must survive.
    pub(crate) acked: IntervalSet,
    /// Must never be seen.
    pub(crate) failed: IntervalSet,
    /// Evidence for failed sends, by first sequence: the lines where they were sent and rejected.
    pub(crate) rejections: BTreeMap<u64, [u64; 2]>,
    /// Seen by any consumer.
    pub(crate) read: IntervalSet,
    /// Seen by the final read.
    pub(crate) final_read: IntervalSet,
    /// Keyed by first sequence; online mode drops settled sends.
    pub(crate) sends: SortedDeque<Box<Send>>,
}

/// The state of one sent batch.
#[derive(Clone, Debug)]
pub(crate) struct Send {
    pub(crate) count: u32,
    pub(crate) copies_allowed: u32,
    pub(crate) copies_seen: u32,
    /// `None` while the operation is open.
    pub(crate) outcome: Option<Outcome>,
    pub(crate) acks: i16,
    pub(crate) wire: Option<Wire>,
    /// Attempts were sent under different identities, so it is unknown which one was appended.
    pub(crate) wire_ambiguous: bool,
    pub(crate) retried: bool,
    pub(crate) transaction: Option<u64>,
    /// The highest acknowledged offset when this send began.
    pub(crate) acked_before: Option<AckHigh>,
    pub(crate) invoke_line: u64,
    pub(crate) end_line: u64,
    pub(crate) read_line: u64,
    pub(crate) partition: u32,
    /// The base offset that the broker returned.
    pub(crate) acked_offset: Option<u64>,
    /// The base offset that reads show.
    pub(crate) read_offset: Option<u64>,
    pub(crate) settled: bool,
}

/// The highest acknowledged offset of a partition, and its writer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AckHigh {
    pub(crate) offset: u64,
    pub(crate) writer: u32,
    pub(crate) line: u64,
}

/// Consecutive records first seen in one poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) offset: u64,
    pub(crate) count: u64,
    pub(crate) writer: u32,
    pub(crate) seq: u64,
    /// -1 if the consumer did not report it.
    pub(crate) epoch: i32,
    pub(crate) line: u64,
}

/// An acknowledged batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AckedBatch {
    pub(crate) count: u64,
    pub(crate) writer: u32,
    pub(crate) seq: u64,
    pub(crate) line: u64,
}

/// Two acknowledged batches that share an offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overlap {
    pub(crate) offset: u64,
    pub(crate) first: AckedBatch,
    pub(crate) second: AckedBatch,
}

/// Offsets that a reader passed without a record.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    pub(crate) offsets: Range<u64>,
    pub(crate) mode: PollMode,
    pub(crate) lines: [u64; 2],
}

/// The last batch of a writer in log order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settled {
    pub(crate) seq: u64,
    pub(crate) count: u32,
    pub(crate) offset: u64,
    pub(crate) wire: Option<Wire>,
    /// Attempted more than once, or without a definite response.
    pub(crate) unsure: bool,
    pub(crate) acked: bool,
    pub(crate) invoke_line: u64,
    pub(crate) end_line: u64,
    pub(crate) read_line: u64,
}

/// The bounds of all final reads of a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinalBounds {
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) reached: u64,
    pub(crate) line: u64,
}

/// A digest that a replica reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaDigest {
    pub(crate) node: u32,
    pub(crate) commit: u64,
    pub(crate) digest: u64,
    pub(crate) line: u64,
}

/// An offset and the history line that reported it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReportedOffset {
    pub(crate) offset: u64,
    pub(crate) line: u64,
}

/// The most recent increases of a reported end offset.
#[derive(Debug, Default)]
pub(crate) struct EndOffsetHistory {
    maxima: VecDeque<ReportedOffset>,
}

#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) name: Name,
    /// Keyed by offset; online mode keeps only the unsettled window.
    pub(crate) observed: SortedDeque<Run>,
    pub(crate) acked_batches: SortedDeque<AckedBatch>,
    pub(crate) observed_offsets: IntervalSet,
    pub(crate) acked_offsets: IntervalSet,
    /// Delivered to or passed by some reader.
    pub(crate) covered: IntervalSet,
    /// The same for read_committed consumers.
    pub(crate) covered_committed: IntervalSet,
    pub(crate) final_offsets: IntervalSet,
    pub(crate) reported_holes: IntervalSet,
    pub(crate) gaps: Vec<Gap>,
    pub(crate) overlaps: Vec<Overlap>,
    pub(crate) ack_high: Option<AckHigh>,
    pub(crate) last_settled: FxHashMap<u32, Settled>,
    pub(crate) settled_below: u64,
    pub(crate) blocks: BlockDigests,
    pub(crate) log_end: EndOffsetHistory,
    pub(crate) high_watermark: EndOffsetHistory,
    /// Which node acknowledged in which leader epoch.
    pub(crate) epoch_acks: BTreeMap<i32, (u32, u64)>,
    pub(crate) replica_digests: BTreeMap<u64, Vec<ReplicaDigest>>,
    /// Pairs of nodes whose replicas are known to differ.
    pub(crate) diverged: BTreeSet<(u32, u32)>,
    pub(crate) final_bounds: Option<FinalBounds>,
    pub(crate) transactional: bool,
}

/// One consumer's position in one partition.
#[derive(Debug, Default)]
pub(crate) struct ReadPosition {
    pub(crate) next: Option<u64>,
    pub(crate) line: u64,
    pub(crate) blocks: BlockReader,
}

/// Number of increases of an end offset that are remembered: more than any operation spans.
const MAX_ENDS: usize = 256;

impl EndOffsetHistory {
    /// Returns the highest end offset reported before a line.
    pub(crate) fn before(&self, line: u64) -> Option<ReportedOffset> {
        self.maxima
            .iter()
            .rev()
            .find(|reported| reported.line < line)
            .copied()
    }

    pub(crate) fn record(&mut self, offset: u64, line: u64) {
        if self.maxima.back().is_none_or(|last| last.offset < offset) {
            self.maxima.push_back(ReportedOffset { offset, line });
        }
        if self.maxima.len() > MAX_ENDS {
            self.maxima.pop_front();
        }
    }
}

impl Writer {
    /// The batch that holds a sequence, with its first sequence.
    pub(crate) fn send_of(&self, seq: u64) -> Option<(u64, &Send)> {
        let (first, send) = self.sends.until(seq)?;
        (seq < first + u64::from(send.count)).then_some((first, send))
    }

    pub(crate) fn send_of_mut(&mut self, seq: u64) -> Option<(u64, &mut Send)> {
        let (first, send) = self.sends.until_mut(seq)?;
        (seq < first + u64::from(send.count)).then_some((first, send))
    }

    /// Returns the history lines that show the rejection of a sequence.
    pub(crate) fn rejection_of(&self, seq: u64) -> [u64; 2] {
        let rejection = self.rejections.range(..=seq).next_back();
        rejection.map_or([0; 2], |(_, lines)| *lines)
    }

    pub(crate) fn value(&self, seq: u64) -> Value {
        Value {
            producer: self.producer,
            incarnation: self.incarnation,
            seq,
        }
    }

    /// One number for the writer in digests.
    pub(crate) fn identity(&self) -> u64 {
        u64::from(self.producer) << 32 | u64::from(self.incarnation)
    }
}

impl Send {
    /// Returns the history lines of its invocation, response and read.
    pub(crate) fn lines(&self) -> [u64; 3] {
        [self.invoke_line, self.end_line, self.read_line]
    }

    pub(crate) fn is_acked(&self) -> bool {
        self.outcome == Some(Outcome::Ok)
    }
}

impl Settled {
    /// Returns the history lines of its invocation, response and read.
    pub(crate) fn lines(&self) -> [u64; 3] {
        [self.invoke_line, self.end_line, self.read_line]
    }
}

impl Run {
    pub(crate) fn offsets(&self) -> Range<u64> {
        self.offset..self.offset + self.count
    }

    pub(crate) fn seqs(&self) -> Range<u64> {
        self.seq..self.seq + self.count
    }

    /// The part at these offsets, which must lie within.
    pub(crate) fn part(&self, offsets: Range<u64>) -> Run {
        Run {
            offset: offsets.start,
            count: offsets.end - offsets.start,
            seq: self.seq + (offsets.start - self.offset),
            ..*self
        }
    }
}

impl Partition {
    pub(crate) fn new(name: Name) -> Partition {
        Partition {
            name,
            observed: SortedDeque::default(),
            acked_batches: SortedDeque::default(),
            observed_offsets: IntervalSet::default(),
            acked_offsets: IntervalSet::default(),
            covered: IntervalSet::default(),
            covered_committed: IntervalSet::default(),
            final_offsets: IntervalSet::default(),
            reported_holes: IntervalSet::default(),
            gaps: Vec::new(),
            overlaps: Vec::new(),
            ack_high: None,
            last_settled: FxHashMap::default(),
            settled_below: 0,
            blocks: BlockDigests::default(),
            log_end: EndOffsetHistory::default(),
            high_watermark: EndOffsetHistory::default(),
            epoch_acks: BTreeMap::new(),
            replica_digests: BTreeMap::new(),
            diverged: BTreeSet::new(),
            final_bounds: None,
            transactional: false,
        }
    }

    /// Offsets below it were deleted on purpose, as far as the history knows.
    pub(crate) fn log_start(&self) -> u64 {
        self.final_bounds.map_or(0, |bounds| bounds.start)
    }
}
