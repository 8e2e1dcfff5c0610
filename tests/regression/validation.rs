//! Produced batches are validated as Kafka validates them, and their timestamps are corrected before retention uses them.

use std::time::Duration;

use chronik_client::{requests, topic_name};
use chronik_local::{ChronikOptions, wait};
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};

use crate::support::batches::{
    GZIP, batch_around, gzip, gzip_of_zeros, now_ms, record, with_varint_length,
};
use crate::support::partitions::{append, fetch_records};
use crate::support::topics::{alter_configs, create_topic};
use crate::support::wire::Wire;
use crate::support::{Broker, counter, is_kafka_the_target, server, test_dir};

const MESSAGE_TOO_LARGE: i16 = 10;
const INVALID_TIMESTAMP: i16 = 32;
const INVALID_RECORD: i16 = 87;
const NO_TIMESTAMP: i64 = -1;
const EARLIEST: i64 = -2;
const ZSTD: u8 = 4;
const LOG_APPEND_TIME: u8 = 8;
const HOUR_MS: i64 = 3_600_000;
const BOUND: Duration = Duration::from_secs(60);

#[test]
fn retention_and_lookups_do_not_trust_the_max_timestamp_of_a_batch() {
    let dir = test_dir();
    let options =
        ChronikOptions::new(server(), dir.path()).with("retention.check_interval", "100ms");
    let mut broker = Broker::of(options.start().unwrap(), dir);
    let mut wire = Wire::connect(&broker);
    let now = now_ms().cast_signed();
    let records = [record(0, 0, None), record(1, 10, None)].concat();
    let untimed = [record(0, 0, None), record(1, 0, None)].concat();
    let recent = [
        ("unset", batch_around(0, 2, (now, NO_TIMESTAMP), &records)),
        (
            "unset-gzip",
            batch_around(GZIP, 2, (now, NO_TIMESTAMP), &gzip(&records)),
        ),
        ("too-low", batch_around(0, 2, (now, 1_000), &records)),
        (
            "untimed",
            batch_around(0, 2, (NO_TIMESTAMP, NO_TIMESTAMP), &untimed),
        ),
    ];

    for (topic, recent_batch) in &recent {
        // An expired batch comes first: its deletion proves that retention ran. One claims never to expire.
        let claimed = if *topic == "too-low" { i64::MAX } else { 1_010 };
        let expired = batch_around(0, 2, (1_000, claimed), &records);
        create_topic(&mut wire, topic, &[("retention.ms", "-1")]);
        assert_eq!(produce(&mut wire, topic, &expired), 0);
        assert_eq!(produce(&mut wire, topic, recent_batch), 0);
    }

    broker.kill_and_restart();
    let mut wire = Wire::connect(&broker);
    for (topic, _) in &recent {
        assert_eq!(
            alter_configs(&mut wire, topic, &[("retention.ms", Some("86400000"))]),
            0
        );

        let start = wait::until("retention to run", BOUND, || {
            Some(list_offset(&mut wire, topic, EARLIEST)).filter(|start| *start > 0)
        });
        assert_eq!(start.unwrap(), 2, "{topic}");
        assert_eq!(list_offset(&mut wire, topic, now), 2, "{topic}");

        // The decoder verifies the recomputed checksum.
        let fetched = fetch_records(&mut wire, topic, 0, 2).unwrap();
        let timestamps: Vec<i64> = fetched.iter().map(|record| record.timestamp).collect();
        let expected = if *topic == "untimed" {
            [-1, -1]
        } else {
            [now, now + 10]
        };
        assert_records_eq!(timestamps, expected, "{topic}");
    }

    broker.finish();
}

