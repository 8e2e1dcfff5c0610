//! No request makes the node hold more memory than its size justifies, whatever its contents claim.
//!
//! This is a single test in its own process, because the allocator counts for the whole process.

#[path = "support/allocator.rs"]
#[expect(dead_code, reason = "this test needs only the peak")]
mod allocator;

use std::io::Write;

use bytes::BytesMut;
use chronik_server::kafka::codec::frame;
use chronik_server::kafka::dispatch;
use chronik_server::limits::{LARGE_BATCH_BYTES, SMALL_BATCH_BYTES};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

/// A frame may cost this multiple of its length, plus this much slack.
const FACTOR: usize = 8;
const SLACK_BYTES: usize = 16 << 20;

#[test]
fn allocations_are_bounded_by_request_size() {
    maximum_counts_at_every_position();
    elements_that_grow();
    random_requests();
    overstated_frame_length();
    decompression_bombs();
}

fn maximum_counts_at_every_position() {
    let counts: [&[u8]; 4] = [
        &[0x7f, 0xff, 0xff, 0xff],
        &[0xff, 0xff, 0xff, 0xff, 0x0f],
        &[0x00, 0x10, 0x00, 0x00],
        &[0x80, 0x80, 0x40],
    ];
    for (key, version) in dispatch::served() {
        for count in counts {
            for position in 0..40 {
                let mut body = vec![0; position];
                body.extend(count);
                body.extend([0; 64]);
                check(request(key, version, &body));
            }
        }
    }
}

/// Megabytes of the smallest possible elements.
fn elements_that_grow() {
    for (key, version) in dispatch::served() {
        for fill in [0u8, 1, 2] {
            for position in 0..12 {
                let mut body = vec![0; position];
                let count = 1_000_000u32;
                if version >= dispatch::flexible_from(key) {
                    body.extend([
                        count as u8 | 0x80,
                        (count >> 7) as u8 | 0x80,
                        (count >> 14) as u8,
                    ]);
                } else {
                    body.extend(count.to_be_bytes());
                }
                // Unlike `resize`, this is quick without optimisation.
                body.extend_from_slice(&vec![fill; (3 << 20) - body.len()]);
                check(request(key, version, &body));
            }
        }
    }
}

fn random_requests() {
    let all: Vec<(i16, i16)> = dispatch::served().collect();
    let byte = prop_oneof![3 => Just(0u8), 3 => 1u8..5, 1 => any::<u8>()];
    let requests = (
        prop::sample::select(all),
        prop::collection::vec(byte, 0..300),
    );
    let mut runner = TestRunner::new(Config {
        cases: 5_000,
        failure_persistence: None,
        ..Config::default()
    });
    let outcome = runner.run(&requests, |((key, version), body)| {
        check(request(key, version, &body));
        Ok(())
    });
    assert_eq!(outcome, Ok(()));
}

/// Ten bytes that announce the largest frames.
fn overstated_frame_length() {
    for len in [100i32 << 20, 16 << 20, i32::MAX, -1] {
        for key in [0i16, 1, 3, 18] {
            let mut bytes = len.to_be_bytes().to_vec();
            bytes.extend(key.to_be_bytes());
            bytes.extend([0; 4]);
            let peak = allocator::measure(|| frame::fuzz_stream(&bytes)).peak_bytes;
            assert!(peak < 1 << 20, "ten bytes held {peak}");
        }
    }
}

/// Batches that decompress to far more than their size.
fn decompression_bombs() {
    let zeros = vec![0; 64 << 20];
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&zeros).expect("a write to memory");
    let gzip = gzip.finish().expect("a write to memory");
    let snappy = snap::raw::Encoder::new()
        .compress_vec(&zeros)
        .expect("zeros compress");
    let zstd = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 0x68, 0, 0, 0, 0];
    for (codec, compressed) in [(1u8, &gzip[..]), (2, &snappy), (4, &zstd)] {
        let mut batch = vec![0; 61];
        batch[8..12].copy_from_slice(&(49 + compressed.len() as i32).to_be_bytes());
        batch[16] = 2;
        batch[22] = codec;
        batch[57..61].copy_from_slice(&i32::MAX.to_be_bytes());
        batch.extend(compressed);
        // A decoder holds at most half of the larger limit.
        for (limit, allowed) in [
            (SMALL_BATCH_BYTES, SLACK_BYTES),
            (LARGE_BATCH_BYTES, LARGE_BATCH_BYTES / 2 + SLACK_BYTES),
        ] {
            let peak = allocator::measure(|| {
                chronik_records::first_at_or_after(&batch, 0, i64::MAX, limit)
            })
            .peak_bytes;
            assert!(peak <= allowed, "codec {codec}: {peak} of {allowed} bytes");
        }
    }
}

fn request(key: i16, version: i16, body: &[u8]) -> BytesMut {
    let mut frame = BytesMut::with_capacity(16 + body.len());
    frame.extend_from_slice(&key.to_be_bytes());
    frame.extend_from_slice(&version.to_be_bytes());
    frame.extend_from_slice(&7i32.to_be_bytes());
    frame.extend_from_slice(&(-1i16).to_be_bytes());
    if version >= dispatch::flexible_from(key) {
        frame.extend_from_slice(&[0]);
    }
    frame.extend_from_slice(body);
    frame
}

fn check(frame: BytesMut) {
    let len = frame.len();
    let opening: Vec<u8> = frame[..4].to_vec();
    let peak = allocator::measure(|| dispatch::decode(frame)).peak_bytes;
    let allowed = FACTOR * len + SLACK_BYTES;
    assert!(
        peak <= allowed,
        "API and version {opening:?}: {peak} of {allowed} bytes"
    );
}
