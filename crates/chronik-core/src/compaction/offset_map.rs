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
    max_slots: usize,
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
const MIN_SLOTS: usize = 64;

/// No further key fits into the memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the offset map is full")]
pub struct OffsetMapFull;

impl OffsetMap {
    pub fn new(seed: (u64, u64), max_bytes: usize) -> OffsetMap {
        let max_slots = max_bytes / size_of::<Slot>();
        // A power of two, rounded down.
        let max_slots = (max_slots / 2 + 1).next_power_of_two();
        OffsetMap {
            seed,
            slots: vec![EMPTY; MIN_SLOTS],
            used: 0,
            max_slots: max_slots.max(MIN_SLOTS),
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
                self.grow()?;
                return self.put(key, offset);
            }
            self.used += 1;
        }
        self.slots[at] = Slot { hash, offset };
        Ok(())
    }

    /// Returns the offset of the newest record of a key in the part of the log scanned so far.
    pub fn newest(&self, key: &[u8]) -> Option<i64> {
        let slot = self.slots[self.find_slot(self.hash(key))];
        (slot.offset >= 0).then_some(slot.offset)
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        let mut hasher = SipHasher13::new_with_keys(self.seed.0, self.seed.1);
        hasher.write(key);
        let hash = hasher.finish128();
        [hash.h1, hash.h2]
    }

    /// The slot of a key, or the empty one where it would go.
    fn find_slot(&self, hash: [u64; 2]) -> usize {
        let mask = self.slots.len() - 1;
        let mut at = hash[0] as usize & mask;
        while self.slots[at].offset >= 0 && self.slots[at].hash != hash {
            at = (at + 1) & mask;
        }
        at
    }

    fn grow(&mut self) -> Result<(), OffsetMapFull> {
        let slots = self.slots.len() * 2;
        if slots > self.max_slots {
            return Err(OffsetMapFull);
        }
        let before = std::mem::replace(&mut self.slots, vec![EMPTY; slots]);
        for slot in before.into_iter().filter(|slot| slot.offset >= 0) {
            let at = self.find_slot(slot.hash);
            self.slots[at] = slot;
        }
        Ok(())
    }
}
