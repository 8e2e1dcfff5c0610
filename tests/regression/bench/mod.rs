//! chronik-bench as its users run it: the real binary against a real cluster, with and without faults.
//!
//! `CHRONIK_TEST_TARGET=kafka` and `CHRONIK_TEST_NODES=3` choose another cluster, `CHRONIK_TEST_BROWSER=chromium` also
//! opens the reports.

mod browser;
mod canary;
mod cluster;
mod safety;
mod subcommands;
mod tampering_proxy;
mod your_workload;

use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use chronik_local::wait;
use rustix::process::Signal;
use serde_json::Value;
use xtask::workspace_dir;

use crate::support::bench_load::{Load, assert_valid, count, number, schema};
use crate::support::drive;
use cluster::TestCluster;
use tampering_proxy::Tampering;

const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
const INTERRUPTED: i32 = 130;
const INTEGRITY: i32 = 5;
const INVALID: i32 = 6;
const USAGE: i32 = 2;

impl TestCluster {
    fn load(&self, arguments: &str) -> Load {
        Load::start(self.dir(), &self.bootstrap(), arguments)
    }
}

#[test]
fn the_documented_command_works() {
    let cluster = TestCluster::start();
    let line = "--topic perf-baseline --mode produce --concurrency 64 --message-size 1024 --duration 4s --acks all";
    let mut load = cluster.load(&format!("{line} --warmup 1s --csv"));
    let result = load.end_with(0);
    assert_eq!(result["schema"], "chronik-bench/1");
    assert_eq!(result["complete"], true);
    assert_eq!(result["workload"]["loop"], "closed");
    assert_eq!(result["target"]["partitions"], 6);
    assert!(number(&result, "/throughput/msgs_per_second") > 0.0);

    // Every request has a latency breakdown.
    assert!(count(&result, "/decomposition_us/network_and_broker/count") > 0);
    let report = load.dir().expect("a result").join("report.html");
    let wrote = format!("wrote {}", report.display());
    assert!(load.log().contains(&wrote), "{}", load.log());

    let page = load.read("report.html");
    assert!(page.contains("<svg") && !page.contains("<script"));
    assert!(!page.contains("https://") && !page.contains("NaN"));
    assert!(load.read("latency.hlog").contains("Tag=ack-service,"));
    assert!(load.read("intervals.csv").lines().count() > 4);
    cluster.finish();
}

#[test]
fn a_topic_of_an_application_is_written_to_only_with_consent() {
    let cluster = TestCluster::start();
    let bootstrap = cluster.bootstrap();
    let kcat = |arguments: &[&str]| {
        let mut command = Command::new("kcat");
        command.args(["-b", &bootstrap, "-q", "-t", "orders"]);
        drive("kcat", command.args(arguments))
    };
    let load = "--topic orders --partitions 2 --messages 100 --warmup 0s";

    // The tool recognises the topic of an earlier run by its records.
    cluster.load(load).end_with(0);
    cluster.load(load).end_with(0);

    let order = cluster.dir().join("order.json");
    fs::write(&order, "{}").unwrap();
    kcat(&["-P", "-p", "1", order.to_str().unwrap()]);
    let count_records = || kcat(&["-C", "-e", "-f", "%o\\n"]).lines().count();
    let records = count_records();

    for arguments in ["", "--mode round-trip", "--write-to-existing other"] {
        let mut refused = cluster.load(&format!("{load} {arguments}"));
        assert_eq!(refused.end(), USAGE, "{}", refused.log());
        assert!(refused.log().contains("--write-to-existing"));
    }
    assert_records_eq!(count_records(), records);

    let consent = format!("{load} --write-to-existing orders");
    cluster.load(&consent).end_with(0);
    assert!(count_records() > records);
    cluster.finish();
}

#[test]
#[ignore = "full: long benchmark run"]
fn every_mode_runs() {
    let cluster = TestCluster::start();
    let short = "--warmup 500ms --duration 2s";
    let modes = [
        "--mode e2e --rate 500 --verify full --idempotent",
        "--mode fanout --groups 2 --rate 300 --key random:50",
        "--mode round-trip --concurrency 2",
        "--mode mixed --rate 500 --consume-rate 300",
        "--mode connect --concurrency 2",
        "--mode metadata --concurrency 2 --partitions 2",
        "--mode backlog --backlog 1M --rate 500",
        "--rate-profile burst:200@1s,900@500ms --arrival poisson --compression zstd --topics 2",
        "--messages 2k --rate 2k --message-size 50..900 --key zipf:1,100",
        "--rate 500 --until-steady --key seq",
    ];

    for (number, mode) in modes.into_iter().enumerate() {
        let mut load = cluster.load(&format!("--topic mode-{number} {mode} {short}"));
        load.end_with(0);
        for dir in load.dirs() {
            let text = fs::read_to_string(dir.join("result.json")).expect("a result");
            let result: Value = serde_json::from_str(&text).expect("a JSON document");
            assert_valid(&result);
            let throughput = &result["throughput"];
            let done = throughput["acked"]
                .as_u64()
                .max(throughput["consumed"].as_u64());
            assert!(done > Some(0), "{mode}: {throughput}");
            assert_eq!(count(&result, "/errors/failed"), 0, "{mode}");

            if mode.contains("connect") {
                assert!(count(&result, "/latency_us/by_tag/group-join/count") > 0);
            }
            if dir.to_string_lossy().ends_with("drain-under-load") {
                assert_eq!(result["time"]["window_end"], "end-of-data");
            }
            browser::assert_opens(&dir.join("report.html"));
        }
    }

    let mut load = cluster.load("--topic mode-0 --mode consume");
    let result = load.end_with(0);
    assert_eq!(result["time"]["window_end"], "end-of-data");
    assert!(count(&result, "/throughput/consumed") > 500);
    cluster.finish();
}

