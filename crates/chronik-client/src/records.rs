//! Decodes record batches, with any compression, in bounded memory.

use bytes::Bytes;
use chronik_records::{Record, RecordsError, decompress_records};

use crate::verified_batches;

/// One record within its batch.
#[derive(Debug)]
pub struct RecordRef<'a> {
    pub offset: i64,
    pub timestamp_ms: i64,
    pub fields: Record<&'a [u8]>,
}

/// A copy of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedRecord {
    pub offset: i64,
    pub timestamp_ms: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(String, Option<Bytes>)>,
}

/// Maximum decompressed size of one batch.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// Passes the records of complete batches to `accept`, starting at `next`, until it returns false; `next` advances over
/// those that it accepted. An incomplete last batch, which brokers may send, is skipped. Only one batch at a time is
/// held decompressed.
pub fn visit_records(
    batches: &[u8],
    next: &mut i64,
    mut accept: impl FnMut(&RecordRef<'_>) -> bool,
) -> Result<(), RecordsError> {
    for batch in verified_batches(batches) {
        let (header, batch) = batch?;
        let data = decompress_records(batch, MAX_DECOMPRESSED_BYTES)?;
        for fields in chronik_records::records(&header, &data) {
            let fields = fields?;
            let offset = fields.offset(&header);
            if header.is_control() || offset < *next {
                continue;
            }

            let timestamp_ms = if header.is_log_append_time() {
                header.max_timestamp
            } else {
                fields.timestamp_ms
            };
            if !accept(&RecordRef {
                offset,
                timestamp_ms,
                fields,
            }) {
                return Ok(());
            }

            *next = offset.saturating_add(1);
        }

        let end = header
            .base_offset
            .saturating_add(header.offset_span().into());
        *next = end.max(*next);
    }
    Ok(())
}

/// Copies the records from an offset on, and also returns the offset after the last batch.
pub fn decode_records(
    batches: Bytes,
    from: i64,
) -> Result<(Vec<FetchedRecord>, i64), RecordsError> {
    let owned = |field: Option<&[u8]>| field.map(Bytes::copy_from_slice);
    let mut records = Vec::new();
    let mut next = from;
    visit_records(&batches, &mut next, |record| {
        let headers = record.fields.headers();
        let headers =
            headers.map(|(name, value)| (String::from_utf8_lossy(name).into_owned(), owned(value)));
        records.push(FetchedRecord {
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: owned(record.fields.key),
            value: owned(record.fields.value),
            headers: headers.collect(),
        });
        true
    })?;
    Ok((records, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use chronik_records::{BatchHeader, batch};
    use proptest::prelude::*;

    /// Encodes one batch of records with these keys and values.
    fn encode(records: &[(Option<Bytes>, Option<Bytes>)], timestamp_ms: i64) -> Bytes {
        let mut batch = chronik_records::BatchBuilder::default();
        for (key, value) in records {
            batch.push(timestamp_ms, key.as_deref(), value.as_deref(), &[]);
        }
        batch.build().into()
    }

    #[test]
    fn records_round_trip_from_any_offset() {
        let record = |text: &'static str| {
            (
                Some(Bytes::from_static(b"k")),
                Some(Bytes::from_static(text.as_bytes())),
            )
        };
        let batch = encode(&[record("one"), record("two")], 7);
        let (records, next) = decode_records(batch.clone(), 0).unwrap();
        assert_eq!((records.len(), next), (2, 2));
        assert_eq!(records[1].value.as_deref(), Some(&b"two"[..]));
        assert_eq!((records[1].offset, records[1].timestamp_ms), (1, 7));
        assert_eq!(decode_records(batch.clone(), 1).unwrap().0.len(), 1);

        // A truncated batch is skipped.
        assert_eq!(
            decode_records(batch.slice(..batch.len() - 1), 0).unwrap(),
            (Vec::new(), 0)
        );
    }

    #[test]
    fn log_append_time_replaces_the_timestamps_of_the_producer() {
        let mut stamped = encode(&[(None, None), (None, None)], 7).to_vec();
        batch::set_log_append_time(&mut stamped, 99);
        let (records, _) = decode_records(stamped.into(), 0).unwrap();
        assert_eq!((records[0].timestamp_ms, records[1].timestamp_ms), (99, 99));
    }

    proptest! {
        #[test]
        fn arbitrary_batches_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            _ = decode_records(Bytes::from(bytes.clone()), 0);
            let header = BatchHeader::read(&encode(&[(None, None)], 0)).unwrap();
            // The attributes select each of the codecs.
            for attributes in 0..=4 {
                _ = decode_records(batch::assemble(&BatchHeader { attributes, ..header }, &bytes).into(), 0);
            }
        }
    }
}
