//! The aborted transactions of a partition, from the log start offset on, whether their records are local or in the bucket.
//!
//! All but the newest are kept in immutable chunks of about six bytes per transaction. Copies of the list share them,
//! and a checkpoint copies their bytes without encoding them again. A list that grows too long leaves some to `unlisted`.

use std::sync::Arc;

use bytes::Bytes;

use super::unlisted::{AbortScan, Unlisted, decode_offsets, encode_offsets};
use crate::wire::{Reader, WireError, Writer};

const CHUNK_LEN: usize = 512;

/// Consumers drop the producer's transactional batches from `first_offset` to the marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted {
    pub producer_id: i64,
    pub first_offset: i64,
    pub marker_offset: i64,
}

/// In the order of the markers.
#[derive(Clone, Debug, Default)]
pub struct AbortedList {
    chunks: Arc<Vec<Chunk>>,
    /// Shorter than a chunk. It is shared too, because a fetch takes a copy for each partition that it names.
    newest: Arc<Vec<Aborted>>,
    unlisted: Option<Arc<Unlisted>>,
    /// The offsets at which the log was continued after a restore or a forced recovery. A committed transaction before
    /// one may lack its marker, so the producer's next marker says nothing about it.
    restore_points: Vec<i64>,
}

#[derive(Clone, Debug)]
struct Chunk {
    bytes: Bytes,
    len: usize,
    lowest_first_offset: i64,
    first_marker_offset: i64,
    last_marker_offset: i64,
}

impl Aborted {
    fn length(self) -> i64 {
        self.marker_offset.saturating_sub(self.first_offset)
    }
}

