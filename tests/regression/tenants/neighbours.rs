//! One tenant runs all attacks at once, while another produces, commits offsets and commits transactions.
//!
//! The other files of this directory check how the node responds to each attack. Here only the neighbour counts.

use std::fs;
use std::thread;

use chronik_client::requests::{self, new_topic};
use chronik_client::{metadata_request, text};
use chronik_local::{probe, wait};
use kafka_protocol::messages::TransactionalId;
use kafka_protocol::protocol::Request;
use serde_json::json;

use crate::support::attacks::{self, LEADER_LIST};
use crate::support::batches::batch;
use crate::support::security::TIMEOUT;
use crate::support::tenants::{Fixture, PASSWORD};
use crate::support::wire::Wire;
use crate::support::{counter, drive, fetch_session, python, test_dir};

/// These two have all rights on their own prefix, and a topic of their name.
const NEIGHBOUR: &str = "alice";
const ATTACKER: &str = "mallory";
/// The attacker's second login, which has no ACL.
const STRANGER: &str = "stranger";
const PARTITIONS: i32 = 100;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;

const ATTACKS: [fn(&Fixture); 10] = [
    send_amplifying_requests,
    send_long_configs,
    fill_catalog,
    fill_group_coordinator,
    fill_transactional_ids,
    take_all_fetch_sessions,
    reconnect_beyond_quota,
    guess_passwords,
    flood_audit_log,
    offer_many_protocols,
];

#[test]
#[ignore = "full: it fills the catalog and every pool, which takes a minute or two"]
fn a_tenant_keeps_working_while_another_runs_every_attack() {
    let files = test_dir();
    let audit_file = files.path().join("audit.log");

    // Both tenants share each coordinator's only partition. The pools are small, so that they are soon full.
    let node = Fixture::start(&[
        ("audit.file", audit_file.to_str().unwrap()),
        ("limits.failed_logins_per_address", "1"),
        ("wal.segment_size", "8MiB"),
        ("group.offsets_partitions", "1"),
        ("group.max_members_bytes", "8MiB"),
        ("group.max_offsets_bytes", "8MiB"),
        ("transaction.state_partitions", "1"),
        ("transaction.max_state_bytes", "64KiB"),
        ("limits.fetch_session_partitions", "100"),
    ]);
    node.add_tenant(NEIGHBOUR)
        .create_topic(new_topic(NEIGHBOUR, 1, 1, &[]), TIMEOUT);
    let mut attacker = node.add_tenant(ATTACKER);
    attacker.create_topic(new_topic(ATTACKER, PARTITIONS, 1, &[]), TIMEOUT);
    let topics = subscribed_topics()
        .into_iter()
        .map(|topic| new_topic(&topic, 1, 1, &[]));
    attacker.call(5, &requests::create_topics(topics, TIMEOUT));

    node.add_user(STRANGER);
    let quota = json!({"entity": [{"entity_type": "user", "name": ATTACKER}], "set": {"producer_byte_rate": 1024}});
    node.call_as_admin("/v1/security/quotas/alter", &quota);

    let mut command = python("neighbour.py");
    command
        .arg(node.broker.bootstrap())
        .arg(node.security.ca())
        .args([NEIGHBOUR, PASSWORD])
        .arg(files.path());

    thread::scope(|scope| {
        let node = &node;
        let neighbour = scope.spawn(|| drive("the neighbour", &mut command));
        watch_health_until(node, || {
            files.path().join("started").exists() || neighbour.is_finished()
        });

        // The thread's result keeps its connections open until the end.
        let not_reading = scope.spawn(|| leave_responses_unread(node));
        let attackers = ATTACKS.map(|attack| scope.spawn(move || attack(node)));
        watch_health_until(node, || {
            not_reading.is_finished() && attackers.iter().all(|attacker| attacker.is_finished())
        });

        // The neighbour's last round finds the pools full.
        fs::write(files.path().join("stop"), "").unwrap();
        watch_health_until(node, || neighbour.is_finished());
    });

    for series in [
        "chronik_pool_refusals_total{pool=\"catalog\"}",
        "chronik_pool_refusals_total{pool=\"group_members\"}",
        "chronik_pool_refusals_total{pool=\"group_offsets\"}",
        "chronik_pool_evictions_total{pool=\"transactional_ids\"}",
        "chronik_kafka_connections_closed_total{reason=\"producer_quota\"}",
    ] {
        assert!(
            counter(&node.broker, series) > 0,
            "no attack reached {series}"
        );
    }
    node.broker.finish();
}

fn watch_health_until(node: &Fixture, is_done: impl Fn() -> bool) {
    wait::until("the next phase of the test", 10 * TIMEOUT, || {
        let (status, body) = probe::http(node.broker.admin_endpoint().unwrap(), "/healthz")
            .expect("/healthz answers");
        assert_eq!(status, 200, "{body}");
        is_done().then_some(())
    })
    .unwrap();
}