#[test]
fn malformed_records_with_a_valid_checksum_are_rejected() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "strict", &[]);
    let one = record(0, 0, None);
    let two = [record(0, 0, None), record(1, 0, None)].concat();

    // Attributes, timestamp delta, offset delta, then key, value and headers.
    let malformed = [
        ("fewer records than announced", 3, two.clone()),
        ("more records than announced", 1, two.clone()),
        ("a trailing byte", 1, [&one[..], &[0]].concat()),
        ("a truncated record", 1, one[..one.len() - 1].to_vec()),
        (
            "a value longer than its record",
            1,
            with_varint_length(&[0, 0, 0, 1, 100, 0]),
        ),
        (
            "a record longer than its fields",
            1,
            with_varint_length(&[0, 0, 0, 1, 1, 0, 0]),
        ),
        (
            "a negative header count",
            1,
            with_varint_length(&[0, 0, 0, 1, 1, 1]),
        ),
        (
            "a null header key",
            1,
            with_varint_length(&[0, 0, 0, 1, 1, 2, 1, 1]),
        ),
    ];

    for (what, count, records) in malformed {
        let plain = batch_around(0, count, (0, 0), &records);
        assert_eq!(
            produce(&mut wire, "strict", &plain),
            INVALID_RECORD,
            "{what}"
        );
        // Kafka answers some of these with UNKNOWN_SERVER_ERROR and overlooks others.
        if !is_kafka_the_target() {
            let compressed = batch_around(GZIP, count, (0, 0), &gzip(&records));
            assert_eq!(
                produce(&mut wire, "strict", &compressed),
                INVALID_RECORD,
                "{what}, gzip"
            );
        }
    }

    // Kafka stores or renumbers wrong offset deltas, and has no error code for an endless varint or a broken
    // compressed stream.
    if !is_kafka_the_target() {
        let garbage = batch_around(0, 1, (0, 0), &[0xff; 20]);
        assert_eq!(produce(&mut wire, "strict", &garbage), INVALID_RECORD);
        let repeated = batch_around(0, 2, (0, 0), &one.repeat(2));
        assert_eq!(produce(&mut wire, "strict", &repeated), INVALID_RECORD);
        for codec in 1..=4 {
            let uncompressed = batch_around(codec, 2, (0, 0), &two);
            assert_eq!(
                produce(&mut wire, "strict", &uncompressed),
                INVALID_RECORD,
                "codec {codec}"
            );
        }
    }

    let valid = batch_around(0, 2, (0, 0), &two);
    assert_eq!(append(&mut wire, "strict", 0, valid.into(), -1), (0, 0));
    broker.finish();
}

#[test]
fn records_with_a_missing_key_or_a_timestamp_out_of_range_are_named() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    let before = ("message.timestamp.before.max.ms", "86400000");
    create_topic(
        &mut wire,
        "bounded",
        &[("cleanup.policy", "compact"), before],
    );
    create_topic(
        &mut wire,
        "stamped",
        &[("message.timestamp.type", "LogAppendTime"), before],
    );

    let now = now_ms().cast_signed();
    let key = Some(&b"key"[..]);
    let cases = [
        ("bounded", -HOUR_MS, key, 0),
        ("bounded", -1 - now, key, 0),
        ("bounded", 0, None, INVALID_RECORD),
        ("bounded", -25 * HOUR_MS, key, INVALID_TIMESTAMP),
        // Beyond the default of message.timestamp.after.max.ms.
        ("bounded", 2 * HOUR_MS, key, INVALID_TIMESTAMP),
        ("stamped", -25 * HOUR_MS, key, 0),
    ];

    for (topic, delta, second_key, error) in cases {
        let records = [record(0, 0, key), record(1, delta, second_key)].concat();
        for (codec, bytes) in [(0, records.clone()), (GZIP, gzip(&records))] {
            let answer = wire.call(
                9,
                &request(topic, &[batch_around(codec, 2, (now, now), &bytes)]),
            );
            let answer = &answer.responses[0].partition_responses[0];
            let named: Vec<i32> = answer
                .record_errors
                .iter()
                .map(|one| one.batch_index)
                .collect();
            let expected = if error == 0 { vec![] } else { vec![1] };
            assert_eq!(
                (answer.error_code, named),
                (error, expected),
                "{topic} {delta} {codec}"
            );
        }
    }

    let prestamped = batch_around(LOG_APPEND_TIME, 1, (now, now), &record(0, 0, key));
    assert_eq!(
        produce(&mut wire, "stamped", &prestamped),
        INVALID_TIMESTAMP
    );
    broker.finish();
}

