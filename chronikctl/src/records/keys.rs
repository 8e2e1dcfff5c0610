//! Counts the keys in the most recent records of a topic.
//!
//! The sample covers the same span of time in every partition. The same number of records from each would hide the skew
//! that it is meant to find. The sampler goes back in time one slice after the other, and chooses the length of a slice so
//! that its records fit into what is left of the budget.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::Code;

use super::{Side, TopicReader, find_or_suggest, select_partitions};
use crate::clock;
use crate::cluster::kafka::lookup::{LATEST, Offsets, require_offsets};
use crate::exit::Failure;
use crate::kafka::{Kafka, RecordRef, visit_records};
use crate::output::{PROGRESS_DELAY, Progress, plural};

const MAX_BYTES: u64 = 32 << 20;
/// Each record is charged this much beside its size, which bounds the number of distinct keys.
const RECORD_OVERHEAD_BYTES: u64 = 128;
/// Small, because a fetch does not stop at the end of a slice.
const FETCH_BYTES: i32 = 128 << 10;
/// The size of a slice while little is known about the sizes of the records.
const FIRST_SLICE_RECORDS: u64 = 1000;
/// A smaller sample says too little, so it is extended even by a slice that cannot be read completely.
const MIN_RECORDS: u64 = 100;

#[derive(Default)]
pub(crate) struct KeySample {
    /// The records without a key are under `None`.
    pub(crate) keys: HashMap<Option<Bytes>, KeyCount>,
    pub(crate) records_by_partition: BTreeMap<i32, u64>,
    pub(crate) records: u64,
    /// Of keys, values and headers, before compression.
    pub(crate) bytes: u64,
    /// The sample has all records from this long ago on.
    pub(crate) span_ms: u64,
    /// It also has some records of another slice, which may favour some partitions.
    pub(crate) is_uneven: bool,
    /// The share of the budget that went to records which were too old to be counted.
    skipped_cost: u64,
}

#[derive(Default)]
pub(crate) struct KeyCount {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// In ascending order.
    pub(crate) partitions: Vec<i32>,
    /// The headers that are needed to decode the key.
    pub(crate) headers: Vec<(String, Option<Bytes>)>,
}

struct Sampler<'a> {
    topic: &'a str,
    reader: TopicReader,
    /// The sample has the records from these offsets on.
    covered_from: Offsets,
    sample: KeySample,
    now_ms: u64,
    max_span_ms: u64,
    deadline: Instant,
}

/// Samples at most the last `max_span`, and sends no further request after `time_limit`.
pub(crate) async fn sample_keys(
    kafka: &mut Kafka,
    topic: &str,
    only_partitions: &[i32],
    max_span: Duration,
    time_limit: Duration,
) -> Result<KeySample, Failure> {
    let found = find_or_suggest(kafka, topic, "chronikctl topic list").await?;
    let partitions = select_partitions(topic, found.partitions.len(), only_partitions)?;
    let covered_from = require_offsets(kafka, topic, &partitions, LATEST).await?;

    let mut sampler = Sampler {
        topic,
        reader: TopicReader::new(&found, FETCH_BYTES),
        covered_from,
        sample: KeySample::default(),
        now_ms: clock::wall_ms(),
        max_span_ms: max_span.as_millis() as u64,
        deadline: Instant::now() + time_limit,
    };
    sampler.read_slices(kafka).await?;
    Ok(sampler.sample)
}

