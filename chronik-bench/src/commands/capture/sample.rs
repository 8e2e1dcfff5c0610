//! Reduces fetched records to counters: sizes, keys, codecs, and how well the values compress.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_check::header::{ANY_PARTITION, Header};
use chronik_check::history::Value;
use chronik_client::verified_batches;
use chronik_records::{Compression, Record, RecordsError, compress, decompress_records};

use super::keys::KeyCounts;
use super::traffic::TopicTraffic;
use crate::workload::{PayloadPool, PoolOptions, SizeSpec};

const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// Values are compressed in chunks of this size, and then forgotten.
const CHUNK_BYTES: usize = 64 << 10;
const GENERATED_KEY_BYTES: usize = 8;
/// Sizes within about 4 % of each other share a bucket.
const BUCKETS_PER_DOUBLING: f64 = 16.0;
/// The generator makes between 0 and 32 of every 32 bytes random.
const ENTROPY_LEVELS: u32 = 32;

#[derive(Default)]
pub(super) struct Sample {
    records: u64,
    idempotent_records: u64,
    markers: u64,
    sizes_by_topic: BTreeMap<String, BTreeMap<u32, SizeBucket>>,
    keys: KeyCounts,
    /// By the id of the codec that the values arrived in.
    values: BTreeMap<u8, Compressibility>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SizeBucket {
    pub(super) records: f64,
    pub(super) bytes: f64,
}

/// Measures how well a stream of values compresses.
struct Compressibility {
    codec: Compression,
    chunk: Vec<u8>,
    values: usize,
    raw_bytes: usize,
    compressed_bytes: usize,
}

impl Sample {
    /// Counts the records within `offsets`, and returns the offset at which to continue.
    pub(super) fn add_batches(
        &mut self,
        topic: &str,
        batches: &[u8],
        offsets: &Range<i64>,
    ) -> Result<i64, RecordsError> {
        let mut next = offsets.start;
        for batch in verified_batches(batches) {
            let (header, batch) = batch?;
            let codec = header.compression()?;
            let data = decompress_records(batch, DECOMPRESSED_BYTES_MAX)?;
            for record in chronik_records::records(&header, &data) {
                let record = record?;
                if !offsets.contains(&record.offset(&header)) {
                    continue;
                }

                if header.is_control() {
                    self.markers += 1;
                } else {
                    self.idempotent_records += u64::from(header.is_idempotent());
                    self.add_record(topic, &record, codec);
                }
            }
            next = next.max(
                header
                    .base_offset
                    .saturating_add(header.offset_span().into()),
            );
        }
        Ok(next.min(offsets.end))
    }

    fn add_record(&mut self, topic: &str, record: &Record<&[u8]>, codec: Compression) {
        let value = record.value.unwrap_or_default();
        self.records += 1;
        self.keys.add(record.key);
        self.values
            .entry(codec as u8)
            .or_insert_with(|| Compressibility::new(codec))
            .add(value);

        // A replayed record has a short key and no headers, so its value has to carry their bytes.
        let mut size = value.len()
            + record
                .key
                .unwrap_or_default()
                .len()
                .saturating_sub(GENERATED_KEY_BYTES);
        for (name, value) in record.headers() {
            size += name.len() + value.unwrap_or_default().len();
        }

        let index = ((size as f64 + 1.0).log2() * BUCKETS_PER_DOUBLING) as u32;
        let bucket = self
            .sizes_by_topic
            .entry(topic.to_owned())
            .or_default()
            .entry(index)
            .or_default();
        bucket.records += 1.0;
        bucket.bytes += size as f64;
    }

    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// The share of offsets that are records. The others are transaction markers.
    pub(super) fn records_per_offset(&self) -> f64 {
        self.records as f64 / (self.records + self.markers) as f64
    }

    pub(super) fn is_mostly_idempotent(&self) -> bool {
        self.idempotent_records * 2 > self.records
    }

    pub(super) fn keys(&self) -> &KeyCounts {
        &self.keys
    }

    /// Returns the sizes of all topics in ascending order. Each topic counts by its traffic, however much was sampled.
    pub(super) fn merge_sizes(&self, topics: &BTreeMap<String, TopicTraffic>) -> Vec<SizeBucket> {
        let mut merged: BTreeMap<u32, SizeBucket> = BTreeMap::new();
        for (name, topic) in topics {
            let Some(buckets) = self.sizes_by_topic.get(name) else {
                continue;
            };

            let sampled: f64 = buckets.values().map(|bucket| bucket.records).sum();
            let weight = topic.offsets / sampled;
            for (index, bucket) in buckets {
                let total = merged.entry(*index).or_default();
                total.records += bucket.records * weight;
                total.bytes += bucket.bytes * weight;
            }
        }
        merged.into_values().collect()
    }

