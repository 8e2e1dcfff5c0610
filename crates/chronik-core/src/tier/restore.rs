//! Plans where a partition of a lost cluster ends: its manifest from a snapshot, and the listed objects that continue it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use chronik_fault::{Fault, Planted};

use crate::partition::manifest::{Manifest, Object, ObjectName, Position};
use crate::partition::{EpochStart, Log};

pub struct RestorePlanner {
    entries: Vec<Object>,
    start_offset: i64,
    end_offset: i64,
    origin: u32,
    listed: BTreeSet<ObjectName>,
    planted: Planted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePlan {
    pub entries: Vec<Object>,
    pub start_offset: i64,
    /// The end of the last entry; the default if there is none.
    pub end: Position,
    /// The number of entries that the snapshot did not have.
    pub added: usize,
    /// Offsets of entries that are not in the bucket. They stay in the manifest, so that reading them fails.
    pub missing: Vec<Range<i64>>,
    /// Offsets of objects that do not continue the entries. They are not restored, but were in use.
    pub beyond_gap: Option<Range<i64>>,
    /// The leader epochs of the added entries.
    pub epochs: Vec<EpochStart>,
}

/// The best sequence of objects that ends at an offset.
#[derive(Clone, Copy)]
struct Chain {
    last: Object,
    /// Where the chain before `last` ends.
    previous: Option<i64>,
    start_offset: i64,
    missing: usize,
    is_added: bool,
}

impl RestorePlanner {
    /// `listed` is everything under the partition's prefix of `origin`, the lost cluster.
    pub fn new(
        log: &Log,
        origin: u32,
        listed: Vec<ObjectName>,
        planted: Planted,
    ) -> RestorePlanner {
        let manifest = log.manifest();
        RestorePlanner {
            entries: manifest.entries_from(log.start_offset()).to_vec(),
            start_offset: log.start_offset(),
            end_offset: manifest.end().offset,
            origin,
            listed: listed.into_iter().collect(),
            planted,
        }
    }

    /// Returns the objects after the manifest's end. If a entry is missing, any other object may have replaced it.
    pub fn footers_needed(&self) -> Vec<ObjectName> {
        let is_complete = !self.entries.iter().any(|entry| self.is_missing(entry));
        let from = if is_complete { self.end_offset } else { 0 };
        let is_needed = |name: &ObjectName| {
            let is_entry = || self.entries.iter().any(|entry| entry.name == *name);
            !name.is_page && name.first_offset >= from && !is_entry()
        };
        self.listed.iter().copied().filter(is_needed).collect()
    }

    /// Takes the objects whose footers could be read, with their leader epochs.
    pub fn finish(self, mut found: Vec<(Object, Vec<EpochStart>)>) -> RestorePlan {
        found.retain(|(object, _)| object.is_valid() && object.next_offset > self.start_offset);
        for (object, _) in &mut found {
            object.clean_offset = object.first_offset();
        }
        let chains = self.build_chains(found.iter().map(|(object, _)| *object).collect());
        // As in an election, the later term wins: after a forced recovery, the bucket has objects of a lost history too.
        let entries_end = self.entries.last().map_or(0, |entry| entry.next_offset);
        let ends = chains.range(entries_end..).map(|(_, chain)| chain);
        let best = ends.max_by_key(|chain| (chain.last.last_term, chain.last.next_offset));
        let links = std::iter::successors(best, |chain| chains.get(&chain.previous?));
        let mut entries: Vec<Object> = links.map(|chain| chain.last).collect();
        // The old cluster's retention removes the oldest objects.
        while entries.pop_if(|entry| self.is_missing(entry)).is_some() {}
        entries.reverse();

        let end = entries.last().map_or(Position::default(), |last| Position {
            index: last.last_index,
            term: last.last_term,
            offset: last.next_offset,
        });
        let used_until = found.iter().map(|(object, _)| object.next_offset).max();
        let epochs_of: BTreeMap<ObjectName, Vec<EpochStart>> = found
            .into_iter()
            .map(|(object, epochs)| (object.name, epochs))
            .collect();
        let added = entries
            .iter()
            .filter_map(|entry| epochs_of.get(&entry.name));
        let missing = entries.iter().filter(|entry| self.is_missing(entry));
        RestorePlan {
            start_offset: entries
                .first()
                .map_or(0, Object::first_offset)
                .max(self.start_offset),
            end,
            added: added.clone().count(),
            missing: missing
                .map(|entry| entry.first_offset()..entry.next_offset)
                .collect(),
            beyond_gap: used_until
                .map(|until| end.offset..until)
                .filter(|gap| !gap.is_empty()),
            epochs: added.flatten().copied().collect(),
            entries,
        }
    }

