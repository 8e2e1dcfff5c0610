//! Assembles one damaged range of a log from the offers of peers, entry by entry.

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use chronik_fault::injected;
use chronik_records::batch::{self, BatchHeader, NO_TIMESTAMP};

use super::{Losses, Offer, OfferedEntry, Peer};
use crate::ids::NodeId;
use crate::partition::Control;
use crate::raft::TermStart;

/// What a damaged replica knows of its log without reading it.
#[derive(Clone, Debug, Default)]
pub struct LocalLog {
    /// Oldest first.
    pub terms: Vec<TermStart>,
    pub committed: u64,
    pub start_offset: i64,
    pub high_watermark: i64,
    pub end_offset: i64,
    pub is_compacted: bool,
}

/// Adjacent entries that cannot be read, and the offsets that they held.
#[derive(Clone, Debug)]
pub struct DamagedEntries {
    pub indexes: RangeInclusive<u64>,
    pub offsets: Range<i64>,
}

/// What the caller of [`Fill::next_step`] does next. The writes cover the range in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Request the entries from this index on, and pass the response to [`Fill::on_response`].
    Ask {
        node: NodeId,
        first_index: u64,
    },
    Put(CheckedEntry),
    /// Write the entries up to this index as a gap.
    Erase {
        last_index: u64,
        term: u64,
        next_offset: i64,
    },
}

/// An entry that may be written, with the columns of its row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedEntry {
    pub entry: OfferedEntry,
    pub base_offset: i64,
    pub offset_span: u32,
    pub max_timestamp: i64,
}

/// The repair of one damaged range.
pub struct Fill<'a> {
    log: &'a LocalLog,
    losses: &'a mut Losses,
    /// Whether batches that lack records, or leave a gap, are taken.
    is_lenient: bool,
    sources: Vec<(NodeId, Source)>,
    next_index: u64,
    last_index: u64,
    /// From the end of the last batch that was taken to the end of the range.
    offsets: Range<i64>,
    has_taken_batch: bool,
    /// A hole and what follows it up to the next batch, which shows how many offsets the hole had.
    pending: Vec<Pending>,
    steps: VecDeque<Step>,
}

/// A peer's last response.
enum Source {
    Unasked,
    Silent,
    Lacks {
        through: u64,
    },
    Offers {
        committed: u64,
        entries: VecDeque<OfferedEntry>,
    },
}

/// What one peer has at the next index.
enum Verdict {
    Unknown,
    Intact(OfferedEntry, Option<BatchHeader>),
    /// An entry without data. It is either the no-op of a new leader, or an entry whose records compaction or a skip
    /// has erased. Only the offsets of the batches around it show whether records are missing.
    Empty,
    MayHave {
        through: u64,
    },
    Lacks {
        through: u64,
    },
}

enum Pending {
    Hole(Hole),
    Entry(OfferedEntry),
}

/// Entries for which no peer has data.
struct Hole {
    first_index: u64,
    last_index: u64,
    /// A peer has each of them as an empty entry.
    is_empty: bool,
    waiting_for: BTreeSet<NodeId>,
}

impl<'a> Fill<'a> {
    /// Begins a repair, or returns `None` if the damaged entries are not all committed.
    ///
    /// Entries that no peer supplies are erased and added to `losses`, from which the caller decides whether to keep
    /// the result. `is_skip` means that an operator has agreed to skip lost records: then a batch is taken even if
    /// some of its records are missing.
    pub fn new(
        log: &'a LocalLog,
        peers: &[Peer],
        damaged: DamagedEntries,
        is_skip: bool,
        losses: &'a mut Losses,
    ) -> Option<Fill<'a>> {
        let (next_index, last_index) = damaged.indexes.into_inner();
        if next_index > last_index || last_index > log.committed {
            return None;
        }

        if log.is_compacted {
            losses.needs_consent = true;
            let undamaged = peers.iter().filter(|peer| !peer.is_damaged);
            losses.waiting_for.extend(undamaged.map(|peer| peer.node));
        }

        let source = |peer: &Peer| {
            if peer.is_reachable {
                (peer.node, Source::Unasked)
            } else {
                (peer.node, Source::Silent)
            }
        };

