//! Decides from which objects a partition of a lost cluster is restored.
//!
//! A restore starts from a snapshot, whose manifest is older than the bucket. Since the snapshot, the lost cluster has
//! uploaded further objects, merged some, and deleted others. Deposed leaders have left orphans that overlap the rest.
//! So the planner looks for the best *chain*: a sequence of objects in which each begins where the previous one ends.
//!
//! The caller lists the bucket, reads the footers that [`RestorePlanner::footers_needed`] names, and passes them to
//! [`RestorePlanner::finish`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use chronik_fault::injected;

use crate::partition::manifest::{Manifest, Object, ObjectName, Position};
use crate::partition::{EpochStart, Log};

pub struct RestorePlanner {
    /// The entries of the snapshot's manifest.
    entries: Vec<Object>,
    /// The log start offset in the snapshot.
    start_offset: i64,
    /// The end of the snapshot's manifest.
    end_offset: i64,
    /// The lost cluster.
    origin: u32,
    listed: BTreeSet<ObjectName>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePlan {
    /// The entries of the restored manifest.
    pub entries: Vec<Object>,
    pub start_offset: i64,
    /// The end of the last entry; the default if there is none.
    pub end: Position,
    /// The number of entries that the snapshot did not have.
    pub added: usize,
    /// Offsets of entries that are not in the bucket. They stay in the manifest, so that reading them fails.
    pub missing: Vec<Range<i64>>,
    /// Offsets after the end that objects beyond a gap prove to have been in use. Their records are not restored.
    pub beyond_gap: Option<Range<i64>>,
    /// The leader epochs of the added entries.
    pub epochs: Vec<EpochStart>,
}

/// An object that may become part of a chain.
#[derive(Clone, Copy)]
struct Candidate {
    object: Object,
    /// It was found in the bucket, and is not in the snapshot's manifest.
    is_added: bool,
}

/// A chain of objects, described by its last object and a link to the rest.
#[derive(Clone, Copy)]
struct Chain {
    last: Object,
    is_last_added: bool,
    /// The end offset of the chain without `last`, which is its key in the map of chains.
    previous_end: Option<i64>,
    start_offset: i64,
    missing_objects: usize,
}

/// Ranks the chains that end at the same offset. The fields are compared in this order, and the lowest cost wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ChainCost {
    start_offset: i64,
    missing_objects: usize,
    is_last_added: bool,
    last_term: Reverse<u64>,
}

impl RestorePlanner {
    /// `listed` is everything under the partition's prefix of `origin`, the lost cluster.
    pub fn new(log: &Log, origin: u32, listed: Vec<ObjectName>) -> RestorePlanner {
        let manifest = log.manifest();
        RestorePlanner {
            entries: manifest.entries_from(log.start_offset()).to_vec(),
            start_offset: log.start_offset(),
            end_offset: manifest.end().offset,
            origin,
            listed: listed.into_iter().collect(),
        }
    }

    /// Returns the listed objects that the restore may need in addition to those of the snapshot.
    pub fn footers_needed(&self) -> Vec<ObjectName> {
        // Usually only the objects after the manifest's end matter. But an entry that is missing from the bucket may have
        // been merged or rewritten, and then any other object may be its replacement.
        let has_missing_entry = self.entries.iter().any(|entry| self.is_missing(entry));
        let first_offset = if has_missing_entry {
            0
        } else {
            self.end_offset
        };

        self.listed
            .iter()
            .filter(|name| !name.is_page && name.first_offset >= first_offset)
            .filter(|name| !self.entries.iter().any(|entry| entry.name == **name))
            .copied()
            .collect()
    }

