//! The verbs that only look.

use serde_json::{Value, json};

use super::console::{Broker, Console, DESCRIBER, Situation};
use super::referee::partitions_of;

/// The exit code of a negative answer.
const NO: i32 = 10;

const BLOCKED: i32 = 11;

pub(super) fn run(console: &mut Console<'_>) {
    check_health(console);
    check_topics(console);
    check_groups(console);
    check_top(console);
    check_access(console);
    check_transactions(console);
    check_further_rights(console);
}

fn rows(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn check_health(console: &mut Console<'_>) {
    let is_down = console.situation == Situation::BrokerDown;
    let verdict = if is_down { NO } else { 0 };
    let within = if is_down { "2s" } else { "90s" };
    console.expect(&format!("wait healthy --within {within}"), &[verdict]);
    console.expect(&format!("wait caught-up --within {within}"), &[verdict]);
    console.succeed("wait leader orders/0 --within 90s");

    console.expect("health", &[verdict]);
    for line in ["explain node 3", "explain partition orders/0"] {
        let ended = console.succeed(line);
        console.check(ended.stdout.contains("NODE_UNREACHABLE") == is_down, &ended);
    }
    for line in ["status", "node describe 1", "events --for 1s"] {
        console.succeed(line);
    }
    console.expect("check nodes", if is_down { &[1, 2] } else { &[0] });

    let doctor = console.expect("doctor", &[verdict, NO]);
    console.check(
        doctor.stdout.contains("UNDER_REPLICATED") == is_down,
        &doctor,
    );

    // Without the right to read `min.insync.replicas`, a restart is not known to be safe. Nor is it without the positions
    // and the maintenance marks that only Chronik's admin port has.
    let is_safe =
        console.situation == Situation::Healthy && console.broker != Broker::ChronikKafkaPort;
    console.expect("node restart-check 1", &[if is_safe { 0 } else { BLOCKED }]);

    let has_quorum = console.broker != Broker::OldestKafka;
    console.expect("raft status meta", &[if has_quorum { 0 } else { 2 }]);

    let nodes = console.data("node list");
    let reachable = rows(&nodes["nodes"])
        .iter()
        .map(|node| node["reachable"] == true);
    console.check_equal(reachable.collect(), vec![true, true, !is_down]);

    let screen = console.succeed("tui --snapshot --size 160x48").stdout;
    console.check(screen.contains("orders"), &screen);
    console.check(screen.contains("UNHEALTHY") == is_down, &screen);
}

fn check_topics(console: &mut Console<'_>) {
    let expected = partitions_of(&console.referee.topics(), "orders");
    for line in ["topic describe orders", "partition list --topic orders"] {
        let data = console.data(line);
        let partitions = rows(&data["partitions"]).iter();
        let found = partitions
            .map(|row| json!([row["leader"], row["replicas"], rows(&row["in_sync"]).len()]));
        console.check_equal(&found.collect(), &expected);
    }

    let topics = console.data("topic list");
    let orders = rows(&topics["topics"])
        .iter()
        .find(|topic| topic["name"] == "orders");
    let under_replicated = expected.iter().filter(|row| row[2] != 3).count();
    console.check(
        orders.is_some_and(|topic| topic["under_replicated"] == under_replicated),
        &topics,
    );

    for line in [
        "partition describe orders/0",
        "partition list --only reassigning",
        "partition list --only not-preferred",
    ] {
        console.succeed(line);
    }
}

fn check_groups(console: &mut Console<'_>) {
    let expected = console.referee.group_offsets("billing");
    let group = console.data("group describe billing");
    let row = &group["partitions"][0];
    console.check_equal(
        &json!([row["committed"], row["end"], row["lag"]]),
        &expected,
    );

    let lags = console.data("group list billing");
    console.check_equal(&lags["groups"][0]["lag"], &expected[2]);

    let listed = console.succeed("group list");
    console.check(listed.stdout.contains("billing"), &listed);
    console.expect("explain group billing --for 2s", &[0, NO]);
}

fn check_top(console: &mut Console<'_>) {
    for (line, expected) in [
        ("topic list ord* --sort rate", "orders"),
        ("topic list --sort in --sample 100ms", "orders"),
        ("top partitions --topic orders", "orders/0"),
        ("group list --topic orders --for 1s", "billing"),
        ("topic describe orders", "billing"),
    ] {
        let ended = console.succeed(line);
        console.check(ended.stdout.contains(expected), &ended);
    }

    // The producer of the open transaction is known to the leader, but only for a user who may read.
    let clients = console.data("top clients --topic payments");
    if console.broker == Broker::Kafka {
        let is_denied = console.situation == Situation::DescribeOnly;
        console.check(
            rows(&clients["producers"]).is_empty() == is_denied,
            &clients,
        );
    }
}

fn check_access(console: &mut Console<'_>) {
    let expected = console.referee.acls().matches("principal=").count();
    let acls = console.data("acl list");
    console.check_equal(rows(&acls["acls"]).len(), expected);

    let users = console.succeed("user list");
    console.check(users.stdout.contains(DESCRIBER), &users);
}

fn check_transactions(console: &mut Console<'_>) {
    for line in ["txn list", "txn describe payer"] {
        if console.broker == Broker::OldestKafka {
            console.expect(line, &[2]);
        } else {
            let ended = console.succeed(line);
            console.check(ended.stdout.contains("payer"), &ended);
        }
    }
}

/// These need Read or DescribeConfigs.
fn check_further_rights(console: &mut Console<'_>) {
    for (line, expected) in [
        ("config get --topic orders --changed", "min.insync.replicas"),
        ("quota list", "bulk"),
        ("export", "min.insync.replicas"),
        ("consume orders --partition 0 --limit 10", "record"),
        ("consume orders --node 1 --stale", "record"),
        ("consume orders --node 2 --stale --from 1d", "record"),
        ("top keys orders --since 1d --for 1m", "10 records"),
    ] {
        if console.situation == Situation::DescribeOnly {
            console.deny(line);
        } else {
            let ended = console.succeed(line);
            console.check(ended.stdout.contains(expected), &ended);
        }
    }

    match console.situation {
        Situation::DescribeOnly => console.deny("config diff"),
        Situation::Healthy => _ = console.succeed("config diff"),
        // The comparison lacks a node, which is not a success.
        Situation::BrokerDown => _ = console.expect("config diff", &[1]),
    }

    let exported = console.succeed("group export billing");
    console.check(exported.stdout.contains("\"orders/0\" = 4"), &exported);

    // A migration has tests of its own. Here the source is the same cluster, so its records must match.
    let verify = "migrate verify source --regex ^orders$";
    let check = "migrate check source --regex ^orders$";
    if console.situation == Situation::DescribeOnly {
        console.expect(verify, &[1, NO]);
        console.expect(check, &[0, 1, NO]);
    } else {
        console.succeed(verify);
        console.expect(check, &[0, NO]);
    }
}
