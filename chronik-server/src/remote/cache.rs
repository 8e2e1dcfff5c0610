//! Footers and blocks in memory. What is being downloaded or is held by a reader stays; the rest is evicted in the order
//! in which it was released.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use chronik_wal::{Footer, ObjectBlock};

use super::RemoteError;

/// What a slot costs besides its content.
const SLOT_BYTES: u64 = 512;

/// A block of an object, or its footer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) object: Arc<str>,
    pub(super) block: Option<usize>,
}

#[derive(Debug)]
pub(super) enum Content {
    Downloading,
    Footer(Arc<Footer>),
    Block(ObjectBlock),
    Failed {
        error: RemoteError,
        retry_at: Instant,
    },
}

#[derive(Debug)]
struct Slot {
    content: Content,
    bytes: u64,
    holders: u32,
    /// Its place in `evictable`.
    released: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    max_bytes: u64,
    slots: HashMap<Key, Slot>,
    bytes: u64,
    evictable: BTreeMap<u64, Key>,
    evictable_bytes: u64,
    releases: u64,
}

impl Key {
    pub(super) fn new(object: &Arc<str>, block: Option<usize>) -> Self {
        let object = Arc::clone(object);
        Self { object, block }
    }
}

impl Cache {
    pub(super) fn new(max_bytes: u64) -> Self {
        Self {
            max_bytes,
            ..Self::default()
        }
    }

    pub(super) fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// Includes what running downloads will take.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// What is free or may be evicted.
    pub(super) fn available_bytes(&self) -> u64 {
        let kept = self.bytes - self.evictable_bytes;
        self.max_bytes.saturating_sub(kept)
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Content> {
        self.slots.get(key).map(|slot| &slot.content)
    }

    /// Whether it has to be downloaded before it can be read.
    pub(super) fn is_missing(&self, key: &Key, now: Instant) -> bool {
        match self.get(key) {
            Some(Content::Failed { retry_at, .. }) => *retry_at <= now,
            content => content.is_none(),
        }
    }

    /// Adds a slot, or replaces its content and keeps its holders.
    pub(super) fn put(&mut self, key: &Key, content: Content, bytes: u64) {
        self.slots.entry(key.clone()).or_insert(Slot {
            content: Content::Downloading,
            bytes: 0,
            holders: 0,
            released: None,
        });
        self.change(key, |slot| {
            (slot.content, slot.bytes) = (content, bytes + SLOT_BYTES);
        });
    }

    /// Keeps a slot from being evicted; returns whether there is one.
    pub(super) fn hold(&mut self, key: &Key) -> bool {
        self.change(key, |slot| slot.holders += 1)
    }

    pub(super) fn release(&mut self, key: &Key) {
        self.change(key, |slot| slot.holders -= 1);
    }

    pub(super) fn evict(&mut self) {
        while self.bytes > self.max_bytes
            && let Some((_, key)) = self.evictable.pop_first()
        {
            let bytes = self.slots.remove(&key).map_or(0, |slot| slot.bytes);
            self.bytes -= bytes;
            self.evictable_bytes -= bytes;
        }
    }

    fn change(&mut self, key: &Key, change: impl FnOnce(&mut Slot)) -> bool {
        let Some(slot) = self.slots.get_mut(key) else {
            return false;
        };

        if let Some(released) = slot.released.take() {
            self.evictable.remove(&released);
            self.evictable_bytes -= slot.bytes;
        }

        self.bytes -= slot.bytes;
        change(slot);
        self.bytes += slot.bytes;
        if slot.holders == 0 && !matches!(slot.content, Content::Downloading) {
            self.releases += 1;
            slot.released = Some(self.releases);
            self.evictable.insert(self.releases, key.clone());
            self.evictable_bytes += slot.bytes;
        }

        true
    }
}
