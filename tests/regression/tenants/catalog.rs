//! What a tenant can do to the catalog and the audit log.

use chronik_client::requests::{self, new_topic};
use chronik_client::{metadata_request, text, topic_name};
use chronik_local::wait;
use chronik_security::credentials::Credentials;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::{CreatePartitionsRequest, FindCoordinatorRequest};
use serde_json::{Value, json};

use crate::support::attacks::{self, FOLLOWER_LIST, LEADER_LIST};
use crate::support::peer::{exchange, hello, peer_port};
use crate::support::security::TIMEOUT;
use crate::support::tenants::{Fixture, PASSWORD};
use crate::support::topics::alter_configs;
use crate::support::wire::Wire;
use crate::support::{Broker, counter, test_dir};

const INVALID_CONFIG: i16 = 40;
const POLICY_VIOLATION: i16 = 44;
const GROUP_ID_NOT_FOUND: i16 = 69;

fn create(wire: &mut Wire, name: &str, partitions: i32, configs: &[(&str, &str)]) -> i16 {
    let request = requests::create_topics([new_topic(name, partitions, 1, configs)], TIMEOUT);
    wire.call(5, &request).topics[0].error_code
}

fn extend(wire: &mut Wire, name: &str, total: i32) -> i16 {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(name))
        .with_count(total)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(60_000);
    wire.call(2, &request).results[0].error_code
}

/// Asks to delete so many groups that do not exist, and returns their error codes.
fn delete_groups(wire: &mut Wire, prefix: &str, count: usize) -> Vec<i16> {
    let request = attacks::delete_unknown_groups(prefix, count);
    let results = wire.call(2, &request).results;
    results.iter().map(|result| result.error_code).collect()
}

fn assert_logged(events: &[Value], expected: &Value) {
    let fields = expected.as_object().unwrap();
    let is_logged = events
        .iter()
        .any(|event| fields.iter().all(|(name, value)| event[name] == *value));
    assert!(is_logged, "none of {} events is {expected}", events.len());
}

#[test]
fn config_values_are_bounded_on_both_ports() {
    let node = Fixture::start(&[]);
    let mut wire = node.add_tenant("mallory");
    assert_eq!(create(&mut wire, "mallory", 1, &[]), 0);

    let padded = format!("{}1000", " ".repeat(2000));
    assert_eq!(
        create(&mut wire, "mallory-2", 1, &[("retention.ms", &padded)]),
        INVALID_CONFIG
    );
    assert_eq!(
        alter_configs(&mut wire, "mallory", &[("retention.ms", Some(&padded))]),
        INVALID_CONFIG
    );

    let configs = json!({LEADER_LIST: "x".repeat(32_768)});
    for (path, body) in [
        (
            "/v1/topics/create",
            json!({"name": "long", "configs": configs}),
        ),
        (
            "/v1/configs/alter",
            json!({"topic": "mallory", "set": configs}),
        ),
    ] {
        let (status, error) = node.call(&node.security.admin(), path, &body);
        assert!(
            status == 400 && error.contains("at most 32767"),
            "{path}: {status}"
        );
    }
    node.broker.finish();
}

#[test]
fn appending_cannot_grow_a_list_beyond_the_longest_value() {
    let broker = Broker::start_with(&[]);
    let mut wire = Wire::connect(&broker);
    assert_eq!(create(&mut wire, "orders", 1, &[]), 0);

    for (node, expected) in [(1, 0), (1, 0), (2, INVALID_CONFIG)] {
        let request = attacks::append_throttled_replicas("orders", node, 3000);
        assert_eq!(wire.call(1, &request).responses[0].error_code, expected);
    }
    broker.finish();
}

