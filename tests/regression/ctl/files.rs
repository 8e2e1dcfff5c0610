//! `export`, `diff`, `apply`, `journal undo`, copied offsets and the checks before a deletion, on Chronik and on Kafka.

use std::fs;
use std::process::Stdio;

use chronik_local::{KafkaOptions, Node, wait};

use crate::support::batches::{batch_at, now_ms};
use crate::support::ctl::RUN_BOUND;
use crate::support::home::Home;
use crate::support::partitions::try_append;
use crate::support::random::Random;
use crate::support::security::secured_broker;
use crate::support::tolerant_options;
use crate::support::wire::Wire;

const FILE: &str = r#"
topics = [
    { name = "shop.orders", partitions = 2, replicas = 1, config = { retention.ms = "30d", max.message.bytes = 2097152 } },
    { name = "shop.stock", partitions = 1, config = { cleanup.policy = "compact,delete", min.cleanable.dirty.ratio = 0.25 } },
    { name = "shopping", partitions = 1 },
]
acls = [
    { principal = "User:billing", permission = "allow", operations = ["read", "describe"], resource = "topic", name = "shop.", prefixed = true },
    { principal = "User:CN=a \"b\"", permission = "deny", operations = ["all"], resource = "group", name = "*", host = "10.0.0.7" },
    { principal = "User:ops", permission = "allow", operations = ["alter-configs"], resource = "cluster" },
]
quotas = [
    { user = "billing", limits = { consumer_byte_rate = "10MiB/s", request_percentage = 12.5 } },
    { default_user = true, client_id = "bulk", limits = { producer_byte_rate = 1001 } },
    { ip = "10.0.0.7", limits = { connection_creation_rate = 20 } },
]
"#;

/// Changes that can be undone. `N` stands for a number from 1 to 9.
const CHANGES: [&str; 12] = [
    "topic alter shop.orders --set retention.ms=Nd --set segment.ms=Nh",
    "topic alter shop.orders --reset retention.ms --reset max.message.bytes",
    "config set --cluster log.retention.ms=N0d",
    "acl create --allow userN --allow billing --operation read,write --topic shop. --prefixed",
    "acl delete --principal billing",
    "quota set --user billing producer_byte_rate=NMiB/s request_percentage=none",
    "quota delete --user billing",
    "group seek billing --topic shop.orders --partition 0 --to N",
    "group seek billing --topic shop.orders --to end",
    "group seek billing --topic shopping --to start",
    "group delete billing",
    "apply kafka.toml",
];

/// One broker, and a home directory whose current context leads to it.
struct Site {
    node: Node,
    home: Home,
}

impl Site {
    fn start_chronik() -> Site {
        let home = Home::new();
        let options = tolerant_options(&home.dir).with("group.initial_rebalance_delay", "0ms");
        Site::connect(options.start().unwrap(), home)
    }

    fn start_kafka() -> Site {
        let home = Home::new();
        let options = KafkaOptions::new(home.dir.path())
            .with(
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            )
            .with("super.users", "User:ANONYMOUS")
            .with("offsets.topic.num.partitions", "1");
        Site::connect(options.start().unwrap(), home)
    }

    fn connect(node: Node, home: Home) -> Site {
        home.succeed(&format!("context add local -b {}", node.bootstrap()));
        Site { node, home }
    }
}

#[test]
fn an_export_recreates_a_cluster_and_drift_is_found_and_removed() {
    let source = Site::start_chronik();
    let copy = Site::start_chronik();
    apply_file(&source.home, FILE);
    check_copy(&source.home, &copy.home);
    check_drift(&copy.home);
    check_prune(&copy.home);
}

#[test]
fn a_change_and_its_undo_restore_the_state() {
    let site = Site::start_chronik();
    apply_file(&site.home, FILE);
    check_undo(&site.home, 1);
}

#[test]
fn offsets_are_copied_and_restored_only_where_they_mean_the_same() {
    check_offsets(&Site::start_chronik().home);
}

