//! The verbs that change something. They leave the cluster as they found it.

use serde_json::{Value, json};

use super::console::{Broker, Console, Situation};
use super::referee::partitions_of;

pub(super) fn run(console: &mut Console<'_>) {
    if console.situation == Situation::DescribeOnly {
        check_denials(console);
        return;
    }

    change_topic(console);
    change_access(console);
    apply_and_undo(console);

    if console.broker == Broker::OldestKafka {
        console.expect("txn abort payer --yes", &[2]);
    } else {
        console.succeed("txn abort payer --yes");
        console.check_equal(console.referee.has_open_transaction(), false);
    }
}

fn change_topic(console: &mut Console<'_>) {
    // One replica fits on the nodes that are left when one is down.
    console.succeed("topic create scratch -p 1 -r 1 --yes");
    console.succeed("topic add-partitions scratch --total 2 --yes");
    console.succeed("topic alter scratch --set retention.ms=30d --yes");
    console.succeed("config set --topic scratch max.message.bytes=123456 --yes");
    console.succeed("produce scratch --partition 0 --file records");
    console.succeed("partition reassign scratch/0 --to-node 2 --yes");
    console.succeed("partition reassign scratch/1 --to-node 1 --yes");
    console.succeed("leaders balance --yes");

    let topics = console.referee.topics();
    console.check_equal(
        partitions_of(&topics, "scratch"),
        vec![json!([2, [2], 1]), json!([1, [1], 1])],
    );
    console.check(topics.contains("retention.ms=2592000000"), &topics);
    console.check(topics.contains("max.message.bytes=123456"), &topics);

    console.succeed("topic trim scratch --partition 0 --before 3 --yes");
    console.check_equal(console.referee.start_offset("scratch"), Some(3));

    console.succeed("group seek audit --topic scratch --partition 0 --to 7 --yes");
    console.check_equal(console.referee.group_offsets("audit"), json!([7, 10, 3]));
    console.succeed("group delete audit --yes");
    console.check_equal(console.referee.group_offsets("audit"), Value::Null);

    let resent = console.data("consume orders --records 0:2-4 --resend-to scratch --yes");
    console.check_equal(&resent["records"], &json!(3));

    console.succeed("topic delete scratch --checks=warn --yes");
    console.check_equal(
        partitions_of(&console.referee.topics(), "scratch"),
        Vec::new(),
    );
}

fn change_access(console: &mut Console<'_>) {
    console.succeed("user create alice --password-file password --yes");
    console.succeed("user set-password alice --password-file password --iterations 5000 --yes");
    console.succeed("quota set --user alice consumer_byte_rate=7KiB/s --yes");
    let users = console.referee.users();
    console.check(users.contains("iterations=5000"), &users);
    console.check(users.contains("consumer_byte_rate=7168"), &users);

    console.succeed("acl create --allow alice --operation read --topic orders --yes");
    let acls = console.referee.acls();
    console.check(acls.contains("User:alice, host=*, operation=READ"), &acls);

    console.succeed("acl delete --principal alice --yes");
    console.succeed("quota delete --user alice --yes");
    console.succeed("user delete alice --yes");
    let left = console.referee.users() + &console.referee.acls();
    console.check(!left.contains("alice"), &left);
}

fn apply_and_undo(console: &mut Console<'_>) {
    console.expect("diff kafka.toml", &[10]);

    for (line, is_applied) in [
        ("apply kafka.toml --yes", true),
        ("journal undo --yes", false),
    ] {
        console.succeed(line);
        let state = console.referee.topics() + &console.referee.acls() + &console.referee.users();
        for value in [
            "retention.ms=3456000000",
            "User:carol, host=*, operation=WRITE",
            "producer_byte_rate=9216",
        ] {
            console.check(state.contains(value) == is_applied, &state);
        }
    }
}

fn check_denials(console: &mut Console<'_>) {
    for line in [
        "topic create scratch -p 1 -r 1 --yes",
        "topic add-partitions orders --total 4 --yes",
        "topic alter orders --set retention.ms=30d --yes",
        "config set --topic orders max.message.bytes=123456 --yes",
        "produce orders --partition 0 --file records",
        "partition reassign orders/0 --to-node 1,2 --checks warn --yes",
        "topic trim orders --partition 0 --before 3 --yes",
        "group seek billing --topic orders --partition 0 --to 7 --yes",
        "group delete billing --yes",
        "topic delete orders --checks=warn --yes",
        "user create alice --password-file password --yes",
        "user set-password watcher --password-file password --yes",
        "user delete watcher --checks warn --yes",
        "quota set --user alice consumer_byte_rate=7KiB/s --yes",
        "quota delete --user bulk --yes",
        "acl create --allow alice --operation read --topic orders --yes",
        "acl delete --principal watcher --yes",
        "diff kafka.toml",
        "apply kafka.toml --yes",
    ] {
        console.deny(line);
    }

    // The last change was denied, so its earlier values are still in effect.
    console.succeed("journal undo --yes");

    // It needs a right only if a leader is not the preferred one.
    console.expect("leaders balance --yes", &[0, 1]);

    if console.broker == Broker::OldestKafka {
        console.expect("txn abort payer --yes", &[2]);
    } else {
        console.deny("txn abort payer --yes");
        console.check_equal(console.referee.has_open_transaction(), true);
    }
}
