//! What readers of a compacted topic rely on in Kafka: the newest updates are all there, so is the record before the end
//! offset, and empty batches do not come in runs. All of these tests also pass with `CHRONIK_TEST_TARGET=kafka`.

use chronik_local::KafkaOptions;

use crate::support::{Broker, drive, go, is_kafka_the_target, python, python_with, test_dir};

#[test]
fn a_seeded_history_keeps_its_head_its_end_and_its_markers() {
    let broker = start_target();
    drive(
        "the history",
        python("compacted_history.py").arg(broker.bootstrap()),
    );
    broker.finish();
}

#[test]
fn an_earlier_record_with_a_newer_timestamp_does_not_shorten_the_head() {
    let broker = start_target();
    drive(
        "the replay",
        python("compacted_replay.py").arg(broker.bootstrap()),
    );
    broker.finish();
}

#[test]
#[ignore = "full: needs Apache Kafka"]
fn a_seeded_history_keeps_what_it_keeps_on_kafka() {
    let kafka = start_kafka();
    let broker = start_target();
    let mut command = python("compacted_history.py");
    drive(
        "the history",
        command.args([broker.bootstrap(), kafka.bootstrap()]),
    );
    broker.finish();
}

#[test]
#[ignore = "full: needs Go"]
fn kafka_go_reads_every_update_in_the_head() {
    read_with_kafka_go("head");
}

#[test]
#[ignore = "full: needs Go"]
fn kafka_go_reaches_the_end_of_a_log_that_ends_with_a_tombstone() {
    read_with_kafka_go("last-tombstone");
}

#[test]
#[ignore = "full: needs Go"]
fn kafka_go_reads_past_the_emptied_batches_of_an_idempotent_producer() {
    read_with_kafka_go("empty-batches");
}

#[test]
#[ignore = "full: downloads Quix Streams"]
fn quix_streams_recovers_from_an_idle_changelog() {
    let mut command = python_with("quix-streams", "requirements-quix.txt", "compacted_quix.py");
    let broker = start_target();
    drive(
        "Quix Streams",
        command.arg(broker.bootstrap()).arg(broker.dir()),
    );
    broker.finish();
}

fn read_with_kafka_go(case: &str) {
    let reader = go("kafka-go");
    let broker = start_target();
    let mut command = python("compacted_kafka_go.py");
    command
        .arg(case)
        .arg(broker.bootstrap())
        .arg(reader.get_program());
    drive(case, &mut command);
    broker.finish();
}

fn start_target() -> Broker {
    if is_kafka_the_target() {
        return start_kafka();
    }

    Broker::start_with(&[
        ("wal.segment_size", "8MiB"),
        ("wal.preallocated_segments", "1"),
        ("compaction.check_interval", "200ms"),
        ("group.initial_rebalance_delay", "0ms"),
    ])
}

fn start_kafka() -> Broker {
    let dir = test_dir();
    let options = KafkaOptions::new(dir.path())
        .with("log.cleaner.backoff.ms", "200")
        .with("offsets.topic.num.partitions", "1")
        .with("transaction.state.log.num.partitions", "1")
        .with("group.initial.rebalance.delay.ms", "0");
    Broker::of(options.start().unwrap(), dir)
}