#[test]
fn a_deletion_names_the_clients_that_it_would_hurt() {
    let site = Site::start_chronik();
    site.home.check_round_trip();
    check_deletions(&site.home);

    // A mirror keeps the timestamps of old records.
    site.home.succeed("topic create mirrored -p 1 -r 1 --yes");
    let mut mirror = Wire::connect_to(site.node.kafka_address());
    assert_eq!(
        try_append(
            &mut mirror,
            "mirrored",
            0,
            batch_at(b"old", now_ms() - 3_600_000)
        ),
        0
    );
    site.home.fail(
        "topic delete mirrored --yes",
        11,
        "is being written by the client",
    );
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn files_and_undo_work_on_kafka_and_between_the_brokers() {
    let chronik = Site::start_chronik();
    let kafka = Site::start_kafka();
    apply_file(&chronik.home, FILE);
    check_copy(&chronik.home, &kafka.home);
    check_copy(&kafka.home, &Site::start_chronik().home);

    check_drift(&kafka.home);
    check_prune(&kafka.home);
    check_undo(&kafka.home, 3);
    check_offsets(&kafka.home);
    check_deletions(&kafka.home);

    // A broker's own setting hides the cluster's, which the undo needs.
    kafka
        .home
        .succeed("config set --cluster log.retention.ms=100d --yes");
    kafka
        .home
        .succeed("config set --node 1 log.retention.ms=200d --yes");
    kafka
        .home
        .succeed("config set --cluster log.retention.ms=300d --yes");
    assert!(
        kafka
            .home
            .succeed("journal undo --yes")
            .contains("300d -> 100d")
    );
}

#[test]
fn a_tenant_gets_no_incomplete_export_and_finishes_an_apply_that_was_denied_halfway() {
    let home = Home::new();
    let (broker, security) = secured_broker(|options| options);
    let properties = security.admin().java_properties().unwrap();
    fs::write(home.path("admin.properties"), properties.expose()).unwrap();
    fs::write(home.path("password"), "the-password-of-the-tenant").unwrap();
    home.succeed(&format!(
        "context add local -F admin.properties -b {}",
        broker.bootstrap()
    ));
    home.succeed("user create tenant --password-file password --yes");
    home.succeed("acl create --allow tenant --operation all --topic shop --prefixed --yes");
    let tenant = "--admin none --sasl-user tenant --password-from file:password";

    home.fail(
        &format!("export --only topics {tenant}"),
        1,
        "all topics that match *",
    );
    home.fail(&format!("export shop.* {tenant}"), 1, "listing ACLs");
    home.succeed(&format!("export shop.* --only topics {tenant}"));

    // The Kafka protocol has no dry run for ACLs, so this denial comes after the topics are created.
    home.succeed("acl create --allow tenant --operation describe,alter-configs --cluster --yes");
    fs::write(home.path("kafka.toml"), FILE).unwrap();
    let apply = format!("apply kafka.toml --yes {tenant}");
    home.fail(&apply, 1, "stopped: creating ACLs");
    home.succeed("topic describe shop.orders");

    // An undo mentions only the topics that are left.
    let halfway = last_id(&home);
    home.succeed("topic delete shop.stock --yes");
    let plan = home.succeed(&format!("journal undo {halfway} --dry-run"));
    assert!(
        plan.contains("shop.orders") && !plan.contains("shop.stock"),
        "{plan}"
    );

    home.succeed("acl create --allow tenant --operation alter --cluster --yes");
    home.succeed(&apply);
    home.succeed("diff kafka.toml");

    let plan = home.succeed("user delete tenant --dry-run");
    assert!(plan.contains("cannot be undone"), "{plan}");
    home.confirm_after(&format!("topic delete shopping {tenant}"), || {
        let plan = home.succeed("user delete tenant --dry-run");
        assert!(plan.contains("from 127.0.0.1 with the client id"), "{plan}");
    });
    broker.finish();
}

fn apply_file(home: &Home, text: &str) {
    fs::write(home.path("kafka.toml"), text).unwrap();
    home.succeed("apply kafka.toml --yes");
    home.succeed("diff kafka.toml");
}

fn check_copy(source: &Home, empty: &Home) {
    let exported = source.succeed("export");
    apply_file(empty, &exported);
    assert_eq!(empty.succeed("export"), exported);

    fs::write(empty.path("kafka.toml"), FILE).unwrap();
    assert!(empty.succeed("apply kafka.toml").contains("nothing to do"));
}

fn check_drift(home: &Home) {
    let original = home.succeed("export");
    home.succeed("topic alter shop.orders --set segment.ms=1h --reset retention.ms --yes");
    home.succeed("acl create --allow billing --operation write --topic shop. --prefixed --yes");
    home.succeed("quota delete --ip 10.0.0.7 --yes");

    for (old, new, code, message) in [
        ("partitions = 2", "partitions = 1", 11, "FEWER_PARTITIONS"),
        ("replicas = 1", "replicas = 3", 11, "rebalance"),
        ("cleanup.policy", "cleanup.polcy", 2, "topic shop.stock"),
        ("\"shop.\"", "\"shop.*\"", 11, "NO_EFFECT"),
    ] {
        fs::write(home.path("wrong.toml"), FILE.replace(old, new)).unwrap();
        home.fail("apply wrong.toml --yes", code, message);
    }
    for (line, other) in [
        (
            "apply kafka.toml",
            "topic alter shop.orders --set segment.ms=2h",
        ),
        (
            "topic alter shop.orders --reset segment.ms",
            "topic alter shop.orders --set segment.ms=3h",
        ),
        (
            "quota delete --user billing",
            "quota set --user billing request_percentage=30",
        ),
    ] {
        let output = home.confirm_after(line, || {
            home.succeed(&format!("{other} --yes"));
        });
        assert!(output.contains("STALE"), "{line}: {output}");
    }

    home.fail("diff kafka.toml", 10, "needs 5 changes");
    apply_file(home, FILE);
    assert_eq!(home.succeed("export"), original);
}

fn check_prune(home: &Home) {
    let original = home.succeed("export");
    fs::write(home.path("shop.toml"), home.succeed("export shop.*")).unwrap();
    home.succeed("topic create shop.old -p 1 -r 1 --yes");
    home.succeed("acl create --allow old --operation read --topic shop.old --yes");
    home.succeed("diff shop.toml");
    home.fail("diff shop.toml --prune", 10, "delete topic shop.old");
    home.fail("apply kafka.toml --prune --yes", 2, "needs a match");
    home.fail("apply shop.toml --prune --yes", 11, "HASH_REQUIRED");

    let plan_prune = || {
        let plan = home.succeed("apply shop.toml --prune --dry-run");
        let (_, hash) = plan.split_once("--hash ").unwrap();
        format!("apply shop.toml --prune --yes --hash {}", &hash[..16])
    };
    let outdated = plan_prune();
    home.succeed("quota set --user shop.old producer_byte_rate=1MiB/s --yes");
    home.fail(&outdated, 12, "have changed");

    home.succeed(&plan_prune());
    assert_eq!(home.succeed("export"), original);
}

fn describe_state(home: &Home) -> String {
    // This fails while the group is deleted.
    let offsets = home
        .finish(&mut home.command("group export billing"))
        .stdout;
    offsets + &home.succeed("export") + &home.succeed("config get --cluster --changed")
}

/// Each round makes all changes in a random order, and then undoes them from the last to the first.
fn check_undo(home: &Home, rounds: u64) {
    fs::write(home.path("records"), "record\n".repeat(10)).unwrap();
    home.succeed("produce shop.orders --partition 0 --file records");
    home.succeed("group seek billing --topic shop.orders --partition 0 --to 0 --yes");

    for seed in 0..rounds {
        let mut random = Random(seed);
        let mut changes = CHANGES;
        changes.sort_by_cached_key(|_| random.draw());

        let mut history = Vec::new();
        for change in changes {
            let line = change.replace('N', &(1 + random.draw() % 9).to_string());
            let before = describe_state(home);
            if !home
                .succeed(&format!("{line} --yes"))
                .contains("nothing to do")
            {
                history.push((last_id(home), before));
            }
        }
        while let Some((id, before)) = history.pop() {
            let output = home.succeed(&format!("journal undo {id} --yes"));
            assert_eq!(describe_state(home), before, "seed {seed}: {output}");
        }
    }
}

fn last_id(home: &Home) -> String {
    home.succeed("journal -n 1 -o tsv --columns id --no-headers")
        .trim()
        .to_owned()
}

fn check_offsets(home: &Home) {
    let offset_of =
        |group: &str| home.data(&format!("group export {group}"))["offsets"]["greetings/0"].clone();
    home.check_round_trip();
    home.fail("journal undo --yes", 11, "cannot be undone");
    home.succeed("produce greetings --file input");
    home.succeed("group seek first --topic greetings --to 2020-01-01T01:00:00+01:00 --yes");
    fs::write(home.path("saved.toml"), home.succeed("group export first")).unwrap();

    // A command that is killed leaves only its first line in the journal.
    home.succeed("group seek first --to +1 --yes");
    let skip = last_id(home);
    let journal = home.path(".local/state/chronik/journal.jsonl");
    let lines = fs::read_to_string(&journal).unwrap();
    fs::write(&journal, lines.trim_end().rsplit_once('\n').unwrap().0).unwrap();
    assert!(home.succeed("journal").contains("unfinished"));
    home.succeed("journal undo --yes");
    assert!(home.succeed("journal undo --yes").contains("nothing to do"));
    assert_eq!(offset_of("first"), 0);

    home.succeed("group seek first --to end --yes");
    home.fail(
        &format!("journal undo {skip} --yes"),
        12,
        "greetings/0: 1 -> 2",
    );
    home.succeed("group seek second --to-group first --yes");
    assert_eq!(offset_of("second"), 2);
    home.succeed("group seek second --to-file saved.toml --yes");
    assert_eq!(offset_of("second"), 0);

    home.succeed("topic add-partitions greetings --total 2 --yes");
    home.fail("group seek second --to +1 --yes", 11, "NO_COMMITTED_OFFSET");
    home.fail(
        "group seek second --topics orders:1 --to 31",
        2,
        "--topic orders --partition 1",
    );

    let foreign = home
        .succeed("group export first")
        .replace("cluster_id = \"", "cluster_id = \"other-");
    fs::write(home.path("foreign.toml"), foreign).unwrap();
    home.fail(
        "group seek second --to-file foreign.toml --yes",
        11,
        "is from cluster other-",
    );

    home.succeed("topic delete greetings --checks warn --yes");
    home.check_round_trip();
    home.fail(
        "group seek second --to-file saved.toml --yes",
        12,
        "has been recreated",
    );
    home.fail(
        &format!("journal undo {skip} --yes"),
        12,
        "has been recreated",
    );
}

fn check_deletions(home: &Home) {
    home.succeed("topic create busy watched -p 1 -r 1 --yes");
    let output = home.confirm_after("topic delete busy", || {
        home.succeed("produce busy --file input");
    });
    assert!(output.contains("IN_USE"), "{output}");
    home.fail(
        "topic delete busy --yes",
        11,
        "IN_USE: topic busy was written",
    );

    home.fail(
        "topic delete greetings busy --yes",
        11,
        "also IN_USE: topic greetings",
    );

    home.succeed("group seek slow --topic busy --to start --yes");
    home.succeed("group seek fast --topic busy --to end --yes");
    for line in [
        "topic trim busy --before end",
        "topic alter busy --set retention.ms=1",
        "topic delete busy --checks warn",
    ] {
        let plan = home.succeed(&format!("{line} --dry-run"));
        assert!(plan.contains("group slow loses 1 record"), "{plan}");
        assert!(
            plan.contains("cannot be undone") && !plan.contains("group fast"),
            "{plan}"
        );
    }

    let mut consumer = home
        .command("consume watched --group live -f")
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let refused = wait::until("the consumer to be assigned the topic", RUN_BOUND, || {
        let ended = home.finish(&mut home.command("topic delete watched --dry-run"));
        ended
            .stderr
            .find("IN_USE: topic watched is being consumed by group live")
    });
    consumer.kill().unwrap();
    consumer.wait().unwrap();
    refused.unwrap();
}
