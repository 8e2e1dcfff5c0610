//! The producers of one partition, kept in the encoding that a checkpoint stores.
//!
//! A shard may have millions of pairs of producer and partition, and encoding them all for a checkpoint would stall it.
//! So a producer is encoded whenever it changes, into a *chunk* of producers with neighbouring ids. A checkpoint only
//! takes references to the chunks. A chunk that is referenced is copied before its next change, so the checkpoint keeps
//! exactly the state that it took.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::Producer;
use super::owners::OwnerNumber;
use crate::wire::Reader;

/// A chunk with more producers is split in two. A change moves or copies the bytes of one chunk at most.
const MAX_CHUNK_PRODUCERS: usize = 64;
/// The spare room that a chunk gets when it grows. Doubling its capacity would double the memory of all producers.
const SPARE_BYTES: usize = 32;

#[derive(Clone, Default)]
pub(super) struct ProducerTable {
    /// Sorted by id. None is empty.
    chunks: Vec<Chunk>,
    len: usize,
    /// The number of producers, by the number of their owner.
    owned: Vec<usize>,
}

/// What expiry and eviction need to know of a producer. It is kept beside the encoding, so that they decode only the
/// producers that they remove.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    pub(super) id: i64,
    pub(super) last_offset: i64,
    pub(super) owner: OwnerNumber,
    /// Whether the producer has written nothing since the marker of its last transaction.
    pub(super) is_finished: bool,
}

#[derive(Clone, Default)]
struct Chunk {
    /// Sorted by id.
    slots: Vec<Slot>,
    /// The encoded producers, in the same order.
    bytes: Arc<Vec<u8>>,
}

/// It repeats the fields of [`Summary`], because nesting one would make it a third larger.
#[derive(Clone, Copy)]
struct Slot {
    id: i64,
    last_offset: i64,
    owner: OwnerNumber,
    is_finished: bool,
    /// Where the producer begins in the bytes of its chunk.
    start: u32,
}

/// Lets [`Bytes`] refer to a chunk.
struct SharedChunk(Arc<Vec<u8>>);

impl ProducerTable {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.locate(id).is_some()
    }

    pub(super) fn get(&self, id: i64) -> Option<Producer> {
        let (number, position) = self.locate(id)?;
        Some(decode(self.chunks[number].encoding(position)))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, Producer)> {
        self.encodings()
            .map(|(slot, encoded)| (slot.id, decode(encoded)))
    }

    pub(super) fn summaries(&self) -> impl Iterator<Item = Summary> {
        self.encodings().map(|(slot, _)| slot.summary())
    }

    pub(super) fn count_of(&self, owner: OwnerNumber) -> usize {
        self.owned.get(usize::from(owner.0)).copied().unwrap_or(0)
    }

    /// Returns all encoded producers without copying them.
    pub(super) fn share_chunks(&self) -> Vec<Bytes> {
        self.chunks
            .iter()
            .map(|chunk| Bytes::from_owner(SharedChunk(Arc::clone(&chunk.bytes))))
            .collect()
    }

    /// Adds or replaces a producer.
    pub(super) fn insert(&mut self, id: i64, producer: &Producer) {
        let last_offset = producer.last_offset();
        let summary = Summary {
            id,
            last_offset,
            owner: producer.owner,
            is_finished: producer
                .marker
                .is_some_and(|marker| marker.offset == last_offset),
        };
        self.insert_encoded(summary, producer.encode(id).as_bytes());
    }

    pub(super) fn remove(&mut self, id: i64) {
        let Some((number, position)) = self.locate(id) else {
            return;
        };

        let chunk = &mut self.chunks[number];
        chunk.set_encoding(position, &[]);
        let removed = chunk.slots.remove(position);
        if chunk.slots.is_empty() {
            self.chunks.remove(number);
        }
        self.len -= 1;
        self.owned[usize::from(removed.owner.0)] -= 1;
    }

    /// Removes and returns the producers that satisfy a condition.
    pub(super) fn remove_if(
        &mut self,
        is_removed: impl Fn(Summary) -> bool,
    ) -> Vec<(i64, Producer)> {
        let mut removed = Vec::new();
        if !self.summaries().any(&is_removed) {
            return removed;
        }

        // The table is rebuilt, so that no nearly empty chunks remain.
        let before = std::mem::take(self);
        for (slot, encoded) in before.encodings() {
            if is_removed(slot.summary()) {
                removed.push((slot.id, decode(encoded)));
            } else {
                self.insert_encoded(slot.summary(), encoded);
            }
        }
        removed
    }

    fn insert_encoded(&mut self, summary: Summary, encoded: &[u8]) {
        let owner = usize::from(summary.owner.0);
        if self.owned.len() <= owner {
            self.owned.resize(owner + 1, 0);
        }
        self.owned[owner] += 1;

        let number = self.chunk_for(summary.id);
        if self.chunks.is_empty() {
            self.chunks = vec![Chunk::default()];
        }

        let chunk = &mut self.chunks[number];
        let position = match chunk.search(summary.id) {
            Ok(position) => {
                let replaced = chunk.slots[position];
                self.owned[usize::from(replaced.owner.0)] -= 1;
                chunk.slots[position] = Slot::new(summary, replaced.start);
                position
            }
            Err(position) => {
                let start = chunk.start_of(position) as u32;
                chunk.slots.insert(position, Slot::new(summary, start));
                self.len += 1;
                position
            }
        };
        chunk.set_encoding(position, encoded);

        if chunk.slots.len() > MAX_CHUNK_PRODUCERS {
            let upper = chunk.split_off_upper_half();
            self.chunks.insert(number + 1, upper);
        }
    }

    /// Returns the number of the chunk that has this producer, or would get it.
    fn chunk_for(&self, id: i64) -> usize {
        let after = self.chunks.partition_point(|chunk| chunk.slots[0].id <= id);
        after.saturating_sub(1)
    }

    /// Returns the number of a producer's chunk, and its position there.
    fn locate(&self, id: i64) -> Option<(usize, usize)> {
        let number = self.chunk_for(id);
        let position = self.chunks.get(number)?.search(id).ok()?;
        Some((number, position))
    }

    fn encodings(&self) -> impl Iterator<Item = (Slot, &[u8])> {
        self.chunks.iter().flat_map(|chunk| {
            let slots = chunk.slots.iter().enumerate();
            slots.map(move |(position, slot)| (*slot, chunk.encoding(position)))
        })
    }
}

