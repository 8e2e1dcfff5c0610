//! Loads against librdkafka's mock cluster, whose behavior the test controls, so that the expected results are known.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::wait;
use clap::Parser;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

use super::*;
use crate::audit::{LITTLE_MIN_SAMPLES, Light};
use crate::cli::Cli;
use crate::model::BenchResult;
use crate::recorder::{LATENCY_MAX_US, Tag};
use crate::summary::{Label, summarize};

const TOPIC: &str = "stalled";
const TIMEOUT: Duration = Duration::from_secs(30);

/// A running load: its observable state, and the means to stop it.
#[derive(Default)]
struct Running {
    is_measuring: AtomicBool,
    is_draining: AtomicBool,
    /// Messages acknowledged within the seconds that have been reported.
    acked: AtomicU64,
    signals: Signals,
}

impl Running {
    /// Waits for a condition; on timeout, also stops the load.
    fn await_that(&self, condition: &'static str, is_met: impl Fn(&Self) -> bool) {
        let met = wait::until(condition, TIMEOUT, || is_met(self).then_some(()));
        if let Err(late) = met {
            self.signals.interrupt();
            panic!("{late}");
        }
    }
}

/// Records the events that tests wait for and prints nothing.
struct TestSink<'a>(&'a Running);

impl Sink for TestSink<'_> {
    fn phase(&mut self, phase: &str) {
        if phase == "measuring" {
            self.0.is_measuring.store(true, Ordering::SeqCst);
        }
        if phase.ends_with("draining") {
            self.0.is_draining.store(true, Ordering::SeqCst);
        }
    }

    fn interval(&mut self, _interval: &Interval, row: &Row) {
        self.0.acked.fetch_add(row.acked, Ordering::SeqCst);
    }

    fn host(&mut self, _row: &HostRow) {}

    fn checkpoint(&mut self, _so_far: &Measurement) {}

    fn snapshot(&mut self, _so_far: &Measurement) {}
}

fn mock(brokers: i32) -> MockCluster<'static, DefaultProducerContext> {
    let mock = MockCluster::new(brokers).expect("a mock cluster");
    mock.create_topic(TOPIC, 3, brokers.min(3))
        .expect("a topic of the mock cluster");
    // Otherwise one broker may randomly become the leader of all partitions.
    for partition in 0..3 {
        mock.partition_leader(TOPIC, partition, Some(partition % brokers + 1))
            .expect("a leader");
    }
    mock
}

/// The window ends after a count or when the test has seen enough; no test waits for its two minutes.
fn plan(bootstrap: &str, arguments: &str) -> Plan {
    let verify = if arguments.contains("--verify") {
        ""
    } else {
        "--verify off"
    };
    let fixed = format!(
        "chronik-bench --bootstrap-servers {bootstrap} --topic {TOPIC} --no-create --warmup 1s --duration 2m \
         --drain 1m {verify} --message-size 100 --producers 1 --host-sample none {arguments}"
    );
    let cli = Cli::parse_from(fixed.split_whitespace());
    Plan::of(&cli.run.load).expect("a plan")
}

/// Runs a load of `rate` messages per second. During the window the broker delays all responses for one second; the
/// load ends once everything due until a second later is acknowledged. In a closed loop nothing is due.
fn run_stalled(arguments: &str, rate: u64) -> (Measurement, BenchResult) {
    let mock = mock(1);
    let begun = Instant::now();
    execute_on(&mock, arguments, |running| {
        running.await_that("the window", |running| {
            running.is_measuring.load(Ordering::SeqCst)
        });
        mock.broker_round_trip_time(1, Duration::from_secs(5))
            .expect("a slow broker");
        // The stall itself is what is tested: it lasts a second by definition.
        thread::sleep(Duration::from_secs(1));
        mock.broker_round_trip_time(1, Duration::ZERO)
            .expect("a fast broker");
        // The load began later than this clock, so this covers all that is due until a second from now.
        let scheduled = rate * (begun.elapsed().as_secs() + 2);
        // A closed loop has no schedule, and the messages that it has in flight may be from before the window. Waiting
        // for more acknowledgements than that makes sure that the window has samples.
        let due = scheduled.max(running.acked.load(Ordering::SeqCst) + 1_000);
        running.await_that("acknowledgements for all scheduled messages", |running| {
            running.acked.load(Ordering::SeqCst) >= due
        });
        running.signals.interrupt();
    })
}

/// Runs a load while a closure runs concurrently.
fn execute_on(
    mock: &MockCluster<'_, DefaultProducerContext>,
    arguments: &str,
    meanwhile: impl FnOnce(&Running),
) -> (Measurement, BenchResult) {
    let bootstrap = mock.bootstrap_servers();
    let plan = plan(&bootstrap, arguments);
    let cluster = Cluster::connect(&bootstrap, &plan.client).expect("a connection");
    let topics = [cluster
        .ensure_topic(TOPIC, 3, None, &[], false)
        .expect("the topic of the mock cluster")];
    let running = Running::default();
    let context = LoadContext {
        cluster: &cluster,
        topics: &topics,
        signals: &running.signals,
    };
    let measurement = thread::scope(|scope| {
        let load = scope.spawn(|| execute(&plan, &context, &mut TestSink(&running)));
        meanwhile(&running);
        load.join().expect("the load does not panic")
    });
    let measurement = measurement.expect("a measurement");
    let label = Label {
        name: "test",
        software: None,
        cluster_id: None,
        calibration: None,
    };
    let result = summarize(&plan, &topics, &measurement, &label);
    (measurement, result)
}

