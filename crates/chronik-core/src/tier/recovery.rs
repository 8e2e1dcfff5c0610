//! Lets a partition that has lost its majority continue from the bucket, if that is ahead of the surviving replica.
//!
//! The newest manifest is lost with the other replicas, so the objects are found by listing the partition's prefix. They
//! overlap, because merges, compaction, deposed leaders and kept backups all leave objects behind. Each holds only
//! committed entries, though, so any *run*, in which each object begins where the previous one ends, is a valid log.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_records::BatchHeader;

use crate::partition::manifest::{Manifest, Object, Position};
use crate::partition::{Control, EpochStart, Log, TransactionScan};
use crate::raft::{RaftGroup, Trim};

/// The replica that a recovery has chosen. It is empty if all replicas are lost.
#[derive(Clone, Debug, Default)]
pub struct ChosenReplica {
    pub(super) log: Log,
    pub(super) committed: u64,
    pub(super) last_term: u64,
    pub(super) last_index: u64,
    pub(super) is_compacted: bool,
}

/// Derives the state of a partition from a run of objects, which the caller passes in log order.
#[derive(Debug)]
pub struct RunReader<'a> {
    chosen: &'a ChosenReplica,
    objects: Vec<Object>,
    epochs: Vec<EpochStart>,
    transactions: TransactionScan,
    /// The highest log start offset that the chosen replica or a control entry knows.
    start_offset: i64,
    has_diverged: bool,
}

/// The log with which the chosen replica replaces its own. It has no local records; backfill brings them.
#[derive(Clone, Debug)]
pub struct RecoveredLog {
    pub end: Trim,
    /// See [`Log::snapshot`].
    pub state: Bytes,
}

/// Why the chosen replica keeps its own log, although the bucket has later records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnusableRun {
    #[error("the bucket lacks older records, which the surviving replica would lose")]
    Incomplete,
    #[error("the objects contradict the surviving replica's log")]
    Diverged,
}

/// The best run that ends with one object.
#[derive(Clone, Copy)]
struct Run {
    last: Object,
    /// The position of the run without `last`.
    previous: Option<usize>,
    first_offset: i64,
    bytes: u64,
}

impl ChosenReplica {
    pub fn new(group: &RaftGroup, log: &Log, is_compacted: bool) -> ChosenReplica {
        // This replica has missed the end of its restore, and has nothing that the bucket lacks.
        if log.lacks_restored_entry() {
            return ChosenReplica {
                log: Log::default(),
                committed: 0,
                last_term: 0,
                last_index: 0,
                is_compacted,
            };
        }

        ChosenReplica {
            log: log.clone(),
            committed: group.committed(),
            last_term: group.term_of(group.last_index()).unwrap_or(0),
            last_index: group.last_index(),
            is_compacted,
        }
    }

    /// No object that begins below this offset can be ahead of the replica, because objects in pages are not merged.
    pub fn paged_below(&self) -> i64 {
        let entries = self.log.manifest().entries();
        let last_page = entries.iter().rfind(|entry| entry.is_page());
        last_page.map_or(0, |page| page.next_offset)
    }

    /// Compares as a Raft election does.
    pub fn is_behind(&self, object: &Object) -> bool {
        (self.last_term, self.last_index) < (object.last_term, object.last_index)
            && self.log.high_watermark() < object.next_offset
    }
}

/// Returns the run, in log order, that ends with the newest object and reaches back furthest.
pub fn find_newest_run(mut objects: Vec<Object>) -> Vec<Object> {
    objects.retain(Object::is_valid);
    objects.sort_by_key(Object::first_offset);

    let mut runs: Vec<Run> = Vec::new();
    let mut positions_by_end: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
    for object in objects {
        let adjoining = positions_by_end.get(&object.first_offset());
        let previous = adjoining
            .into_iter()
            .flatten()
            .copied()
            .filter(|position| runs[*position].can_continue_with(&object))
            .max_by_key(|position| runs[*position].rank());

        let earlier = previous.map(|position| runs[position]);
        let earlier_bytes = earlier.map_or(0, |run| run.bytes);
        let positions = positions_by_end.entry(object.next_offset).or_default();
        positions.push(runs.len());
        runs.push(Run {
            last: object,
            previous,
            first_offset: earlier.map_or(object.first_offset(), |run| run.first_offset),
            bytes: earlier_bytes.saturating_add(object.bytes),
        });
    }

    let mut newest = Vec::new();
    let mut next = runs.iter().max_by_key(|run| run.rank());
    while let Some(run) = next {
        newest.push(run.last);
        next = run.previous.map(|position| &runs[position]);
    }
    newest.reverse();
    newest
}

