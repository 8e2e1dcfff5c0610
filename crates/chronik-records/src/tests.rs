//! Records are found in every codec, and hostile batches cost bounded memory.

use std::io::Write;

use proptest::prelude::*;

use super::*;
use crate::batch::{HEADER_LEN, assemble};
use crate::compression::{XERIAL_MAGIC, read_compressed};
use crate::record::put_varint;

const SMALL_BATCH_BYTES: usize = 2 << 20;
const LARGE_BATCH_BYTES: usize = 128 << 20;
const COMPRESSIONS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

/// Records with the given timestamps (relative to 1000), as a client encodes them.
fn batch(compression: u8, timestamps: &[i64], compress: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
    let mut records = Vec::new();
    for (offset, timestamp) in timestamps.iter().enumerate() {
        let mut body = vec![0];
        put_varint(&mut body, *timestamp);
        put_varint(&mut body, offset as i64);
        put_varint(&mut body, -1);
        put_varint(&mut body, 300);
        body.extend([b'v'; 300]);
        put_varint(&mut body, 0);
        put_varint(&mut records, body.len() as i64);
        records.extend(body);
    }

    header(compression, timestamps.len() as i32, &compress(&records))
}

fn header(compression: u8, count: i32, compressed: &[u8]) -> Vec<u8> {
    let mut batch = vec![0; HEADER_LEN];
    batch[0..8].copy_from_slice(&100i64.to_be_bytes());
    batch[8..12].copy_from_slice(&((HEADER_LEN - 12 + compressed.len()) as i32).to_be_bytes());
    batch[16] = 2;
    batch[22] = compression;
    batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    batch[27..35].copy_from_slice(&1000i64.to_be_bytes());
    batch[57..61].copy_from_slice(&count.to_be_bytes());
    batch.extend(compressed);
    batch
}

