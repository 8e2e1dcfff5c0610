//! The subcommands other than `run`, each tested end to end and as briefly as possible.

use std::fs;
use std::time::Duration;

use chronik_local::wait;
use rustix::process::Signal;
use serde_json::Value;

use super::browser;
use super::cluster::TestCluster;
use crate::support::bench_load::{Load, assert_valid, count, folders, number, run_expecting};
use crate::support::{server, test_dir};

const USAGE: i32 = 2;
const COULD_NOT_RUN: i32 = 3;
const INCONCLUSIVE: i32 = 4;
const AGENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The relevant fields of an OpenMessaging Benchmark result.
/// Its rate is far below that of any real run, so that the verdict does not depend on the speed of the machine.
const OPEN_MESSAGING: &str = r#"{"workload": "w", "driver": "d", "messageSize": 1024, "topics": 1, "partitions": 1,
    "publishRate": [1.0, 1.02], "consumeRate": [], "aggregatedPublishLatencyAvg": 1.0,
    "aggregatedPublishLatency50pct": 1.0, "aggregatedPublishLatency99pct": 2.0, "aggregatedPublishLatencyMax": 3.0}"#;

#[test]
fn results_are_verified_compared_and_kept() {
    let cluster = TestCluster::start();
    let mut load =
        cluster.load("--topic kept --concurrency 8 --warmup 0s --duration 2s --repeat 2");
    let result = load.end_with(0);
    assert_eq!(result["repeats"].as_array().map(Vec::len), Some(2));
    let out = load.out().display().to_string();
    let text = run_expecting(&["verify", "kept", "-b", &cluster.bootstrap()], 0);
    assert!(
        text.contains("records read, 0 of them not written by chronik-bench"),
        "{text}"
    );
    assert!(
        text.contains(result["run"].as_str().expect("a run")),
        "{text}"
    );

    // Two runs compared with themselves: nothing differs, and two runs are too few for a baseline.
    let text = run_expecting(&["compare", &out, &out, "--fail-on", "throughput=-10"], 0);
    assert!(text.contains("pass"), "{text}");
    let baselines = format!("{out}-baselines");
    let rejected = run_expecting(
        &["baseline", "--baselines", &baselines, "save", "main", &out],
        USAGE,
    );
    assert!(rejected.contains("at least 5 are needed"), "{rejected}");
    let other = load.out().join("open-messaging.json");
    fs::write(&other, OPEN_MESSAGING).expect("a file");
    let other = other.display().to_string();
    run_expecting(&["compare", &out, &other], USAGE);
    let text = run_expecting(&["compare", &out, &other, "--force"], INCONCLUSIVE);
    assert!(
        text.contains("FORCED") && text.contains("not gated"),
        "{text}"
    );

    let mut smaller = result.clone();
    smaller["workload"]["message_bytes_mean"] = 100.0.into();
    let other = load.out().join("smaller.json");
    fs::write(&other, smaller.to_string()).expect("a file");
    let other = other.display().to_string();
    let text = run_expecting(&["compare", &out, &other], USAGE);
    let difference = "--message-size: 1024 in base, 100 in candidate";
    assert!(text.contains(difference), "{text}");
    cluster.finish();
}

#[test]
fn a_suite_reports_threads_and_fsyncs_and_draws_its_chart() {
    const SUITE: &str = r#"
        name = "small"
        about = ""
        rounds = 1
        targets = [
            { name = "one", kind = "chronik", settings = { "wal.segment_size" = "8MiB" } },
            { name = "idle", bootstrap = "127.0.0.1:1", workloads = [] },
        ]
        workloads = [
            { name = "write", arguments = "--topic t --topic-config retention.ms=-1 --rate 500 --warmup 0s --duration 3s" },
            { name = "replay", arguments = "--topic t --mode consume", cold = true },
        ]
        [[charts]]
        name = "speed"
        title = "Speed"
        measure = "megabytes"
        groups = [{ label = "cold", workload = "replay", targets = ["one", "idle"] }]
    "#;
    let dir = test_dir();
    let suite = dir.path().join("suite.toml");
    fs::write(&suite, SUITE).expect("a file");
    let line = format!(
        "suite {} --min-free-disk 0 --server {}",
        suite.display(),
        server().display()
    );
    let mut load = Load::subcommand(dir.path(), &line);
    let code = load.end_without_violation();
    assert!([0, 6].contains(&code), "{code}: {}", load.log());

    let results = folders(&load.dir().expect("a folder of results"));
    let written = results
        .iter()
        .find(|path| path.to_string_lossy().contains("-write-"));
    let text = fs::read_to_string(written.expect("a result").join("result.json")).expect("a file");
    let result: Value = serde_json::from_str(&text).expect("a JSON document");
    assert_valid(&result);
    assert_eq!(result["resources"][0]["subject"], "broker 1");
    assert!(number(&result, "/resources/0/syncs_per_gb") > 0.0);
    assert!(number(&result, "/resources/0/thread_costs/0/busiest_share") > 0.0);
    assert!(load.read("report.md").contains("| threads of |"));
    let chart = load.read("speed.svg");
    assert!(
        chart.contains(" MB/s") && chart.contains("no result"),
        "{chart}"
    );
    assert!(
        load.read("figures.json")
            .contains("replay, one, per second")
    );
}

