//! One session: its epoch, the client's position in each partition, and what the client was last told.

use std::collections::BTreeMap;

use chronik_fault::injected;

use crate::ids::GroupUid;

/// The epoch of a full fetch that asks for a new session.
pub const INITIAL_EPOCH: i32 = 0;
/// The epoch of a full fetch without a session.
pub const FINAL_EPOCH: i32 = -1;

/// Where and how much the client reads in a partition. Only the client changes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub offset: i64,
    pub max_bytes: i32,
    /// -1: the client does not know an epoch.
    pub leader_epoch: i32,
}

/// What a response says about a partition besides its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offsets {
    pub log_start: i64,
    pub last_stable: i64,
    pub high_watermark: i64,
}

/// The result of a read that neither failed nor redirects the client.
#[derive(Clone, Copy, Debug)]
pub struct Served {
    pub group: GroupUid,
    pub offsets: Offsets,
    pub read_committed: bool,
    pub has_records: bool,
    /// The replica has records above its high watermark.
    pub has_uncommitted: bool,
}

/// Why an incremental fetch is refused. The client continues with a full fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    #[error("the connection has no fetch session with this id")]
    NotFound,
    #[error("the fetch session expects another epoch")]
    InvalidEpoch,
    #[error("a fetch session cannot change between topic names and topic ids")]
    TopicIdMismatch,
}

/// A session over partitions that the client names by `K`. No two keys may name the same Raft group.
#[derive(Debug)]
pub struct Session<K> {
    id: i32,
    next_epoch: i32,
    uses_topic_ids: bool,
    entries: BTreeMap<K, Entry>,
    /// By their turn.
    ready: BTreeMap<u64, K>,
    idle: BTreeMap<GroupUid, K>,
    last_turn: u64,
}

#[derive(Debug)]
struct Entry {
    position: Position,
    /// Partitions are read in this order, so the lowest has the first claim on the response's `max_bytes`.
    turn: u64,
    /// Its key in `idle`; `None` while it is ready.
    idle_group: Option<GroupUid>,
    /// `None` before the first response and after an error, so that the next response includes the partition.
    reported: Option<Offsets>,
}

impl<K: Clone + Ord> Session<K> {
    pub fn new(id: i32, uses_topic_ids: bool) -> Self {
        Session {
            id,
            next_epoch: next_epoch(INITIAL_EPOCH),
            uses_topic_ids,
            entries: BTreeMap::new(),
            ready: BTreeMap::new(),
            idle: BTreeMap::new(),
            last_turn: 0,
        }
    }

    pub fn id(&self) -> i32 {
        self.id
    }

    pub fn partition_count(&self) -> usize {
        self.entries.len()
    }

    pub fn contains(&self, key: &K) -> bool {
        self.entries.contains_key(key)
    }

    /// Accepts the next incremental fetch. A refused one changes nothing.
    pub fn advance(
        &mut self,
        id: i32,
        epoch: i32,
        uses_topic_ids: bool,
    ) -> Result<(), SessionError> {
        if id != self.id {
            return Err(SessionError::NotFound);
        }
        if epoch != self.next_epoch {
            return Err(SessionError::InvalidEpoch);
        }
        if uses_topic_ids != self.uses_topic_ids {
            return Err(SessionError::TopicIdMismatch);
        }
        self.next_epoch = next_epoch(epoch);
        Ok(())
    }

    /// Adds a partition behind all others, or moves the client's position in it. Either makes it ready.
    pub fn set_position(&mut self, key: K, position: Position) {
        self.last_turn += 1;
        let entry = self.entries.entry(key.clone()).or_insert(Entry {
            position,
            turn: self.last_turn,
            idle_group: None,
            reported: None,
        });
        entry.position = position;
        if let Some(group) = entry.idle_group.take() {
            self.idle.remove(&group);
        }

        self.ready.insert(entry.turn, key);
    }

    pub fn forget(&mut self, key: &K) {
        if let Some(entry) = self.entries.remove(key) {
            match entry.idle_group {
                Some(group) => self.idle.remove(&group),
                None => self.ready.remove(&entry.turn),
            };
        }
    }

    /// Makes a partition ready. Returns it if it was idle.
    pub fn mark(&mut self, group: GroupUid) -> Option<(K, Position)> {
        let key = self.idle.remove(&group)?;
        let entry = self.entries.get_mut(&key)?;
        entry.idle_group = None;
        self.ready.insert(entry.turn, key.clone());
        Some((key, entry.position))
    }

    /// For a change that may alter the result of any partition, such as one of the client's rights.
    pub fn mark_all(&mut self) {
        while let Some((&group, _)) = self.idle.first_key_value() {
            self.mark(group);
        }
    }

    pub fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// The partitions to read, in order.
    pub fn ready(&self) -> impl Iterator<Item = (K, Position)> {
        let keys = self.ready.values();
        keys.map(|key| (key.clone(), self.entries[key].position))
    }

    /// Records the result of a ready partition, `None` for an error or a redirection, and returns whether the response
    /// includes it. Marks that were set after the read must be applied after this.
    pub fn settle(&mut self, key: &K, served: Option<Served>) -> bool {
        let Some(entry) = self.entries.get_mut(key) else {
            return false;
        };
        let Some(served) = served else {
            entry.reported = None;
            return true;
        };

        let visible_end = if served.read_committed {
            served.offsets.last_stable
        } else {
            served.offsets.high_watermark
        };
        if served.has_records {
            // Otherwise the first partitions could use up `max_bytes` in every response.
            if !injected!(SessionNotRotated) {
                self.ready.remove(&entry.turn);
                self.last_turn += 1;
                entry.turn = self.last_turn;
                self.ready.insert(entry.turn, key.clone());
            }
        // Only a read finds out that a follower has stopped learning of commits, so reads go on while it awaits one.
        } else if entry.position.offset >= visible_end && !served.has_uncommitted {
            self.ready.remove(&entry.turn);
            self.idle.insert(served.group, key.clone());
            entry.idle_group = Some(served.group);
        }

        let reported = entry.reported.replace(served.offsets);
        served.has_records || reported != Some(served.offsets)
    }
}

/// Epochs wrap to 1, because 0 and -1 are those of full fetches.
pub(super) fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}