impl Slot {
    fn new(summary: Summary, start: u32) -> Slot {
        Slot {
            id: summary.id,
            last_offset: summary.last_offset,
            owner: summary.owner,
            is_finished: summary.is_finished,
            start,
        }
    }

    fn summary(self) -> Summary {
        Summary {
            id: self.id,
            last_offset: self.last_offset,
            owner: self.owner,
            is_finished: self.is_finished,
        }
    }
}

impl Chunk {
    fn search(&self, id: i64) -> Result<usize, usize> {
        self.slots.binary_search_by_key(&id, |slot| slot.id)
    }

    fn start_of(&self, position: usize) -> usize {
        self.slots
            .get(position)
            .map_or(self.bytes.len(), |slot| slot.start as usize)
    }

    fn range_of(&self, position: usize) -> Range<usize> {
        self.start_of(position)..self.start_of(position + 1)
    }

    fn encoding(&self, position: usize) -> &[u8] {
        &self.bytes[self.range_of(position)]
    }

    fn set_encoding(&mut self, position: usize, encoded: &[u8]) {
        let old = self.range_of(position);
        let bytes = Arc::make_mut(&mut self.bytes);
        if encoded.len() == old.len() {
            bytes[old].copy_from_slice(encoded);
            return;
        }

        for slot in &mut self.slots[position + 1..] {
            slot.start = slot.start + encoded.len() as u32 - old.len() as u32;
        }
        let growth = encoded.len().saturating_sub(old.len());
        if bytes.len() + growth > bytes.capacity() {
            bytes.reserve_exact(growth + SPARE_BYTES);
        }
        bytes.splice(old, encoded.iter().copied());
    }

    fn split_off_upper_half(&mut self) -> Chunk {
        let mut slots = self.slots.split_off(self.slots.len() / 2);
        self.slots.shrink_to_fit();
        let middle = slots[0].start as usize;
        for slot in &mut slots {
            slot.start -= middle as u32;
        }

        let bytes = Arc::new(self.bytes[middle..].to_vec());
        self.bytes = Arc::new(self.bytes[..middle].to_vec());
        Chunk { slots, bytes }
    }
}

impl AsRef<[u8]> for SharedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Replicas with the same producers may divide them into different chunks.
impl PartialEq for ProducerTable {
    fn eq(&self, other: &ProducerTable) -> bool {
        let own = self.encodings().map(|(_, encoded)| encoded);
        own.eq(other.encodings().map(|(_, encoded)| encoded))
    }
}