#[test]
fn pipelined_requests_keep_their_order_however_long_they_take_to_validate() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "ordered", &[]);
    let small = record(0, 0, None);
    let batches = [
        gzip_of_zeros(8),
        batch_around(0, 1, (0, 0), &small),
        batch_around(GZIP, 1, (0, 0), &gzip(&small)),
    ];
    let in_flight: Vec<_> = batches
        .iter()
        .cycle()
        .take(12)
        .map(|batch| wire.send(9, &request("ordered", std::slice::from_ref(batch))))
        .collect();

    for (offset, in_flight) in (0..).zip(in_flight) {
        let answer = wire.receive(in_flight);
        let answer = &answer.responses[0].partition_responses[0];
        assert_eq!((answer.error_code, answer.base_offset), (0, offset));
    }
    broker.finish();
}

#[test]
fn expensive_gzip_requests_do_not_delay_other_connections() {
    const CONNECTIONS: u64 = 4;

    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "shared", &[("cleanup.policy", "compact")]);

    // 3.5 MiB that decompress to 3.5 GiB.
    let expensive = request("shared", &vec![gzip_of_zeros(100); 35]);
    let send = |_| {
        let mut wire = Wire::connect(&broker);
        wire.send(9, &expensive);
        wire
    };
    let _senders: Vec<Wire> = (0..CONNECTIONS).map(send).collect();
    wait::until("all expensive requests to be in progress", BOUND, || {
        (counter(&broker, "chronik_kafka_requests_in_flight") == CONNECTIONS).then_some(())
    })
    .unwrap();

    let small = batch_around(GZIP, 1, (0, 0), &gzip(&record(0, 0, Some(b"key"))));
    // Offset 0: it overtook all of them.
    assert_eq!(append(&mut wire, "shared", 0, small.into(), -1), (0, 0));
}

#[test]
fn decompression_bombs_are_rejected() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "bombs", &[]);
    assert_eq!(
        produce(&mut wire, "bombs", &gzip_of_zeros(129)),
        MESSAGE_TOO_LARGE
    );

    // One raw block of 8 bytes, then one whose 32,512 sequences each repeat 32,771 bytes: 1 GiB in a
    // block that may hold 128 KiB. Each sequence takes 15 zero bits from the stream that ends the block.
    let mut block = vec![0, 0xff, 0, 0, 0x54, 0, 0, 51];
    block.extend(vec![0; 32_512 * 15 / 8]);
    block.push(1);

    let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0, 0x50, 8 << 3, 0, 0];
    frame.extend([0; 8]);
    frame.extend(&((block.len() as u32) << 3 | 0b101).to_le_bytes()[..3]);
    frame.extend(block);
    assert_eq!(
        produce(&mut wire, "bombs", &batch_around(ZSTD, 1, (0, 0), &frame)),
        INVALID_RECORD
    );

    let status =
        std::fs::read_to_string(format!("/proc/{}/status", broker.pid().unwrap())).unwrap();
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    let peak_kib: u64 = peak.trim_end_matches("kB").trim().parse().unwrap();
    assert!(peak_kib < 512 << 10, "{peak_kib} KiB");
    broker.finish();
}

/// All batches go to partition 0.
fn request(topic: &str, batches: &[Vec<u8>]) -> ProduceRequest {
    let topic = TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(
            batches
                .iter()
                .map(|batch| {
                    PartitionProduceData::default().with_records(Some(batch.clone().into()))
                })
                .collect(),
        );
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(60_000)
        .with_topic_data(vec![topic])
}

fn produce(wire: &mut Wire, topic: &str, batch: &[u8]) -> i16 {
    append(wire, topic, 0, batch.to_vec().into(), -1).0
}

fn list_offset(wire: &mut Wire, topic: &str, timestamp: i64) -> i64 {
    let request = requests::list_offsets(topic, [0], timestamp);
    wire.call(7, &request).topics[0].partitions[0].offset
}