impl Sampler<'_> {
    async fn read_slices(&mut self, kafka: &mut Kafka) -> Result<(), Failure> {
        let max_span_ms = self.max_span_ms;
        let started_at = Instant::now();
        let mut progress = Progress::new();
        let mut slice_ms = max_span_ms;
        while self.sample.span_ms < max_span_ms && Instant::now() < self.deadline {
            if started_at.elapsed() >= PROGRESS_DELAY {
                progress.show(&format!(
                    "{} sampled so far",
                    plural(self.sample.records, "record")
                ));
            }

            let span_ms = max_span_ms.min(self.sample.span_ms + slice_ms);
            let starts = self
                .find_slice(kafka, self.now_ms.saturating_sub(span_ms))
                .await?;
            let lengths = starts
                .iter()
                .map(|(partition, start)| self.covered_from[partition].abs_diff(*start));
            if lengths.sum::<u64>() > self.sample.max_slice_records() {
                if self.sample.cost() >= MAX_BYTES / 2 {
                    break;
                }
                if slice_ms > 1 {
                    slice_ms = slice_ms.div_ceil(4);
                    continue;
                }
            }

            let slice = self.read_slice(kafka, starts.clone()).await?;
            if slice.is_uneven {
                if self.sample.records < MIN_RECORDS {
                    self.sample.merge(slice);
                }
                break;
            }

            slice_ms = max_span_ms.min(slice_ms * 2);
            self.sample.merge(slice);
            self.sample.span_ms = span_ms;
            self.covered_from.extend(starts);
        }

        progress.end();
        Ok(())
    }

    /// Returns the first offsets at or after a time, in the partitions where that is before the sample.
    async fn find_slice(&self, kafka: &mut Kafka, from_ms: u64) -> Result<Offsets, Failure> {
        let partitions: Vec<i32> = self.covered_from.keys().copied().collect();
        let mut starts =
            require_offsets(kafka, self.topic, &partitions, from_ms.cast_signed()).await?;
        starts.retain(|partition, start| {
            self.covered_from
                .get(partition)
                .is_some_and(|end| (0..*end).contains(&*start))
        });
        Ok(starts)
    }

    /// Counts the records from these offsets up to the sample, until the budget or the time is used up.
    async fn read_slice(
        &mut self,
        kafka: &mut Kafka,
        mut positions: Offsets,
    ) -> Result<KeySample, Failure> {
        let budget = MAX_BYTES.saturating_sub(self.sample.cost());
        let oldest_ms = self.now_ms.saturating_sub(self.max_span_ms).cast_signed();
        let mut slice = KeySample::default();
        while !positions.is_empty() && slice.cost() < budget && Instant::now() < self.deadline {
            for data in self.reader.fetch(kafka, &positions).await? {
                let partition = data.partition;
                let end = self.covered_from[&partition];
                let Some(mut next) = positions.remove(&partition) else {
                    continue;
                };
                if data.is_out_of_range() {
                    // Retention has overtaken the sampler.
                    slice.is_uneven = true;
                    continue;
                }

                // In a compacted log, the record that follows the slice need not have the offset `end`.
                let mut is_past_end = false;
                visit_records(&data.batches, &mut next, |record| {
                    is_past_end = record.offset >= end;
                    if is_past_end || slice.cost() >= budget {
                        return false;
                    }

                    // One record from a producer whose clock is ahead makes a slice begin far too early.
                    if record.timestamp_ms < oldest_ms {
                        slice.skipped_cost += record_bytes(record) + RECORD_OVERHEAD_BYTES;
                    } else {
                        slice.add_record(partition, record);
                    }
                    true
                })
                .map_err(|error| {
                    Failure::new(
                        Code::Internal,
                        format!("{}/{partition}: {error}", self.topic),
                    )
                })?;

                if next < end && !is_past_end {
                    positions.insert(partition, next);
                }
            }
        }

        slice.is_uneven |= !positions.is_empty();
        Ok(slice)
    }
}

impl KeySample {
    fn cost(&self) -> u64 {
        self.bytes + self.records * RECORD_OVERHEAD_BYTES + self.skipped_cost
    }

    /// A slice that turns out too large is lost, so the sample grows by a limited factor at a time.
    fn max_slice_records(&self) -> u64 {
        let Some(mean_cost) = self.cost().checked_div(self.records) else {
            return FIRST_SLICE_RECORDS;
        };
        let affordable = MAX_BYTES.saturating_sub(self.cost()) / mean_cost;
        affordable.min(FIRST_SLICE_RECORDS.max(self.records * 8))
    }

    fn add_record(&mut self, partition: i32, record: &RecordRef<'_>) {
        let fields = &record.fields;
        let count = self
            .keys
            .entry(fields.key.map(Bytes::copy_from_slice))
            .or_default();

        for (name, value) in fields.headers() {
            if count.records == 0 && name == Side::Key.schema_header() {
                count.headers = vec![(
                    String::from_utf8_lossy(name).into_owned(),
                    value.map(Bytes::copy_from_slice),
                )];
            }
        }

        let bytes = record_bytes(record);
        count.records += 1;
        count.bytes += bytes;
        count.add_partition(partition);
        self.records += 1;
        self.bytes += bytes;
        *self.records_by_partition.entry(partition).or_default() += 1;
    }

    fn merge(&mut self, slice: KeySample) {
        for (key, added) in slice.keys {
            let count = self.keys.entry(key).or_default();
            count.records += added.records;
            count.bytes += added.bytes;
            count.headers = added.headers;
            for partition in added.partitions {
                count.add_partition(partition);
            }
        }
        for (partition, records) in slice.records_by_partition {
            *self.records_by_partition.entry(partition).or_default() += records;
        }

        self.records += slice.records;
        self.bytes += slice.bytes;
        self.skipped_cost += slice.skipped_cost;
        self.is_uneven |= slice.is_uneven;
    }
}

impl KeyCount {
    fn add_partition(&mut self, partition: i32) {
        if let Err(position) = self.partitions.binary_search(&partition) {
            self.partitions.insert(position, partition);
        }
    }
}

fn record_bytes(record: &RecordRef<'_>) -> u64 {
    let fields = &record.fields;
    let mut bytes = fields.key.map_or(0, <[u8]>::len) + fields.value.map_or(0, <[u8]>::len);
    for (name, value) in fields.headers() {
        bytes += name.len() + value.map_or(0, <[u8]>::len);
    }
    bytes as u64
}
