//! `chronikctl migrate` between two real clusters. `mirror_maker.rs` also runs it on a copy that MirrorMaker made.

use std::collections::BTreeSet;
use std::fs;

use chronik_client::{requests, text, topic_name};
use chronik_local::{KafkaOptions, Node, wait};
use kafka_protocol::messages::*;

use super::{CHANGE_BOUND, Ended, command, run};
use crate::support::ctl::add_source;
use crate::support::topics::create_topic;
use crate::support::transactional_producer::{Producer, call_any};
use crate::support::wire::Wire;
use crate::support::{is_kafka_the_target, test_dir, tolerant_options};

#[test]
fn check_and_verify_follow_a_migration() {
    let dir = test_dir();
    let source = tolerant_options(&dir).start().unwrap();
    migrate(&source, &[]);
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn check_and_verify_follow_a_migration_from_kafka() {
    let dir = test_dir();
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let source = KafkaOptions::new(dir.path())
        .with("authorizer.class.name", authorizer)
        .with("super.users", "User:ANONYMOUS")
        .with("ssl.client.auth", "required")
        .with("delegation.token.secret.key", "not a secret")
        .with("log.cleaner.delete.retention.ms", "1000")
        .start();
    migrate(
        &source.unwrap(),
        &[
            "CLIENT_CERTIFICATES",
            "SUPER_USERS",
            "DELEGATION_TOKENS",
            "DEFAULT_DIFFERS",
        ],
    );
}

/// `also_found` are the codes that `check` must report for this source only.
fn migrate(source: &Node, also_found: &[&str]) {
    if is_kafka_the_target() {
        return;
    }
    let dir = test_dir();
    let home = test_dir();
    let target = &tolerant_options(&dir).start().unwrap();
    let ctl = |line: &str| run(command(&home).args(line.split(' ')), &home);
    let succeed = |line: &str| {
        let ended = ctl(line);
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
    };
    let admin = target.admin_address().unwrap();
    succeed(&format!("context add new --admin {admin}"));
    add_source(&home, &source.kafka_address().to_string());
    let configs = [("segment.ms", "600000"), ("max.message.bytes", "100000000")];
    create_topic(
        &mut Wire::connect_to(source.kafka_address()),
        "orders",
        &configs,
    );
    let mut producer = Producer::start(&[source], "a", "orders");
    producer.send("first");
    producer.commit();
    producer.send("aborted");
    producer.abort();
    let second = producer.send("second");
    producer.send("third");
    producer.commit();
    commit_offset(source, "orders", second);
    allow_reading(source, "orders");
    // The markers follow the response to the commit.
    let records = wait::until("the committed records", CHANGE_BOUND, || {
        let records = ctl("consume orders -c old --isolation read-committed -o jsonl").stdout;
        (records.lines().count() == 3).then_some(records)
    });
    let records = records.unwrap();

    let (exit, found) = codes(&ctl("migrate check old -o json"));
    let common = [
        "ACL_MISSING",
        "ACLS_NOT_ENFORCED",
        "CONFIG_NO_EFFECT",
        "RECORD_SIZE",
    ];
    let mut expected = common.iter().chain(also_found);
    assert!(
        exit == 0 && expected.all(|code| found.contains(*code)),
        "{found:?}"
    );

    let assert_verify = |exit: i32, expected: &[&str]| {
        let ended = ctl("migrate verify old --prefix old. -o json");
        let expected = expected.iter().map(ToString::to_string).collect();
        assert_eq!(codes(&ended), (exit, expected), "{ended:?}");
    };
    let copy = |skipped: usize, count: usize| {
        let file = home.path().join("records.jsonl");
        let lines = records.split_inclusive('\n').skip(skipped).take(count);
        fs::write(&file, lines.collect::<String>()).unwrap();
        succeed(&format!(
            "produce old.orders --json --file {}",
            file.display()
        ));
    };
    assert_verify(10, &["ACL_MISSING", "TOPIC_MISSING"]);
    allow_reading(target, "old.orders");
    create_topic(
        &mut Wire::connect_to(target.kafka_address()),
        "old.orders",
        &[],
    );
    copy(0, 2);
    assert_verify(10, &["CONFIG_DIFFERS", "OFFSET_MISSING", "RECORDS_BEHIND"]);
    succeed("topic alter old.orders --set max.message.bytes=100000000 --yes");
    if also_found.contains(&"DEFAULT_DIFFERS") {
        succeed("topic alter old.orders --set delete.retention.ms=1000 --yes");
    }
    copy(2, 1);
    commit_offset(target, "old.orders", 2);
    assert_verify(10, &["OFFSET_DIFFERS"]);
    commit_offset(target, "old.orders", 1);
    assert_verify(0, &[]);
    copy(0, 1);
    assert_verify(0, &["RECORDS_APPENDED"]);
    // Compaction would keep "third" in the source and "first" in the copy.
    succeed(
        "topic alter old.orders --set cleanup.policy=compact --set min.compaction.lag.ms=1d --yes",
    );
    assert_verify(10, &["CONFIG_DIFFERS", "RECORDS_DIFFER"]);

    let compacted = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "60000"),
    ];
    create_topic(
        &mut Wire::connect_to(source.kafka_address()),
        "prices",
        &compacted,
    );
    let (_, found) = codes(&ctl("migrate check old -o json"));
    assert!(
        found.contains("COMPACTION_HEAD")
            && found.contains("COMPACTION_LAG")
            && found.contains("COMPACTED_MOVE"),
        "{found:?}"
    );
}

/// Returns the exit code and the codes of the findings.
fn codes(ended: &Ended) -> (i32, BTreeSet<String>) {
    let json = ended.json();
    let findings = json["data"]["findings"].as_array();
    let findings = findings.unwrap_or_else(|| panic!("{ended:?}")).iter();
    let codes = findings.map(|finding| finding["code"].as_str().unwrap().to_owned());
    (ended.code, codes.collect())
}

fn commit_offset(node: &Node, topic: &str, offset: i64) {
    let nodes = [node.kafka_address()];
    let find = requests::find_group_coordinator("billing");
    call_any(&nodes, 3, &find, |it| it.error_code).unwrap();
    let partition = offset_commit_request::OffsetCommitRequestPartition::default();
    let topic = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition.with_committed_offset(offset)]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text("billing")))
        .with_topics(vec![topic]);
    call_any(&nodes, 8, &request, |it| {
        it.topics[0].partitions[0].error_code
    })
    .unwrap();

    // Kafka's broker lists no groups while it loads any partition of their offsets.
    call_any(&nodes, 4, &ListGroupsRequest::default(), |it| it.error_code).unwrap();
}

fn allow_reading(node: &Node, topic: &str) {
    let acl = create_acls_request::AclCreation::default()
        .with_resource_type(2)
        .with_resource_name(text(topic))
        .with_resource_pattern_type(3)
        .with_principal(text("User:alice"))
        .with_host(text("*"))
        .with_operation(3)
        .with_permission_type(3);
    let request = CreateAclsRequest::default().with_creations(vec![acl]);
    call_any(&[node.kafka_address()], 2, &request, |it| {
        it.results[0].error_code
    })
    .unwrap();
}
