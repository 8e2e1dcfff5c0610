//! Kafka Connect in its distributed mode, whose three topics are compacted: a file goes through a topic into another.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use chronik_local::{free_port, wait};
use xtask::test_log::WRONG_RECORDS;

use crate::support::connect::{Worker, await_rest, connector, create, worker};
use crate::support::{Broker, is_kafka_the_target};

const BOUND: Duration = Duration::from_secs(120);
const LINES: usize = 500;

#[test]
#[ignore = "full: third-party application"]
fn connect_copies_a_file_through_a_topic_and_resumes_after_a_restart() {
    if is_kafka_the_target() {
        return;
    }
    let mut broker = Broker::start();
    let dir = broker.dir().to_owned();
    let port = free_port().expect("a free port");
    let rest = SocketAddr::from(([127, 0, 0, 1], port));
    let properties = dir.join("worker.properties");
    fs::write(&properties, worker(&broker.bootstrap(), rest)).unwrap();
    let source = dir.join("source.txt");
    let sink = dir.join("sink.txt");
    let lines = |range: std::ops::Range<usize>| -> String {
        range.map(|number| format!("line {number}\n")).collect()
    };
    fs::write(&source, lines(0..LINES)).unwrap();

    let worker = Worker::start(&properties, &dir);
    await_rest(rest).unwrap_or_else(|late| panic!("{late}\n{}", worker.log()));
    create(rest, &connector("source", "FileStreamSource", &source));
    create(rest, &connector("sink", "FileStreamSink", &sink));
    await_lines(&sink, &lines(0..LINES), &worker);
    drop(worker);

    // Connectors, offsets and tasks are restored from the topics alone.
    broker.kill_and_restart();
    let more = fs::OpenOptions::new().append(true).open(&source);
    more.unwrap()
        .write_all(lines(LINES..2 * LINES).as_bytes())
        .unwrap();
    let worker = Worker::start(&properties, &dir);
    await_lines(&sink, &lines(0..2 * LINES), &worker);
    drop(worker);
    broker.finish();
}

/// A killed worker repeats the lines whose offsets it had not committed; nothing may be missing or otherwise new.
fn await_lines(sink: &Path, expected: &str, worker: &Worker) {
    let distinct = |text: &str| -> BTreeSet<String> { text.lines().map(str::to_owned).collect() };
    let expected = distinct(expected);
    wait::until("all lines in the other file", BOUND, || {
        (distinct(&fs::read_to_string(sink).ok()?) == expected).then_some(())
    })
    .unwrap_or_else(|late| {
        assert!(sink.exists(), "{late}\n{}", worker.log());
        panic!("{WRONG_RECORDS}: {late}\n{}", worker.log())
    });
}