#[test]
#[ignore = "full: long benchmark run"]
fn an_interrupted_suite_resumes() {
    let cluster = TestCluster::start();
    let suite = cluster.dir().join("suite.toml");
    let workload = |name: &str| {
        format!(
            "[[workloads]]\nname = \"{name}\"\narguments = \"--rate 300 --warmup 200ms --duration 2s\"\n"
        )
    };
    let target = |name: &str| {
        format!(
            "[[targets]]\nname = \"{name}\"\nbootstrap = \"{}\"\n",
            cluster.bootstrap()
        )
    };

    let text = format!(
        "name = \"two\"\nabout = \"Two names of one cluster.\"\n{}{}{}{}",
        target("one"),
        target("other"),
        workload("first"),
        workload("second")
    );
    fs::write(&suite, text).expect("a file");

    let mut load = Load::subcommand(
        cluster.dir(),
        &format!("suite {} --min-free-disk 0 --rounds 1", suite.display()),
    );
    let dir = chronik_local::wait::until(
        "a result of the suite",
        std::time::Duration::from_secs(60),
        || {
            let dir = load.dir()?;
            (folders(&dir).len() >= 2).then_some(dir)
        },
    )
    .unwrap_or_else(|late| panic!("{late}; {}", load.log()));

    load.signal(Signal::INT);
    // Whatever the interrupted run reports, the suite stops here.
    load.end();
    assert!(
        load.log().contains("continue with --resume"),
        "{}",
        load.log()
    );

    let mut rest = Load::subcommand(
        cluster.dir(),
        &format!("suite --resume {} --min-free-disk 0", dir.display()),
    );
    let code = rest.end_without_violation();
    assert!([0, 6].contains(&code), "{code}: {}", rest.log());
    let report = fs::read_to_string(dir.join("report.md")).expect("a report");
    let rows = report.matches("| one | 1 |").count() + report.matches("| other | 1 |").count();
    assert_eq!(rows, 4, "{report}");
    assert!(report.contains("other over one"), "{report}");
    browser::assert_opens(&dir.join("report.html"));
    cluster.finish();
}

#[test]
#[ignore = "full: long benchmark run"]
fn find_max_reports_a_result() {
    let cluster = TestCluster::start();
    let bootstrap = cluster.bootstrap();
    let mut search = Load::subcommand(
        cluster.dir(),
        &format!(
            "find-max --min-free-disk 0 --bootstrap-servers {bootstrap} --topic searched --slo throughput<900 --start 500 --step 500ms"
        ),
    );
    let code = search.end_without_violation();
    // The generator may have been late in a step that missed the goal, so the result is a lower bound or absent.
    assert!([0, INCONCLUSIVE].contains(&code), "{}", search.log());
    let text = fs::read_to_string(search.out().join("find-max.json")).expect("a search result");
    let found: Value = serde_json::from_str(&text).expect("a JSON document");
    let maximum = found["maximum_per_second"].as_f64();
    assert!(maximum.is_some() || code == INCONCLUSIVE, "{found}");
    if let Some(maximum) = maximum {
        assert!(maximum > 0.0 && maximum < 1_000.0, "{found}");
        // The search really ran: a slightly higher rate was tried and missed the goal.
        let steps = found["steps"].as_array().expect("steps");
        let is_next = |step: &Value| {
            let rate = number(step, "/target_per_second");
            step["meets_goal"] == false && rate > maximum && rate < maximum * 1.04
        };
        assert!(steps.iter().any(is_next), "{found}");
    }
    browser::assert_opens(&search.out().join("find-max.html"));
    cluster.finish();
}

