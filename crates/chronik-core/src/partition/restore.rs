//! Rebuilds a replica from disk: a checkpoint, then every later record in write order.

use chronik_fault::{injected, without_faults};
use raft::eraftpb::Entry;

use super::log::Log;
use super::replica::Replica;
use crate::raft::{HardState, Install, Members, Settings, Stored, Trim, changes_members};
use crate::wire::{Reader, WireError};

/// A replica that is being read from its log.
pub struct Restore {
    stored: Stored,
    log: Log,
}

pub(super) const VERSION: u8 = 1;

impl Restore {
    /// A newly created Raft group with these voters.
    pub fn new_group(voters: Vec<u64>) -> Restore {
        Restore::from_parts(Stored::new(voters), Log::default())
    }

    /// An empty replica that joins an existing Raft group.
    pub fn joining() -> Restore {
        Restore::from_parts(Stored::empty(), Log::default())
    }

    /// Decodes a checkpoint written by [`Replica::encode`].
    pub fn decode(state: &[u8]) -> Result<Restore, WireError> {
        let mut input = Reader::new(state);
        match input.u8()? {
            VERSION => {}
            other => return Err(input.unknown("replica state version", other.into())),
        }
        let restore = Restore::from_parts(Stored::decode(&mut input)?, Log::decode(&mut input)?);
        input.end()?;
        Ok(restore)
    }

    pub fn hard_state(&mut self, hard_state: HardState) {
        self.stored.hard_state = hard_state;
    }

    pub fn members(&mut self, as_of: u64, members: Members) {
        self.stored.members(as_of, members);
    }

    /// An entry replaces the same index and everything above it.
    pub fn entry(&mut self, entry: &Entry) {
        self.stored.entry(entry);
        let epoch = i32::try_from(entry.term).expect("a term fits the epochs of Kafka");
        let batches: &[u8] = if changes_members(entry) {
            &[]
        } else {
            &entry.data
        };
        self.log.entry(entry.index, epoch, batches);
    }

    /// Replays what precedes the entry of [`Replica::force_leadership`].
    pub fn end_history(&mut self) {
        self.stored.end_history();
        self.log.end_history(self.stored.last_index);
    }

    pub fn install(&mut self, install: &Install) -> Result<(), WireError> {
        let before = self.stored.clone();
        self.stored.install(install);
        self.log = Log::installed(&install.state)?;
        if injected!(StaleTailKept) && before.last_index > install.trim.index {
            self.stored.terms.extend(
                before
                    .terms
                    .iter()
                    .filter(|start| start.index > install.trim.index),
            );
            self.stored.last_index = before.last_index;
        }

        Ok(())
    }

    /// Replays a trim up to `trim`, which implies that those entries were committed; the next one begins at `offset`.
    pub fn trim(&mut self, trim: Trim, offset: i64) {
        self.stored.trim(trim);
        // The injected bug of the manifest affects new commits only, not replayed ones.
        without_faults(|| self.log.committed(trim.index));
        self.log.trim_entries(offset);
    }

    /// Returns the Raft group's state as replayed so far.
    pub fn stored(&self) -> &Stored {
        &self.stored
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    pub fn into_replica<T>(mut self, settings: &Settings) -> Replica<T> {
        if injected!(DedupLostOnRestart) {
            self.log.forget_producers();
        }
        Replica::new(settings, self.stored, self.log)
    }

    /// A replica whose stored state and log were made elsewhere.
    pub fn from_parts(stored: Stored, log: Log) -> Restore {
        Restore { stored, log }
    }
}
