//! Writes to partitions and reads from them, with one attempt each.

use std::io::Read;

use bytes::Bytes;
use chronik_client::{requests, topic_name};
use chronik_local::Node;
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::records::{Compression, Record, RecordBatchDecoder};

use crate::support::batches::batch;
use crate::support::wire::Wire;

/// Returns the Kafka error code; 0 is success.
pub(crate) fn try_produce(wire: &mut Wire, topic: &str, partition: usize, value: &str) -> i16 {
    try_append(wire, topic, partition, batch(value.as_bytes()).into())
}

/// The same for a whole batch.
pub(crate) fn try_append(wire: &mut Wire, topic: &str, partition: usize, batch: Bytes) -> i16 {
    const ALL_REPLICAS: i16 = -1;
    append(wire, topic, partition, batch, ALL_REPLICAS).0
}

/// Returns the Kafka error code and the batch's base offset.
pub(crate) fn append(
    wire: &mut Wire,
    topic: &str,
    partition: usize,
    batch: Bytes,
    acks: i16,
) -> (i16, i64) {
    let placed = wire.produce(topic, i32::try_from(partition).unwrap(), batch, acks);
    (placed.error_code, placed.base_offset)
}

/// The uncompressed or gzip records of one fetch; `None` if the node answers with an error.
pub(crate) fn fetch_records(
    wire: &mut Wire,
    topic: &str,
    partition: usize,
    offset: i64,
) -> Option<Vec<Record>> {
    let request =
        requests::fetch(topic, [(partition as i32, offset)], 1 << 20).with_max_bytes(1 << 20);
    let fetched = wire.fetch(4, &request);
    let mut batches = fetched.records.unwrap_or_default();
    let decompress = |bytes: &mut Bytes, compression| {
        if compression == Compression::None {
            return Ok(bytes.clone());
        }
        let mut plain = Vec::new();
        flate2::read::GzDecoder::new(&bytes[..]).read_to_end(&mut plain)?;
        Ok(Bytes::from(plain))
    };

    let mut records = Vec::new();
    while !batches.is_empty() {
        let batch =
            RecordBatchDecoder::decode_with_custom_compression(&mut batches, Some(decompress));
        records.extend(batch.unwrap().records);
    }
    (fetched.error_code == 0).then_some(records)
}

pub(crate) fn delete_records(node: &Node, topic: &str, offset: i64) {
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(offset)]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let response = Wire::connect_to(node.kafka_address()).call(1, &request);
    let result = &response.topics[0].partitions[0];
    assert_eq!((result.error_code, result.low_watermark), (0, offset));
}
