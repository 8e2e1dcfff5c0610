//! Copies the records at known offsets to another topic, with the original bytes of their keys, values and headers.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_admin::Code;
use chronik_client::complete_batches;
use chronik_records::batch::HEADER_LEN;
use chronik_records::{BatchBuilder, Compression, Header, RecordsError};

use crate::clock;
use crate::cluster::configs::topic_settings;
use crate::cluster::kafka::lookup::{EARLIEST, Offsets, require_offsets};
use crate::exit::Failure;
use crate::kafka::{Kafka, RecordRef, partition_for_key, visit_records};
use crate::output::note;
use crate::records::{
    CHUNK_BYTES, FRAMING_BYTES, OffsetSet, Produced, Producer, TopicReader, Unsent, find_or_suggest,
};

/// The last header of each copy. Its value is `TOPIC/PARTITION@OFFSET`.
pub(crate) const ORIGIN_HEADER: &str = "chronik.resent-from";
pub(crate) const FETCH_BYTES: i32 = 1 << 20;

/// The topic that gets the copies.
pub(crate) struct Destination {
    pub(crate) topic: String,
    /// Unknown if the user may not read the topic's settings.
    pub(crate) max_batch_bytes: Option<usize>,
    pub(crate) is_compacted: bool,
    partition_count: i32,
    keeps_partition: bool,
}

/// Copies one partition after the other, so that records with the same key stay in order.
pub(crate) struct Copier<'a> {
    source: &'a str,
    chosen: &'a OffsetSet,
    destination: &'a Destination,
    /// The unfinished partitions. The copies of all chosen records before these offsets are acknowledged.
    positions: Offsets,
    producer: Producer,
    produced: Produced,
    is_sending: bool,
}

/// Copies that are sent together.
#[derive(Default)]
struct Chunk {
    /// Record counts and batches, by the partition of the destination.
    batches: BTreeMap<i32, (u64, BatchBuilder)>,
    bytes: usize,
}

/// An upper bound for what a batch with one copy has beside the original's key, value and headers.
pub(crate) fn copy_overhead_bytes(source: &str) -> usize {
    let longest_origin = format_origin(source, i32::MAX, i64::MAX);
    HEADER_LEN + 2 * FRAMING_BYTES + ORIGIN_HEADER.len() + longest_origin.len()
}

fn format_origin(source: &str, partition: i32, offset: i64) -> String {
    format!("{source}/{partition}@{offset}")
}

impl Destination {
    pub(crate) async fn read(
        kafka: &mut Kafka,
        topic: &str,
        keeps_partition: bool,
    ) -> Result<Destination, Failure> {
        let found =
            find_or_suggest(kafka, topic, &format!("chronikctl topic create {topic}")).await?;
        if found.is_internal {
            return Err(Failure::usage(format!(
                "{topic} is an internal topic, to which only brokers write"
            )));
        }

        let settings = match topic_settings(kafka, topic).await {
            Err(failure) if failure.error.code == Code::PermissionDenied => {
                note(&format!(
                    "warning: without DescribeConfigs on {topic}, the plan cannot check its size limit or tell whether it is compacted"
                ));
                Vec::new()
            }
            settings => settings?,
        };
        let find_setting = |name: &str| settings.iter().find(|setting| setting.name == name);

        Ok(Destination {
            topic: topic.to_owned(),
            max_batch_bytes: find_setting("max.message.bytes")
                .and_then(|limit| limit.value.parse().ok()),
            is_compacted: find_setting("cleanup.policy")
                .is_some_and(|policy| policy.value.contains("compact")),
            partition_count: i32::try_from(found.partitions.len().max(1)).unwrap_or(i32::MAX),
            keeps_partition,
        })
    }

    pub(crate) fn check_partitions(&self, chosen: &OffsetSet) -> Result<(), Failure> {
        if self.keeps_partition
            && let Some(&highest) = chosen.partitions().last()
            && highest >= self.partition_count
        {
            let message = format!(
                "nothing was sent: {} has no partition {highest}",
                self.topic
            );
            return Err(Failure::usage(message).hint("leave out --keep-partition"));
        }
        Ok(())
    }

    fn choose_partition(&self, source_partition: i32, key: Option<&[u8]>) -> i32 {
        match key {
            Some(key) if !self.keeps_partition => partition_for_key(key, self.partition_count),
            _ => source_partition % self.partition_count,
        }
    }

    fn max_chunk_bytes(&self) -> usize {
        self.max_batch_bytes
            .map_or(CHUNK_BYTES, |limit| CHUNK_BYTES.min(limit / 2))
    }
}

