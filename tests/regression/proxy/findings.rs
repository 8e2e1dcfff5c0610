//! Each finding is triggered by a faulty application, and not by its correct twin under the same fault.

use super::harness::{Brokers, Verdict};
use crate::support::python;

/// Exit codes. A run with only warnings passes.
const WARNING: i32 = 0;
const LIVENESS: i32 = 1;
const SAFETY: i32 = 5;

const REFUSED_PRODUCE: &str = "error code=NOT_ENOUGH_REPLICAS api=produce count=1";
const LOST_ACK: &str = "lose_response api=produce count=1";
const REBALANCE: &str = "rebalance redeliver=true count=1";

/// The pairs of applications in `mistakes.py`.
const PAIRS: [Pair; 9] = [
    Pair::new("abandoned", SAFETY, Some(REFUSED_PRODUCE)),
    Pair::new("reordered", SAFETY, Some(REFUSED_PRODUCE)),
    Pair::new("commit-past-fetch", SAFETY, None),
    Pair::new("stalled", LIVENESS, Some(LOST_ACK)),
    Pair::new("crashed", LIVENESS, Some(REBALANCE)),
    Pair::new("skipped", WARNING, None),
    Pair::new("resent", WARNING, Some(LOST_ACK)),
    Pair::new("no-idempotence", WARNING, Some("duplicate count=1")),
    Pair::new(
        "weak-acks",
        WARNING,
        Some("delay time=1ms api=produce count=1"),
    ),
];

struct Pair {
    finding: &'static str,
    code: i32,
    fault: Option<&'static str>,
}

impl Pair {
    const fn new(finding: &'static str, code: i32, fault: Option<&'static str>) -> Self {
        Self {
            finding,
            code,
            fault,
        }
    }

    fn run(&self, brokers: &Brokers, variant: &str) -> Verdict {
        let name = format!("{}-{variant}", self.finding);
        brokers.create_topic(&name, 1);
        let mut application = python("mistakes.py");
        application.args(["{bootstrap}", &name, self.finding, variant]);

        // Only the applications for `stalled` never exit, and only the faulty one uses up the time for recovery.
        let mut flags = match name.as_str() {
            "stalled-faulty" => vec!["--duration", "2m", "--recover-max", "2s"],
            "stalled-correct" => vec!["--duration", "2m"],
            _ => vec!["--wait-for-exit"],
        };
        if let Some(fault) = self.fault {
            flags.extend(["--fault", fault]);
        }
        brokers
            .start_proxy(&name, &flags, Some(&application))
            .await_verdict()
    }
}

#[test]
fn a_lost_acknowledgement_duplicates_an_order_unless_the_producer_is_idempotent() {
    check_example(
        &Brokers::chronik(1),
        &["--fault", LOST_ACK, "--duration", "2m"],
    );
}

#[test]
#[ignore = "full: runs twenty applications"]
fn only_the_faulty_application_has_each_finding_on_chronik() {
    check_all_pairs(&Brokers::chronik(1));
}

#[test]
#[ignore = "full: needs Apache Kafka"]
fn only_the_faulty_application_has_each_finding_on_kafka() {
    check_all_pairs(&Brokers::kafka(1));
}

fn check_all_pairs(brokers: &Brokers) {
    let mut failed = Vec::new();
    for pair in PAIRS {
        let faulty = pair.run(brokers, "faulty");
        println!(
            "the faulty application for {}:\n{}",
            pair.finding,
            faulty.describe()
        );
        if faulty.code != pair.code || faulty.findings() != [pair.finding] {
            failed.push(format!("{}-faulty", pair.finding));
        }

        let correct = pair.run(brokers, "correct");
        correct.assert_records_intact();
        if !correct.is_clean() {
            println!(
                "the correct application for {}:\n{}",
                pair.finding,
                correct.describe()
            );
            failed.push(format!("{}-correct", pair.finding));
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");

    check_example(brokers, &["--scenario", "lost-acks"]);
}

/// Runs the pair for `written-twice`, which is the example in `docs/proxy.md`.
fn check_example(brokers: &Brokers, flags: &[&str]) {
    brokers.create_topic("chronik-example-orders", 1);

    let proxy = brokers.start_proxy("orders", flags, Some(&python("orders.py")));
    let faulty = proxy.await_verdict();
    assert_eq!(faulty.code, SAFETY, "{}", faulty.describe());
    assert_eq!(
        faulty.findings(),
        ["written-twice"],
        "{}",
        faulty.describe()
    );

    let finding = &faulty.result["findings"][0];
    for (field, expected) in [
        ("client", "checkout"),
        ("library", "librdkafka"),
        ("record", "chronik-example-orders/0"),
        ("fault", "lose_response"),
        ("fix", "enable.idempotence"),
    ] {
        let text = finding[field].as_str().unwrap_or_default();
        assert!(text.contains(expected), "{field} of {finding:#}");
    }

    let proxy = brokers.start_proxy("orders-fixed", flags, Some(&python("orders_fixed.py")));
    let correct = proxy.await_verdict();
    correct.assert_records_intact();
    assert!(correct.is_clean(), "{}", correct.describe());
}
