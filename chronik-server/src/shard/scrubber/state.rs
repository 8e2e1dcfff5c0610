//! What the scrubber remembers across restarts, and its decisions. This file does no I/O, and times are wall-clock
//! milliseconds.
//!
//! A *pass* verifies files in the order of their ids, so the last verified id is all that it needs to resume after a
//! restart. It covers the files that exist when it starts or resumes. Data that moves to an earlier id meanwhile was
//! verified by that move.
//!
//! There are two kinds of passes. The *scheduled* one runs slowly once per interval. An operator can *request* another,
//! which runs without pauses while the scheduled one waits.

use std::collections::BTreeSet;

use chronik_wal::FileId;
use serde::{Deserialize, Serialize};

/// Maximum number of files that are verified first after a restart.
pub(super) const MAX_DAMAGED_FILES: usize = 1024;

/// Files with their sizes, sorted by id.
type Listing = [(FileId, u64)];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    created_at_ms: u64,
    /// The start of the pass from which the interval is counted.
    cycle_at_ms: Option<u64>,
    completed_at_ms: Option<u64>,
    scheduled: Option<Pass>,
    requested: Option<Pass>,
    /// The files with known damage, which are verified first after a restart.
    damaged: BTreeSet<StoredId>,
    /// The files that the running pass has yet to verify, the next one last. `None` until they are listed.
    #[serde(skip)]
    remaining: Option<Vec<(FileId, u64)>>,
}

/// What operators see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// The end of the last pass over all files.
    pub(crate) completed_at_ms: Option<u64>,
    pub(crate) next_at_ms: u64,
    pub(crate) scheduled: Option<Pass>,
    pub(crate) requested: Option<Pass>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pass {
    pub(crate) state: PassState,
    pub(crate) scope: Option<Scope>,
    pub(crate) started_at_ms: u64,
    pub(crate) done_bytes: u64,
    pub(crate) total_bytes: u64,
    pub(crate) damaged_files: u64,
    /// The file that was verified last, after which the pass resumes.
    last_file: Option<StoredId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PassState {
    #[default]
    Running,
    Complete {
        at_ms: u64,
    },
    Cancelled {
        at_ms: u64,
    },
}

/// Limits a pass to the cold files of some Raft groups. It still reads all segments, which the groups share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) name: String,
    pub(crate) groups: BTreeSet<u64>,
}

/// A [`FileId`] in the state file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum StoredId {
    Segment(u32),
    Cold(u64, u64, u64),
}

/// What the scrubber does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Call [`State::set_files`].
    ListFiles,
    /// Call [`State::advance`] afterwards.
    Verify(FileId),
    /// Call [`State::complete_pass`].
    Complete,
    Wait {
        ms: u64,
    },
}

impl State {
    pub(super) fn new(now_ms: u64) -> State {
        State {
            created_at_ms: now_ms,
            ..State::default()
        }
    }

    /// Decides what the worker does next, and begins a scheduled pass if one is due.
    ///
    /// A scheduled pass is spread over half the interval. It pauses between files and not within one, because a file
    /// that is being read cannot be recycled.
    pub(super) fn next_action(&mut self, now_ms: u64, interval_ms: u64) -> Action {
        // A start that seems to be in the future, after the clock was corrected, must not suspend scrubbing until then.
        let since = |at_ms: u64| now_ms.abs_diff(at_ms);
        let Some(pass) = self.running() else {
            let waited = self.cycle_at_ms.map_or(interval_ms, since);
            if waited < interval_ms {
                let ms = interval_ms - waited;
                return Action::Wait { ms };
            }
            self.cycle_at_ms = Some(now_ms);
            self.scheduled = Some(Pass::new(None, now_ms));
            self.remaining = None;
            return Action::ListFiles;
        };
        let Some(remaining) = &self.remaining else {
            return Action::ListFiles;
        };
        let Some((file, _)) = remaining.last() else {
            return Action::Complete;
        };

        // The next file is due once the share of the time that has passed matches the share of the bytes that are done.
        let share = pass.done_bytes as f64 / pass.total_bytes.max(1) as f64;
        let due_after_ms = (share.min(1.0) * interval_ms as f64 / 2.0) as u64;
        let ms = due_after_ms.saturating_sub(since(pass.started_at_ms));
        if ms > 0 && !self.is_requested_running() {
            Action::Wait { ms }
        } else {
            Action::Verify(*file)
        }
    }