impl<'a> Copier<'a> {
    pub(crate) async fn start(
        kafka: &mut Kafka,
        source: &'a str,
        chosen: &'a OffsetSet,
        destination: &'a Destination,
    ) -> Copier<'a> {
        let producer = Producer::start(kafka).await;
        Copier {
            source,
            chosen,
            destination,
            positions: chosen
                .partitions()
                .into_iter()
                .map(|partition| (partition, 0))
                .collect(),
            producer,
            produced: Produced::new(&destination.topic),
            is_sending: false,
        }
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.produced.records
    }

    /// Whether it has stopped within a chunk, so that some of the remaining records may have copies already.
    pub(crate) fn may_repeat(&self) -> bool {
        self.is_sending
    }

    /// Returns offsets in which the same filters find the records that are not copied yet. It includes the gaps between
    /// them to stay short, except for those in the operator's own list.
    pub(crate) fn remaining(&self, listed: Option<&OffsetSet>) -> OffsetSet {
        let mut remaining = OffsetSet::default();
        for (&partition, &position) in &self.positions {
            let Some(span) = self.chosen.span_from(partition, position) else {
                continue;
            };
            let Some(listed) = listed else {
                remaining.push(partition, span);
                continue;
            };
            for range in listed.ranges_from(partition, span.start) {
                if range.start < span.end {
                    remaining.push(partition, range.start..range.end.min(span.end));
                }
            }
        }
        remaining
    }

    /// Copies the chosen records of one fetch. Returns false when nothing is left.
    pub(crate) async fn copy_next(
        &mut self,
        kafka: &mut Kafka,
        reader: &mut TopicReader,
    ) -> Result<bool, Failure> {
        let Some((&partition, &position)) = self.positions.first_key_value() else {
            return Ok(false);
        };
        let Some(span) = self.chosen.span_from(partition, position) else {
            self.positions.remove(&partition);
            return Ok(true);
        };

        let offsets = Offsets::from([(partition, span.start)]);
        let fetched = reader.fetch(kafka, &offsets).await?.swap_remove(0);
        // A fetch names its topic, so only a lookup after it proves that the records are the chosen ones.
        reader.refresh(kafka).await?;
        if fetched.is_out_of_range() {
            let starts = require_offsets(kafka, self.source, &[partition], EARLIEST).await?;
            self.positions
                .insert(partition, starts[&partition].max(span.start));
        } else {
            self.copy_batches(kafka, partition, span.start, &fetched.batches)
                .await?;
        }

        if self.positions[&partition] <= span.start {
            let message = format!(
                "{}/{partition} no longer has offset {}",
                self.source, span.start
            );
            return Err(Failure::new(Code::NotFound, message));
        }
        Ok(true)
    }

    async fn copy_batches(
        &mut self,
        kafka: &mut Kafka,
        partition: i32,
        from: i64,
        batches: &[u8],
    ) -> Result<(), Failure> {
        let source = self.source;
        let invalid = |error: RecordsError| {
            Failure::new(Code::Internal, format!("{source}/{partition}: {error}"))
        };

        let mut next = from;
        let mut chunk = Chunk::default();
        for batch in complete_batches(batches) {
            let (_, batch) = batch.map_err(RecordsError::from).map_err(invalid)?;
            // One compressed batch may fill many chunks.
            loop {
                let mut has_room = true;
                visit_records(batch, &mut next, |record| {
                    if self.chosen.contains(partition, record.offset) {
                        has_room = self.add_copy(&mut chunk, partition, record);
                    }
                    has_room
                })
                .map_err(invalid)?;
                if has_room {
                    break;
                }

                self.send_chunk(kafka, std::mem::take(&mut chunk)).await?;
                self.positions.insert(partition, next);
            }
        }

        self.send_chunk(kafka, chunk).await?;
        self.positions.insert(partition, next);
        Ok(())
    }

    /// Returns false if the chunk has no room for the record. An empty chunk takes a record of any size.
    fn add_copy(&self, chunk: &mut Chunk, partition: i32, record: &RecordRef<'_>) -> bool {
        let fields = &record.fields;
        let origin = format_origin(self.source, partition, record.offset);
        let mut headers: Vec<Header<'_>> = fields.headers().collect();
        headers.push((ORIGIN_HEADER.as_bytes(), Some(origin.as_bytes())));

        let mut bytes =
            FRAMING_BYTES + fields.key.map_or(0, <[u8]>::len) + fields.value.map_or(0, <[u8]>::len);
        for (name, value) in &headers {
            bytes += FRAMING_BYTES + name.len() + value.map_or(0, <[u8]>::len);
        }
        if chunk.bytes > 0 && chunk.bytes + bytes > self.destination.max_chunk_bytes() {
            return false;
        }

        // With its old timestamp, retention could delete the copy before a consumer has read it.
        let now_ms = clock::wall_ms().cast_signed();
        let target = self.destination.choose_partition(partition, fields.key);
        let (records, batch) = chunk.batches.entry(target).or_default();
        batch.push(now_ms, fields.key, fields.value, &headers);
        *records += 1;
        chunk.bytes += bytes;
        true
    }

    async fn send_chunk(&mut self, kafka: &mut Kafka, chunk: Chunk) -> Result<(), Failure> {
        if chunk.batches.is_empty() {
            return Ok(());
        }

        // A large record may have fitted into the source only because it was compressed. Every client can read gzip.
        let compression = if chunk.bytes > self.destination.max_chunk_bytes() {
            Compression::Gzip
        } else {
            Compression::None
        };
        let mut unsent = Unsent::new();
        for (partition, (records, batch)) in chunk.batches {
            unsent.insert(
                partition,
                (records, Bytes::from(batch.build_compressed(compression))),
            );
        }

        self.produced.batches.clear();
        self.is_sending = true;
        self.producer
            .send(kafka, &mut unsent, &mut self.produced)
            .await?;
        self.is_sending = false;
        Ok(())
    }
}