        Some(Fill {
            log,
            losses,
            is_lenient: is_skip || log.is_compacted,
            sources: peers.iter().map(source).collect(),
            next_index,
            last_index,
            offsets: damaged.offsets.start..damaged.offsets.end.min(log.end_offset),
            has_taken_batch: false,
            pending: Vec::new(),
            steps: VecDeque::new(),
        })
    }

    /// Returns `None` once the whole range is written.
    pub fn next_step(&mut self) -> Option<Step> {
        while self.steps.is_empty() && self.next_index <= self.last_index {
            self.decide_next_index();
        }
        if self.next_index > self.last_index {
            self.settle_pending(self.offsets.end);
        }
        self.steps.pop_front()
    }

    /// The response to [`Step::Ask`]; `None` if there was none.
    pub fn on_response(&mut self, node: NodeId, offer: Option<Offer>) {
        let first = self.next_index;
        let are_requested = |entries: &[OfferedEntry]| {
            !entries.is_empty()
                && (first..)
                    .zip(entries)
                    .all(|(index, entry)| entry.index == index)
        };
        let response = match offer {
            Some(Offer::Lacks { through }) if through >= first => Source::Lacks { through },
            Some(Offer::Entries { committed, entries }) if are_requested(&entries) => {
                Source::Offers {
                    committed,
                    entries: entries.into(),
                }
            }
            _ => Source::Silent,
        };
        if let Some((_, source)) = self.sources.iter_mut().find(|(other, _)| *other == node) {
            *source = response;
        }
    }

    fn decide_next_index(&mut self) {
        let index = self.next_index;
        for (_, source) in &mut self.sources {
            if let Source::Offers { entries, .. } = source {
                while entries.pop_front_if(|entry| entry.index < index).is_some() {}
            }
        }

        let mut unknown = None;
        let mut hole = Hole {
            first_index: index,
            last_index: self.last_index,
            is_empty: false,
            waiting_for: BTreeSet::new(),
        };

        for (node, source) in &self.sources {
            let through = match self.judge(source) {
                Verdict::Intact(entry, header) => return self.take(entry, header),
                Verdict::Unknown => {
                    unknown = unknown.or(Some(*node));
                    index
                }
                Verdict::Empty => {
                    hole.is_empty = true;
                    index
                }
                Verdict::MayHave { through } => {
                    hole.waiting_for.insert(*node);
                    through
                }
                Verdict::Lacks { through } => through,
            };
            hole.last_index = hole.last_index.min(through);
        }

        if let Some(node) = unknown {
            return self.steps.push_back(Step::Ask {
                node,
                first_index: index,
            });
        }

        self.next_index = hole.last_index + 1;
        match self.pending.last_mut() {
            Some(Pending::Hole(last)) => {
                last.last_index = hole.last_index;
                last.is_empty &= hole.is_empty;
                last.waiting_for.extend(hole.waiting_for);
            }
            _ => self.pending.push(Pending::Hole(hole)),
        }
    }

    fn judge(&self, source: &Source) -> Verdict {
        let through = self.next_index;
        let (committed, entry) = match source {
            Source::Silent => return Verdict::MayHave { through: u64::MAX },
            Source::Lacks { through } if *through >= self.next_index => {
                return Verdict::Lacks { through: *through };
            }
            Source::Offers { committed, entries } if !entries.is_empty() => {
                (*committed, &entries[0])
            }
            _ => return Verdict::Unknown,
        };

        // Raft does not know the terms of backfilled entries. It is enough that the peer has committed them.
        let is_backfilled = self
            .log
            .terms
            .first()
            .is_some_and(|first| entry.index < first.index);
        if entry.term != self.term_of(entry.index)
            && !is_backfilled
            && !injected!(RepairTakesOtherTerm)
        {
            return Verdict::Lacks { through };
        }
        if entry.index > committed && !injected!(RepairTakesUncommitted) {
            return Verdict::MayHave { through };
        }
        if entry.changes_members || Control::decode(&entry.data).is_ok() {
            return Verdict::Intact(entry.clone(), None);
        }
        if entry.data.is_empty() {
            return Verdict::Empty;
        }

        match BatchHeader::read(&entry.data) {
            Ok(header) if self.is_valid_batch(&header, entry) => {
                Verdict::Intact(entry.clone(), Some(header))
            }
            _ => Verdict::Lacks { through },
        }
    }

    fn is_valid_batch(&self, header: &BatchHeader, entry: &OfferedEntry) -> bool {
        let base = header.base_offset;
        let span = i64::from(header.last_offset_delta) + 1;
        let is_within = base >= self.offsets.start
            && base
                .checked_add(span)
                .is_some_and(|end| end <= self.offsets.end);
        let is_adjacent = base == self.offsets.start
            || base <= self.log.start_offset
            || !self.has_taken_batch
            || !self.pending.is_empty();

        // The peer may have erased the records below the log start offset.
        let deleted = self.log.start_offset.saturating_sub(base).min(span).max(0);
        let has_live_records = (span - deleted..=span).contains(&i64::from(header.record_count));

        is_within
            && (self.is_lenient || (is_adjacent && has_live_records))
            && u64::try_from(header.leader_epoch) == Ok(entry.term)
            && header.len() == entry.data.len()
            && header.crc == batch::checksum(&entry.data)
    }

    fn take(&mut self, entry: OfferedEntry, header: Option<BatchHeader>) {
        debug_assert_eq!(entry.index, self.next_index, "entries are taken in order");

        self.next_index += 1;
        match header {
            Some(header) => {
                self.settle_pending(header.base_offset);
                self.put_batch(entry, &header);
            }
            None if self.pending.is_empty() => self.put_without_records(entry),
            None => self.pending.push(Pending::Entry(entry)),
        }
    }

    /// Writes the pending holes and entries, after which the records continue at `next_offset`.
    fn settle_pending(&mut self, next_offset: i64) {
        let pending = std::mem::take(&mut self.pending);
        let holes = || {
            pending.iter().filter_map(|pending| match pending {
                Pending::Hole(hole) => Some(hole),
                Pending::Entry(_) => None,
            })
        };

        let Some(last_index) = holes().map(|hole| hole.last_index).max() else {
            return;
        };

        let offsets = self.offsets.start..next_offset.max(self.offsets.start);
        let is_harmless =
            holes().all(|hole| hole.is_empty) && (offsets.is_empty() || self.log.is_compacted);
        if !is_harmless && offsets.end <= self.log.start_offset {
            self.losses.obsolete = Some((last_index, offsets.end));
        } else if !is_harmless {
            self.losses.needs_consent = true;
            let start = offsets.start.max(self.log.start_offset);
            self.losses.add(start..offsets.end);
            let nodes = holes().flat_map(|hole| &hole.waiting_for);
            self.losses.waiting_for.extend(nodes);
        }

        for pending in pending {
            match pending {
                Pending::Entry(entry) => self.put_without_records(entry),
                Pending::Hole(hole) if hole.last_index == last_index => {
                    self.erase_offsets(&hole, offsets.end)
                }
                Pending::Hole(hole) => self.erase(hole.first_index, hole.last_index),
            }
        }
    }

    /// If no record follows the hole, its last entry becomes an empty batch with its last offset. Otherwise a consumer
    /// could not reach the end of the log, and a follower would give these offsets to new records once it leads.
    fn erase_offsets(&mut self, hole: &Hole, next_offset: i64) {
        let index = hole.last_index;
        if next_offset == self.offsets.start || next_offset < self.log.high_watermark {
            self.offsets.start = next_offset;
            return self.erase(hole.first_index, index);
        }

        self.offsets.start = next_offset - 1;
        self.erase(hole.first_index, index - 1);
        let term = self.term_of(index);
        let epoch = i32::try_from(term).unwrap_or(i32::MAX);
        let header = BatchHeader::without_records(next_offset - 1, epoch);
        let entry = OfferedEntry {
            index,
            term,
            changes_members: false,
            data: Bytes::from(batch::assemble(&header, &[])),
        };
        self.put_batch(entry, &header);
    }

    fn erase(&mut self, mut first_index: u64, last_index: u64) {
        debug_assert!(
            last_index <= self.last_index,
            "a repair erases only damaged entries"
        );

        while first_index <= last_index {
            let later = self
                .log
                .terms
                .iter()
                .find(|start| start.index > first_index);
            let end = later.map_or(last_index, |later| last_index.min(later.index - 1));
            self.steps.push_back(Step::Erase {
                last_index: end,
                term: self.term_of(first_index),
                next_offset: self.offsets.start,
            });
            first_index = end + 1;
        }
    }

    fn put_batch(&mut self, entry: OfferedEntry, header: &BatchHeader) {
        self.has_taken_batch = true;
        self.offsets.start = header.next_offset();
        self.steps.push_back(Step::Put(CheckedEntry {
            entry,
            base_offset: header.base_offset,
            offset_span: header.offset_span(),
            max_timestamp: header.max_timestamp,
        }));
    }

    fn put_without_records(&mut self, entry: OfferedEntry) {
        self.steps.push_back(Step::Put(CheckedEntry {
            entry,
            base_offset: self.offsets.start,
            offset_span: 0,
            max_timestamp: NO_TIMESTAMP,
        }));
    }

    fn term_of(&self, index: u64) -> u64 {
        let terms = &self.log.terms;
        let known = &terms[..terms.partition_point(|start| start.index <= index)];
        known.last().map_or(0, |start| start.term)
    }
}