impl Run {
    fn can_continue_with(&self, object: &Object) -> bool {
        self.last.last_index < object.first_index && self.last.last_term <= object.last_term
    }

    /// A later term beats a longer log, because the bucket may still have records that an earlier recovery gave up.
    /// Among runs of the same offsets the smallest wins. It is the most compacted one, while another may hold values
    /// whose tombstones are gone.
    fn rank(&self) -> (u64, i64, Reverse<i64>, Reverse<u64>) {
        (
            self.last.last_term,
            self.last.next_offset,
            Reverse(self.first_offset),
            Reverse(self.bytes),
        )
    }
}

impl<'a> RunReader<'a> {
    pub fn new(chosen: &'a ChosenReplica) -> RunReader<'a> {
        let snapshot = chosen.log.snapshot(chosen.committed);
        let committed = Log::installed(&snapshot).expect("it was just encoded");
        let mut transactions = TransactionScan::new(&committed);
        if !chosen.is_compacted {
            transactions.infer_openings();
        }

        RunReader {
            chosen,
            objects: Vec::new(),
            epochs: Vec::new(),
            transactions,
            start_offset: chosen.log.start_offset(),
            has_diverged: false,
        }
    }

    /// Whether the caller must download the object and pass its entries. That includes the objects whose records are on
    /// the replica's disk: it gives those up, so the copy in the bucket must be intact.
    pub fn needs_entries(&self, object: &Object) -> bool {
        object.next_offset > self.chosen.log.first_entry_offset()
    }

    /// Takes the next object, with the leader epochs that its footer lists.
    pub fn add_object(&mut self, object: Object, epochs: &[EpochStart]) {
        // A footer does not say how far the object is compacted, so assume that it is not.
        self.objects.push(Object {
            clean_offset: object.first_offset(),
            ..object
        });

        for start in epochs {
            if self
                .epochs
                .last()
                .is_none_or(|last| last.epoch < start.epoch)
            {
                self.epochs.push(*start);
            }
        }
    }

    /// Takes the next entry that is not a membership change.
    pub fn add_entry(&mut self, index: u64, data: &[u8]) {
        self.transactions.entry(index, data);

        if Control::is(data) {
            let offset = Control::decode(data).map_or(0, |control| control.offset());
            self.start_offset = self.start_offset.max(offset);
        } else if let Ok(header) = BatchHeader::read(data) {
            self.has_diverged |= self.contradicts_replica(index, &header);
        }
    }

    /// A cluster that was put back from a cold copy has written two histories below one prefix.
    fn contradicts_replica(&self, index: u64, batch: &BatchHeader) -> bool {
        let log = &self.chosen.log;
        let is_below_high_watermark = batch.base_offset < log.high_watermark();
        if index > self.chosen.committed {
            return is_below_high_watermark;
        }

        // A replica that has copied a compacted log does not know the offsets of erased entries.
        if self.chosen.is_compacted {
            return false;
        }
        let epoch = log.epoch_at(batch.base_offset);
        !is_below_high_watermark || epoch.is_some_and(|epoch| epoch != batch.leader_epoch)
    }

    pub fn finish(self) -> Result<RecoveredLog, UnusableRun> {
        let first = *self.objects.first().ok_or(UnusableRun::Incomplete)?;
        let last = *self.objects.last().ok_or(UnusableRun::Incomplete)?;
        if self.has_diverged {
            return Err(UnusableRun::Diverged);
        }

        let replica_has_records = self.start_offset < self.chosen.log.end_offset();
        if replica_has_records && self.start_offset < first.first_offset() {
            return Err(UnusableRun::Incomplete);
        }

        let end = Position {
            index: last.last_index,
            term: last.last_term,
            offset: last.next_offset,
        };
        let start_offset = self.start_offset.clamp(first.first_offset(), end.offset);
        let manifest = Manifest::restored(self.objects, end);
        let mut log = Log::from_manifest(manifest, start_offset, end.offset, self.epochs, None);
        log.restore_transactions(self.transactions);

        Ok(RecoveredLog {
            end: Trim {
                index: end.index,
                term: end.term,
            },
            state: log.snapshot(end.index),
        })
    }
}

impl RecoveredLog {
    /// The log of a new partition, for one of which nothing is left.
    pub fn empty() -> RecoveredLog {
        RecoveredLog {
            end: Trim { index: 1, term: 1 },
            state: Log::default().snapshot(1),
        }
    }
}
