//! The durable half of the transaction coordinator: every id's entry, rebuilt from log records alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::entry::{Entry, Phase};
use super::record;
use crate::tier::backup::Commit;
use crate::transaction::Outcome;
use crate::wire::WireError;

/// All transactional ids of one partition of `__transaction_state`, as of the records applied so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    entries: BTreeMap<Arc<str>, Entry>,
    /// The ids with an unfinished transaction, by producer id.
    unfinished: BTreeMap<i64, Arc<str>>,
    by_update: BTreeSet<(u64, Arc<str>)>,
    memory_bytes: usize,
    /// Whether an id was ever removed before its expiry.
    has_evicted: bool,
}

impl Image {
    /// Applies the next record of the log, tombstones included.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), WireError> {
        if key == record::EVICTION_KEY {
            self.note_eviction();
            return Ok(());
        }

        let id = record::decode_key(key)?;
        self.apply(id.into(), value.map(record::decode_value).transpose()?);
        Ok(())
    }

    pub fn get(&self, id: &str) -> Option<&Entry> {
        self.entries.get(id)
    }

    pub fn entries(&self) -> impl ExactSizeIterator<Item = (&str, &Entry)> {
        self.entries.iter().map(|(id, entry)| (&**id, entry))
    }

    /// The ids whose transaction is ongoing, or lacks the record that completes it.
    pub fn unfinished(&self) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        let ids = self.unfinished.values();
        ids.filter_map(|id| self.entries.get_key_value(id))
    }

    /// The committed transactions whose markers may not all be written.
    pub fn list_commits(&self) -> Vec<Commit> {
        let mut commits = Vec::new();
        for (_, entry) in self.unfinished() {
            if entry.phase == Phase::Prepare(Outcome::Commit) {
                commits.push(Commit {
                    producer_id: entry.producer.id,
                    serial: entry.serial,
                });
            }
        }
        commits
    }

    pub(super) fn find_unfinished(&self, producer_id: i64) -> Option<(&Arc<str>, &Entry)> {
        let id = self.unfinished.get(&producer_id)?;
        self.entries.get_key_value(id)
    }

    /// The time of each id's last write, oldest first.
    pub(super) fn by_update(&self) -> impl Iterator<Item = &(u64, Arc<str>)> {
        self.by_update.iter()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn has_evicted(&self) -> bool {
        self.has_evicted
    }

    pub(super) fn note_eviction(&mut self) {
        self.has_evicted = true;
    }

    pub(super) fn apply(&mut self, id: Arc<str>, entry: Option<Entry>) {
        if let Some(old) = self.entries.remove(&id) {
            self.unfinished.remove(&old.producer.id);
            self.by_update.remove(&(old.updated_ms, id.clone()));
            self.memory_bytes -= old.memory_bytes(&id);
        }

        let Some(entry) = entry else { return };
        if entry.phase.is_unfinished() {
            self.unfinished.insert(entry.producer.id, id.clone());
        }

        self.by_update.insert((entry.updated_ms, id.clone()));
        self.memory_bytes += entry.memory_bytes(&id);
        self.entries.insert(id, entry);
    }
}
