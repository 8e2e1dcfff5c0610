//! Consumers of librdkafka (classic protocol) and of Java (consumer protocol) play healthy and broken groups side by
//! side, and `explain group` gives each its verdict. So it does for Kafka Streams and for a share consumer.

use std::io::Write;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::foreign::maven;
use chronik_local::kafka::{self, KafkaOptions};
use chronik_local::wait;
use serde_json::Value;

use super::{Ended, command, run};
use crate::support::ctl::run_within;
use crate::support::{Broker, TestDir, clients_dir, java, python, test_dir};

const VERDICT_BOUND: Duration = Duration::from_secs(300);
/// Longer than any rule needs to raise a false alarm on a group that commits every five seconds.
const HEALTHY_WATCH: Duration = Duration::from_secs(150);
/// On Kafka the watch may begin after the last commit of the hung group, whose commit period is then unknown.
const BROKEN: [(&str, &[&str]); 4] = [
    ("slow", &["CONSUMER_SLOW"]),
    ("hung", &["CONSUMER_STALLED", "CONSUMER_NO_COMMITS"]),
    ("skewed", &["CONSUMER_SKEWED"]),
    ("rebalancing", &["CONSUMER_REBALANCING"]),
];
const NO: i32 = 10;
const BLOCKED: i32 = 11;

struct Console {
    bootstrap: String,
    dir: TestDir,
}

#[test]
#[ignore = "full: watches real consumers for minutes"]
fn real_consumers_get_their_verdicts_on_chronik() {
    let broker = Broker::start();
    judge_patterns(broker.bootstrap());
    broker.finish();
}

#[test]
#[ignore = "full: starts Apache Kafka, and watches real consumers for minutes"]
fn real_consumers_get_their_verdicts_on_kafka() {
    let dir = test_dir();
    let node = KafkaOptions::new(dir.path()).start().unwrap();
    judge_patterns(node.kafka_address().to_string());
}

#[test]
#[ignore = "full: watches Kafka Streams for minutes"]
fn kafka_streams_is_healthy_and_then_hung_on_chronik() {
    let broker = Broker::start();
    judge_application(broker.bootstrap(), "classic", "consumer");
    broker.finish();
}

#[test]
#[ignore = "full: starts Apache Kafka, and watches Kafka Streams for minutes"]
fn a_streams_group_is_healthy_and_then_hung_on_kafka() {
    let dir = test_dir();
    let node = KafkaOptions::new(dir.path()).start().unwrap();
    judge_application(node.kafka_address().to_string(), "streams", "streams");
}

#[test]
#[ignore = "full: starts Apache Kafka, and watches a share consumer for minutes"]
fn a_share_group_is_healthy_and_then_hung_on_kafka() {
    let dir = test_dir();
    let node = KafkaOptions::new(dir.path()).start().unwrap();
    judge_application(node.kafka_address().to_string(), "share", "share");
}

fn judge_application(bootstrap: String, protocol: &str, protocol_type: &str) {
    let console = Console {
        bootstrap,
        dir: test_dir(),
    };
    console.query("topic create orders -p 2 -r 1 --yes");

    // The application exits when its standard input closes, which it also does if this test fails.
    let mut application = hanging_application();
    application.args([console.bootstrap.as_str(), "orders", "shop", protocol]);
    application
        .current_dir(console.dir.path())
        .stdin(Stdio::piped());
    let mut application = application.spawn().unwrap();
    let described = wait::until("a commit in every partition", VERDICT_BOUND, || {
        thread::sleep(Duration::from_secs(1));
        let group = console.run("group describe shop").json()["data"].take();
        let partitions = group["partitions"].as_array()?;
        let has_committed = partitions
            .iter()
            .all(|partition| partition["committed"].is_u64());
        (!partitions.is_empty() && has_committed).then_some(group)
    })
    .unwrap();
    assert_eq!(described["protocol_type"], protocol_type, "{described}");
    assert!(
        described["members"][0]["assigned"][0].is_string(),
        "{described}"
    );

    console.assert_healthy("shop");
    let deletion = console.run("topic delete orders --yes");
    assert_eq!(deletion.code, BLOCKED, "{deletion:?}");
    assert!(
        deletion.stdout.contains("consumed by group shop"),
        "{deletion:?}"
    );
    assert_ne!(
        console
            .run("group seek shop --topic orders --to start --yes")
            .code,
        0
    );

    let mut input = application.stdin.take().unwrap();
    input.write_all(b"hang\n").unwrap();
    let hung = console.run("explain group shop --for 4m");
    assert_eq!(hung.code, NO, "{hung:?}");
    assert_eq!(
        hung.json()["data"]["causes"][0]["code"],
        "CONSUMER_STALLED",
        "{hung:?}"
    );
    assert_eq!(console.query("group list shop")["groups"][0]["members"], 1);

    drop(input);
    application.wait().unwrap();
}