    /// Makes the plan from the objects whose footers could be read, each with its leader epochs.
    pub fn finish(self, found: Vec<(Object, Vec<EpochStart>)>) -> RestorePlan {
        let mut found_objects = Vec::new();
        let mut epochs_by_object = BTreeMap::new();
        for (mut object, epochs) in found {
            if object.is_valid() && object.next_offset > self.start_offset {
                // A footer does not say how far the object is compacted, so assume that it is not.
                object.clean_offset = object.first_offset();
                found_objects.push(object);
                epochs_by_object.insert(object.name, epochs);
            }
        }

        let chains = self.build_chains(&found_objects);
        let entries = self.select_entries(&chains);

        let mut added = 0;
        let mut epochs = Vec::new();
        let mut missing = Vec::new();
        for entry in &entries {
            if let Some(entry_epochs) = epochs_by_object.get(&entry.name) {
                added += 1;
                epochs.extend_from_slice(entry_epochs);
            }
            if self.is_missing(entry) {
                missing.push(entry.first_offset()..entry.next_offset);
            }
        }

        let first_offset = entries.first().map_or(0, Object::first_offset);
        let end = entries.last().map_or(Position::default(), |last| Position {
            index: last.last_index,
            term: last.last_term,
            offset: last.next_offset,
        });
        let beyond_gap = match found_objects.iter().map(|object| object.next_offset).max() {
            Some(used_below) if used_below > end.offset => Some(end.offset..used_below),
            _ => None,
        };

        RestorePlan {
            entries,
            start_offset: first_offset.max(self.start_offset),
            end,
            added,
            missing,
            beyond_gap,
            epochs,
        }
    }

    /// Returns the best chain that ends at each offset.
    ///
    /// Always taking the longest object at an offset would not do: it may be an orphan that no other object continues.
    /// So each object, in the order of first offsets, extends the best chain that ends where the object begins.
    fn build_chains(&self, found: &[Object]) -> BTreeMap<i64, Chain> {
        let candidates = self.sort_candidates(found);
        let latest_start = self.latest_chain_start(&candidates);
        let previous_ends = self.previous_ends_by_start();

        let mut chains: BTreeMap<i64, Chain> = BTreeMap::new();
        for Candidate { object, is_added } in candidates {
            let first_offset = object.first_offset();
            let previous_end = *previous_ends.get(&first_offset).unwrap_or(&first_offset);
            let previous = if injected!(RestoreSkipsGap) {
                chains
                    .range(..=previous_end)
                    .next_back()
                    .map(|(_, chain)| chain)
            } else {
                chains.get(&previous_end)
            };

            // Terms never fall along a log, so a found object of an older term belongs to another history.
            let previous =
                previous.filter(|chain| !is_added || chain.last.last_term <= object.last_term);
            if previous.is_none() && first_offset > latest_start {
                continue;
            }

            let missing_before = previous.map_or(0, |chain| chain.missing_objects);
            let chain = Chain {
                last: object,
                is_last_added: is_added,
                previous_end: previous.map(|chain| chain.last.next_offset),
                start_offset: previous.map_or(first_offset, |chain| chain.start_offset),
                missing_objects: missing_before + usize::from(self.is_missing(&object)),
            };
            let best = chains.entry(object.next_offset).or_insert(chain);
            if self.cost_of(&chain) < self.cost_of(best) {
                *best = chain;
            }
        }
        chains
    }

    fn sort_candidates(&self, found: &[Object]) -> Vec<Candidate> {
        let added = found.iter().map(|&object| Candidate {
            object,
            is_added: true,
        });
        let known = self.entries.iter().map(|&object| Candidate {
            object,
            is_added: false,
        });

        let mut candidates: Vec<Candidate> = added.chain(known).collect();
        candidates.sort_by_key(|candidate| candidate.object.first_offset());
        candidates
    }

    /// Returns the highest offset at which a chain may begin.
    fn latest_chain_start(&self, candidates: &[Candidate]) -> i64 {
        if let Some(first) = self.entries.first() {
            return first.first_offset().max(self.start_offset);
        }

        // The snapshot is older than the first upload. Each leader began at its own local start, so a chain may begin
        // anywhere inside the oldest object.
        let oldest = candidates.first();
        oldest.map_or(0, |candidate| candidate.object.next_offset - 1)
    }