#[test]
fn a_tenant_cannot_fill_the_catalog_against_the_others() {
    let mut node = Fixture::start(&[]);
    let mut mallory = node.add_tenant("mallory");
    let list = "x".repeat(32_000);
    let configs = [(LEADER_LIST, list.as_str()), (FOLLOWER_LIST, list.as_str())];

    let mut last_error = 0;
    for request in attacks::bulky_topics("mallory") {
        let response = mallory.call(4, &request);
        last_error = response.topics[99].error_code;
    }
    assert_eq!(last_error, POLICY_VIOLATION);
    assert!(
        counter(
            &node.broker,
            "chronik_pool_refusals_total{pool=\"catalog\"}"
        ) > 0
    );

    node.broker.kill_and_restart();
    let mut mallory = node.connect(&node.security.user("mallory", PASSWORD));
    assert_eq!(
        create(&mut mallory, "mallory-more", 1, &configs),
        POLICY_VIOLATION
    );
    assert_eq!(
        create(&mut node.add_tenant("alice"), "alice", 1, &configs),
        0
    );

    wait::until("the warning", TIMEOUT, || {
        let health = node.call_as_admin("/v1/cluster/health", &Value::Null);
        health.contains("User:mallory holds 87 %").then_some(())
    })
    .unwrap();
    node.broker.finish();
}

#[test]
fn an_oversized_peer_frame_is_counted_and_logged_as_an_error() {
    let broker = Broker::start_with(&[]);
    let (port, _) = peer_port(&broker);

    // The HTTP/2 frame of the hello also gets the prefix of a second gRPC message, which announces 256 MiB.
    let mut request = hello(2);
    let magic = request
        .windows(4)
        .position(|bytes| bytes == b"CHRK")
        .unwrap();
    let frame_length = magic - 13;
    request[frame_length] += 5;
    request.extend([0, 0x10, 0, 0, 0]);
    exchange(port, &Credentials::default(), &request);

    assert_eq!(
        counter(
            &broker,
            "chronik_peer_refused_total{kind=\"oversized_frame\"}"
        ),
        1
    );
    wait::until("the error in the log", TIMEOUT, || {
        let errors = broker.unexpected_errors(&[]).unwrap();
        errors
            .into_iter()
            .find(|line| line.contains("exceeds the limit"))
    })
    .unwrap();
}

#[test]
fn a_user_creates_no_more_partitions_than_its_quota() {
    let node = Fixture::start(&[]);
    for (user, limit) in [(None, 4), (Some("alice"), 6)] {
        let quota = json!({"entity": [{"entity_type": "user", "name": user}], "set": {"max_partitions": limit}});
        node.call_as_admin("/v1/security/quotas/alter", &quota);
    }
    let mut bob = node.add_tenant("bob");

    // Each of the two topics would fit alone.
    let topics = ["bob-a", "bob-b"].map(|name| new_topic(name, 3, 1, &[]));
    let results = bob
        .call(5, &requests::create_topics(topics, TIMEOUT))
        .topics;
    assert_eq!(results[0].error_code, 0);
    assert_eq!(results[1].error_code, POLICY_VIOLATION);

    // Partitions count for the user who adds them, not for the creator of the topic.
    node.call_as_admin(
        "/v1/topics/create",
        &json!({"name": "bob-given", "partitions": 10}),
    );
    assert_eq!(extend(&mut bob, "bob-given", 12), POLICY_VIOLATION);
    assert_eq!(extend(&mut bob, "bob-given", 11), 0);

    let automatic = metadata_request(Some(&["bob-auto"][..])).with_allow_auto_topic_creation(true);
    assert_eq!(
        bob.call(4, &automatic).topics[0].error_code,
        POLICY_VIOLATION
    );
    assert_eq!(create(&mut node.add_tenant("alice"), "alice", 6, &[]), 0);

    bob.call(4, &requests::delete_topics(&["bob-a"], TIMEOUT));
    assert_eq!(create(&mut bob, "bob-b", 3, &[]), 0);
    node.broker.finish();
}

