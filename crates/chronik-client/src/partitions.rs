//! Producer and consumer requests, for one partition of one or of many topics.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use chronik_records::batch::HEADER_LEN;
use chronik_records::{BatchBuilder, Compression, RecordsError};
use kafka_protocol::messages::fetch_response::AbortedTransaction;
use kafka_protocol::messages::{FetchRequest, InitProducerIdRequest, ProduceRequest};

use crate::{
    AbortedBatches, Call, ClientError, complete_batches, first_entry, millis, requests, topic_name,
    verified_batches,
};

const PRODUCE_VERSION: i16 = 8;
const FETCH_VERSION: i16 = 11;
const LIST_OFFSETS_VERSION: i16 = 5;
const INIT_PRODUCER_ID_VERSION: i16 = 1;

/// The values are those of the Kafka protocol.
#[derive(Clone, Copy)]
enum Isolation {
    Uncommitted = 0,
    Committed = 1,
}

/// Producer identity and sequence for the broker's duplicate detection; all -1 without idempotence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sequence {
    pub producer_id: i64,
    pub epoch: i16,
    pub base: i32,
}

impl Sequence {
    pub const NONE: Sequence = Sequence {
        producer_id: -1,
        epoch: -1,
        base: -1,
    };
}

/// The response for one partition of a produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produced {
    pub error: i16,
    pub base_offset: i64,
}

/// The response for one partition of a fetch.
#[derive(Debug, Default)]
pub struct Fetched {
    pub error: i16,
    pub high_watermark: i64,
    pub log_start: i64,
    pub last_stable_offset: i64,
    records: Bytes,
    /// Empty unless the fetch was `read_committed`.
    aborted: Vec<AbortedTransaction>,
}

/// One record of an uncompressed batch, borrowed from the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UncompressedRecord<'a> {
    pub offset: i64,
    pub leader_epoch: i32,
    /// Transaction markers take an offset but are not data.
    pub is_control: bool,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

impl Fetched {
    /// Verifies and decodes all complete batches, and drops the aborted ones as Kafka's consumer does. A compressed
    /// batch is an error; [`visit_records`](crate::visit_records) reads those.
    pub fn records(&self) -> Result<Vec<UncompressedRecord<'_>>, RecordsError> {
        let mut records = Vec::new();
        let mut aborted = AbortedBatches::new(self.aborted.clone());
        for batch in verified_batches(&self.records) {
            let (header, bytes) = batch?;
            if header.compression()? != Compression::None {
                return Err(RecordsError::Malformed("compression"));
            }

            if aborted.is_aborted(&header, bytes) {
                continue;
            }

            for record in chronik_records::records(&header, &bytes[HEADER_LEN..]) {
                let record = record?;
                let offset = header.base_offset.checked_add(record.offset_delta.into());
                records.push(UncompressedRecord {
                    offset: offset.ok_or(RecordsError::Malformed("offset"))?,
                    leader_epoch: header.leader_epoch,
                    is_control: header.is_control(),
                    key: record.key.unwrap_or_default(),
                    value: record.value.unwrap_or_default(),
                });
            }
        }

        Ok(records)
    }

    /// The complete batches as they are stored, unverified, each with the offset after it.
    pub fn batches(&self) -> impl Iterator<Item = (u64, &[u8])> {
        complete_batches(&self.records).map_while(|batch| {
            let (header, bytes) = batch.ok()?;
            let base_offset = u64::try_from(header.base_offset).ok()?;
            Some((base_offset + u64::from(header.offset_span()), bytes))
        })
    }
}

/// Produces one batch to one partition, without retries.
pub fn produce(
    connection: &mut impl Call,
    (topic, partition): (&str, i32),
    values: &[Vec<u8>],
    sequence: Sequence,
    acks: i16,
    timeouts: (Duration, Duration),
    timestamp_ms: i64,
) -> Result<Produced, ClientError> {
    let batch = encode_batch(values, sequence, timestamp_ms).into();
    first_entry(produce_all(
        connection,
        &[((topic, partition), batch)],
        acks,
        timeouts,
    )?)
}

