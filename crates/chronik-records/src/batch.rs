//! The header of a Kafka record batch (magic 2), read in place and patched in place.
//!
//! A stored batch is the client's bytes: only the base offset and the leader epoch are written, and both lie outside
//! the CRC. `max_timestamp` and the timestamp type are the exception: changing them computes the CRC anew.

/// The fixed part in front of the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    pub base_offset: i64,
    pub batch_length: i32,
    pub leader_epoch: i32,
    pub crc: u32,
    pub attributes: i16,
    pub last_offset_delta: i32,
    pub base_timestamp: i64,
    pub max_timestamp: i64,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub record_count: i32,
}

/// The codecs, in the order of their ids in the batch attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// Why bytes are not a batch that may be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    #[error("the record batch has {0} bytes, fewer than its {HEADER_LEN}-byte header")]
    Short(usize),
    #[error("record batches of magic {0} are not supported, only 2")]
    Magic(u8),
    #[error("the record batch declares {declared} bytes but has {actual}")]
    Length { declared: i64, actual: usize },
    #[error("the record batch is corrupt: its CRC is {declared:#010x}, computed {computed:#010x}")]
    Checksum { declared: u32, computed: u32 },
    #[error("the record count {count} does not match the last offset delta {last_offset_delta}")]
    Count { count: i32, last_offset_delta: i32 },
    #[error("unknown compression type {0}")]
    Compression(i16),
}

/// Bytes in front of the first record.
pub const HEADER_LEN: usize = 61;
/// Bytes of base offset and length, which `batch_length` does not count.
pub const LENGTH_PREFIX: usize = 12;
/// The timestamp of a record that has none.
pub const NO_TIMESTAMP: i64 = -1;
/// Where the part begins that the CRC covers.
const CHECKED_FROM: usize = 21;
const LOG_APPEND_TIME: i16 = 1 << 3;
pub(crate) const TRANSACTIONAL: i16 = 1 << 4;
pub(crate) const CONTROL: i16 = 1 << 5;
const DELETE_HORIZON: i16 = 1 << 6;

impl BatchHeader {
    /// The header of a batch that takes one offset and has no record, to be [assembled](assemble).
    pub fn without_records(offset: i64, leader_epoch: i32) -> BatchHeader {
        BatchHeader {
            base_offset: offset,
            batch_length: 0,
            leader_epoch,
            crc: 0,
            attributes: 0,
            last_offset_delta: 0,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            record_count: 0,
        }
    }

    /// Reads the header at the start of `bytes`, and checks only that they hold a batch of the declared length.
    #[inline]
    pub fn read(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        if bytes.len() < HEADER_LEN {
            return Err(BatchError::Short(bytes.len()));
        }
        if bytes[16] != 2 {
            return Err(BatchError::Magic(bytes[16]));
        }

        let header = BatchHeader {
            base_offset: i64::from_be_bytes(field(bytes, 0)),
            batch_length: i32::from_be_bytes(field(bytes, 8)),
            leader_epoch: i32::from_be_bytes(field(bytes, 12)),
            crc: u32::from_be_bytes(field(bytes, 17)),
            attributes: i16::from_be_bytes(field(bytes, 21)),
            last_offset_delta: i32::from_be_bytes(field(bytes, 23)),
            base_timestamp: i64::from_be_bytes(field(bytes, 27)),
            max_timestamp: i64::from_be_bytes(field(bytes, 35)),
            producer_id: i64::from_be_bytes(field(bytes, 43)),
            producer_epoch: i16::from_be_bytes(field(bytes, 51)),
            base_sequence: i32::from_be_bytes(field(bytes, 53)),
            record_count: i32::from_be_bytes(field(bytes, 57)),
        };
        let declared = i64::from(header.batch_length) + LENGTH_PREFIX as i64;
        if declared < HEADER_LEN as i64 || declared > bytes.len() as i64 {
            return Err(BatchError::Length {
                declared,
                actual: bytes.len(),
            });
        }
        if header.last_offset_delta < 0 {
            return Err(BatchError::Count {
                count: header.record_count,
                last_offset_delta: header.last_offset_delta,
            });
        }
        Ok(header)
    }

    /// Reads and fully checks a batch that is alone in `bytes`, as a produce request must send it.
    pub fn check(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        let header = BatchHeader::read(bytes)?;
        if header.len() != bytes.len() {
            return Err(BatchError::Length {
                declared: header.len() as i64,
                actual: bytes.len(),
            });
        }
        let computed = checksum(bytes);
        if computed != header.crc {
            return Err(BatchError::Checksum {
                declared: header.crc,
                computed,
            });
        }

        let count = header.record_count;
        let last_offset_delta = header.last_offset_delta;
        if count <= 0 || last_offset_delta != count - 1 {
            return Err(BatchError::Count {
                count,
                last_offset_delta,
            });
        }
        header.compression()?;
        Ok(header)
    }

    /// Returns the size of the whole batch in bytes.
    #[expect(clippy::len_without_is_empty, reason = "a batch is never empty")]
    #[inline]
    pub fn len(&self) -> usize {
        self.batch_length as usize + LENGTH_PREFIX
    }

