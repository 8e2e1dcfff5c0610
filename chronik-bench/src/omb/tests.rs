//! Each form of OMB's files, and damaged ones.

use proptest::prelude::*;

use super::driver::Driver;
use super::translation::Translation;
use super::workload::Workload;

const WORKLOAD: &str = "\
topics: 2
partitionsPerTopic: 3
messageSize: 4096
payloadFile: \"payload/page.data\"
subscriptionsPerTopic: 2
consumerPerSubscription: 8
producersPerTopic: 2
producerRate: 700
consumerBacklogSizeGB: 0
testDurationMinutes: 3
";
const DRIVER: &str = "\
name : Test
driverClass: io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver
topicConfig: |
commonConfig: |
  request.timeout.ms=1200000
  sasl.jaas.config=Module required \\
    password=\"hunter2\";
producerConfig: |
  # A comment.
  acks=all
";

fn translate(workload: &str, driver: &str, given: &[&str]) -> Result<Translation, String> {
    let workload: Workload = yaml_serde::from_str(workload).map_err(|error| error.to_string())?;
    let driver: Driver = yaml_serde::from_str(driver).map_err(|error| error.to_string())?;
    let mut options = Translation::new(given.iter().map(ToString::to_string).collect());

    let is_search = workload.needs_search(&options);
    workload.translate(&mut options, is_search)?;
    driver.translate(&mut options)?;
    Ok(options)
}

/// Returns the options, or the error, after a replacement in both files.
fn translate_changed(from: &str, to: &str, given: &[&str]) -> String {
    match translate(
        &WORKLOAD.replace(from, to),
        &DRIVER.replace(from, to),
        given,
    ) {
        Ok(options) => options.words().join(" "),
        Err(problem) => problem,
    }
}

#[test]
fn files_become_options_without_secrets() {
    let options = translate(WORKLOAD, DRIVER, &[]).unwrap();
    assert_eq!(
        options.words().join(" "),
        "--topics=2 --partitions=3 --producers=4 --consumers=6 --topic-per-producer --mode=fanout --groups=2 \
         --message-size=4096 --entropy=0 --rate=700 --warmup=1m --duration=3m --acks=all --batch-size=16384 \
         -X=request.timeout.ms=900000 --idempotent"
    );
    assert!(!format!("{options:?}").contains("hunter2"));
}

#[test]
fn each_form_is_translated_or_refused() {
    for (from, to, expected) in [
        ("Rate: 700", "Rate: 10000000", "--concurrency=32768"),
        ("Rate: 700", "Rate: 0", "--start=10k"),
        ("GB: 0", "GB: 2", "--mode=backlog --backlog=1073741824"),
        ("Subscription: 8", "Subscription: 0", "--mode=produce"),
        ("4096", "20", "--message-size=48"),
        ("topics: 2", "topics: 500", "needs 4000 clients"),
        ("producerRate", "producerRat", "unknown field `producerRat`"),
        ("acks=all", "plugin.library.paths=x", "is unknown"),
        ("acks=all", "security.protocol=SSL", "add -c CONTEXT"),
        ("KafkaBench", "PulsarBench", "not the Kafka driver"),
    ] {
        let outcome = translate_changed(from, to, &[]);
        assert!(outcome.contains(expected), "{to}: {outcome}");
    }
    assert!(!translate_changed("acks=all", "acks=1", &[]).contains("idempotent"));
}

#[test]
fn the_command_line_takes_precedence() {
    let words = translate_changed(
        "topics: 2",
        "topics: 500",
        &["producers", "consumers", "concurrency"],
    );
    assert!(
        words.starts_with("--topics=500 --partitions=3 --mode"),
        "{words}"
    );
    assert!(!words.contains("--rate"), "{words}");
}

proptest! {
    #[test]
    fn damaged_files_do_not_panic(at: prop::sample::Index, damage in "[ -~\né]{0,8}") {
        let insert = |text: &str| {
            let (before, after) = text.split_at(at.index(text.len()));
            format!("{before}{damage}{after}")
        };
        let _ = translate(&insert(WORKLOAD), DRIVER, &[]);
        let _ = translate(WORKLOAD, &insert(DRIVER), &[]);
    }

    #[test]
    fn extreme_numbers_do_not_panic(
        numbers in prop::collection::vec(prop::sample::select(vec![0, 1, 2, 10_000_000, u32::MAX]), 10),
    ) {
        let mut workload = String::new();
        for (line, number) in WORKLOAD.lines().zip(numbers) {
            workload += &format!("{}: {number}\n", line.split_once(':').unwrap().0);
        }
        let _ = translate(&workload, DRIVER, &[]);
        let _ = translate(&workload, DRIVER, &["producers", "consumers"]);
    }
}
