//! The storage that raft-rs sees: the boundaries and terms of the log, and its newest entries.
//!
//! Raft's records are on disk and stay there. A data group's older entries are returned with index and term
//! only, because they are never applied; a state group keeps every entry that is not applied. Entries that a
//! follower needs and that are no longer in memory are requested from the owner, and Raft retries once they arrive.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

use super::stored::{HardState, Stored, changes_members};
use super::{Fetch, Install};
use crate::buffers::shrink_if_sparse;

/// The trim point: all entries up to this one are deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trim {
    pub index: u64,
    pub term: u64,
}

/// From this index on, entries are of this term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermStart {
    pub index: u64,
    pub term: u64,
}

pub(super) struct RaftStorage {
    hard_state: HardState,
    conf_state: ConfState,
    trim: Trim,
    last_index: u64,
    terms: Vec<TermStart>,
    /// The newest entries, without a gap up to `last_index`.
    tail: VecDeque<Entry>,
    /// A data group's membership change entries: the only ones whose payload is requested out of order.
    changes: BTreeMap<u64, Entry>,
    omits_payloads: bool,
    /// Raft reads through a shared reference, so its misses are recorded with interior mutability.
    requests: RefCell<Requests>,
    /// Fetched entries, held only while Raft retries its read.
    fetched: Vec<Entry>,
}

#[derive(Default)]
struct Requests {
    fetches: Vec<PendingFetch>,
    last_fetch_id: u64,
    snapshot: bool,
    offered: Option<Install>,
}

/// Entries that are being fetched, and the requests that wait for them.
struct PendingFetch {
    fetch: Fetch,
    is_emitted: bool,
    contexts: Vec<GetEntriesContext>,
}

/// Maximum peers that wait for the same entries; any others retry with their next heartbeat.
const MAX_WAITING_FOR_A_FETCH: usize = 8;
/// Maximum number of log positions that are fetched for peers at once.
const MAX_FETCHES: usize = 8;
/// Eviction leaves room for this many entries, so that a busy group whose tail is often empty does not allocate each time.
const REUSED_TAIL_ENTRIES: usize = 16;

impl RaftStorage {
    pub(super) fn new(stored: Stored, commit: u64, applies_entries: bool) -> RaftStorage {
        let follows =
            |entry: &Entry| entry.index + stored.tail.len() as u64 == stored.last_index + 1;
        assert!(
            stored.tail.first().is_none_or(follows),
            "the tail ends with the last entry"
        );

        let changes = stored.changes.into_iter().map(|entry| (entry.index, entry));
        let mut storage = RaftStorage {
            hard_state: HardState {
                commit,
                ..stored.hard_state
            },
            conf_state: stored.members.to_raft(),
            trim: stored.trim,
            last_index: stored.last_index.max(stored.trim.index),
            terms: stored.terms,
            tail: stored.tail.into(),
            changes: changes.collect(),
            omits_payloads: !applies_entries,
            requests: RefCell::default(),
            fetched: Vec::new(),
        };
        storage.trim_terms();
        storage
    }

    pub(super) fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// Returns each voter once, those of both sets in a joint state.
    pub(super) fn voters(&self) -> impl Iterator<Item = u64> + Clone {
        let incoming = &self.conf_state.voters;
        let leaving = self
            .conf_state
            .voters_outgoing
            .iter()
            .filter(move |voter| !incoming.contains(voter));
        incoming.iter().chain(leaving).copied()
    }