    /// Maps the offset at which the snapshot's manifest continues after each entry to the end of that entry.
    ///
    /// The two differ where an earlier restore has left a gap. A chain may cross those gaps and no others.
    fn previous_ends_by_start(&self) -> BTreeMap<i64, i64> {
        let mut previous_ends = BTreeMap::new();
        for (position, entry) in self.entries.iter().enumerate() {
            let next = self.entries.get(position + 1);
            let next_start = next.map_or(self.end_offset, Object::first_offset);
            previous_ends.insert(next_start, entry.next_offset);
        }
        previous_ends
    }

    fn cost_of(&self, chain: &Chain) -> ChainCost {
        ChainCost {
            // Records below the log start offset are deleted, and make a chain no better.
            start_offset: chain.start_offset.max(self.start_offset),
            missing_objects: chain.missing_objects,
            is_last_added: chain.is_last_added,
            last_term: Reverse(chain.last.last_term),
        }
    }

    /// Returns the objects, in log order, of the most recent chain that reaches at least as far as the snapshot.
    fn select_entries(&self, chains: &BTreeMap<i64, Chain>) -> Vec<Object> {
        // As in a Raft election, a later term beats a longer log: after a forced recovery, the bucket also has objects of
        // the history that was given up.
        let entries_end = self.entries.last().map_or(0, |entry| entry.next_offset);
        let mut link = chains
            .range(entries_end..)
            .map(|(_, chain)| chain)
            .max_by_key(|chain| (chain.last.last_term, chain.last.next_offset));

        let mut entries = Vec::new();
        while let Some(chain) = link {
            entries.push(chain.last);
            link = chain.previous_end.and_then(|end| chains.get(&end));
        }

        // Missing objects at the start of the log are no loss: the lost cluster's retention has deleted them.
        while entries.last().is_some_and(|oldest| self.is_missing(oldest)) {
            entries.pop();
        }

        entries.reverse();
        debug_assert!(
            entries.is_sorted_by(|entry, next| entry.next_offset < next.next_offset),
            "a chain is in log order"
        );
        entries
    }

    /// Only the lost cluster's prefix was listed, so objects that it inherited are assumed to exist.
    fn is_missing(&self, entry: &Object) -> bool {
        entry.name.origin == self.origin && !self.listed.contains(&entry.name)
    }
}

impl RestorePlan {
    /// Returns the log of a partition whose records stay in the bucket.
    ///
    /// The log continues at `end`, which is at or after the plan's end. `epochs` are the leader epochs of the snapshot,
    /// and `kept` is its state of a `Control::Keep`.
    pub fn into_log(self, end: Position, epochs: &[EpochStart], kept: Option<Bytes>) -> Log {
        self.build_log(end.offset, end, epochs, kept)
    }

    /// Like [`RestorePlan::into_log`], for a partition whose objects are copied to the local disk.
    pub fn into_local_log(self, end: Position, epochs: &[EpochStart], kept: Option<Bytes>) -> Log {
        let first = self.entries.first();
        let local_start = first.map_or(end.offset, Object::first_offset);
        self.build_log(local_start, end, epochs, kept)
    }

    fn build_log(
        self,
        local_start: i64,
        end: Position,
        snapshot_epochs: &[EpochStart],
        kept: Option<Bytes>,
    ) -> Log {
        assert!(
            end.offset >= self.end.offset,
            "a restored log ends after its objects"
        );

        if self.entries.is_empty() {
            let last_epoch = snapshot_epochs.last().map(|start| start.epoch);
            return Log::without_records(end.offset, last_epoch, kept);
        }

        // The snapshot may know epochs whose entries were never committed. Objects hold only committed entries, so their
        // epochs replace those that contradict them.
        let mut epochs = snapshot_epochs.to_vec();
        for start in self.epochs {
            epochs.retain(|known| {
                let comes_before = known.epoch < start.epoch && known.offset <= start.offset;
                known.epoch == start.epoch || comes_before
            });
            if epochs.last().is_none_or(|last| last.epoch < start.epoch) {
                epochs.push(start);
            }
        }
        epochs.retain(|start| start.offset < end.offset);

        let manifest = Manifest::restored(self.entries, end);
        Log::from_manifest(manifest, self.start_offset, local_start, epochs, kept)
    }
}