fn hanging_application() -> Command {
    let artifacts = [
        ("org.apache.kafka", "kafka-streams", kafka::VERSION),
        ("org.slf4j", "slf4j-nop", "1.7.36"),
    ];
    let jars = maven::class_path("hanging-application-jars", &artifacts).unwrap();
    let source = clients_dir().join("streams/HangingApplication.java");
    let classes = regression::javac::compile("hanging-application", &[source], &jars).unwrap();

    let mut command = Command::new("java");
    command
        .args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(format!("{}:{jars}", classes.display()))
        .arg("HangingApplication");
    command
}

fn judge_patterns(bootstrap: String) {
    let console = &Console {
        bootstrap,
        dir: test_dir(),
    };
    console.query("topic create orders -p 4 -r 1 --yes");

    // The clients exit when their standard input closes, which it also does if this test fails.
    let mut clients = Vec::new();
    for (prefix, mut client) in [
        ("librdkafka", python("lag_patterns.py")),
        ("java", java(kafka::VERSION, "LagPatterns")),
    ] {
        client.args([console.bootstrap.as_str(), "orders", prefix]);
        clients.push(client.stdin(Stdio::piped()).spawn().unwrap());
    }
    wait::until("all ten groups", VERDICT_BOUND, || {
        thread::sleep(Duration::from_secs(1));
        let mut list = command(&console.dir);
        let listed = run(
            list.args(["-b", &console.bootstrap, "group", "list"]),
            &console.dir,
        );
        (listed.stdout.lines().count() > 10).then_some(())
    })
    .unwrap();

    thread::scope(|scope| {
        for prefix in ["librdkafka", "java"] {
            scope.spawn(move || console.assert_healthy(&format!("{prefix}-healthy")));
            for (pattern, codes) in BROKEN {
                scope.spawn(move || console.await_verdict(&format!("{prefix}-{pattern}"), codes));
            }
        }
    });

    for mut client in clients {
        drop(client.stdin.take());
        client.wait().unwrap();
    }
}

impl Console {
    /// Runs a command that may take minutes.
    fn run(&self, line: &str) -> Ended {
        let mut tool = command(&self.dir);
        tool.args(["-b", &self.bootstrap, "-o", "json"]);
        run_within(tool.args(line.split(' ')), &self.dir, 2 * VERDICT_BOUND)
    }

    fn query(&self, line: &str) -> Value {
        self.run(line).data()
    }

    /// Returns at the first problem or warning, or else after `duration`.
    fn explain(&self, group: &str, duration: Duration) -> Value {
        let seconds = duration.as_secs().max(1);
        let explained = self.run(&format!("explain group {group} --for {seconds}s"));
        assert!(matches!(explained.code, 0 | NO), "{explained:?}");
        explained.json()["data"].take()
    }

    fn assert_healthy(&self, group: &str) {
        let explanation = self.explain(group, HEALTHY_WATCH);
        println!("{explanation}");
        assert!(explanation["causes"][0].is_null(), "{explanation}");
    }

    /// The members of a group do not fall behind at the same moment, so another problem may show first.
    fn await_verdict(&self, group: &str, codes: &[&str]) {
        let started = Instant::now();
        loop {
            let explanation = self.explain(group, VERDICT_BOUND.saturating_sub(started.elapsed()));
            println!("after {:.0?}: {explanation}", started.elapsed());

            let cause = &explanation["causes"][0];
            let code = cause["code"].as_str().unwrap_or_default();
            if codes.contains(&code) {
                let names_member = cause["evidence"]
                    .to_string()
                    .contains("is assigned to member");
                assert!(names_member || code == "CONSUMER_REBALANCING", "{cause}");
                if code == "CONSUMER_STALLED" {
                    assert!(cause["next"].to_string().contains("--records"), "{cause}");
                    assert!(cause["advice"].to_string().contains("--to +1"), "{cause}");
                }
                return;
            }
            assert!(
                started.elapsed() < VERDICT_BOUND,
                "{group} is not {codes:?}"
            );
            thread::sleep(Duration::from_secs(5));
        }
    }
}