#[test]
#[ignore = "full: long benchmark run"]
fn a_stopped_broker_shows_in_the_open_loop_and_hides_in_the_closed_one() {
    let cluster = TestCluster::start();
    let mut open = cluster.load("--topic open --rate 1k --warmup 1s --duration 6s");
    open.await_window();
    pause_for_a_second(&cluster);
    let result = open.end_with(0);
    // A sixth of the messages were scheduled while the broker was paused, so even p95 is in the stall.
    assert!(number(&result, "/latency_us/by_tag/ack-response/p999") > 800_000.0);
    assert!(number(&result, "/latency_us/by_tag/ack-response/p95") > 300_000.0);

    let mut closed = cluster.load("--topic closed --concurrency 8 --warmup 1s --duration 6s");
    closed.await_window();
    pause_for_a_second(&cluster);
    let result = closed.end_with(0);
    // Only eight messages were in flight when the broker paused, regardless of the total.
    assert!(number(&result, "/latency_us/by_tag/ack-service/p95") < 500_000.0);
    assert!(number(&result, "/latency_us/by_tag/ack-service/max") > 800_000.0);
    let basis = result["latency_us"]["basis"].as_str().unwrap();
    assert!(basis.contains("understates"), "{basis}");
    cluster.finish();
}

#[test]
fn an_interrupt_leaves_a_report_marked_incomplete() {
    let cluster = TestCluster::start();
    let mut load = cluster.load("--topic interrupted --rate 500 --warmup 1s --duration 10m");
    load.await_window();
    load.signal(Signal::INT);
    let result = load.end_with(INTERRUPTED);
    assert_eq!(result["complete"], false);
    assert_eq!(result["time"]["window_end"], "interrupted");
    assert!(count(&result, "/throughput/acked") > 100);
    assert!(load.read("report.md").contains("Incomplete"));
    browser::assert_opens(&load.dir().expect("a result").join("report.html"));

    // No broker responds, and there is no result to write.
    let patient = "-X socket.connection.setup.timeout.ms=600000";
    let mut waiting = Load::start(cluster.dir(), "127.0.0.1:1", patient);
    waiting.await_handlers();
    waiting.signal(Signal::INT);
    assert_eq!(waiting.end(), INTERRUPTED, "{}", waiting.log());
    cluster.finish();
}

#[test]
#[ignore = "full: runs five loads"]
fn a_starved_generator_is_invalid_unless_the_run_is_interrupted() {
    let cluster = TestCluster::start();
    for (arguments, finding) in [
        ("--rate 200", "send lateness"),
        // The backlog fills the queue, which must not shift the blame to the cluster.
        ("--rate 200 --max-outstanding 50", "send lateness"),
        ("--concurrency 2", "generator pauses"),
        ("--mode connect --rate 20", "generator pauses"),
    ] {
        let mut load = cluster.load(&format!("{arguments} --warmup 1s --duration 10s"));
        starve_generator(&load);
        load.end_with(INVALID);
        assert_red(&load, finding);
    }

    let mut load = cluster.load("--rate 200 --warmup 1s --duration 10m");
    starve_generator(&load);
    load.await_rows(load.read("intervals.ndjson").lines().count() + 5);
    load.signal(Signal::INT);
    assert_eq!(load.end_with(INTERRUPTED)["verdict"]["code"], INTERRUPTED);
    assert_red(&load, "send lateness");
    cluster.finish();
}

#[test]
#[ignore = "full: runs two loads"]
fn a_rate_that_the_cluster_prevents_is_not_blamed_on_the_generator() {
    let cluster = TestCluster::start();
    for arguments in ["--transactional 1", "--mode connect --concurrency 1"] {
        let mut load = cluster.load(&format!("{arguments} --rate 50k --warmup 0s --duration 3s"));
        load.end_with(0);
        let log = load.log();
        assert!(log.contains("the cluster did not keep up"), "{log}");
    }
    cluster.finish();
}

/// The pause is what is tested: the generator gets no CPU for three seconds of its window.
fn starve_generator(load: &Load) {
    load.await_window();
    load.signal(Signal::STOP);
    thread::sleep(Duration::from_secs(3));
    load.signal(Signal::CONT);
}

