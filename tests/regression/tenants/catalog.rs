//! What a tenant can do to the catalog and the audit log.

use std::fs;
use std::path::Path;

use chronik_client::requests::{self, new_topic};
use chronik_client::{metadata_request, text, topic_name};
use chronik_local::{Security, wait};
use chronik_security::credentials::Credentials;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    CreatePartitionsRequest, DeleteGroupsRequest, FindCoordinatorRequest, GroupId,
    IncrementalAlterConfigsRequest,
};
use serde_json::{Value, json};

use crate::support::peer::{exchange, hello, peer_port};
use crate::support::security::{TIMEOUT, admin_client, log_in, secured_broker};
use crate::support::topics::alter_configs;
use crate::support::wire::Wire;
use crate::support::{Broker, counter, test_dir};

const PASSWORD: &str = "correct horse battery";
const LEADER_LIST: &str = "leader.replication.throttled.replicas";
const FOLLOWER_LIST: &str = "follower.replication.throttled.replicas";

const INVALID_CONFIG: i16 = 40;
const POLICY_VIOLATION: i16 = 44;
const GROUP_ID_NOT_FOUND: i16 = 69;

/// A secured node.
struct Fixture {
    broker: Broker,
    security: Security,
}

impl Fixture {
    fn start(settings: &[(&str, &str)]) -> Fixture {
        let (broker, security) = secured_broker(|mut options| {
            for (key, value) in settings {
                options = options.with(key, value);
            }
            options
        });
        Fixture { broker, security }
    }

    /// Calls the admin API, with a GET if the body is null. Returns the status and the response.
    fn call(&self, credentials: &Credentials, path: &str, body: &Value) -> (u16, String) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().unwrap();
        let client = runtime
            .block_on(admin_client(&self.broker, credentials))
            .unwrap();

        let request = if body.is_null() {
            client.http("GET", path, String::new())
        } else {
            client.http("POST", path, body.to_string())
        };
        let (status, response) = runtime.block_on(request).unwrap();
        (status, String::from_utf8_lossy(&response).into_owned())
    }

    fn call_as_admin(&self, path: &str, body: &Value) -> String {
        let (status, response) = self.call(&self.security.admin(), path, body);
        assert_eq!(status, 200, "{path}: {response}");
        response
    }

    /// Creates a user without any right.
    fn add_user(&self, name: &str) -> Credentials {
        let user = json!({"name": name, "password": PASSWORD});
        self.call_as_admin("/v1/security/users/set", &user);
        self.security.user(name, PASSWORD)
    }

    /// Creates a user with all rights on the topics and groups that begin with its name, and logs it in.
    fn add_tenant(&self, name: &str) -> Wire {
        let credentials = self.add_user(name);
        let acls = ["topic", "group"].map(|resource_type| {
            json!({"principal": format!("User:{name}"), "resource_type": resource_type, "pattern_type": "prefixed",
                "resource_name": name, "operation": "all", "permission": "allow"})
        });
        self.call_as_admin("/v1/security/acls/create", &json!({"acls": acls}));
        self.connect(&credentials)
    }

    fn connect(&self, credentials: &Credentials) -> Wire {
        Wire::from(log_in(self.broker.kafka_address(), credentials).unwrap())
    }

    /// Returns the events in all files of the audit log. They are written in order, so this waits for one more denial.
    fn read_audit_events(&self, dir: &Path) -> Vec<Value> {
        self.call(&self.security.anonymous(), "/the-last-event", &Value::Null);

        wait::until("the last audit event", TIMEOUT, || {
            let access = fs::read_to_string(dir.join("audit.log.access"));
            let lines = access
                .or_else(|_| fs::read_to_string(dir.join("audit.log")))
                .ok()?;
            (lines.contains("/the-last-event") && lines.ends_with('\n')).then_some(())
        })
        .unwrap();

        let mut events = Vec::new();
        for file in fs::read_dir(dir).unwrap() {
            for line in fs::read_to_string(file.unwrap().path()).unwrap().lines() {
                events.push(serde_json::from_str(line).unwrap());
            }
        }
        events
    }
}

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

fn append_to_list(wire: &mut Wire, topic: &str, items: &str) -> i16 {
    const APPEND: i8 = 2;
    const TOPIC: i8 = 2;

    let config = AlterableConfig::default()
        .with_name(text(LEADER_LIST))
        .with_config_operation(APPEND)
        .with_value(Some(text(items)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    wire.call(1, &request).responses[0].error_code
}

/// Asks to delete so many groups that do not exist, and returns their error codes.
fn delete_groups(wire: &mut Wire, prefix: &str, count: usize) -> Vec<i16> {
    let names = (0..count).map(|number| GroupId(text(&format!("{prefix}-{number}"))));
    let request = DeleteGroupsRequest::default().with_groups_names(names.collect());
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
        let replicas = Vec::from_iter((0..3000).map(|partition| format!("{partition}:{node}")));
        assert_eq!(
            append_to_list(&mut wire, "orders", &replicas.join(",")),
            expected
        );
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
    for batch in 0..7 {
        let topics =
            (0..100).map(|number| new_topic(&format!("mallory-{batch}-{number}"), 1, 1, &configs));
        let response = mallory.call(4, &requests::create_topics(topics, TIMEOUT));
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

    // Partitions count for the user who adds them, whoever has created the topic.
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
        ("local.retention.ms", "1", 403),
        ("local.retention.bytes", "1", 403),
        ("remote.storage.enable", "true", 403),
        ("remote.log.copy.disable", "true", 403),
        ("remote.log.delete.on.disable", "true", 403),
    ] {
        for body in [
            json!({"topic": "orders", "set": {key: value, "segment.ms": "1"}}),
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
