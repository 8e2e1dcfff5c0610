//! A correct application passes the built-in scenarios in every client library, and loses or repeats no record.

use super::harness::Brokers;
use super::ledger::{CLIENTS, PARTITIONS, is_balanced};

const SCENARIOS: [&str; 5] = [
    "lost-acks",
    "leader-change",
    "broker-down",
    "slow-broker",
    "rebalances",
];

#[test]
#[ignore = "full: runs five scenarios, and needs Go"]
fn correct_clients_pass_on_chronik() {
    run_scenarios(&Brokers::chronik(3));
}

#[test]
#[ignore = "full: runs five scenarios, and needs Apache Kafka and Go"]
fn correct_clients_pass_on_kafka() {
    run_scenarios(&Brokers::kafka(1));
}

fn run_scenarios(brokers: &Brokers) {
    let mut failed = Vec::new();
    for scenario in SCENARIOS {
        failed.extend(run_scenario(brokers, scenario));
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Runs all clients at once, each behind a proxy of its own. Returns the names of the runs that failed.
fn run_scenario(brokers: &Brokers, scenario: &str) -> Vec<String> {
    let flags = [
        "--scenario",
        scenario,
        "--recover-max",
        "2m",
        "--stop-max",
        "2m",
    ];
    let runs = CLIENTS.map(|client| {
        let name = client.name(scenario);
        brokers.create_topic(&name, PARTITIONS);
        let application = client.command("{bootstrap}", &name, "idempotent");
        let proxy = brokers.start_proxy(&name, &flags, Some(&application));
        (name, proxy)
    });

    let mut failed = Vec::new();
    for (name, proxy) in runs {
        let verdict = proxy.await_verdict();
        verdict.assert_records_intact();
        if verdict.is_clean() {
            let has_read_all = is_balanced(&verdict.application_log);
            assert_records!(has_read_all, "{name}:\n{}", verdict.describe());
            println!("{name} passed");
        } else {
            println!("{name} failed:\n{}", verdict.describe());
            failed.push(name);
        }
    }
    failed
}