/// Produces one batch to each of several topics in one request; the results are in the same order.
pub fn produce_all(
    connection: &mut impl Call,
    batches: &[((&str, i32), Bytes)],
    acks: i16,
    (broker_timeout, timeout): (Duration, Duration),
) -> Result<Vec<Produced>, ClientError> {
    let topics = batches.iter().map(|((topic, partition), batch)| {
        requests::produce_topic(topic, [(*partition, batch.clone())])
    });
    let request = ProduceRequest::default()
        .with_acks(acks)
        .with_timeout_ms(millis(broker_timeout))
        .with_topic_data(topics.collect());

    let responses = connection
        .call(PRODUCE_VERSION, &request, timeout)?
        .responses
        .into_iter();
    let mut topics: HashMap<_, _> = responses
        .map(|topic| (topic.name, topic.partition_responses))
        .collect();
    let results = batches.iter().map(|((topic, _), _)| {
        let partition = first_entry(topics.remove(&topic_name(topic)).unwrap_or_default())?;
        Ok(Produced {
            error: connection.observe(partition.error_code),
            base_offset: partition.base_offset,
        })
    });
    results.collect()
}

/// Encodes one uncompressed batch of records without keys.
pub fn encode_batch(values: &[Vec<u8>], sequence: Sequence, timestamp_ms: i64) -> Vec<u8> {
    let mut batch = BatchBuilder::idempotent(sequence.producer_id, sequence.epoch, sequence.base);
    for value in values {
        batch.push(timestamp_ms, None, Some(value), &[]);
    }
    batch.build()
}

/// Fetches one partition from an offset; the broker waits up to `max_wait` for records.
pub fn fetch(
    connection: &mut impl Call,
    (topic, partition): (&str, i32),
    offset: u64,
    max_bytes: i32,
    max_wait: Duration,
    timeout: Duration,
) -> Result<Fetched, ClientError> {
    let positions = [((topic, partition), offset)];
    first_entry(fetch_all(
        connection,
        &positions,
        (max_bytes, max_bytes),
        max_wait,
        timeout,
    )?)
}

/// Fetches one partition of each of several topics in one request; the results are in the same order.
pub fn fetch_all(
    connection: &mut impl Call,
    positions: &[((&str, i32), u64)],
    limits: (i32, i32),
    max_wait: Duration,
    timeout: Duration,
) -> Result<Vec<Fetched>, ClientError> {
    fetch_with(
        connection,
        Isolation::Uncommitted,
        positions,
        limits,
        max_wait,
        timeout,
    )
}

/// Like [`fetch`], with `read_committed`.
pub fn fetch_committed(
    connection: &mut impl Call,
    partition: (&str, i32),
    offset: u64,
    max_bytes: i32,
    max_wait: Duration,
    timeout: Duration,
) -> Result<Fetched, ClientError> {
    let positions = [(partition, offset)];
    let limits = (max_bytes, max_bytes);
    first_entry(fetch_with(
        connection,
        Isolation::Committed,
        &positions,
        limits,
        max_wait,
        timeout,
    )?)
}

fn fetch_with(
    connection: &mut impl Call,
    isolation: Isolation,
    positions: &[((&str, i32), u64)],
    (partition_max_bytes, max_bytes): (i32, i32),
    max_wait: Duration,
    timeout: Duration,
) -> Result<Vec<Fetched>, ClientError> {
    let topics = positions.iter().map(|((topic, partition), offset)| {
        requests::fetch_topic(
            topic,
            [(*partition, offset.cast_signed())],
            partition_max_bytes,
        )
    });
    let request = FetchRequest::default()
        .with_max_wait_ms(millis(max_wait))
        .with_isolation_level(isolation as i8)
        .with_min_bytes(1)
        .with_max_bytes(max_bytes)
        .with_topics(topics.collect());
    let response = connection.call(FETCH_VERSION, &request, timeout)?;

    let error = connection.observe(response.error_code);
    let responses = response.responses.into_iter();
    let mut topics: HashMap<_, _> = responses
        .map(|topic| (topic.topic, topic.partitions))
        .collect();
    let results = positions.iter().map(|((topic, _), _)| {
        if error != 0 {
            return Ok(Fetched {
                error,
                high_watermark: -1,
                log_start: -1,
                ..Fetched::default()
            });
        }

        let partition = first_entry(topics.remove(&topic_name(topic)).unwrap_or_default())?;
        Ok(Fetched {
            aborted: partition.aborted_transactions.unwrap_or_default(),
            last_stable_offset: partition.last_stable_offset,
            error: connection.observe(partition.error_code),
            high_watermark: partition.high_watermark,
            log_start: partition.log_start_offset,
            records: partition.records.unwrap_or_default(),
        })
    });
    results.collect()
}