fn send_amplifying_requests(node: &Fixture) {
    let described = connect(node, ATTACKER).call(12, &metadata_request(Some(&[ATTACKER][..])));
    let topic_id = described.topics[0].topic_id;
    let long_group = format!("{ATTACKER:-<32767}");

    try_request(
        node,
        ATTACKER,
        12,
        &attacks::one_topic_under_many_names(topic_id, 100_000),
    );
    try_request(
        node,
        ATTACKER,
        8,
        &requests::offset_commit(&long_group, ATTACKER, vec![(0, 1); 16_000]),
    );
    try_request(
        node,
        ATTACKER,
        7,
        &requests::offset_fetch(&long_group, ATTACKER, &vec![0; 80_000]),
    );
}

fn leave_responses_unread(node: &Fixture) -> Vec<Wire> {
    let request = attacks::find_many_coordinators();
    let mut connections: Vec<Wire> = (0..30).map(|_| connect(node, STRANGER)).collect();
    for wire in &mut connections {
        let _unread = wire.send(4, &request);
    }
    connections
}

fn send_long_configs(node: &Fixture) {
    let value = "x".repeat(15 << 20);
    let topic = new_topic("mallory-long", 1, 1, &[(LEADER_LIST, &value)]);
    try_request(
        node,
        ATTACKER,
        5,
        &requests::create_topics([topic], TIMEOUT),
    );

    for count in [3_000, 75_000] {
        for replica in [1, 2] {
            try_request(
                node,
                ATTACKER,
                1,
                &attacks::append_throttled_replicas(ATTACKER, replica, count),
            );
        }
    }
}

fn fill_catalog(node: &Fixture) {
    for request in attacks::bulky_topics(ATTACKER) {
        try_request(node, ATTACKER, 4, &request);
    }
}

fn offer_many_protocols(node: &Fixture) {
    for number in 0..5 {
        let group = format!("mallory-protocols-{number}");
        try_request(
            node,
            ATTACKER,
            3,
            &attacks::join_with_protocols(&group, 30_000),
        );
    }
}

fn fill_group_coordinator(node: &Fixture) {
    let mut wire = connect(node, ATTACKER);
    for member in 0..600 {
        let request = attacks::member_join("mallory-large", member, &subscribed_topics());
        assert_eq!(wire.call(1, &request).error_code, 0);
    }
    wire.call(1, &attacks::member_heartbeat("mallory-large", 0, 1));

    // Ever smaller entries take what the large ones have left.
    let mut groups = (0..1_000).map(|number| format!("mallory-{number}"));
    for metadata_bytes in [512 << 10, 32 << 10, 2 << 10, 0] {
        let refusal = groups
            .by_ref()
            .map(|group| {
                wire.call(3, &attacks::join_with_metadata(&group, metadata_bytes))
                    .error_code
            })
            .find(|error| *error != 0);
        assert_eq!(refusal, Some(COORDINATOR_NOT_AVAILABLE));
    }

    let mut commit = |group: &str, partitions| {
        let response = wire.call(7, &attacks::bulky_commit(group, ATTACKER, partitions, 1));
        response.topics[0].partitions[0].error_code
    };
    assert_eq!(commit("mallory-busy", PARTITIONS), 0);
    for partitions in [PARTITIONS, 10, 1] {
        let refusal = groups
            .by_ref()
            .map(|group| commit(&group, partitions))
            .find(|error| *error != 0);
        assert_eq!(refusal, Some(COORDINATOR_NOT_AVAILABLE));
    }

    // The state now exceeds half a segment, and these commits make its snapshot due.
    for _ in 0..60 {
        commit("mallory-busy", PARTITIONS);
    }
}

fn fill_transactional_ids(node: &Fixture) {
    let mut wire = connect(node, ATTACKER);
    for number in 0..200 {
        let name = TransactionalId(text(&format!("mallory-{number:0500}")));
        wire.call(4, &attacks::init_request(&name));
    }
}

fn take_all_fetch_sessions(node: &Fixture) {
    let mut wire = connect(node, STRANGER);
    for size in (1..=PARTITIONS).rev() {
        let positions = Vec::from_iter((0..size).map(|partition| (partition, 0)));
        wire.call(
            fetch_session::VERSION,
            &fetch_session::request(0, 0, ATTACKER, &positions),
        );
    }
}

fn reconnect_beyond_quota(node: &Fixture) {
    let records = batch(&vec![0; 900_000]);
    let request = requests::produce(ATTACKER, [(0, records.into())], TIMEOUT);
    for _ in 0..16 {
        try_request(node, ATTACKER, 9, &request);
    }
}

fn guess_passwords(node: &Fixture) {
    attacks::guess_user_names(node.broker.kafka_address(), &node.security);
}

fn flood_audit_log(node: &Fixture) {
    try_request(
        node,
        ATTACKER,
        2,
        &attacks::delete_unknown_groups("mallory-unknown", 5_000),
    );
    try_request(
        node,
        STRANGER,
        2,
        &attacks::delete_unknown_groups("forbidden", 5_000),
    );
}

fn subscribed_topics() -> Vec<String> {
    (0..100)
        .map(|number| format!("mallory-subscribed-{number}"))
        .collect()
}

fn connect(node: &Fixture, user: &str) -> Wire {
    node.connect(&node.security.user(user, PASSWORD))
}

/// Sends a request on a connection of its own. The node may serve it, refuse it, or close the connection.
fn try_request<R: Request>(node: &Fixture, user: &str, version: i16, request: &R) {
    connect(node, user).gets_response(version, request);
}