    /// Orphans and merged objects overlap the others, so the longest object at an offset may be a dead end.
    fn build_chains(&self, found: Vec<Object>) -> BTreeMap<i64, Chain> {
        let mut objects: Vec<(Object, bool)> = found.into_iter().map(|one| (one, true)).collect();
        objects.extend(self.entries.iter().map(|entry| (*entry, false)));
        objects.sort_by_key(|(object, _)| object.first_offset());
        // Without entries, leaders may have begun at different local starts.
        let latest_start = match (self.entries.first(), objects.first()) {
            (Some(entry), _) => entry.first_offset().max(self.start_offset),
            (None, first) => first.map_or(0, |(object, _)| object.next_offset - 1),
        };
        // An earlier restore may have left gaps: from the offset after each to the offset before it.
        let starts = self.entries.iter().skip(1).map(Object::first_offset);
        let ends = self.entries.iter().map(|entry| entry.next_offset);
        let joins: BTreeMap<i64, i64> = starts.chain([self.end_offset]).zip(ends).collect();

        let mut chains: BTreeMap<i64, Chain> = BTreeMap::new();
        for (object, is_added) in objects {
            let first_offset = object.first_offset();
            let after = joins.get(&first_offset).copied().unwrap_or(first_offset);
            let before = if self.planted.is(Fault::RestoreSkipsGap) {
                chains.range(..=after).next_back().map(|(_, chain)| chain)
            } else {
                chains.get(&after)
            };
            let before =
                before.filter(|chain| !is_added || chain.last.last_term <= object.last_term);
            if before.is_none() && first_offset > latest_start {
                continue;
            }

            let chain = Chain {
                last: object,
                previous: before.map(|chain| chain.last.next_offset),
                start_offset: before.map_or(first_offset, |chain| chain.start_offset),
                missing: before.map_or(0, |chain| chain.missing)
                    + usize::from(self.is_missing(&object)),
                is_added,
            };

            let cost = |chain: &Chain| {
                let start_offset = chain.start_offset.max(self.start_offset);
                let term = Reverse(chain.last.last_term);
                (start_offset, chain.missing, chain.is_added, term)
            };
            let best = chains.entry(object.next_offset).or_insert(chain);
            if cost(&chain) < cost(best) {
                *best = chain;
            }
        }
        chains
    }

    fn is_missing(&self, entry: &Object) -> bool {
        entry.name.origin == self.origin && !self.listed.contains(&entry.name)
    }
}

impl RestorePlan {
    /// Returns the log of a partition that continues at `end`, at or after the plan's, with its records in the bucket.
    /// `epochs` are those of the snapshot.
    pub fn into_log(self, end: Position, epochs: &[EpochStart], kept: Option<Bytes>) -> Log {
        self.build_log(end.offset, end, epochs, kept)
    }

    /// The same for a partition whose objects are copied to the local disk.
    pub fn into_local_log(self, end: Position, epochs: &[EpochStart], kept: Option<Bytes>) -> Log {
        let local_start = self
            .entries
            .first()
            .map_or(end.offset, Object::first_offset);
        self.build_log(local_start, end, epochs, kept)
    }

    fn build_log(
        self,
        local_start: i64,
        end: Position,
        known: &[EpochStart],
        kept: Option<Bytes>,
    ) -> Log {
        assert!(
            end.offset >= self.end.offset,
            "a restored log ends after its objects"
        );

        if self.entries.is_empty() {
            return Log::without_records(end.offset, known.last().map(|last| last.epoch), kept);
        }

        // The snapshot may know epochs that were never committed; the objects are right.
        let mut epochs = known.to_vec();
        for start in self.epochs {
            epochs.retain(|known| {
                known.epoch == start.epoch
                    || (known.epoch < start.epoch && known.offset <= start.offset)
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
