//! The records inside a batch, in all codecs: the first input byte selects the codec and the record count.

#![no_main]

use chronik_records::{BatchHeader, RecordRules};
use chronik_server::limits::SMALL_BATCH_BYTES;
use libfuzzer_sys::fuzz_target;

const HEADER_LEN: usize = 61;

fuzz_target!(|bytes: &[u8]| {
    let Some((codec, compressed)) = bytes.split_first() else {
        return;
    };
    let mut batch = vec![0; HEADER_LEN];
    let len = (HEADER_LEN - 12 + compressed.len()) as i32;
    batch[8..12].copy_from_slice(&len.to_be_bytes());
    batch[16] = 2;
    batch[22] = codec % 5;
    batch[57..61].copy_from_slice(&i32::from(codec / 5 + 1).to_be_bytes());
    batch.extend_from_slice(compressed);
    let _ = chronik_records::first_at_or_after(&batch, 0, i64::MAX, SMALL_BATCH_BYTES);
    let rules = RecordRules {
        requires_key: true,
        log_append_time: false,
        earliest_timestamp_ms: -1000,
        latest_timestamp_ms: 1000,
        now_ms: 0,
    };
    let mut header = BatchHeader::read(&batch).expect("the header is ours");
    if chronik_records::validate(&mut header, &mut batch, &rules, SMALL_BATCH_BYTES).is_ok() {
        // Compaction parses from a slice, and must read whatever was accepted from a stream.
        let bytes = chronik_records::decompress_records(&batch, SMALL_BATCH_BYTES)
            .expect("it was decompressed before");
        assert!(chronik_records::records(&header, &bytes).all(|record| record.is_ok()));
    }
});