    /// Gives the running pass its files, and forgets damage in files that are gone.
    pub(super) fn set_files(&mut self, files: &Listing) {
        let exists = |id: FileId| files.binary_search_by_key(&id, |(file, _)| *file).is_ok();
        self.damaged.retain(|file| exists((*file).into()));
        let Some(pass) = self.running_mut() else {
            return;
        };
        let remaining = files
            .iter()
            .rev()
            .filter(|(file, _)| pass.has_yet_to_verify(*file));
        let remaining: Vec<(FileId, u64)> = remaining.copied().collect();
        let sizes = remaining.iter().map(|(_, bytes)| *bytes);
        pass.total_bytes = sizes.fold(pass.done_bytes, u64::saturating_add);
        self.remaining = Some(remaining);
    }

    /// Moves on from the file of [`Action::Verify`], which has been verified or no longer exists.
    pub(super) fn advance(&mut self, is_damaged: bool) {
        let next = self.remaining.as_mut().and_then(Vec::pop);
        if let Some((file, bytes)) = next
            && let Some(pass) = self.running_mut()
        {
            pass.last_file = Some(file.into());
            pass.done_bytes = pass.done_bytes.saturating_add(bytes);
            pass.damaged_files = pass.damaged_files.saturating_add(is_damaged.into());
        }
    }

    /// Ends the running pass and returns it. If it covered all files, the interval starts anew and a waiting scheduled
    /// pass is cancelled.
    pub(super) fn complete_pass(&mut self, now_ms: u64) -> Option<Pass> {
        self.remaining = None;
        let pass = self.running_mut()?;
        pass.state = PassState::Complete { at_ms: now_ms };
        let pass = pass.clone();
        if pass.scope.is_none() {
            self.completed_at_ms = Some(now_ms);
            self.cycle_at_ms = Some(pass.started_at_ms);
            self.cancel_passes(now_ms);
        }
        Some(pass)
    }

    /// Starts a pass at an operator's request. A scheduled pass waits until this one has ended.
    pub(super) fn request_pass(&mut self, scope: Option<Scope>, now_ms: u64) {
        self.requested = Some(Pass::new(scope, now_ms));
        self.remaining = None;
    }

    pub(super) fn cancel_passes(&mut self, now_ms: u64) {
        while let Some(pass) = self.running_mut() {
            pass.state = PassState::Cancelled { at_ms: now_ms };
        }
        self.remaining = None;
    }

    /// Adds a file to those with known damage. Returns false if it is listed already, or the list is full.
    pub(super) fn remember_damage(&mut self, file: FileId) -> bool {
        self.damaged.len() < MAX_DAMAGED_FILES && self.damaged.insert(file.into())
    }

    pub(super) fn forget_damage(&mut self, file: FileId) {
        self.damaged.remove(&StoredId::from(file));
    }

    pub(super) fn damaged_files(&self) -> Vec<FileId> {
        self.damaged.iter().map(|file| (*file).into()).collect()
    }

    /// Returns when all files were last verified, or when the node first started if they never were. An alert compares
    /// this with the interval.
    pub(super) fn verified_at_ms(&self) -> u64 {
        self.completed_at_ms.unwrap_or(self.created_at_ms)
    }

    pub(super) fn remaining_bytes(&self) -> u64 {
        let pass = self.running();
        pass.map_or(0, |pass| pass.total_bytes.saturating_sub(pass.done_bytes))
    }

    pub(super) fn status(&self, interval_ms: u64) -> Status {
        let next_at_ms = self.cycle_at_ms.map(|at| at.saturating_add(interval_ms));
        Status {
            completed_at_ms: self.completed_at_ms,
            next_at_ms: next_at_ms.unwrap_or(self.created_at_ms),
            scheduled: self.scheduled.clone(),
            requested: self.requested.clone(),
        }
    }

    fn is_requested_running(&self) -> bool {
        self.requested.as_ref().is_some_and(Pass::is_running)
    }

    /// Returns the pass that is being worked on. A requested pass comes before the scheduled one.
    fn running(&self) -> Option<&Pass> {
        let mut passes = self.requested.iter().chain(&self.scheduled);
        passes.find(|pass| pass.is_running())
    }

    fn running_mut(&mut self) -> Option<&mut Pass> {
        let mut passes = self.requested.iter_mut().chain(&mut self.scheduled);
        passes.find(|pass| pass.is_running())
    }
}

impl Pass {
    fn new(scope: Option<Scope>, now_ms: u64) -> Pass {
        Pass {
            scope,
            started_at_ms: now_ms,
            ..Pass::default()
        }
    }

    fn is_running(&self) -> bool {
        self.state == PassState::Running
    }

    fn has_yet_to_verify(&self, file: FileId) -> bool {
        let is_in_scope = match (file, &self.scope) {
            (FileId::Cold { group, .. }, Some(scope)) => scope.groups.contains(&group),
            _ => true,
        };
        is_in_scope && self.last_file.is_none_or(|last| FileId::from(last) < file)
    }
}