    pub(super) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
        self.requests.get_mut().offered = None;
    }

    /// Returns the membership change entries above `index`.
    pub(super) fn changes_after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.changes.range(index + 1..).map(|(_, entry)| entry)
    }

    /// Resets the log to start where a snapshot ends.
    pub(super) fn install(&mut self, install: &Install) {
        debug_assert!(
            install.trim.index >= self.hard_state.commit,
            "a snapshot does not discard committed entries that it lacks"
        );

        self.trim = install.trim;
        self.last_index = install.trim.index;
        self.terms = vec![install.trim.as_term_start()];
        self.tail.clear();
        self.changes.clear();
        self.set_conf_state(install.members.to_raft());
        self.clear_requests();
    }

    /// Returns the fetches that Raft has requested since the last call.
    pub(super) fn take_fetches(&mut self) -> Vec<Fetch> {
        let requests = self.requests.get_mut();
        let mut fetches = Vec::new();
        for pending in &mut requests.fetches {
            if !pending.is_emitted {
                pending.is_emitted = true;
                fetches.push(pending.fetch);
            }
        }

        fetches
    }

    /// Makes fetched entries readable for Raft; returns the contexts to call it back with. None if no request waits any more, or
    /// nothing could be read: then the peer's next heartbeat response makes Raft retry.
    pub(super) fn provide_fetched(
        &mut self,
        id: u64,
        entries: Vec<Entry>,
    ) -> Option<Vec<GetEntriesContext>> {
        let fetches = &mut self.requests.get_mut().fetches;
        let at = fetches.iter().position(|pending| pending.fetch.id == id)?;
        let pending = fetches.swap_remove(at);

        // Raft would retry at once, and an unreadable disk would cause a busy loop.
        if entries.is_empty() {
            return None;
        }

        // The log may have changed while the entries were read.
        let are_current = entries
            .iter()
            .zip(pending.fetch.low..)
            .all(|(entry, index)| {
                entry.index == index && self.term(index).ok() == Some(entry.term)
            });
        if are_current {
            self.fetched = entries;
        }
        Some(pending.contexts)
    }

    pub(super) fn clear_fetched(&mut self) {
        self.fetched = Vec::new();
    }

    /// Drops pending fetches and snapshots, which are obsolete after a change of leader or log.
    pub(super) fn clear_requests(&mut self) {
        let requests = self.requests.get_mut();
        requests.fetches.clear();
        requests.snapshot = false;
        requests.offered = None;
    }

    /// Whether a peer needs a snapshot and none is offered.
    pub(super) fn take_snapshot_request(&mut self) -> bool {
        std::mem::take(&mut self.requests.get_mut().snapshot)
    }

    pub(super) fn offer(&mut self, install: Install) {
        self.requests.get_mut().offered = Some(install);
    }

    pub(super) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    pub(super) fn trim(&self) -> Trim {
        self.trim
    }

    pub(super) fn stored_last_index(&self) -> u64 {
        self.last_index
    }

    pub(super) fn terms(&self) -> &[TermStart] {
        &self.terms
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        assert!(
            hard_state.term >= self.hard_state.term,
            "a term never decreases"
        );
        debug_assert!(
            hard_state.commit >= self.hard_state.commit,
            "a commit index never decreases"
        );

        self.hard_state = hard_state;
    }

    /// Appends new entries, replacing all existing ones from their first index on.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else {
            return;
        };

        assert!(
            first.index > self.trim.index && first.index <= self.last_index + 1,
            "a log has no gap"
        );
        debug_assert!(
            first.index > self.hard_state.commit,
            "a committed entry is never replaced"
        );
        debug_assert!(
            entries.is_sorted_by(|entry, next| entry.index + 1 == next.index),
            "entries are consecutive"
        );

        while self
            .tail
            .pop_back_if(|entry| entry.index >= first.index)
            .is_some()
        {}

        self.terms.retain(|start| start.index < first.index);
        self.changes.retain(|index, _| *index < first.index);
        for entry in entries {
            if self.omits_payloads && changes_members(entry) {
                self.changes.insert(entry.index, entry.clone());
            }
            if self
                .terms
                .last()
                .is_none_or(|start| start.term != entry.term)
            {
                self.terms.push(TermStart {
                    index: entry.index,
                    term: entry.term,
                });
            }
            self.tail.push_back(entry.clone());
        }

        self.last_index = self.tail.back().expect("entries were pushed").index;
    }

    /// The cached entries above `index`.
    pub(super) fn after(&self, index: u64) -> impl ExactSizeIterator<Item = &Entry> {
        let first = self.tail.partition_point(|entry| entry.index <= index);
        self.tail.range(first..)
    }

    pub(super) fn evict(&mut self, index: u64) {
        while self
            .tail
            .pop_front_if(|entry| entry.index <= index)
            .is_some()
        {}

        if self.tail.capacity() > REUSED_TAIL_ENTRIES {
            self.shrink_tail();
        }
    }

    pub(super) fn relocate_payload(&mut self, index: u64, copy: &Bytes) {
        if let Some(first) = self.tail.front()
            && let Some(position) = index.checked_sub(first.index)
            && let Some(entry) = self.tail.get_mut(position as usize)
            && entry.data == *copy
        {
            entry.data = copy.clone();
        }
    }

    pub(super) fn shrink_tail(&mut self) {
        shrink_if_sparse(&mut self.tail);
    }

    pub(super) fn trim_to(&mut self, trim: Trim) {
        if trim.index <= self.trim.index {
            return;
        }
        assert!(trim.index <= self.last_index, "a trim point is in the log");
        self.trim = trim;
        self.evict(trim.index);
        self.trim_terms();
        self.changes.retain(|index, _| *index > trim.index);
        self.requests.get_mut().offered = None;
    }

    /// Keeps the term of the trim point itself, which Raft asks for.
    fn trim_terms(&mut self) {
        let kept_from = self
            .terms
            .partition_point(|start| start.index <= self.trim.index);
        self.terms.drain(..kept_from);
        self.terms.insert(0, self.trim.as_term_start());
    }

    fn request_entries(&self, low: u64, high: u64, max_bytes: u64, context: GetEntriesContext) {
        let mut requests = self.requests.borrow_mut();
        if let Some(pending) = requests
            .fetches
            .iter_mut()
            .find(|pending| pending.fetch.low == low)
        {
            if pending.contexts.len() < MAX_WAITING_FOR_A_FETCH {
                pending.contexts.push(context);
            }
            return;
        }

        if requests.fetches.len() == MAX_FETCHES {
            return;
        }

        requests.last_fetch_id += 1;
        let fetch = Fetch {
            id: requests.last_fetch_id,
            low,
            high,
            max_bytes,
        };

        requests.fetches.push(PendingFetch {
            fetch,
            is_emitted: false,
            contexts: vec![context],
        });
    }

    fn fetched_range(&self, low: u64, high: u64) -> Option<Vec<Entry>> {
        let first = self.fetched.first()?.index;
        let skipped = low.checked_sub(first)? as usize;
        let entries = self.fetched.get(skipped..)?;
        let count = entries.len().min((high - low) as usize);
        if count == 0 {
            return None;
        }

        Some(entries[..count].to_vec())
    }

    fn entry_without_payload(&self, index: u64) -> Entry {
        if let Some(change) = self.changes.get(&index) {
            return change.clone();
        }
        let term = self.term(index).expect("the index is within the log");
        Entry {
            index,
            term,
            ..Entry::default()
        }
    }
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState {
            hard_state: self.hard_state.to_raft(),
            conf_state: self.conf_state.clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.trim.index {
            return Err(Error::Store(StorageError::Compacted));
        }

        assert!(
            high <= self.last_index + 1,
            "entries beyond the last are never requested"
        );

        let cached_from = self
            .tail
            .front()
            .map_or(self.last_index + 1, |entry| entry.index);
        let max_size = max_size.into();
        if low < cached_from && (context.can_async() || !self.omits_payloads) {
            if let Some(mut entries) = self.fetched_range(low, high) {
                raft::util::limit_size(&mut entries, max_size);
                return Ok(entries);
            }
            self.request_entries(low, high, max_size.unwrap_or(u64::MAX), context);
            return Err(Error::Store(StorageError::LogTemporarilyUnavailable));
        }

        let entry_without_payload =
            (low..high.min(cached_from)).map(|index| self.entry_without_payload(index));
        let skipped = low.saturating_sub(cached_from) as usize;
        let cached = self
            .tail
            .iter()
            .skip(skipped)
            .take(high.saturating_sub(cached_from.max(low)) as usize)
            .cloned();

        // A follower may be a million cached entries behind, so this stops once it has enough for one message.
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in entry_without_payload.chain(cached) {
            bytes += entry.data.len() as u64;
            entries.push(entry);
            if max_size.is_some_and(|max_size| bytes > max_size) {
                break;
            }
        }
        raft::util::limit_size(&mut entries, max_size);
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index < self.trim.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        if index > self.last_index {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let after = self.terms.partition_point(|start| start.index <= index);
        Ok(self.terms[after - 1].term)
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.trim.index + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last_index)
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> Result<Snapshot> {
        let mut requests = self.requests.borrow_mut();
        match requests.offered.take() {
            Some(install) => Ok(install.to_raft()),
            None => {
                requests.snapshot = true;
                Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

impl Trim {
    pub(super) fn as_term_start(self) -> TermStart {
        TermStart {
            index: self.index,
            term: self.term,
        }
    }
}