/// Samples between two bounds in milliseconds.
fn between(measurement: &Measurement, tag: Tag, from_ms: u64, to_ms: u64) -> u64 {
    let histogram = measurement.window.get(tag).expect("a histogram");
    histogram.count_between(from_ms * 1_000, to_ms * 1_000)
}

/// Number of samples of at least the given milliseconds.
fn at_least(measurement: &Measurement, tag: Tag, from_ms: u64) -> u64 {
    between(measurement, tag, from_ms, LATENCY_MAX_US / 1_000)
}

/// Sum of all samples, in seconds.
fn sum_s(measurement: &Measurement, tag: Tag) -> f64 {
    let histogram = measurement.window.get(tag).expect("a histogram");
    histogram.mean() * histogram.len() as f64 / 1e6
}

/// A one-second stall at 10,000 messages per second delays 10,000 of them, uniformly by up to a second. A tool with
/// coordinated omission would see 500 of them. Other pauses of the machine only add to that, so the only upper bound is
/// that each message counts once.
fn assert_stall_is_seen(measurement: &Measurement) {
    let slow = at_least(measurement, Tag::AckResponse, 100);
    assert!(slow >= 8_000, "{slow} slow samples");
    let quarters = [(100, 325), (325, 550), (550, 775), (775, 1_000)]
        .map(|(from_ms, to_ms)| between(measurement, Tag::AckResponse, from_ms, to_ms));
    for quarter in quarters {
        assert!(quarter >= 1_600, "{quarters:?}");
    }

    let totals = &measurement.totals;
    assert_eq!(
        at_least(measurement, Tag::AckResponse, 0),
        totals.intended_acked + totals.censored + totals.unsent
    );
}

#[test]
fn an_open_loop_sees_a_stall_with_a_large_queue() {
    let (measurement, result) = run_stalled("--rate 10k", 10_000);
    assert_stall_is_seen(&measurement);
    assert_eq!(result.workload.load_loop, "open");
    assert!(result.latency_us.by_tag["ack-response"].p99 > 500_000.0);
}

#[test]
fn an_open_loop_sees_a_stall_that_blocks_the_generator_itself() {
    assert_blocked("--rate 10k --max-outstanding 500");
}

#[test]
fn an_open_loop_sees_a_stall_that_fills_the_queue_of_librdkafka() {
    assert_blocked("--rate 10k -X queue.buffering.max.messages=500");
}

/// Intended and actual send times only differ when the generator blocks; with a large queue, an incorrect tool would
/// pass too.
fn assert_blocked(arguments: &str) {
    let (measurement, result) = run_stalled(arguments, 10_000);
    assert_stall_is_seen(&measurement);
    // Measured from the actual send, the same stall looks harmless, because more than 9,000 messages were sent late.
    // Their wait before that is the coordinated omission: half a second each. Other pauses of the machine only add to
    // it.
    let omitted_s = sum_s(&measurement, Tag::AckResponse) - sum_s(&measurement, Tag::AckService);
    assert!(omitted_s >= 4_000.0, "{omitted_s} s are omitted");
    assert!(measurement.totals.blocked > 0);

    // The cluster has caused that wait, so the audit does not deduct it as the generator's.
    let kept_s = sum_s(&measurement, Tag::AckAdjusted);
    assert!(kept_s >= 2_000.0, "{kept_s} s are the cluster's");
    assert_ne!(light_of(&result, "send lateness"), Light::Skipped);
}

fn light_of(result: &BenchResult, name: &str) -> Light {
    let mut entries = result.audit.entries.iter();
    entries
        .find(|entry| entry.name == name)
        .expect("an entry")
        .light
}

#[test]
fn an_open_loop_that_ends_in_a_stall_counts_what_was_never_sent() {
    let mock = mock(1);
    let (measurement, result) = execute_on(&mock, "--rate 10k --max-outstanding 500", |running| {
        running.await_that("the window", |running| {
            running.is_measuring.load(Ordering::SeqCst)
        });
        mock.broker_round_trip_time(1, Duration::from_secs(120))
            .expect("a slow broker");
        // The stall itself is under test, and the audit needs enough samples of it.
        thread::sleep(Duration::from_secs(2));
        running.signals.interrupt();
        running.await_that("the drain", |running| {
            running.is_draining.load(Ordering::SeqCst)
        });
        mock.broker_round_trip_time(1, Duration::ZERO)
            .expect("a fast broker");
    });
    let totals = &measurement.totals;
    assert!(totals.unsent >= 9_000, "{}", totals.unsent);
    assert_eq!(result.latency_us.censored, totals.censored + totals.unsent);

    // Messages outstanding at the end had long latencies, mostly spent after the window.
    let little = light_of(&result, "little's law");
    // How often the gauge is sampled during the stall depends on the scheduler.
    if measurement.gauge.samples >= LITTLE_MIN_SAMPLES {
        assert_eq!(little, Light::Green, "{:?}", result.audit);
    }
    let slow = at_least(&measurement, Tag::AckResponse, 100);
    assert!(slow >= 8_000, "{slow} slow samples");
}

