//! Consumers of librdkafka (classic protocol) and of Java (consumer protocol) play healthy and broken groups side by
//! side, and `explain group` gives each its verdict.

use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::kafka::{self, KafkaOptions};
use chronik_local::wait;
use serde_json::Value;

use super::{command, run};
use crate::support::{Broker, TestDir, java, python, test_dir};

const VERDICT_BOUND: Duration = Duration::from_secs(300);
/// Longer than any rule needs to raise a false alarm on a group that commits every five seconds.
const HEALTHY_WATCH: Duration = Duration::from_secs(150);
const BROKEN: [(&str, &str); 4] = [
    ("slow", "CONSUMER_SLOW"),
    ("hung", "CONSUMER_STALLED"),
    ("skewed", "CONSUMER_SKEWED"),
    ("rebalancing", "CONSUMER_REBALANCING"),
];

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
            for (pattern, code) in BROKEN {
                scope.spawn(move || console.await_verdict(&format!("{prefix}-{pattern}"), code));
            }
        }
    });

    for mut client in clients {
        drop(client.stdin.take());
        client.wait().unwrap();
    }
}

impl Console {
    /// Runs a command that may take minutes, and returns its data.
    fn query(&self, line: &str) -> Value {
        let mut tool = command(&self.dir);
        tool.args(["-b", &self.bootstrap, "-o", "json"]);
        let output = tool.args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["data"].take()
    }

    /// Returns at the first problem, or else after `duration`.
    fn explain(&self, group: &str, duration: Duration) -> Value {
        self.query(&format!(
            "explain group {group} --for {}s",
            duration.as_secs().max(1)
        ))
    }

    fn assert_healthy(&self, group: &str) {
        let explanation = self.explain(group, HEALTHY_WATCH);
        println!("{explanation}");
        assert!(explanation["causes"][0].is_null(), "{explanation}");
    }

    /// The members of a group do not fall behind at the same moment, so another problem may show first.
    fn await_verdict(&self, group: &str, code: &str) {
        let started = Instant::now();
        loop {
            let explanation = self.explain(group, VERDICT_BOUND.saturating_sub(started.elapsed()));
            println!("after {:.0?}: {explanation}", started.elapsed());

            let cause = &explanation["causes"][0];
            if cause["code"] == code {
                let names_member = cause["evidence"]
                    .to_string()
                    .contains("is assigned to member");
                assert!(names_member || code == "CONSUMER_REBALANCING", "{cause}");
                if group == "hung" {
                    assert!(cause["next"].to_string().contains("--records"), "{cause}");
                    assert!(cause["advice"].to_string().contains("--to +1"), "{cause}");
                }
                return;
            }
            assert!(started.elapsed() < VERDICT_BOUND, "{group} is not {code}");
            thread::sleep(Duration::from_secs(5));
        }
    }
}