fn assert_red(load: &Load, finding: &str) {
    let log = load.log();
    assert!(log.contains(&format!("RED     {finding}")), "{log}");
}

#[test]
fn the_disk_usage_of_a_broker_is_that_of_its_directory() {
    let cluster = TestCluster::start();
    let mut load = cluster.load("--partitions 1 --warmup 0s --messages 1k --keep");
    load.end_with(0);

    let hosts = load.read("hosts.ndjson");
    let used = hosts
        .lines()
        .rev()
        .find_map(|line| serde_json::from_str::<Value>(line).unwrap()["disk_used_bytes"].as_f64());
    let used = used.unwrap_or_else(|| panic!("{hosts}"));

    let usage = drive("du", Command::new("du").arg("-sk").arg(cluster.dir()));
    let kibibytes: f64 = usage.split_whitespace().next().unwrap().parse().unwrap();
    assert!(
        used > 0.0 && used <= kibibytes * 1024.0,
        "{used} of {usage}"
    );
    cluster.finish();
}

#[test]
fn a_killed_tool_leaves_a_valid_result_and_a_snapshot_is_a_report() {
    let cluster = TestCluster::start();
    let mut load = cluster.load("--topic killed-tool --rate 500 --warmup 1s --duration 10m");
    load.await_window();
    let first = load.result();
    assert_valid(&first);
    assert_eq!(first["complete"], false);

    load.signal(Signal::USR1);
    wait::until("a snapshot", SNAPSHOT_TIMEOUT, || {
        let page = load.dir()?.join("report.html");
        let acked = |result: &Value| count(result, "/throughput/acked");
        (page.is_file() && acked(&load.result()) > acked(&first)).then_some(())
    })
    .unwrap_or_else(|late| panic!("{late}; {}", load.log()));
    load.kill();

    let result = load.result();
    assert_valid(&result);
    assert_eq!(result["time"]["window_end"], "running");
    assert_eq!(result["complete"], false);
    assert!(load.read("report.md").contains("Incomplete"));
    cluster.finish();
}

#[test]
#[ignore = "full: long benchmark run"]
fn a_killed_broker_leaves_a_report_with_the_gap_in_it() {
    let mut cluster = TestCluster::start();
    let mut load = cluster.load(
        "--topic killed --rate 500 --warmup 1s --duration 8s --drain 2s --idempotent --verify full -X message.timeout.ms=2000",
    );
    load.await_window();
    cluster.kill_one();

    let code = load.end();
    let result = load.result();
    assert_valid(&result);
    browser::assert_opens(&load.dir().expect("a result").join("report.html"));

    if cluster.is_single_node() {
        assert_ne!(code, 0);
        let failed = count(&result, "/errors/failed") + count(&result, "/latency_us/censored");
        assert!(failed > 500, "{failed}");
        let rows = load.read("intervals.ndjson");
        assert!(rows.lines().any(|row| row.contains("\"acked\":0,")));
        // What a dead broker has stored cannot be verified.
        assert!(count(&result, "/integrity/unverified") > 100);
    } else {
        // The other nodes take over, and requests that waited for the failover have by far the highest latency.
        let latency = "/latency_us/by_tag/ack-response";
        let median = number(&result, &format!("{latency}/p50"));
        assert!(number(&result, &format!("{latency}/max")) > 20.0 * median);
    }

    assert_records_eq!(count(&result, "/integrity/lost"), 0, "{}", load.log());
}

#[test]
#[ignore = "full: long benchmark run"]
fn tampered_records_are_detected() {
    let cases = [
        (Tampering::None, ""),
        (Tampering::FlipBit, "corrupt"),
        (Tampering::LoseRecord, "lost"),
        (Tampering::RepeatRecord, "duplicated"),
        (Tampering::SwapRecords, "reordered"),
    ];
    for (tampering, finding) in cases {
        let (broker, _proxy) = tampering_proxy::start(tampering);
        let mut load = Load::start(
            broker.dir(),
            &broker.bootstrap(),
            "--topic tampered --partitions 1 --rate 500 --warmup 500ms --duration 2s --idempotent --verify full --message-size 100 --entropy 1",
        );
        if finding.is_empty() {
            let result = load.end_with(0);
            assert_records_eq!(result["integrity"]["violations"], Value::Array(Vec::new()));
            continue;
        }
        let result = load.end_with(INTEGRITY);
        let found = count(&result, &format!("/integrity/{finding}"));
        assert_eq!(found, 1, "{tampering:?}: {}", result["integrity"]);
    }
}

#[test]
fn the_published_schema_is_fresh() {
    let kept = fs::read_to_string(workspace_dir().join("docs/chronik-bench-result.schema.json"));
    assert!(
        kept.expect("a kept schema") == schema(),
        "docs/chronik-bench-result.schema.json is stale; write it again with: cargo xtask docs"
    );
}

/// The stall is what is tested: it lasts a second by definition.
fn pause_for_a_second(cluster: &TestCluster) {
    cluster.pause();
    thread::sleep(Duration::from_secs(1));
    cluster.resume();
}
