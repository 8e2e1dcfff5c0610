//! Aborted transactions that have left the list, and the scan that finds them again in the log.
//!
//! The list is replicated state, so it is bounded, while a topic that keeps everything collects aborts for ever. A replica
//! therefore *unlists* old, short transactions. The log still has their outcome, in the next marker of each batch's
//! producer. And since they are short, a reader has to look only a little ahead: a transaction that goes on for longer
//! is either committed or still listed.

use std::collections::{BTreeMap, BTreeSet};

use chronik_records::{BatchHeader, Marker};

use super::aborted::{Aborted, AbortedList};
use crate::wire::{Reader, WireError, Writer, read_all};

/// A scan that has found this many transactions ends early, which bounds the memory of a compaction pass.
const MAX_FOUND: usize = 1 << 20;

/// What is known about all unlisted transactions of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unlisted {
    /// None of their records is below this offset. Compaction erases markers only below it.
    pub(super) from: i64,
    /// All their markers are below this offset.
    pub(super) below: i64,
    /// The greatest distance from a first offset to its marker.
    pub(super) max_length: i64,
    /// Missing offsets are the work of compaction. In any other log they are lost, and may have held a marker.
    pub(super) is_compacted: bool,
    /// The offsets at which a restore or a forced recovery has cut off the log, and with it the markers that followed.
    pub(super) cuts: Vec<i64>,
    /// The restore points that the list had when they were unlisted. None of them spans one.
    pub(super) restore_points: Vec<i64>,
}

/// Finds the unlisted aborted transactions among consecutive batches.
#[derive(Debug)]
pub struct AbortScan {
    unlisted: Unlisted,
    /// The batches from here on are only searched for markers.
    end_offset: i64,
    position: i64,
    /// For each producer whose marker has not come yet, the offset of its first batch.
    open: BTreeMap<i64, i64>,
    /// The same by offset, without the transactions that are too long to be unlisted.
    undecided: BTreeSet<(i64, i64)>,
    found: Vec<Aborted>,
    /// The first offset at which a transaction counted as aborted because its marker may be lost.
    first_loss: Option<i64>,
}

impl Unlisted {
    pub(super) fn encode(&self, out: &mut Writer) {
        out.i64(self.from).i64(self.below).i64(self.max_length);
        out.u8(self.is_compacted.into());
        encode_offsets(&self.cuts, out);
        encode_offsets(&self.restore_points, out);
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<Unlisted, WireError> {
        Ok(Unlisted {
            from: input.i64()?,
            below: input.i64()?,
            max_length: input.i64()?,
            is_compacted: input.u8()? != 0,
            cuts: decode_offsets(input)?,
            restore_points: decode_offsets(input)?,
        })
    }
}

impl AbortScan {
    /// Starts a scan for the batches from `offset` up to `end_offset`, unless none of them can be unlisted.
    pub(super) fn new(unlisted: &Unlisted, offset: i64, end_offset: i64) -> Option<AbortScan> {
        if offset >= unlisted.below || end_offset <= unlisted.from {
            return None;
        }

        Some(AbortScan {
            unlisted: unlisted.clone(),
            end_offset: end_offset.min(unlisted.below),
            position: offset.max(unlisted.from),
            open: BTreeMap::new(),
            undecided: BTreeSet::new(),
            found: Vec::new(),
            first_loss: None,
        })
    }

    /// The offset from which it needs further batches.
    pub fn position(&self) -> i64 {
        self.position
    }

    pub fn is_complete(&self) -> bool {
        self.position >= self.end_offset && self.undecided.is_empty()
    }

    /// Whether it may take batches that were read together with this list. If not, markers may have been erased since.
    pub fn is_valid_for(&self, list: &AbortedList) -> bool {
        list.unlisted() == Some(&self.unlisted)
    }

    /// Takes the next batch of the log.
    pub fn add_batch(&mut self, header: &BatchHeader, bytes: &[u8]) {
        if header.next_offset() <= self.position || self.is_complete() {
            return;
        }

        let lacks_records = header.base_offset > self.position || header.record_count == 0;
        if lacks_records && !self.unlisted.is_compacted {
            self.abort_undecided();
        }
        self.advance_to(header.base_offset);

        let producer_id = header.producer_id;
        if let Some(marker) = Marker::read(header, bytes) {
            if let Some(first_offset) = self.open.remove(&producer_id) {
                self.undecided.remove(&(first_offset, producer_id));
                if !marker.is_commit {
                    self.found.push(Aborted {
                        producer_id,
                        first_offset,
                        marker_offset: header.base_offset,
                    });
                }
            }
        } else if header.is_transactional()
            && header.record_count > 0
            && header.base_offset < self.end_offset
        {
            let first_offset = *self.open.entry(producer_id).or_insert(header.base_offset);
            self.undecided.insert((first_offset, producer_id));
        }

        self.advance_to(header.next_offset());
        if self.found.len() >= MAX_FOUND {
            self.end_offset = self.end_offset.min(self.position);
        }
    }

    /// Completes the aborted transactions of a fetch response, and returns the offset before which that response must end.
    ///
    /// A consumer drops a producer's batches until it sees a marker or the response ends. So the response also ends
    /// where a marker may be lost.
    pub fn finish_fetch(self, aborted: &mut Vec<Aborted>) -> i64 {
        let end_offset = self
            .decided_below()
            .min(self.first_loss.unwrap_or(i64::MAX));

        aborted.extend(self.found);
        aborted.retain(|aborted| aborted.first_offset < end_offset);
        aborted.sort_by_key(|aborted| (aborted.marker_offset, aborted.producer_id));
        aborted.dedup_by_key(|aborted| (aborted.marker_offset, aborted.producer_id));
        end_offset
    }