#[test]
fn a_dead_address_is_named_with_the_next_step() {
    let dir = test_dir();
    let out = dir.path().display().to_string();
    let text = run_expecting(&["-b", "127.0.0.1:1", "--out", &out], COULD_NOT_RUN);
    for part in [
        "no Kafka broker responded at 127.0.0.1:1 within 5s",
        "Connection refused",
        "--bootstrap-servers",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn two_clusters_are_compared_in_alternating_runs() {
    let cluster = TestCluster::start();
    let mut load = cluster.load(&format!(
        "--interleave {} --topic turns --rate 300 --warmup 200ms --duration 1s --repeat 2 --reruns 0 --fail-on throughput=-50",
        cluster.bootstrap()
    ));
    load.end_with(0);
    assert!(load.log().contains("2 base runs, 2 candidate runs"));

    let names: Vec<String> = load
        .dirs()
        .iter()
        .map(|dir| dir.display().to_string())
        .collect();
    let of_base = |name: &String| name.contains("-run-base-");
    assert_eq!(
        names.iter().map(of_base).collect::<Vec<_>>(),
        [false, true, true, false],
        "{names:?}"
    );
    cluster.finish();
}

#[test]
fn agents_share_a_load_and_their_results_add_up() {
    let cluster = TestCluster::start();
    let agent = || Load::subcommand(cluster.dir(), "agent --listen 127.0.0.1:0");
    let agents = [agent(), agent()];
    let addresses = agents.each_ref().map(|agent| {
        wait::until("an agent", AGENT_TIMEOUT, || {
            let log = agent.log();
            let address = log
                .lines()
                .find_map(|line| line.strip_prefix("listening on "))?;
            Some(address.to_owned())
        })
        .unwrap_or_else(|late| panic!("{late}; {}", agent.log()))
    });
    let line = format!("--agents {} --topic shared", addresses.join(","));
    let mut load = cluster.load(&format!("{line} --rate 600 --warmup 500ms --duration 3s"));
    let result = load.end_with(0);
    assert_eq!(number(&result, "/workload/target_msgs_per_second"), 600.0);
    assert!(load.log().contains("clock of 127.0.0.1:"), "{}", load.log());
    let acked = agents
        .each_ref()
        .map(|agent| count(&agent.result(), "/throughput/acked"));
    assert!(acked.iter().all(|acked| *acked > 0), "{acked:?}");
    assert_eq!(
        count(&result, "/throughput/acked"),
        acked.iter().sum::<u64>()
    );
    let growth = count(&result, "/integrity/offset_growth");
    assert_records_eq!(growth, count(&result, "/integrity/acked"));
    let read = run_expecting(&["verify", "shared", "-b", &cluster.bootstrap()], 0);
    for agent in &agents {
        let run = agent.result()["run"].as_str().expect("a run").to_owned();
        assert!(read.contains(&run), "{read}");
    }

    // An agent whose caller is gone stops its load and serves the next caller.
    let mut killed = cluster.load(&format!("{line} --rate 600 --duration 10m"));
    wait::until("a second load", AGENT_TIMEOUT, || {
        agents[0].dirs().get(1).cloned()
    })
    .unwrap_or_else(|late| panic!("{late}; {}", killed.log()));
    killed.kill();
    let mut next = cluster.load(&format!("{line} --concurrency 4 --warmup 0s --duration 1s"));
    next.end_with(0);

    let file = cluster.dir().join("client.properties");
    fs::write(&file, "statistics.interval.ms=1000").expect("a file");
    let mut rejected = cluster.load(&format!("{line} --client-config {}", file.display()));
    assert_eq!(rejected.end(), COULD_NOT_RUN);
    assert!(
        rejected.log().contains("does not access local files"),
        "{}",
        rejected.log()
    );
    cluster.finish();
}

#[test]
fn the_generator_is_calibrated_without_a_cluster() {
    let dir = crate::support::test_dir();
    let mut load = Load::subcommand(dir.path(), "calibrate --duration 1s");
    assert_eq!(load.end(), 0, "{}", load.log());
    let text = fs::read_to_string(load.out().join("calibration.json")).expect("a calibration");
    let found: Value = serde_json::from_str(&text).expect("a JSON document");
    assert!(number(&found, "/ceiling_msgs_per_second") > 0.0, "{found}");
}
