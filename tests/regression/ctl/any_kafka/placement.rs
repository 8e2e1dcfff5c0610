//! The verbs that move replicas or leaders. `ctl/placement.rs` follows them through interruptions.

use super::console::{Broker, Console, Situation};
use super::referee::partitions_of;

pub(super) fn run(console: &mut Console<'_>) {
    let has_mover = match console.broker {
        Broker::Kafka | Broker::OldestKafka => true,
        // An admin port without TLS would ignore the login, so `chronikctl` does not use it.
        Broker::Chronik => console.situation != Situation::DescribeOnly,
        Broker::ChronikKafkaPort => false,
    };
    let plan = format!("plan-{:?}.json", console.situation);
    if has_mover && console.situation != Situation::DescribeOnly {
        add_and_remove_a_replica(console);
    }

    // Chronik moves nothing without its admin port.
    let mut expect =
        |line: &str, codes: &[i32]| console.expect(line, if has_mover { codes } else { &[2] });
    expect(
        &format!("rebalance plan --goal leaders --save {plan}"),
        &[0],
    );
    expect(&format!("rebalance verify {plan}"), &[0, 10]);
    expect(&format!("rebalance apply {plan} --dry-run"), &[0]);
    expect("rebalance status", &[0]);
    expect("rebalance throttle 1MiB/s --dry-run", &[0]);
    expect("topic set-replication-factor orders -r 4 --dry-run", &[11]);
    expect("node drain 2 --dry-run", &[11]);
    expect("node undrain 2 --dry-run", &[0]);
    expect("node maintenance start 2 --dry-run", &[0]);
    expect("node maintenance stop 9 --yes", &[1]);
    for verb in [
        "wait operation",
        "rebalance pause",
        "rebalance resume",
        "rebalance cancel",
        "rebalance rollback",
    ] {
        expect(&format!("{verb} 99999"), &[1]);
    }

    if has_mover && console.situation == Situation::Healthy {
        maintain_node_2(console);
    }
    if console.situation == Situation::DescribeOnly
        && matches!(console.broker, Broker::Kafka | Broker::OldestKafka)
    {
        // Neither leaves a record that would block the next situation.
        console.deny("topic set-replication-factor orders -r 2 --checks warn --yes");
        console.deny("node maintenance start 2 --yes");
        let status = console.data("node list");
        console.check(status["nodes"][1]["maintenance_ms"].is_null(), &status);
    }
}

fn add_and_remove_a_replica(console: &mut Console<'_>) {
    console.succeed("topic create growing -p 1 -r 1 --config min.insync.replicas=1 --yes");
    // The brokers report the disk of this machine, which may fail the check DISK_TOO_FULL.
    let grown = console
        .data("topic set-replication-factor growing -r 2 --throttle 10MiB/s --checks warn --yes");
    let topics = console.referee.topics();
    console.check(
        partitions_of(&topics, "growing")
            .iter()
            .any(|partition| partition[2] == 2),
        &topics,
    );
    console.check(!topics.contains("throttled"), &topics);

    console.succeed(&format!(
        "rebalance rollback {} --checks warn --yes",
        grown["operations"][0]["operation_id"]
    ));
    console.succeed("rebalance throttle none --yes");
    console.succeed("topic delete growing --yes");
}

fn maintain_node_2(console: &mut Console<'_>) {
    let before = partitions_of(&console.referee.topics(), "orders");
    console.succeed("node maintenance start 2 --yes");
    let during = partitions_of(&console.referee.topics(), "orders");
    console.check(during.iter().all(|partition| partition[0] != 2), &during);

    console.succeed("node maintenance stop 2 --yes");
    console.succeed("leaders balance --yes");
    console.check_equal(partitions_of(&console.referee.topics(), "orders"), before);
}