    /// Every aborted batch below this offset is listed, or has been found.
    pub(super) fn decided_below(&self) -> i64 {
        if let Some((first_offset, _)) = self.undecided.first() {
            return *first_offset;
        }

        let scanned_below = self.position.min(self.end_offset);
        if scanned_below >= self.unlisted.below {
            i64::MAX
        } else {
            scanned_below
        }
    }

    pub(super) fn found(&self) -> &[Aborted] {
        &self.found
    }

    fn advance_to(&mut self, offset: i64) {
        let passed = self.position.saturating_add(1)..=offset;
        self.position = self.position.max(offset);
        if self.unlisted.cuts.iter().any(|cut| passed.contains(cut)) {
            self.abort_undecided();
        }
        if self
            .unlisted
            .restore_points
            .iter()
            .any(|point| passed.contains(point))
        {
            self.open.clear();
            self.undecided.clear();
        }

        if self.position >= self.unlisted.below {
            self.undecided.clear();
        }
        let oldest_possible = self.position.saturating_sub(self.unlisted.max_length);
        while self
            .undecided
            .first()
            .is_some_and(|(first_offset, _)| *first_offset < oldest_possible)
        {
            self.undecided.pop_first();
        }
    }

    /// A transaction whose marker may be lost counts as aborted, as one does that is open at a restore.
    fn abort_undecided(&mut self) {
        self.open.clear();
        for (first_offset, producer_id) in std::mem::take(&mut self.undecided) {
            self.first_loss.get_or_insert(self.position);
            self.found.push(Aborted {
                producer_id,
                first_offset,
                marker_offset: self.position - 1,
            });
        }
    }
}

pub(super) fn encode_offsets(offsets: &[i64], out: &mut Writer) {
    out.count(offsets.len());
    for offset in offsets {
        out.i64(*offset);
    }
}

pub(super) fn decode_offsets(input: &mut Reader<'_>) -> Result<Vec<i64>, WireError> {
    read_all(input, 8, |input| input.i64())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::partition::Log;
    use crate::partition::test_leader::Leader;
    use crate::transaction::Outcome;

    /// Each step opens a transaction of its producer, or ends the one that is open.
    fn play(steps: Vec<(i64, bool)>) -> Leader {
        let mut leader = Leader::new();
        let mut counts = [0_i16; 3];
        for (id, commits) in steps {
            let count = &mut counts[id as usize];
            let epoch = *count / 2;
            if *count % 2 == 0 {
                leader.begin(id, epoch, 0, epoch.into());
            } else {
                let outcome = if commits {
                    Outcome::Commit
                } else {
                    Outcome::Abort
                };
                leader.end(id, epoch, epoch.into(), outcome);
            }
            *count += 1;
            leader.replica.limit_aborted(4);
        }
        leader
    }

    /// Whether a response with only the batch at `offset` shows it, if the scan gets these batches.
    fn is_shown<'a>(
        list: &AbortedList,
        offset: i64,
        batches: impl Iterator<Item = (BatchHeader, &'a [u8])>,
    ) -> bool {
        let mut aborted = list.overlapping(offset, offset + 1);
        if let Some(mut scan) = list.scan_unlisted(offset, offset + 1) {
            batches.for_each(|(header, bytes)| scan.add_batch(&header, bytes));
            if scan.finish_fetch(&mut aborted) <= offset {
                return false;
            }
        }
        aborted.iter().all(|aborted| aborted.first_offset != offset)
    }

    #[test]
    fn the_list_stays_within_its_limit() {
        let leader = play(vec![(0, false); 100]);
        assert_eq!(leader.log().last_stable_offset(), 100);
        assert!(leader.aborted().len() < 4);
    }

    #[test]
    fn a_committed_batch_that_a_restore_left_without_its_marker_stays_visible() {
        // The commit marker at offset 3 is missing, and the producer's next marker aborts.
        let mut steps = vec![(0, false); 12];
        steps[3].1 = true;
        let leader = play(steps);
        let restored = || {
            leader
                .batches()
                .filter(|(header, _)| header.base_offset != 3)
        };

        let mut list = AbortedList::default();
        list.add_restore_point(3);
        for first_offset in [0, 4, 6, 8, 10] {
            list.push(Aborted {
                producer_id: 0,
                first_offset,
                marker_offset: first_offset + 1,
            });
        }
        assert_eq!(list.unlist_short(12, 0), 3);
        assert_eq!(
            [0, 2, 4].map(|offset| is_shown(&list, offset, restored())),
            [false, true, false]
        );
    }

    proptest! {
        #[test]
        fn no_aborted_record_is_shown_whatever_is_lost(
            steps in prop::collection::vec((0..3_i64, any::<bool>()), 60),
            lost in 0..60_i64,
        ) {
            let leader = play(steps);
            let (committed, _) = leader.decided_by_markers();
            let log = Log::installed(&leader.log().snapshot(1000)).unwrap();
            let list = log.transactions().aborted();
            let mut cut_list = list.clone();
            cut_list.cut_unlisted(lost);

            for (header, _) in leader.batches() {
                let offset = header.base_offset;
                if header.is_control() || offset >= leader.log().last_stable_offset() {
                    continue;
                }

                let is_committed = committed.contains(&offset);
                prop_assert_eq!(is_shown(list, offset, leader.batches()), is_committed);
                if !is_committed && offset < lost {
                    let with_gap = leader.batches().filter(|(header, _)| header.base_offset != lost);
                    prop_assert!(!is_shown(list, offset, with_gap));
                    for list in [list, &cut_list] {
                        prop_assert!(!is_shown(list, offset, leader.batches().take(lost as usize)));
                    }
                }
            }
        }
    }
}