/// One end of a partition's log: an offset, or an error code.
pub fn list_offsets(
    connection: &mut impl Call,
    (topic, partition): (&str, i32),
    timestamp: i64,
    timeout: Duration,
) -> Result<Result<u64, i16>, ClientError> {
    let request = requests::list_offsets(topic, [partition], timestamp);
    let response = connection.call(LIST_OFFSETS_VERSION, &request, timeout)?;
    let partition = first_entry(first_entry(response.topics)?.partitions)?;
    Ok(u64::try_from(partition.offset).map_err(|_| connection.observe(partition.error_code)))
}

/// A new producer id and epoch, or an error code.
pub fn init_producer_id(
    connection: &mut impl Call,
    timeout: Duration,
) -> Result<Result<(i64, i16), i16>, ClientError> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_transaction_timeout_ms(60_000);
    let response = connection.call(INIT_PRODUCER_ID_VERSION, &request, timeout)?;
    Ok(match connection.observe(response.error_code) {
        0 => Ok((response.producer_id.0, response.producer_epoch)),
        error => Err(error),
    })
}

#[cfg(test)]
mod tests {
    use chronik_records::{BatchError, Marker};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Bytes before the part that the CRC covers.
    const UNCHECKED_LEN: usize = 21;
    const SEQUENCE: Sequence = Sequence {
        producer_id: 7,
        epoch: 1,
        base: 40,
    };

    fn fetched(bytes: &[u8]) -> Fetched {
        Fetched {
            records: Bytes::copy_from_slice(bytes),
            ..Fetched::default()
        }
    }

    proptest! {
        #[test]
        fn values_round_trip_and_every_flipped_bit_is_detected(
            values in vec(vec(any::<u8>(), 0..40), 1..6),
            bit: prop::sample::Index,
        ) {
            let mut bytes = encode_batch(&values, SEQUENCE, 5);
            let intact = fetched(&bytes);
            let found = intact.records().unwrap();
            prop_assert_eq!(found.iter().map(|record| record.value.to_vec()).collect::<Vec<_>>(), values);
            prop_assert!(found.iter().zip(0..).all(|(record, at)| record.offset == at));
            let bit = UNCHECKED_LEN * 8 + bit.index((bytes.len() - UNCHECKED_LEN) * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            // A negative offset delta is detected before the CRC is computed.
            let is_detected = matches!(
                fetched(&bytes).records(),
                Err(RecordsError::Batch(BatchError::Checksum { .. } | BatchError::Count { .. }))
            );
            prop_assert!(is_detected);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..200)) {
            let _ = fetched(&bytes).records();
            let _ = fetched(&bytes).batches().count();
        }
    }

    #[test]
    fn a_producer_is_hidden_from_its_aborted_offset_to_its_abort_marker() {
        let data = |producer_id| {
            let mut batch = BatchBuilder::transactional(producer_id, 0, 0);
            batch.push(5, None, Some(b"value"), &[]);
            batch.build()
        };
        let marker = |is_commit| {
            Marker {
                is_commit,
                coordinator_epoch: 0,
            }
            .build(7, 0, 5)
        };

        let mut batches = [
            data(7),
            marker(true),
            data(7),
            data(8),
            marker(false),
            data(7),
        ];

        for (offset, batch) in (0..).zip(&mut batches) {
            chronik_records::batch::assign_offset(batch, offset, 0);
        }
        let mut fetched = fetched(&batches.concat());
        fetched.aborted = vec![
            AbortedTransaction::default()
                .with_first_offset(2)
                .with_producer_id(7.into()),
        ];

        let records = fetched.records().unwrap();
        let visible = records.iter().filter(|record| !record.is_control);
        assert_eq!(
            Vec::from_iter(visible.map(|record| record.offset)),
            [0, 3, 5]
        );
    }

    #[test]
    fn a_truncated_last_batch_is_left_for_the_next_fetch() {
        let batch = encode_batch(&[b"one".to_vec()], SEQUENCE, 5);
        for len in 0..batch.len() {
            let fetched = fetched(&[&batch, &batch[..len]].concat());
            assert_eq!(fetched.records().unwrap().len(), 1);
            assert_eq!(fetched.batches().collect::<Vec<_>>(), [(1, &batch[..])]);
        }
    }
}