impl From<FileId> for StoredId {
    fn from(file: FileId) -> StoredId {
        match file {
            FileId::Segment(number) => StoredId::Segment(number),
            FileId::Cold {
                group,
                first_index,
                generation,
            } => StoredId::Cold(group, first_index, generation),
        }
    }
}

impl From<StoredId> for FileId {
    fn from(file: StoredId) -> FileId {
        match file {
            StoredId::Segment(number) => FileId::Segment(number),
            StoredId::Cold(group, first_index, generation) => FileId::Cold {
                group,
                first_index,
                generation,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const INTERVAL: u64 = 800;
    const FILES: [(FileId, u64); 4] = [
        (FileId::Segment(1), 10),
        (FileId::Segment(2), 10),
        (cold(7), 10),
        (cold(8), 10),
    ];

    const fn cold(group: u64) -> FileId {
        FileId::Cold {
            group,
            first_index: 1,
            generation: 1,
        }
    }

    /// Works until the next pause, and returns the files verified and the length of the pause.
    fn work(state: &mut State, files: &Listing, now_ms: u64) -> (Vec<FileId>, u64) {
        let mut verified = Vec::new();
        loop {
            match state.next_action(now_ms, INTERVAL) {
                Action::ListFiles => state.set_files(files),
                Action::Verify(file) => {
                    verified.push(file);
                    state.advance(false);
                }
                Action::Complete => _ = state.complete_pass(now_ms),
                Action::Wait { ms } => return (verified, ms),
            }
        }
    }

    fn ids(indexes: &[usize]) -> Vec<FileId> {
        indexes.iter().map(|index| FILES[*index].0).collect()
    }

    #[test]
    fn a_scheduled_pass_takes_half_the_interval_and_resumes_after_a_restart() {
        let mut state = State::new(0);
        assert_eq!(work(&mut state, &FILES, 0), (ids(&[0]), 100));
        assert_eq!(work(&mut state, &FILES, 100), (ids(&[1]), 100));
        assert!(state.remember_damage(cold(7)) && state.remember_damage(cold(8)));
        let stored = serde_json::to_string(&state).unwrap();
        let mut state: State = serde_json::from_str(&stored).unwrap();
        assert_eq!(work(&mut state, &FILES[1..3], 300), (ids(&[2]), 500));
        assert_eq!(state.damaged_files(), [cold(7)]);
        assert_eq!(state.verified_at_ms(), 300);
        assert_eq!(work(&mut state, &FILES, 800), (ids(&[0]), 100));
    }

    #[test]
    fn a_requested_pass_pauses_the_scheduled_one_and_replaces_it_if_it_reads_everything() {
        let mut state = State::new(0);
        work(&mut state, &FILES, 0);
        let name = "orders".to_owned();
        let groups = [8].into();
        state.request_pass(Some(Scope { name, groups }), 10);
        assert_eq!(work(&mut state, &FILES, 10), (ids(&[0, 1, 3]), 90));
        assert_eq!(state.status(INTERVAL).completed_at_ms, None);
        state.request_pass(None, 20);
        assert_eq!(work(&mut state, &FILES, 30), (ids(&[0, 1, 2, 3]), 790));
        assert_eq!(state.status(INTERVAL).completed_at_ms, Some(30));
    }

    #[test]
    fn neither_a_cancellation_nor_a_wrong_clock_ends_the_schedule() {
        let mut state = State::new(5000);
        work(&mut state, &FILES, 5000);
        state.request_pass(None, 5010);
        state.cancel_passes(5010);
        assert_eq!(work(&mut state, &FILES, 5010), (ids(&[]), 790));
        assert_eq!(state.verified_at_ms(), 5000);
        assert_eq!(work(&mut state, &FILES, 0), (ids(&[0]), 100));
    }

    proptest! {
        #[test]
        fn no_state_file_causes_a_panic_or_a_pause_beyond_the_interval(
            numbers in prop::array::uniform4(prop_oneof![Just(0), Just(u64::MAX), any::<u64>()]),
            flip in any::<(prop::sample::Index, u8)>(),
        ) {
            let [at_ms, done_bytes, damaged_files, now_ms] = numbers;
            let mut state = State::new(at_ms);
            state.cycle_at_ms = Some(at_ms);
            state.scheduled = Some(Pass { done_bytes, damaged_files, ..Pass::new(None, at_ms) });
            let intact = serde_json::to_vec(&state).unwrap();
            let mut flipped = intact.clone();
            flipped[flip.0.index(intact.len())] ^= flip.1;
            for bytes in [intact, flipped] {
                if let Ok(mut state) = serde_json::from_slice::<State>(&bytes) {
                    prop_assert!(work(&mut state, &FILES, now_ms).1 <= INTERVAL);
                    state.status(INTERVAL);
                }
            }
        }
    }
}
