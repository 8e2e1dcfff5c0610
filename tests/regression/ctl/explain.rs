//! Waiting for a condition, and explaining why it does not hold.

use std::io::Write;
use std::process::{Command, Stdio};

use chronik_local::wait;

use super::{ALL, CHANGE_BOUND, Three};

const NO: i32 = 10;

#[test]
fn wait_succeeds_or_explain_names_the_cause() {
    let mut three = Three::with_topic("orders");
    for line in [
        &["wait", "leader", "orders/0"][..],
        &["wait", "leader", "meta"],
        &["wait", "caught-up", "orders/0", "--within", "30s"],
        &["wait", "healthy", "--within", "30s"],
        &["config", "diff"],
    ] {
        let ended = three.run(line);
        assert_eq!(ended.code, 0, "{line:?} {ended:?}");
    }
    let unknown = three.run(&["wait", "leader", "nothing/0", "-o", "json"]);
    assert_eq!(unknown.error_code(), (1, "NOT_FOUND".to_owned()));
    assert_eq!(
        codes(&three, &["explain", "partition", "orders/0"]),
        [""; 0]
    );
    assert_eq!(codes(&three, &["explain", "node", "3"]), [""; 0]);

    three.cluster.node_mut(3).kill().unwrap();
    await_codes(&three, &["explain", "node", "3"], "NODE_UNREACHABLE");
    let partition = ["explain", "partition", "orders/0"];
    await_codes(&three, &partition, "UNDER_REPLICATED");
    assert!(codes(&three, &partition).contains(&"NODE_UNREACHABLE".to_owned()));
    let late = three.run(&["wait", "caught-up", "--within", "1s"]);
    assert_eq!(late.code, NO, "{late:?}");

    three.cluster.node_mut(2).kill().unwrap();
    await_codes(&three, &partition, "LEADERLESS");
    let why = three.run(&partition);
    let arithmetic = "2 of 3 voters are needed, 1 reachable";
    assert!(why.stdout.contains(arithmetic), "{why:?}");
    for id in [2, 3] {
        three.cluster.node_mut(id).start().unwrap();
    }
    let again = three.run(&["wait", "healthy", "--within", "100s"]);
    assert_eq!(again.code, 0, "{again:?}");
    three.finish();
}

#[test]
fn explain_reports_a_consumer_group_without_members() {
    let three = Three::with_topic("orders");
    let mut produce = three.command();
    produce.args(["--server", &three.cluster.bootstrap(), "produce", "orders"]);
    let produce = produce.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut produce = produce.spawn().unwrap();
    let mut lines = produce.stdin.take().unwrap();
    lines.write_all(b"one\ntwo\nthree\n").unwrap();
    drop(lines);
    wait::until("the end of produce", CHANGE_BOUND, || {
        produce.try_wait().unwrap()
    })
    .unwrap();

    let seek = [
        "group", "seek", "billing", "--topic", "orders", "--to", "start", "--yes",
    ];
    let sought = three.run(&seek);
    assert_eq!(sought.code, 0, "{sought:?}");

    let line = ["explain", "group", "billing"];
    assert_eq!(codes(&three, &line), ["NO_ACTIVE_MEMBERS"]);
    three.finish();
}

#[test]
fn the_kafka_port_is_enough_to_find_a_dead_node() {
    let mut three = Three::with_topic("orders");
    let expect = |three: &Three, line: &'static str, code: i32, text: &str| {
        let mut command = three.command();
        command.args(["-b", &three.cluster.bootstrap(), "--admin", "none"]);
        command.args(line.split(' '));
        let mut output = None;
        let outcome = wait::until(line, CHANGE_BOUND, || {
            let output = output.insert(command.output().unwrap());
            let has_text = String::from_utf8_lossy(&output.stdout).contains(text);
            (output.status.code() == Some(code) && has_text).then_some(())
        });
        assert!(outcome.is_ok(), "{line}: {output:?}");
    };

    expect(&three, "health", 0, "healthy: 3/3 nodes");
    expect(&three, "check lag", 0, "every replica is in the ISR");
    expect(&three, "check lag --warn 5", 3, "are times");
    expect(&three, "check clock", 3, "UNKNOWN");
    expect(&three, "node restart-check 1", 11, "it is unknown whether");

    three.cluster.node_mut(3).kill().unwrap();
    expect(&three, "wait leader orders/0", 0, "has a leader");
    expect(&three, "health", NO, "node 3 is down");
    expect(&three, "doctor", NO, "causes UNDER_REPLICATED");
    expect(&three, "explain partition orders/0", 0, "NODE_UNREACHABLE");
    expect(&three, "check nodes", 2, "1 of 3 nodes");
    expect(&three, "node restart-check 1", 11, "WOULD_LOSE_QUORUM");

    three.cluster.node_mut(3).start().unwrap();
    expect(&three, "wait caught-up", 0, "in sync");
    three.finish();
}

#[test]
fn shell_completion_offers_names_from_the_cluster() {
    let three = Three::with_topic("orders");
    let admin = three.admin(1);
    let server = three.cluster.bootstrap();
    let complete = |words: &[&str]| {
        let mut line = vec!["chronikctl", "--admin", &admin, "--server", &server];
        line.extend(words);
        let mut shell: Command = three.command();
        shell.env("CHRONIKCTL_COMPLETE", "bash");
        shell.env("_CLAP_COMPLETE_INDEX", (line.len() - 1).to_string());
        shell.env("_CLAP_IFS", "\n");
        let ended = super::run(shell.arg("--").args(&line), &three.dir);
        assert_eq!(ended.code, 0, "{ended:?}");
        ended.stdout
    };

    // Shell completion does not wait for a slow cluster: its names are offered on the next attempt.
    let offers = |words: &[&str], wanted: &[&str]| {
        wait::until("names from the cluster", CHANGE_BOUND, || {
            let offered = complete(words);
            let times = |word: &str| offered.lines().filter(|line| *line == word).count();
            wanted
                .iter()
                .all(|word| times(word) == 1)
                .then(|| offered.lines().count())
        })
        .unwrap()
    };
    assert_eq!(offers(&["topic", "describe", "or"], &["orders"]), 1);

    offers(&["consume", ""], &["orders"]);
    offers(&["explain", "partition", ""], &["orders/0", "meta"]);
    offers(&["node", "drain", ""], &["1", "2", "3"]);
    assert!(complete(&["top"]).contains("topic"));
    three.finish();
}

fn codes(three: &Three, line: &[&str]) -> Vec<String> {
    let line: Vec<&str> = line.iter().copied().chain(["-o", "json"]).collect();
    let causes = three.run_on(&ALL, &line).data()["causes"].clone();
    let causes = causes.as_array().unwrap().iter();
    causes
        .map(|cause| cause["code"].as_str().unwrap().to_owned())
        .collect()
}

fn await_codes(three: &Three, line: &[&str], code: &'static str) {
    wait::until(code, CHANGE_BOUND, || {
        codes(three, line)
            .iter()
            .any(|found| found == code)
            .then_some(())
    })
    .unwrap();
}