    /// How many offsets the batch takes. Never the record count: compaction leaves gaps.
    #[inline]
    pub fn offset_span(&self) -> u32 {
        self.last_offset_delta as u32 + 1
    }

    #[inline]
    pub fn next_offset(&self) -> i64 {
        self.base_offset + i64::from(self.offset_span())
    }

    #[inline]
    pub fn compression(&self) -> Result<Compression, BatchError> {
        match self.attributes & 7 {
            0 => Ok(Compression::None),
            1 => Ok(Compression::Gzip),
            2 => Ok(Compression::Snappy),
            3 => Ok(Compression::Lz4),
            4 => Ok(Compression::Zstd),
            other => Err(BatchError::Compression(other)),
        }
    }

    /// The same without compression.
    pub fn uncompressed(&self) -> BatchHeader {
        BatchHeader {
            attributes: self.attributes & !7,
            ..*self
        }
    }

    #[inline]
    pub fn is_idempotent(&self) -> bool {
        self.producer_id >= 0
    }

    #[inline]
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    #[inline]
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// Returns the time in milliseconds from which its tombstones may be removed; compaction stores it in the base
    /// timestamp.
    pub fn delete_horizon_ms(&self) -> Option<i64> {
        (self.attributes & DELETE_HORIZON != 0).then_some(self.base_timestamp)
    }

    /// Returns this header with a delete horizon; timestamp deltas are relative to it.
    pub fn with_delete_horizon(&self, horizon_ms: i64) -> BatchHeader {
        BatchHeader {
            attributes: self.attributes | DELETE_HORIZON,
            base_timestamp: horizon_ms,
            ..*self
        }
    }

    #[inline]
    pub fn is_log_append_time(&self) -> bool {
        self.attributes & LOG_APPEND_TIME != 0
    }
}

/// Writes the base offset and leader epoch that the leader assigned to a batch.
#[inline]
pub fn assign_offset(batch: &mut [u8], base_offset: i64, leader_epoch: i32) {
    batch[0..8].copy_from_slice(&base_offset.to_be_bytes());
    batch[12..16].copy_from_slice(&leader_epoch.to_be_bytes());
}

/// The bytes of a batch with this header and these records, which are compressed as the header says.
pub fn assemble(header: &BatchHeader, records: &[u8]) -> Vec<u8> {
    let len = HEADER_LEN + records.len();
    let batch_length = i32::try_from(len - LENGTH_PREFIX).expect("a batch is below 2 GiB");
    let mut batch = Vec::with_capacity(len);
    batch.extend_from_slice(&header.base_offset.to_be_bytes());
    batch.extend_from_slice(&batch_length.to_be_bytes());
    batch.extend_from_slice(&header.leader_epoch.to_be_bytes());
    batch.extend_from_slice(&[2, 0, 0, 0, 0]);
    batch.extend_from_slice(&header.attributes.to_be_bytes());
    batch.extend_from_slice(&header.last_offset_delta.to_be_bytes());
    batch.extend_from_slice(&header.base_timestamp.to_be_bytes());
    batch.extend_from_slice(&header.max_timestamp.to_be_bytes());
    batch.extend_from_slice(&header.producer_id.to_be_bytes());
    batch.extend_from_slice(&header.producer_epoch.to_be_bytes());
    batch.extend_from_slice(&header.base_sequence.to_be_bytes());
    batch.extend_from_slice(&header.record_count.to_be_bytes());
    batch.extend_from_slice(records);

    let crc = checksum(&batch);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

/// Stamps all records of a batch with the leader's time (LogAppendTime).
pub fn set_log_append_time(batch: &mut [u8], now_ms: i64) {
    set_max_timestamp(batch, LOG_APPEND_TIME, now_ms);
}

/// Corrects the header of a batch whose records keep their own timestamps.
pub fn set_max_create_time(batch: &mut [u8], max_timestamp: i64) {
    set_max_timestamp(batch, 0, max_timestamp);
}

fn set_max_timestamp(batch: &mut [u8], timestamp_type: i16, max_timestamp: i64) {
    let attributes = (i16::from_be_bytes(field(batch, 21)) & !LOG_APPEND_TIME) | timestamp_type;
    batch[21..23].copy_from_slice(&attributes.to_be_bytes());
    batch[35..43].copy_from_slice(&max_timestamp.to_be_bytes());
    let crc = checksum(batch);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Iterates over the consecutive batches in `bytes` with their headers; stops with an error at the first invalid one.
pub fn each(bytes: &[u8]) -> impl Iterator<Item = Result<(BatchHeader, &[u8]), BatchError>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        match BatchHeader::read(rest) {
            Ok(header) => {
                let (batch, after) = rest.split_at(header.len());
                rest = after;
                Some(Ok((header, batch)))
            }
            Err(error) => {
                rest = &[];
                Some(Err(error))
            }
        }
    })
}

pub fn checksum(batch: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(&batch[CHECKED_FROM..])
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the slice has N bytes")
}