#[test]
fn compressed_records_can_be_decompressed() {
    let records: Vec<u8> = (0..200_000u32)
        .flat_map(|number| (number / 7).to_le_bytes())
        .collect();
    for compression in COMPRESSIONS {
        let batch = header(compression as u8, 1, &compress(compression, &records));
        assert_eq!(
            decompress_records(&batch, LARGE_BATCH_BYTES).unwrap(),
            records
        );
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn snappy(bytes: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(bytes).unwrap()
}

fn xerial(bytes: &[u8]) -> Vec<u8> {
    let mut out = XERIAL_MAGIC.to_vec();
    out.extend([0, 0, 0, 1, 0, 0, 0, 1]);
    for block in bytes.chunks(1000) {
        let block = snappy(block);
        out.extend((block.len() as u32).to_be_bytes());
        out.extend(block);
    }
    out
}

fn lz4(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// A frame with a window descriptor and a checksum, as streaming encoders write it.
fn zstd(bytes: &[u8]) -> Vec<u8> {
    ruzstd::encoding::compress_to_vec(bytes, ruzstd::encoding::CompressionLevel::Fastest)
}

#[test]
fn the_first_record_that_is_late_enough_is_found_in_every_codec() {
    let timestamps = [0, 5, 3, 9, 9, 2];
    let codecs: [(u8, Compress); 6] = [
        (0, <[u8]>::to_vec),
        (1, gzip),
        (2, snappy),
        (2, xerial),
        (3, lz4),
        (4, zstd),
    ];

    for (codec, compress) in codecs {
        let batch = batch(codec, &timestamps, compress);
        let find = |target| {
            first_at_or_after(&batch, 0, target, LARGE_BATCH_BYTES)
                .unwrap()
                .map(|r| (r.offset, r.timestamp_ms))
        };
        assert_eq!(find(0), Some((100, 1000)));
        assert_eq!(find(1004), Some((101, 1005)), "codec {codec}");
        assert_eq!(find(1006), Some((103, 1009)));
        assert_eq!(find(1010), None);
    }
}

#[test]
fn log_append_time_needs_no_decompression() {
    let mut batch = header(1, 7, b"not gzip");
    batch[22] |= 8;
    batch[35..43].copy_from_slice(&5000i64.to_be_bytes());
    let first = OffsetAndTimestamp {
        offset: 100,
        timestamp_ms: 5000,
    };
    assert_eq!(
        first_at_or_after(&batch, 0, 5000, LARGE_BATCH_BYTES).unwrap(),
        Some(first)
    );
    assert_eq!(
        first_at_or_after(&batch, 0, 5001, LARGE_BATCH_BYTES).unwrap(),
        None
    );
}

#[test]
fn oversized_blocks_and_windows_are_rejected() {
    let mut claims_2_gib = vec![0xff, 0xff, 0xff, 0xff, 0x07];
    claims_2_gib.extend([0; 20]);
    assert!(first_at_or_after(&header(2, 1, &claims_2_gib), 0, 0, LARGE_BATCH_BYTES).is_err());
    let window_of_2_gib = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 21 << 3, 0, 0, 0, 0];
    let rejected = first_at_or_after(&header(4, 1, &window_of_2_gib), 0, 0, LARGE_BATCH_BYTES);
    assert!(
        matches!(rejected, Err(RecordsError::TooLarge(_))),
        "{rejected:?}"
    );

    let segment_of_4_gib = [0x28, 0xb5, 0x2f, 0xfd, 0xa0, 0xff, 0xff, 0xff, 0xff, 0];
    assert!(matches!(
        first_at_or_after(&header(4, 1, &segment_of_4_gib), 0, 0, LARGE_BATCH_BYTES),
        Err(RecordsError::TooLarge(_))
    ));
}

#[test]
fn a_decompression_bomb_is_rejected() {
    let bomb = gzip(&vec![0x80; 200 << 20]);
    assert!(
        first_at_or_after(&header(1, i32::MAX, &bomb), 0, i64::MAX, LARGE_BATCH_BYTES).is_err()
    );

    // One record whose length claims all the data.
    let mut long = Vec::new();
    put_varint(&mut long, 1 << 40);
    long.resize(190 << 20, 0);
    assert!(
        first_at_or_after(&header(1, 1, &gzip(&long)), 0, i64::MAX, LARGE_BATCH_BYTES).is_err()
    );
}

type Compress = fn(&[u8]) -> Vec<u8>;
const CODECS: [(u8, Compress); 5] = [(1, gzip), (2, snappy), (2, xerial), (3, lz4), (4, zstd)];

fn validated(mut batch: Vec<u8>, limit_bytes: usize) -> Result<BatchHeader, InvalidBatch> {
    let rules = RecordRules {
        requires_key: false,
        log_append_time: false,
        earliest_timestamp_ms: i64::MIN,
        latest_timestamp_ms: i64::MAX,
        now_ms: 7_000,
    };

    let mut header = BatchHeader::read(&batch).unwrap();
    validate(&mut header, &mut batch, &rules, limit_bytes)?;
    assert_eq!(BatchHeader::check(&batch), Ok(header));
    Ok(header)
}

#[test]
fn validation_computes_the_max_timestamp_in_every_codec() {
    for (codec, compress) in CODECS {
        for (deltas, expected) in [
            ([3, 9, 2], 1009),
            ([-1001, 4, -1001], 1004),
            ([-1001; 3], 7_000),
        ] {
            let header = validated(batch(codec, &deltas, compress), SMALL_BATCH_BYTES).unwrap();
            assert_eq!(header.max_timestamp, expected, "codec {codec}");
        }
    }
}

#[test]
fn a_compressed_stream_must_end_where_the_batch_ends() {
    for (codec, compress) in CODECS {
        let extended = batch(codec, &[1, 2], |records| {
            [compress(records), vec![0; 3]].concat()
        });
        assert!(
            validated(extended, SMALL_BATCH_BYTES).is_err(),
            "codec {codec}"
        );

        for missing in 1..=8 {
            let truncated = batch(codec, &[1, 2], |records| {
                let compressed = compress(records);
                compressed[..compressed.len() - missing].to_vec()
            });
            assert!(
                validated(truncated, SMALL_BATCH_BYTES).is_err(),
                "codec {codec}, {missing} missing"
            );
        }
    }
}

#[test]
fn the_size_limit_has_its_own_error_in_every_codec() {
    for (codec, compress) in CODECS {
        let batch = batch(codec, &[0; 1000], compress);
        assert!(validated(batch.clone(), 512 << 10).is_ok(), "codec {codec}");
        let rejected = validated(batch, 256 << 10);
        let is_over_limit = matches!(
            rejected,
            Err(InvalidBatch::Records(RecordsError::TooLarge(_)))
        );
        assert!(is_over_limit, "codec {codec}: {rejected:?}");
    }
}

#[test]
fn zstd_frames_of_any_size_are_read_back_by_the_other_implementation() {
    // From an empty frame to one that is larger than the encoder's window.
    for len in [0, 1, 255, 256, 65_792, 131_073, 3 << 20] {
        let data: Vec<u8> = (0..len).map(|at: u64| (at * at / 1021) as u8).collect();
        let frame = compress(Compression::Zstd, &data);

        let mut decoder = decompress(Compression::Zstd, &frame, LARGE_BATCH_BYTES).unwrap();
        let mut decoded = Vec::new();
        std::io::Read::read_to_end(&mut decoder, &mut decoded).unwrap();
        assert!(decoded == data, "{len} bytes");
    }
}

#[test]
fn zstd_may_have_large_windows_and_several_frames_but_no_wrong_checksum() {
    let window_of_128_mib = batch(4, &[1, 2], |records| {
        let mut frame = zstd(records);
        frame[5] = 17 << 3;
        frame
    });
    assert!(validated(window_of_128_mib, SMALL_BATCH_BYTES).is_ok());

    let frames = batch(4, &[1, 2], |records| {
        records.chunks(100).flat_map(zstd).collect()
    });
    assert!(validated(frames, SMALL_BATCH_BYTES).is_ok());

    let mut wrong_checksum = batch(4, &[1, 2], zstd);
    *wrong_checksum.last_mut().unwrap() ^= 1;
    assert!(validated(wrong_checksum, SMALL_BATCH_BYTES).is_err());
}

type Blob = Option<Vec<u8>>;

proptest! {
    #[test]
    fn a_built_batch_is_valid_and_has_its_records(
        written in prop::collection::vec((0..1i64 << 50, any::<(Blob, Blob, Option<(Vec<u8>, Blob)>)>()), 1..5),
        compression in prop::sample::select(&COMPRESSIONS),
    ) {
        let mut builder = BatchBuilder::idempotent(7, 1, 40);
        for (timestamp_ms, (key, value, header)) in &written {
            let header = header.as_ref().map(|(name, value)| (&name[..], value.as_deref()));
            builder.push(*timestamp_ms, key.as_deref(), value.as_deref(), header.as_slice());
        }
        let batch = builder.build_compressed(compression);
        let header = BatchHeader::check(&batch).unwrap();
        prop_assert_eq!(validated(batch.clone(), SMALL_BATCH_BYTES).unwrap(), header);
        prop_assert_eq!((header.producer_id, header.producer_epoch, header.base_sequence), (7, 1, 40));
        let bytes = decompress_records(&batch, SMALL_BATCH_BYTES).unwrap();
        let owned = |field: Option<&[u8]>| field.map(<[u8]>::to_vec);
        let read = records(&header, &bytes).map(Result::unwrap).map(|record| {
            let header = record.headers().last().map(|(name, value)| (name.to_vec(), owned(value)));
            (record.timestamp_ms, (owned(record.key), owned(record.value), header))
        });
        prop_assert_eq!(read.collect::<Vec<_>>(), written);
    }

    /// An independent decoder can read every record of a batch that validation accepts.
    #[test]
    fn accepted_records_can_be_decoded(at: prop::sample::Index, byte: u8) {
        let mut batch = batch(0, &[0, 1, 2], <[u8]>::to_vec);
        // The fields in front of each record's value.
        let position = at.index(3 * 9);
        let record_len = (batch.len() - HEADER_LEN) / 3;
        batch[HEADER_LEN + position / 9 * record_len + position % 9] = byte;
        if let Ok(header) = validated(batch.clone(), SMALL_BATCH_BYTES) {
            let stored = assemble(&header, &batch[HEADER_LEN..]);
            let decoded = kafka_protocol::records::RecordBatchDecoder::decode(&mut bytes::Bytes::from(stored)).unwrap();
            let offsets: Vec<i64> = decoded.records.iter().map(|record| record.offset).collect();
            prop_assert_eq!(offsets, [100, 101, 102]);
        }
    }

    #[test]
    fn arbitrary_records_never_panic(codec in 0u8..5, count: i32, bytes: Vec<u8>) {
        let batch = header(codec, count.max(1), &bytes);
        let mut seen = 0;
        if let Ok(mut records) = read_compressed(&BatchHeader::read(&batch).unwrap(), &batch, SMALL_BATCH_BYTES) {
            while let Ok(Some(_)) = records.next_record() {
                seen += 1;
            }
        }
        prop_assert!(seen <= bytes.len() || codec != 0);
    }

    #[test]
    fn damaged_records_never_panic(codec in 1u8..5, at: prop::sample::Index, flip in 1u8.., cut: prop::sample::Index) {
        let compress = [gzip, xerial, lz4, zstd][usize::from(codec) - 1];
        let mut batch = batch(codec, &[0, 1, 2, 3], compress);
        let records = HEADER_LEN..batch.len();
        let position = records.start + at.index(records.len());
        batch[position] ^= flip;
        batch.truncate(records.start + cut.index(records.len()) + 1);
        let len = batch.len() as i32 - 12;
        batch[8..12].copy_from_slice(&len.to_be_bytes());
        let _ = first_at_or_after(&batch, 0, i64::MAX, LARGE_BATCH_BYTES);
    }
}