impl Eq for ProducerTable {}

impl fmt::Debug for ProducerTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

fn decode(encoded: &[u8]) -> Producer {
    let (_, producer) =
        Producer::decode(&mut Reader::new(encoded)).expect("this table encoded the producer");
    producer
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::{BatchMetadata, LastMarker, Producers, RecentBatches};
    use super::*;
    use crate::transaction::Serial;

    /// A producer that has been sending 100 records every ten seconds for a long time.
    fn steady_producer(batch_count: i32) -> Producer {
        let mut batches = RecentBatches::default();
        for number in 0..batch_count {
            let first_sequence = 50_000_000 + 100 * number;
            let base_offset = 200 * i64::from(first_sequence);
            batches.push(BatchMetadata {
                first_sequence,
                last_sequence: first_sequence + 99,
                base_offset,
                last_offset: base_offset + 99,
                max_timestamp: 1_800_000_000_000 + 10_000 * i64::from(number),
            });
        }
        Producer {
            epoch: 0,
            batches,
            marker: None,
            owner: OwnerNumber(batch_count as u16 % 2),
        }
    }

    #[test]
    fn a_checkpoint_shares_compact_chunks_and_a_change_copies_only_one() {
        let mut table = ProducerTable::default();
        for id in 1_000_000..1_001_000 {
            table.insert(id, &steady_producer(5));
        }
        let first = table.share_chunks();
        let state = first.concat();
        assert!(state.len() <= 80 * table.len(), "{}", state.len());
        assert!(first.len() <= table.len() / 30);

        table.insert(1_000_500, &steady_producer(6));
        let second = table.share_chunks();
        let copied = first
            .iter()
            .zip(&second)
            .filter(|(old, new)| old.as_ptr() != new.as_ptr());
        assert_eq!(copied.count(), 1);
        assert_eq!(first.concat(), state);
        assert_ne!(second.concat(), state);
    }

    proptest! {
        #[test]
        fn the_table_behaves_like_a_map(steps in vec((-150..150_i64, 0..7_i32), 0..300)) {
            let mut table = ProducerTable::default();
            let mut model = BTreeMap::new();
            for (id, batch_count) in steps {
                prop_assert_eq!(table.get(id), model.remove(&id));
                if batch_count == 0 {
                    table.remove(id);
                } else {
                    table.insert(id, &steady_producer(batch_count));
                    model.insert(id, steady_producer(batch_count));
                }
            }
            prop_assert_eq!(table.len(), model.len());
            for owner in [OwnerNumber::NONE, OwnerNumber(1)] {
                let owned = model.values().filter(|producer| producer.owner == owner);
                prop_assert_eq!(table.count_of(owner), owned.count());
            }

            let limit = steady_producer(3).last_offset();
            let expired: Vec<_> = model.extract_if(.., |_, producer| producer.last_offset() < limit).collect();
            prop_assert_eq!(table.remove_if(|summary| summary.last_offset < limit), expired);
            prop_assert!(table.iter().eq(model));
        }

        #[test]
        fn any_numbers_are_read_back(id: i64, epoch: i16, owner: u16, numbers in vec(any::<(i32, i32, i64, i64, i64)>(), 0..7)) {
            let mut batches = RecentBatches::default();
            for (first_sequence, last_sequence, base_offset, last_offset, max_timestamp) in numbers {
                batches.push(BatchMetadata { first_sequence, last_sequence, base_offset, last_offset, max_timestamp });
            }
            let marker = LastMarker { serial: Serial(id), offset: i64::MAX, timestamp_ms: i64::MIN, coordinator_epoch: -1 };
            let producer = Producer { epoch, batches, marker: Some(marker), owner: OwnerNumber(owner) };

            let encoded = producer.encode(id);
            prop_assert_eq!(Producer::decode(&mut Reader::new(encoded.as_bytes())), Ok((id, producer)));
        }

        #[test]
        fn no_bytes_cause_a_panic(bytes in vec(prop_oneof![Just(0_u8), Just(2), Just(0xff), any::<u8>()], 0..100)) {
            // No time marks, and two producers.
            let mut input = vec![0, 0, 0, 0, 2, 0, 0, 0];
            input.extend(bytes);
            if let Ok(producers) = Producers::decode(&mut Reader::new(&input)) {
                prop_assert_eq!(producers.iter().count(), producers.len());
            }
        }
    }
}