impl AbortedList {
    pub fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len).sum::<usize>() + self.newest.len()
    }

    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.newest.is_empty() && self.unlisted.is_none()
    }

    pub fn iter(&self) -> impl Iterator<Item = Aborted> {
        let older = self.chunks.iter().flat_map(Chunk::unpack);
        older.chain(self.newest.iter().copied())
    }

    /// Returns the list for a fetch response that has the records from `fetch_offset` up to `end_offset`. It is complete
    /// only together with [`Self::scan_unlisted`].
    pub fn overlapping(&self, fetch_offset: i64, end_offset: i64) -> Vec<Aborted> {
        let chunks = self.chunks[self.count_chunks_below(fetch_offset)..].iter();
        let chunks = chunks.filter(|chunk| chunk.lowest_first_offset < end_offset);
        let candidates = chunks
            .flat_map(Chunk::unpack)
            .chain(self.newest.iter().copied());
        candidates
            .filter(|aborted| {
                aborted.marker_offset >= fetch_offset && aborted.first_offset < end_offset
            })
            .collect()
    }

    /// Returns the scan that a fetch of these offsets needs, if some of their aborted transactions may be unlisted.
    pub fn scan_unlisted(&self, fetch_offset: i64, end_offset: i64) -> Option<AbortScan> {
        AbortScan::new(self.unlisted()?, fetch_offset, end_offset)
    }

    /// Returns the first offset of the newest transactions, if the marker of the last is at or after `from` and each of
    /// the others reaches the next. One offset may lie in between, for the marker of a committed transaction.
    pub(super) fn find_run_start(&self, from: i64) -> Option<i64> {
        let older = self
            .chunks
            .last()
            .into_iter()
            .flat_map(|chunk| chunk.unpack().into_iter().rev());
        let mut newest_first = self.newest.iter().rev().copied().chain(older);

        let last = newest_first
            .next()
            .filter(|last| last.marker_offset >= from)?;
        let mut run_start = last.first_offset;
        for aborted in newest_first {
            if aborted.marker_offset.saturating_add(2) < run_start {
                break;
            }
            run_start = run_start.min(aborted.first_offset);
        }
        Some(run_start)
    }

    pub fn has_unlisted(&self) -> bool {
        self.unlisted.is_some()
    }

    /// Tells later scans that gaps in the log are no loss.
    pub fn mark_compacted(&mut self) {
        if let Some(unlisted) = &mut self.unlisted {
            Arc::make_mut(unlisted).is_compacted = true;
        }
    }

    pub(super) fn unlisted(&self) -> Option<&Unlisted> {
        self.unlisted.as_deref()
    }

    /// Unlists the shorter half of the oldest three quarters, provided that these end below the last stable offset. The
    /// newest stay, because most consumers read there. Returns how many have left the list.
    pub(super) fn unlist_short(&mut self, stable_offset: i64, settled_below: i64) -> usize {
        let old_count = self.len() * 3 / 4;
        if old_count == 0 || self.count_below(stable_offset) < old_count {
            return 0;
        }

        let mut lengths: Vec<i64> = self.iter().take(old_count).map(Aborted::length).collect();
        let median = *lengths.select_nth_unstable(old_count / 2).1;

        let before = std::mem::take(self);
        let mut unlisted = before.unlisted().cloned().unwrap_or(Unlisted {
            from: i64::MAX,
            ..Unlisted::default()
        });
        for (position, aborted) in before.iter().enumerate() {
            let spans_restore = before
                .restore_points
                .iter()
                .any(|point| aborted.first_offset < *point && *point <= aborted.marker_offset);
            if position < old_count && aborted.length() <= median && !spans_restore {
                unlisted.from = unlisted.from.min(aborted.first_offset.max(settled_below));
                unlisted.below = unlisted.below.max(aborted.marker_offset.saturating_add(1));
            } else {
                self.push(aborted);
            }
        }

        unlisted.max_length = unlisted.max_length.max(median);
        unlisted.is_compacted |= settled_below > 0;
        unlisted.restore_points.clone_from(&before.restore_points);
        self.restore_points.clone_from(&before.restore_points);
        if unlisted.from < unlisted.below {
            self.unlisted = Some(Arc::new(unlisted));
        }
        before.len() - self.len()
    }

    pub(super) fn add_restore_point(&mut self, end_offset: i64) {
        self.restore_points.retain(|point| *point < end_offset);
        self.restore_points.push(end_offset);
    }

    /// Notes that the log has lost everything from `end_offset` on.
    pub(super) fn cut_unlisted(&mut self, end_offset: i64) {
        self.unlisted
            .take_if(|unlisted| end_offset <= unlisted.from);
        if let Some(unlisted) = &mut self.unlisted
            && end_offset < unlisted.below
        {
            let unlisted = Arc::make_mut(unlisted);
            unlisted.below = end_offset;
            unlisted.cuts.retain(|cut| *cut < end_offset);
            unlisted.cuts.push(end_offset);
        }
    }

    pub(crate) fn lowest_first_offset(&self) -> Option<i64> {
        let older = self.chunks.iter().map(|chunk| chunk.lowest_first_offset);
        let newest = self.newest.iter().map(|aborted| aborted.first_offset);
        let unlisted = self
            .unlisted()
            .map(|unlisted| unlisted.from.saturating_sub(unlisted.max_length));
        older.chain(newest).chain(unlisted).min()
    }

    pub(super) fn push(&mut self, aborted: Aborted) {
        Arc::make_mut(&mut self.newest).push(aborted);
        if self.newest.len() >= CHUNK_LEN {
            Arc::make_mut(&mut self.chunks).extend(Chunk::pack(&self.newest));
            self.newest = Arc::default();
        }
    }

    /// Removes and returns the newest one if its marker is at or after `offset`.
    pub(super) fn pop_from(&mut self, offset: i64) -> Option<Aborted> {
        if self.newest.is_empty() && self.chunks.last()?.last_marker_offset >= offset {
            self.newest = Arc::new(Arc::make_mut(&mut self.chunks).pop()?.unpack());
        }
        Arc::make_mut(&mut self.newest).pop_if(|aborted| aborted.marker_offset >= offset)
    }

    /// Removes those whose marker is below `offset`.
    pub(super) fn remove_below(&mut self, offset: i64) {
        self.unlisted.take_if(|unlisted| unlisted.below <= offset);
        if let Some(unlisted) = &mut self.unlisted
            && unlisted.from < offset
        {
            Arc::make_mut(unlisted).from = offset;
        }

        let is_kept = |aborted: &Aborted| aborted.marker_offset >= offset;
        if self.newest.first().is_some_and(|first| !is_kept(first)) {
            Arc::make_mut(&mut self.newest).retain(is_kept);
        }

        if self
            .chunks
            .first()
            .is_none_or(|first| first.first_marker_offset >= offset)
        {
            return;
        }

        let below = self.count_chunks_below(offset);
        let chunks = Arc::make_mut(&mut self.chunks);
        let mut kept = chunks.get(below).map_or(Vec::new(), Chunk::unpack);
        kept.retain(is_kept);
        chunks.drain(..chunks.len().min(below + 1));
        if let Some(first) = Chunk::pack(&kept) {
            chunks.insert(0, first);
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.count(self.chunks.len());
        for chunk in self.chunks.iter() {
            out.blob(&chunk.bytes);
        }
        out.blob(&pack(&self.newest));

        encode_offsets(&self.restore_points, out);
        out.u8(self.unlisted.is_some().into());
        if let Some(unlisted) = &self.unlisted {
            unlisted.encode(out);
        }
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<AbortedList, WireError> {
        let mut chunks = Vec::new();
        for _ in 0..input.count(7)? {
            chunks.extend(Chunk::pack(&unpack(input.blob()?)?));
        }
        Ok(AbortedList {
            chunks: Arc::new(chunks),
            newest: Arc::new(unpack(input.blob()?)?),
            restore_points: decode_offsets(input)?,
            unlisted: match input.u8()? {
                0 => None,
                _ => Some(Arc::new(Unlisted::decode(input)?)),
            },
        })
    }

    /// How many markers are below `offset`.
    fn count_below(&self, offset: i64) -> usize {
        let (whole, later) = self.chunks.split_at(self.count_chunks_below(offset));
        let partial = later
            .first()
            .map_or_else(|| self.newest.to_vec(), Chunk::unpack);

        let in_whole: usize = whole.iter().map(|chunk| chunk.len).sum();
        in_whole + partial.partition_point(|aborted| aborted.marker_offset < offset)
    }

    fn count_chunks_below(&self, offset: i64) -> usize {
        self.chunks
            .partition_point(|chunk| chunk.last_marker_offset < offset)
    }
}

/// Compares the transactions and not the chunks, whose boundaries depend on when each replica trimmed its list.
impl PartialEq for AbortedList {
    fn eq(&self, other: &AbortedList) -> bool {
        self.iter().eq(other.iter()) && self.unlisted == other.unlisted
    }
}

impl Eq for AbortedList {}

impl Chunk {
    fn pack(list: &[Aborted]) -> Option<Chunk> {
        Some(Chunk {
            first_marker_offset: list.first()?.marker_offset,
            last_marker_offset: list.last()?.marker_offset,
            lowest_first_offset: list.iter().map(|aborted| aborted.first_offset).min()?,
            len: list.len(),
            bytes: pack(list),
        })
    }

    fn unpack(&self) -> Vec<Aborted> {
        unpack(&self.bytes).expect("a chunk is packed by this process")
    }
}

/// Three varints each: the distance from the previous marker, the length of the transaction, and the producer id.
fn pack(list: &[Aborted]) -> Bytes {
    let mut out = Writer::new();
    let mut previous = 0;
    for aborted in list {
        let distance = aborted.marker_offset.wrapping_sub(previous);
        let length = aborted.marker_offset.wrapping_sub(aborted.first_offset);
        for mut rest in [distance, length, aborted.producer_id].map(i64::cast_unsigned) {
            while rest >= 0x80 {
                out.u8(rest as u8 | 0x80);
                rest >>= 7;
            }
            out.u8(rest as u8);
        }
        previous = aborted.marker_offset;
    }

    out.finish()
}

fn unpack(bytes: &[u8]) -> Result<Vec<Aborted>, WireError> {
    let mut input = Reader::new(bytes);
    let mut list = Vec::new();
    let mut marker_offset = 0i64;
    while input.remaining() > 0 && list.len() < CHUNK_LEN {
        marker_offset = marker_offset.wrapping_add(read_varint(&mut input)?);
        list.push(Aborted {
            marker_offset,
            first_offset: marker_offset.wrapping_sub(read_varint(&mut input)?),
            producer_id: read_varint(&mut input)?,
        });
    }

    input.end().map(|()| list)
}

fn read_varint(input: &mut Reader<'_>) -> Result<i64, WireError> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = input.u8()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value.cast_signed());
        }
    }
    Err(input.unknown("varint", value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(list: &AbortedList) -> Bytes {
        let mut out = Writer::new();
        list.encode(&mut out);
        out.finish()
    }

    #[test]
    fn a_run_of_aborted_transactions_ends_at_the_first_gap() {
        let mut list = AbortedList::default();
        for (first_offset, marker_offset) in [(0, 3), (10, 12), (14, 15), (16, 19)] {
            list.push(Aborted {
                producer_id: 7,
                first_offset,
                marker_offset,
            });
        }
        assert_eq!(list.find_run_start(19), Some(10));
        assert_eq!(list.find_run_start(20), None);
    }

    #[test]
    fn an_aborted_transaction_takes_a_few_bytes_in_a_checkpoint() {
        let mut list = AbortedList::default();
        for marker_offset in (1..=20_000).map(|number| number * 1000) {
            list.push(Aborted {
                producer_id: 4000,
                first_offset: marker_offset - 200,
                marker_offset,
            });
        }
        assert!(encoded(&list).len() < 20_000 * 7);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn the_list_behaves_like_a_vector(steps in prop::collection::vec((0..4u8, 0..1500i64), 0..12)) {
            let (mut list, mut model) = (AbortedList::default(), Vec::<Aborted>::new());
            let mut end = 0;
            for (kind, number) in steps {
                match kind {
                    0 => {
                        list.remove_below(end - 2 * number);
                        model.retain(|aborted| aborted.marker_offset >= end - 2 * number);
                    }
                    1 => {
                        end -= number;
                        while list.pop_from(end).is_some() {}
                        model.retain(|aborted| aborted.marker_offset < end);
                    }
                    _ => for step in 0..number {
                        let length = if step % 400 == 0 { number } else { 1 };
                        let aborted = Aborted { producer_id: step, first_offset: end - length, marker_offset: end };
                        list.push(aborted);
                        model.push(aborted);
                        end += 1 + step % 3;
                    },
                }
                prop_assert_eq!(&list.iter().collect::<Vec<_>>(), &model);
                prop_assert_eq!((list.len(), list.is_empty()), (model.len(), model.is_empty()));
                prop_assert_eq!(list.lowest_first_offset(), model.iter().map(|aborted| aborted.first_offset).min());
                let mut expected = model.clone();
                expected.retain(|aborted| aborted.marker_offset >= number && aborted.first_offset < number + 50);
                prop_assert_eq!(list.overlapping(number, number + 50), expected);
                prop_assert_eq!(AbortedList::decode(&mut Reader::new(&encoded(&list))), Ok(list.clone()));
            }
        }
    }
}