    /// Returns the codec of most bytes, and the `--entropy` at which it compresses generated values like the real ones.
    pub(super) fn fit_compression(self) -> (Compression, f64) {
        match self
            .values
            .into_values()
            .max_by_key(|values| values.raw_bytes)
        {
            Some(values) if values.raw_bytes > 0 => (values.codec, values.fit_entropy()),
            _ => (Compression::None, 0.0),
        }
    }
}

impl Compressibility {
    fn new(codec: Compression) -> Self {
        Self {
            codec,
            chunk: Vec::new(),
            values: 0,
            raw_bytes: 0,
            compressed_bytes: 0,
        }
    }

    fn add(&mut self, value: &[u8]) {
        self.values += 1;
        self.raw_bytes += value.len();
        for piece in value.chunks(CHUNK_BYTES) {
            self.chunk.extend_from_slice(piece);
            if self.chunk.len() >= CHUNK_BYTES {
                self.compress_chunk();
            }
        }
    }

    fn compress_chunk(&mut self) {
        // Uncompressed traffic gets an entropy too, so that the user can try a codec in the replay.
        let codec = match self.codec {
            Compression::None => Compression::Zstd,
            codec => codec,
        };
        self.compressed_bytes += compress(codec, &self.chunk).len();
        self.chunk.clear();
    }

    fn measure_ratio(&mut self) -> f64 {
        self.compress_chunk();
        self.compressed_bytes as f64 / self.raw_bytes as f64
    }

    /// Tries every level of the generator, because its stamp and each codec bend the relation in their own way.
    fn fit_entropy(mut self) -> f64 {
        let ratio = self.measure_ratio();
        let mut best_entropy = 0.0;
        let mut best_error = f64::INFINITY;
        for level in 0..=ENTROPY_LEVELS {
            let entropy = f64::from(level) / f64::from(ENTROPY_LEVELS);
            let error = (self.generate_similar(entropy).measure_ratio() - ratio).abs();
            if error <= best_error {
                best_entropy = entropy;
                best_error = error;
            }
        }
        best_entropy
    }

    fn generate_similar(&self, entropy: f64) -> Self {
        let mut pool = PayloadPool::new(&PoolOptions {
            size: SizeSpec::Fixed((self.raw_bytes / self.values).clamp(16, CHUNK_BYTES)),
            entropy,
            bytes: 2 * CHUNK_BYTES,
            seed: 1,
        });

        let mut generated = Self::new(self.codec);
        while generated.raw_bytes < self.raw_bytes.min(CHUNK_BYTES) {
            let seq = generated.values as u64;
            generated.add(pool.next_payload(&Header {
                run: 1,
                partition_hash: ANY_PARTITION,
                value: Value {
                    producer: 0,
                    incarnation: 0,
                    seq,
                },
                intended_ns: seq * 1_000_000,
            }));
        }
        generated
    }
}

#[cfg(test)]
mod tests {
    use chronik_records::BatchBuilder;
    use proptest::prelude::*;

    use super::*;

    fn build_batch(records: usize, value_bytes: usize) -> Vec<u8> {
        let mut batch = BatchBuilder::idempotent(1, 0, 0);
        let value = vec![7; value_bytes];
        for _ in 0..records {
            batch.push(0, None, Some(value.as_slice()), &[]);
        }
        batch.build_compressed(Compression::Lz4)
    }

    #[test]
    fn topics_count_by_their_traffic() {
        let mut sample = Sample::default();
        assert_eq!(
            sample
                .add_batches("small", &build_batch(50, 100), &(10..40))
                .unwrap(),
            40
        );
        assert_eq!(
            sample
                .add_batches("large", &build_batch(2, 9_000), &(0..40))
                .unwrap(),
            2
        );
        assert_eq!(sample.records(), 32);

        let traffic = TopicTraffic {
            partitions: 1,
            offsets: 600.0,
        };
        let topics = BTreeMap::from(["small", "large"].map(|name| (name.to_owned(), traffic)));
        let bytes: Vec<f64> = sample
            .merge_sizes(&topics)
            .iter()
            .map(|bucket| bucket.bytes)
            .collect();
        assert_eq!(bytes, [600.0 * 100.0, 600.0 * 9_000.0]);
    }

    proptest! {
        #[test]
        fn damaged_batches_do_not_panic(at: prop::sample::Index, byte: u8, base_offset: i64) {
            let mut batch = build_batch(3, 20);
            batch[..8].copy_from_slice(&base_offset.to_be_bytes());
            *at.get_mut(&mut batch) = byte;
            let checksum = chronik_records::batch::checksum(&batch);
            batch[17..21].copy_from_slice(&checksum.to_be_bytes());

            if let Ok(next) = Sample::default().add_batches("orders", &batch, &(0..i64::MAX)) {
                prop_assert!(next >= 0);
            }
        }
    }
}
