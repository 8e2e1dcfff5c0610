//! One cluster loses a node, then its quorum, and recovers: each time, the tool names the cause.

use std::fs;

use chronik_local::wait;
use serde_json::Value;

use super::{ALL, CHANGE_BOUND, Ended, Three, run};

const NO: i32 = 10;
const NO_QUORUM: &str = "no quorum: nodes 1 and 2 are unreachable";
/// Findings that depend on the test machine.
const OF_THE_MACHINE: [&str; 6] = [
    "DISK_FULL",
    "DISK_USAGE_HIGH",
    "DISK_SLOW",
    "IO_TIMEOUTS",
    "MEMORY_LOW",
    "CLOCK_SKEW",
];

#[test]
fn a_dead_node_and_a_lost_quorum_are_named_and_a_recovered_cluster_has_no_problem() {
    let mut three = Three::with_topic("orders");
    let before = doctor(&three);

    three.cluster.node_mut(1).kill().unwrap();
    let dead = await_only_finding(&three, &before, "node 1 is unreachable", "UNDER_REPLICATED");
    assert_suggested_command_works(&three, &dead);

    three.cluster.node_mut(2).kill().unwrap();
    let lost = await_only_finding(&three, &before, NO_QUORUM, "MAJORITY_LOST");
    assert_suggested_command_works(&three, &lost);
    assert_commands_name_the_lost_quorum(&three);

    three.cluster.spawn(&[1, 2]).unwrap();
    three.cluster.await_ready(&ALL).unwrap();
    let recovered = await_diagnosis(&three, |now| new_problems(&before, now).is_empty());
    let is_fine = problems(&recovered).is_empty();
    assert_eq!(recovered.code, if is_fine { 0 } else { NO });
    assert!(recovered.stdout.contains("PAST_EVENTS"), "{recovered:?}");
}

fn assert_commands_name_the_lost_quorum(three: &Three) {
    fs::write(three.dir.path().join("record"), "one\n").unwrap();
    let admin = three.admin(3);
    let server = three.cluster.bootstrap();
    let admin = ["--admin", &admin];
    let server = format!("--bootstrap-server={server}");
    let server = ["--admin=none", &server];
    let table = [
        (admin, "health"),
        (admin, "raft step-down orders/0 --yes"),
        (admin, "node describe 1"),
        (admin, "wait leader orders/0 --within 1ms"),
        (admin, "topic create more --yes"),
        (admin, "group list"),
        (admin, "group describe billing"),
        (admin, "consume orders"),
        (server, "produce orders --file record"),
        (server, "topic delete orders --checks=warn --yes"),
    ];

    // Most of these wait for their timeout, so they run at the same time.
    std::thread::scope(|scope| {
        for (flag, line) in table {
            let mut command = three.command();
            let dir = &three.dir;
            command
                .current_dir(dir.path())
                .args(flag)
                .args(line.split(' '));
            scope.spawn(move || {
                let ended = run(&mut command, dir);
                let output = format!("{}{}", ended.stdout, ended.stderr);
                let is_named = output.contains(NO_QUORUM) && !output.contains("hung up");
                assert!(ended.code != 0 && is_named, "{line}: {ended:?}");
            });
        }
    });
}

/// Runs the command of a finding with no other flags than those that it was printed with.
fn assert_suggested_command_works(three: &Three, finding: &Value) {
    let next = finding["next"].as_str().unwrap();
    let arguments = next.strip_prefix("chronikctl ").unwrap().split(' ');
    let ended = run(three.command().args(arguments), &three.dir);
    let is_explained = ended.stdout.contains("node 1 is unreachable");
    assert!(ended.code == 0 && is_explained, "{next}: {ended:?}");
}

/// Waits until there is exactly one new problem, with this message and this consequence.
fn await_only_finding(three: &Three, before: &Ended, message: &str, consequence: &str) -> Value {
    let ended = await_diagnosis(three, |now| match &new_problems(before, now)[..] {
        [only] => {
            only["message"] == message && only["consequences"].to_string().contains(consequence)
        }
        _ => false,
    });
    assert_eq!(ended.code, NO, "{ended:?}");
    new_problems(before, &ended).remove(0)
}

fn await_diagnosis(three: &Three, is_expected: impl Fn(&Ended) -> bool) -> Ended {
    let mut last = None;
    let found = wait::until("the diagnosis", CHANGE_BOUND, || {
        is_expected(last.insert(doctor(three))).then_some(())
    });
    assert!(found.is_ok(), "{last:?}");
    last.unwrap()
}

fn doctor(three: &Three) -> Ended {
    three.run_on(&[3], &["doctor", "-o", "json"])
}

/// Returns the findings that are not notes.
fn problems(diagnosis: &Ended) -> Vec<Value> {
    let mut findings = diagnosis.json()["data"]["findings"]
        .as_array()
        .unwrap()
        .clone();
    findings.retain(|finding| finding["severity"] != "note");
    findings
}

fn new_problems(before: &Ended, now: &Ended) -> Vec<Value> {
    // Warnings at startup, such as about the limit of open files, depend on the machine too.
    let mut known = problems(before);
    known.retain(|finding| finding["code"] == "LOG_WARNINGS");
    let mut found = problems(now);
    found.retain(|finding| {
        let is_known = known.iter().any(|old| old["message"] == finding["message"]);
        !is_known && !OF_THE_MACHINE.iter().any(|code| finding["code"] == *code)
    });
    found
}
