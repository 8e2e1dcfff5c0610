//! Encodes a coordinator's records as one uncompressed batch, and decodes them.

use bytes::{Bytes, BytesMut};
use chronik_core::coordinator::RawRecord;
use chronik_core::transaction::ProducerEpoch;
use chronik_records::batch::HEADER_LEN;
use chronik_records::{BatchBuilder, BatchHeader, Compression, RecordsError};

/// Why a batch of the topic cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("the batch is compressed, so no coordinator wrote it")]
    Compressed,
    #[error(transparent)]
    Records(#[from] RecordsError),
}

const NO_SEQUENCE: i32 = -1;

type KeyAndValue<'a> = (&'a [u8], Option<&'a [u8]>);

/// Encodes records with their timestamps, as part of the transaction of `producer` if there is one.
pub(super) fn encode(records: &[(i64, RawRecord)], producer: Option<ProducerEpoch>) -> BytesMut {
    let mut builder = match producer {
        Some(producer) => BatchBuilder::transactional(producer.id, producer.epoch, NO_SEQUENCE),
        None => BatchBuilder::default(),
    };
    for (at_ms, record) in records {
        builder.push(*at_ms, Some(&record.key), record.value.as_deref(), &[]);
    }
    Bytes::from(builder.build()).into()
}

/// Returns the keys and values of one batch, in order. Records without a key are meaningless and skipped.
pub(super) fn decode<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
) -> Result<Vec<KeyAndValue<'a>>, DecodeError> {
    if header.is_control() {
        return Ok(Vec::new());
    }
    if header.compression() != Ok(Compression::None) {
        return Err(DecodeError::Compressed);
    }

    let mut decoded = Vec::new();
    for record in chronik_records::records(header, &batch[HEADER_LEN..]) {
        let record = record?;
        decoded.extend(record.key.map(|key| (key, record.value)));
    }
    Ok(decoded)
}