#[test]
fn a_closed_loop_hides_the_same_stall_and_says_so() {
    let (measurement, result) = run_stalled("--concurrency 64", 0);
    let slow = at_least(&measurement, Tag::AckService, 500);
    // The stall has 64 slow samples, where the open loop has 5,000. However often the machine pauses, none of the 64
    // can be slow more than twice a second.
    let at_most = 64.0 * (2.0 * measurement.window_s() + 1.0);
    assert!(slow as f64 <= at_most, "{slow} slow samples");
    assert_eq!(result.workload.load_loop, "closed");
    assert!(result.latency_us.basis.contains("understates"));
    assert!(!result.latency_us.by_tag.contains_key("ack-response"));
}

#[test]
fn a_known_round_trip_comes_out_by_broker() {
    let mock = mock(2);
    for (broker, milliseconds) in [(1, 20), (2, 60)] {
        mock.broker_round_trip_time(broker, Duration::from_millis(milliseconds))
            .expect("a slow broker");
    }

    // A key for each message spreads them over partitions, whose leaders are both brokers.
    let (_, result) = execute_on(
        &mock,
        "--messages 800 --rate 200 --linger-ms 0 --key seq",
        |_| (),
    );
    for (broker, milliseconds) in [("1", 20.0), ("2", 60.0)] {
        let found = &result.latency_us.by_broker[broker];
        let ms = |us: f64| us / 1_000.0;
        assert!(found.count > 100, "broker {broker}: {}", found.count);
        assert!(
            ms(found.min) >= milliseconds,
            "broker {broker}: {}",
            found.min
        );
        // Any excess is scheduler delay; the median must be closer to this broker's round trip than to the other's.
        assert!(
            ms(found.p50) < milliseconds + 20.0,
            "broker {broker}: {}",
            found.p50
        );
    }
}

#[test]
fn a_counted_load_is_exact() {
    let (measurement, result) = execute_on(&mock(1), "--messages 5k --rate 5k", |_| ());
    assert_eq!(measurement.totals.intended, 5_000);
    assert_eq!(measurement.totals.intended_acked, 5_000);

    // Throughput counts completions in the window: messages of the warm-up may complete in it.
    assert!((5_000..=measurement.totals.sent).contains(&result.throughput.acked));
    assert_eq!(result.time.window_end, "messages");
    let histogram = measurement
        .window
        .get(Tag::AckResponse)
        .expect("a histogram");
    assert_eq!(histogram.len(), 5_000);
    assert!(result.latency_us.by_broker.contains_key("1"));
}

#[test]
fn aborted_records_are_not_expected_in_the_log() {
    let mock = mock(1);
    // The first commit fails with a non-retriable error, and its abort succeeds.
    let rejected = RDKafkaRespErr::RD_KAFKA_RESP_ERR_POLICY_VIOLATION;
    mock.request_errors(RDKafkaApiKey::EndTxn, &[rejected]);

    let arguments = "--transactional 50 --messages 200 --rate 1k --verify full";
    let (measurement, result) = execute_on(&mock, arguments, |_| ());
    let totals = &measurement.totals;
    assert!(totals.transactions >= 4, "{totals:?}");
    assert_eq!(result.errors.by_name.len(), 1, "{:?}", result.errors);
    let verification = measurement.verification.expect("a verification");
    assert_eq!(verification.counts.acknowledged + 50, totals.acked);
}

#[test]
fn consuming_ends_where_the_topic_ended() {
    let mock = mock(2);
    let (written, _) = execute_on(&mock, "--messages 3k --rate 30k --key seq", |_| ());
    let (read, result) = execute_on(&mock, "--mode consume --consumers 2", |_| ());
    assert_eq!(read.end, EndReason::EndOfData);
    assert_eq!(read.totals.consumed, written.totals.acked);
    assert_eq!(result.time.window_end, "end-of-data");
}

#[test]
fn an_interrupted_read_back_reports_unread_offsets() {
    let mock = mock(1);
    let client = plan(&mock.bootstrap_servers(), "").client;
    let offsets = |offset| {
        (0..3)
            .map(|number| ((TOPIC.to_owned(), number), offset))
            .collect()
    };
    let signals = Signals::default();
    signals.interrupt();

    let (verifier, _events) = sync_channel(1);
    let read_back = ReadBack {
        client: &client,
        from: &offsets(0),
        to: &offsets(5),
        run: None,
        partition_indexes: &BTreeMap::new(),
        max_wait: TIMEOUT,
        signals: &signals,
    };
    let outcome = read_back.run(&verifier).expect("a consumer");
    assert_eq!((outcome.records, outcome.unread), (0, Some(15)));
    assert!(outcome.problem.expect("a reason").contains("interrupted"));
}
