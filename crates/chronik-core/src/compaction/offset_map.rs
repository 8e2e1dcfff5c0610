//! Maps each key to the offset of its newest record, in bounded memory.

use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::Hasher;

/// The newest offset of each key, indexed by a 128-bit hash of the key. Colliding keys would be treated as one, which
/// does not happen by chance, nor on purpose as long as the seed is secret.
#[derive(Clone, Debug)]
pub struct OffsetMap {
    seed: (u64, u64),
    slots: Vec<Slot>,
    used: usize,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    hash: [u64; 2],
    /// Negative for an empty slot.
    offset: i64,
}

const EMPTY: Slot = Slot {
    hash: [0; 2],
    offset: -1,
};
const MIN_SLOTS: usize = 2;

/// No further key fits into the memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the offset map is full at offset {offset}")]
pub struct OffsetMapFull {
    /// The offset of the record whose key did not fit.
    pub offset: i64,
}

impl OffsetMap {
    /// Allocates a map for at most `records` keys, within `max_bytes`. It never grows, which would need a second copy.
    pub fn new(seed: (u64, u64), records: u64, max_bytes: usize) -> OffsetMap {
        let wanted = usize::try_from(records.saturating_mul(2)).unwrap_or(usize::MAX);
        let slots = wanted.min(max_bytes / size_of::<Slot>()).max(MIN_SLOTS);
        OffsetMap {
            seed,
            slots: vec![EMPTY; slots],
            used: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.used
    }

    pub fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// Notes that a record with this key is at `offset`. Offsets must come in log order.
    pub fn put(&mut self, key: &[u8], offset: i64) -> Result<(), OffsetMapFull> {
        let hash = self.hash(key);
        let at = self.find_slot(hash);
        if self.slots[at].offset < 0 {
            // A load factor of at most three quarters keeps probe sequences short.
            if (self.used + 1) * 4 > self.slots.len() * 3 {
                return Err(OffsetMapFull { offset });
            }
            self.used += 1;
        }

        self.slots[at] = Slot { hash, offset };
        Ok(())
    }

    /// Returns the offset of the newest record of a key in the part of the log scanned so far.
    pub fn newest(&self, key: &[u8]) -> Option<i64> {
        let slot = self.slots[self.find_slot(self.hash(key))];
        if slot.offset < 0 {
            return None;
        }

        Some(slot.offset)
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        let mut hasher = SipHasher13::new_with_keys(self.seed.0, self.seed.1);
        hasher.write(key);
        let hash = hasher.finish128();
        [hash.h1, hash.h2]
    }

    /// The slot of a key, or the empty one where it would go.
    fn find_slot(&self, hash: [u64; 2]) -> usize {
        debug_assert!(
            self.used < self.slots.len(),
            "an empty slot ends every search"
        );

        let slots = self.slots.len();
        let mut at = (hash[0] % slots as u64) as usize;
        while self.slots[at].offset >= 0 && self.slots[at].hash != hash {
            at = if at + 1 == slots { 0 } else { at + 1 };
        }
        at
    }
}
