//! Generations, by which a cluster notices that the bucket shows a newer state than its own.
//!
//! A cluster that starts from older copies of its data directories has the same history id as before, and so the same
//! prefix. Its manifests lack the objects that were written after the copy, and it would delete them as orphans.
//!
//! So before a node changes the bucket, it begins a *generation*: first in the catalog, and then as an empty object in the
//! bucket. A generation that is in the bucket and not in the catalog proves that the catalog has gone back in time, or
//! that a copy of the cluster is running. Generations have a random part, so the proof survives when the older state
//! reaches the same numbers again.

use std::fmt;

use serde::{Deserialize, Serialize};

/// It is displayed as the last segment of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation {
    pub number: u64,
    pub random: u64,
}

/// The generations that a cluster expects in its bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generations {
    /// The newest ones that this cluster began, oldest first.
    recent: Vec<Generation>,
    /// Numbers up to this one prove nothing: they are older than `recent`, or an operator has accepted them.
    accepted_through: u64,
    /// The highest number that was begun here or seen in the bucket.
    highest: u64,
}

/// Finds out, during a hold, whether a copy of the cluster is running.
///
/// A node *announces* itself by storing a generation: when the hold begins, and whenever it sees a new foreign one. A
/// running copy does the same, so the two keep answering each other even if both are idle.
#[derive(Clone, Copy, Debug, Default)]
pub struct CopyWatch {
    newest_foreign: Option<Generation>,
    /// The probes of the bucket since the last announcement; `None` while an announcement is due.
    silent_probes: Option<u32>,
    was_answered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyStatus {
    /// A copy may not have had the time to answer.
    Unknown,
    Running,
    Silent,
}

/// A node lists the generations before it begins one, so an unknown one is seen long before this many have passed.
const MAX_RECENT: usize = 256;
/// A higher number in the bucket was not written by a cluster, and could make the next one overflow.
const MAX_NUMBER: u64 = 1 << 62;

impl CopyWatch {
    /// A copy that is not on hold yet probes the bucket three times during this many probes of a node that is.
    pub const SILENT_PROBES: u32 = 18;

    /// Takes the newest foreign generation that a probe has listed, and returns whether an announcement is due.
    pub fn on_probe(&mut self, foreign: Option<Generation>) -> bool {
        if foreign > self.newest_foreign {
            self.newest_foreign = foreign;
            self.was_answered |= self.silent_probes.is_some();
            self.silent_probes = None;
        }

        if let Some(probes) = &mut self.silent_probes {
            *probes = probes.saturating_add(1);
        }
        self.silent_probes.is_none()
    }

    pub fn on_announced(&mut self) {
        self.silent_probes = Some(0);
    }

    /// `foreign` comes from a listing that was made just now, because a copy may have started since the last probe.
    pub fn status(&self, foreign: Option<Generation>) -> CopyStatus {
        let has_waited = self.silent_probes.unwrap_or(0) >= CopyWatch::SILENT_PROBES;
        if has_waited && foreign <= self.newest_foreign {
            CopyStatus::Silent
        } else if self.was_answered {
            CopyStatus::Running
        } else {
            CopyStatus::Unknown
        }
    }
}

impl Generation {
    /// Accepts only what is displayed the same again, so a foreign key is never taken for a generation.
    pub fn parse(last_segment: &str) -> Option<Generation> {
        let (number, random) = last_segment.split_once('-')?;
        let generation = Generation {
            number: number.parse().ok()?,
            random: u64::from_str_radix(random, 16).ok()?,
        };

        if generation.number <= MAX_NUMBER && generation.to_string() == last_segment {
            Some(generation)
        } else {
            None
        }
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:016x}", self.number, self.random)
    }
}

impl Generations {
    /// Whether this generation may be in the bucket without proving that the bucket is newer.
    pub fn expects(&self, generation: Generation) -> bool {
        generation.number <= self.accepted_through || self.recent.contains(&generation)
    }

    /// Returns the generation that was begun with this random number.
    pub fn find(&self, random: u64) -> Option<Generation> {
        self.recent.iter().copied().find(|own| own.random == random)
    }

    pub(super) fn highest(&self) -> u64 {
        self.highest
    }

    pub(super) fn begin(&mut self, random: u64) {
        // A proposal may be resent.
        if self.find(random).is_some() {
            return;
        }

        self.highest = self.highest.saturating_add(1);
        self.recent.push(Generation {
            number: self.highest,
            random,
        });
        if self.recent.len() > MAX_RECENT {
            let oldest = self.recent.remove(0);
            self.accepted_through = self.accepted_through.max(oldest.number);
        }
    }

    /// Numbers the next generation after this one, so that a running copy of the cluster does not take it for an old one.
    pub(super) fn observe(&mut self, generation: Generation) {
        self.highest = self.highest.max(generation.number);
    }

    pub(super) fn accept_all_observed(&mut self) {
        self.accepted_through = self.highest;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::catalog::{BucketChange, BucketState, Hold};

    fn begin(state: &mut BucketState, random: u64) -> Generation {
        state.apply(BucketChange::BeginGeneration(random));
        state.generations().find(random).unwrap()
    }

    #[test]
    fn own_generations_cause_no_hold_however_old_they_are() {
        let mut state = BucketState::default();
        let first = begin(&mut state, 0);
        for random in 1..2 * MAX_RECENT as u64 {
            let newest = begin(&mut state, random);
            state.apply(BucketChange::ObserveGeneration(first));
            state.apply(BucketChange::ObserveGeneration(newest));
        }
        assert_eq!(state.hold(), None);
    }

    #[test]
    fn an_older_copy_is_detected_after_it_has_caught_up() {
        let mut original = BucketState::default();
        begin(&mut original, 1);
        let mut copy = original.clone();
        let newer = begin(&mut original, 2);
        begin(&mut copy, 3);
        begin(&mut copy, 4);

        assert!(!copy.has_observed(newer));
        copy.apply(BucketChange::ObserveGeneration(newer));
        assert!(copy.has_observed(newer));

        copy.apply(BucketChange::Use);
        copy.apply(BucketChange::Hold(Hold::Relocated));
        assert_eq!(copy.hold(), Some(Hold::Outdated));
    }

    #[test]
    fn a_release_lasts_only_while_the_other_copy_writes_nothing() {
        let mut original = BucketState::default();
        let mut copy = original.clone();
        let newer = begin(&mut original, 1);
        copy.apply(BucketChange::ObserveGeneration(newer));
        let of_copy = begin(&mut copy, 2);

        copy.apply(BucketChange::Release);
        copy.apply(BucketChange::ObserveGeneration(newer));
        assert_eq!(copy.hold(), None);

        original.apply(BucketChange::ObserveGeneration(of_copy));
        assert_eq!(original.hold(), Some(Hold::Outdated));
        copy.apply(BucketChange::ObserveGeneration(begin(&mut original, 3)));
        assert_eq!(copy.hold(), Some(Hold::Outdated));
    }

    proptest! {
        #[test]
        fn a_generation_is_parsed_from_its_key_only(number in 0..=MAX_NUMBER, random: u64, suffix in ".{1,8}") {
            let generation = Generation { number, random };
            prop_assert_eq!(Generation::parse(&generation.to_string()), Some(generation));
            prop_assert_eq!(Generation::parse(&(generation.to_string() + &suffix)), None);
            prop_assert_eq!(Generation::parse(&suffix), None);
        }
    }
}
