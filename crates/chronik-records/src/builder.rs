//! Builds a record batch as a producer sends it.

use crate::batch::{self, BatchHeader, CONTROL, NO_TIMESTAMP, TRANSACTIONAL};
use crate::record::{Header, Record, put_nullable};

/// Collects records into one batch with CreateTime timestamps and base offset 0.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    header: BatchHeader,
    records: Vec<u8>,
}

impl Default for BatchBuilder {
    /// A batch of a producer without idempotence.
    fn default() -> Self {
        BatchBuilder::idempotent(-1, -1, -1)
    }
}

impl BatchBuilder {
    pub fn idempotent(producer_id: i64, producer_epoch: i16, base_sequence: i32) -> Self {
        let header = BatchHeader {
            base_offset: 0,
            batch_length: 0,
            leader_epoch: -1,
            crc: 0,
            attributes: 0,
            last_offset_delta: -1,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            producer_id,
            producer_epoch,
            base_sequence,
            record_count: 0,
        };
        BatchBuilder {
            header,
            records: Vec::new(),
        }
    }

    pub fn transactional(producer_id: i64, producer_epoch: i16, base_sequence: i32) -> Self {
        let mut builder = BatchBuilder::idempotent(producer_id, producer_epoch, base_sequence);
        builder.header.attributes = TRANSACTIONAL;
        builder
    }

    pub(crate) fn control(producer_id: i64, producer_epoch: i16) -> Self {
        let mut builder = BatchBuilder::transactional(producer_id, producer_epoch, -1);
        builder.header.attributes |= CONTROL;
        builder
    }

    pub fn push(
        &mut self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
    ) {
        let header = &mut self.header;
        if header.record_count == 0 {
            header.base_timestamp = timestamp_ms;
        }

        header.max_timestamp = header.max_timestamp.max(timestamp_ms);
        header.last_offset_delta = header.record_count;
        header.record_count += 1;
        let mut encoded_headers = Vec::new();
        for (name, value) in headers {
            put_nullable(&mut encoded_headers, Some(name));
            put_nullable(&mut encoded_headers, *value);
        }

        let record = Record {
            offset_delta: header.last_offset_delta,
            timestamp_ms,
            key,
            value,
            attributes: 0,
            header_count: headers.len(),
            encoded_headers: &encoded_headers[..],
        };
        record.write(header.base_timestamp, &mut self.records);
    }

    /// Returns the uncompressed batch. A broker rejects one without records.
    pub fn build(&self) -> Vec<u8> {
        batch::assemble(&self.header, &self.records)
    }

    #[cfg(feature = "codecs")]
    pub fn build_compressed(&self, compression: crate::Compression) -> Vec<u8> {
        let header = BatchHeader {
            attributes: self.header.attributes | compression as i16,
            ..self.header
        };
        batch::assemble(&header, &crate::compress(compression, &self.records))
    }
}
