//! Builds and reads record batches by hand, independently of the code under test.

use std::io::Write;
use std::time::SystemTime;

use bytes::Bytes;

/// The attributes of a batch that is compressed with gzip.
pub(crate) const GZIP: u8 = 1;

/// A batch of one record without key and headers.
pub(crate) fn batch(value: &[u8]) -> Vec<u8> {
    let mut record = vec![0, 0, 0, 1];
    varint(&mut record, value.len() as i64);
    record.extend(value);
    record.push(0);

    let mut batch = vec![0; 61];
    batch[16] = 2;
    batch[43..57].fill(0xff);
    batch[60] = 1;
    varint(&mut batch, record.len() as i64);
    batch.extend(record);

    let len = batch.len() as u32 - 12;
    batch[8..12].copy_from_slice(&len.to_be_bytes());
    seal(&mut batch);
    batch
}

/// An idempotent batch, appended once however often it is sent: `producer` has sent nothing else.
pub(crate) fn batch_of(producer: u64, value: &[u8]) -> Vec<u8> {
    let mut batch = batch(value);
    batch[43..51].copy_from_slice(&producer.to_be_bytes());
    batch[51..57].fill(0);
    seal(&mut batch);
    batch
}

pub(crate) fn seal(batch: &mut [u8]) {
    let checksum = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
}

pub(crate) fn varint(out: &mut Vec<u8>, value: i64) {
    let mut value = ((value << 1) ^ (value >> 63)) as u64;
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// The values of batches with one small record each.
pub(crate) fn values(mut records: &[u8]) -> Vec<String> {
    /// Length, attributes, two deltas, and the length of a null key.
    const RECORD_HEAD_LEN: usize = 5;
    const BATCH_HEAD_LEN: usize = 61;

    let mut values = Vec::new();
    while records.len() > BATCH_HEAD_LEN {
        let len = u32::from_be_bytes(records[8..12].try_into().unwrap());
        let (batch, rest) = records.split_at(12 + usize::try_from(len).unwrap());
        let record = &batch[BATCH_HEAD_LEN..];
        let value_len = usize::from(record[RECORD_HEAD_LEN]) / 2;
        let value = &record[RECORD_HEAD_LEN + 1..][..value_len];
        values.push(String::from_utf8(value.to_vec()).unwrap());
        records = rest;
    }

    values
}

pub(crate) fn batch_at(value: &[u8], timestamp_ms: u64) -> Bytes {
    let mut batch = batch(value);
    batch[27..43].copy_from_slice(&timestamp_ms.to_be_bytes().repeat(2));
    seal(&mut batch);
    batch.into()
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

/// A batch with a valid checksum around `records`; `timestamps` are the header's base and maximum.
pub(crate) fn batch_around(
    attributes: u8,
    count: i32,
    timestamps: (i64, i64),
    records: &[u8],
) -> Vec<u8> {
    let mut batch = vec![0; 61];
    batch[8..12].copy_from_slice(&(49 + records.len() as i32).to_be_bytes());
    batch[16] = 2;
    batch[22] = attributes;
    batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    batch[27..35].copy_from_slice(&timestamps.0.to_be_bytes());
    batch[35..43].copy_from_slice(&timestamps.1.to_be_bytes());
    batch[43..57].fill(0xff);
    batch[57..61].copy_from_slice(&count.to_be_bytes());
    batch.extend(records);
    seal(&mut batch);
    batch
}

/// A record with a value and one header.
pub(crate) fn record(offset_delta: i64, timestamp_delta: i64, key: Option<&[u8]>) -> Vec<u8> {
    let mut body = vec![0];
    varint(&mut body, timestamp_delta);
    varint(&mut body, offset_delta);
    body.extend(key.map_or(vec![1], with_varint_length));
    body.extend(with_varint_length(b"value"));
    body.extend([2, 2, b'h', 1]);
    with_varint_length(&body)
}

pub(crate) fn with_varint_length(bytes: &[u8]) -> Vec<u8> {
    let mut framed = Vec::new();
    varint(&mut framed, bytes.len() as i64);
    framed.extend(bytes);
    framed
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// A valid batch of one keyed record whose value is this many MiB of zeros, one gzip member per MiB.
pub(crate) fn gzip_of_zeros(mebibytes: usize) -> Vec<u8> {
    let mut fields = vec![0, 0, 0, 2, b'k'];
    varint(&mut fields, (mebibytes << 20) as i64);
    let mut start = Vec::new();
    varint(&mut start, (fields.len() + (mebibytes << 20) + 1) as i64);
    start.extend(fields);
    let value = gzip(&vec![0; 1 << 20]).repeat(mebibytes);
    batch_around(GZIP, 1, (0, 0), &[gzip(&start), value, gzip(&[0])].concat())
}