#[test]
fn an_operator_cannot_delete_records_through_the_tiered_storage_keys() {
    let node = Fixture::start(&[]);
    let operator = node.add_user("olga");
    node.call_as_admin(
        "/v1/security/roles/set",
        &json!({"principal": "User:olga", "role": "operator"}),
    );
    node.call_as_admin("/v1/topics/create", &json!({"name": "orders"}));

    for (key, value, expected) in [
        ("max.message.bytes", "2000000", 200),
        ("segment.ms", "1", 403),
        ("local.retention.ms", "1", 403),
        ("local.retention.bytes", "1", 403),
        ("remote.storage.enable", "true", 403),
        ("remote.log.copy.disable", "true", 403),
        ("remote.log.delete.on.disable", "true", 403),
    ] {
        for body in [
            json!({"topic": "orders", "set": {key: value, "segment.jitter.ms": "1"}}),
            json!({"topic": "orders", "reset": [key]}),
        ] {
            let (status, _) = node.call(&operator, "/v1/configs/alter", &body);
            assert_eq!(status, expected, "{body}");
        }
    }
    node.broker.finish();
}

#[test]
fn a_tenant_cannot_rotate_security_events_out_of_the_audit_log() {
    let logs = test_dir();
    let file = logs.path().join("audit.log");
    let node = Fixture::start(&[
        ("audit.file", file.to_str().unwrap()),
        ("audit.max_file_size", "8KiB"),
        ("audit.keep_files", "1"),
    ]);
    let mut mallory = node.add_tenant("mallory");

    // Denials rotate `audit.log.access`, and failed changes then rotate `audit.log`.
    delete_groups(&mut mallory, "forbidden", 200);
    delete_groups(&mut mallory, "payroll", 1);
    wait::until("the coordinator", TIMEOUT, || {
        mallory.call(
            3,
            &FindCoordinatorRequest::default().with_key(text("mallory-0")),
        );
        (delete_groups(&mut mallory, "mallory", 1) == [GROUP_ID_NOT_FOUND]).then_some(())
    })
    .unwrap();
    delete_groups(&mut mallory, "mallory", 500);

    let events = node.read_audit_events(logs.path());
    assert_logged(
        &events,
        &json!({"action": "Security.SetUser", "resource": "user:mallory"}),
    );
    assert_logged(
        &events,
        &json!({"action": "create-acl", "class": "security"}),
    );
    assert_logged(
        &events,
        &json!({"resource": "group:payroll-0", "outcome": "denied"}),
    );
    node.broker.finish();
}

#[test]
fn a_user_without_rights_cannot_strip_the_names_from_the_events_of_others() {
    let logs = test_dir();
    let file = logs.path().join("audit.log");
    let node = Fixture::start(&[("audit.file", file.to_str().unwrap())]);
    let mut mallory = node.connect(&node.add_user("mallory"));
    let mut alice = node.add_tenant("alice");

    delete_groups(&mut mallory, "noise", 5000);
    delete_groups(&mut alice, "payroll", 1);

    let events = node.read_audit_events(logs.path());
    assert_logged(
        &events,
        &json!({"principal": "User:alice", "resource": "group:payroll-0"}),
    );
    assert_logged(
        &events,
        &json!({"principal": "User:mallory", "action": "(various)"}),
    );
    assert!(
        events
            .iter()
            .all(|event| event["outcome"] != "login_succeeded")
    );
    node.broker.finish();
}

#[test]
fn successful_logins_are_recorded_on_request() {
    let logs = test_dir();
    let file = logs.path().join("audit.log");
    let node = Fixture::start(&[
        ("audit.file", file.to_str().unwrap()),
        ("audit.logins", "true"),
    ]);
    node.add_tenant("alice");

    let events = node.read_audit_events(logs.path());
    for (principal, listener) in [("User:alice", "default"), ("User:admin", "admin")] {
        let login =
            json!({"principal": principal, "listener": listener, "outcome": "login_succeeded"});
        assert_logged(&events, &login);
    }
    node.broker.finish();
}
