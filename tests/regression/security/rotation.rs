//! Certificates and the CA are replaced, and a plaintext cluster is secured, under three idempotent producers with default
//! retries: none of them sees an error, and no record is lost, duplicated or reordered.

use std::fs;
use std::net::TcpStream;

use chronik_local::probe::{self, Endpoint};
use chronik_local::{Cluster, Listeners, Node, Security, SecurityLevel, wait};
use chronik_security::certificate::{Validity, write_private, write_public};
use chronik_security::credentials::Credentials;
use serde_json::{Value, json};

use crate::support::idempotent_load::{AckLog, Load};
use crate::support::kills::{PARTITIONS, TOPIC, assert_logs_match, create_topic};
use crate::support::peer::{
    ALL, contains, exchange, get, hello, leader_epochs, new_authority, peer_port, reissue,
};
use crate::support::security::{TIMEOUT, connector, secured_options};
use crate::support::{counter, test_dir, tolerant_options};

const PASSWORD: &str = "of the application";
const SECURE_LOADS: [&str; 3] = ["librdkafka/tls", "java/tls", "kafka-python/tls"];

#[test]
#[ignore = "full: three client libraries"]
fn certificates_and_the_ca_are_replaced_under_load() {
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let options = options.with("sasl.session_max", "2s");
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    create_topic(&cluster);
    let mut application = create_application_user(&cluster, &security);
    let epochs = leader_epochs(&cluster, TOPIC);

    // Applications read their CA file once, so they get both CAs beforehand.
    let (next, next_ca) = new_authority();
    let both = fs::read_to_string(security.ca()).unwrap() + &next_ca.cert;
    let trusted = dir.path().join("application-ca.crt");
    write_public(&trusted, &both).unwrap();
    application.tls.as_mut().unwrap().ca = Some(trusted);
    let mut loads = Load::of_all_with(
        SECURE_LOADS,
        &cluster.bootstrap(),
        &application,
        TOPIC,
        PARTITIONS,
    );
    let mut reload_all = || {
        for id in ALL {
            let body = json!({ "node_id": id });
            let reloaded = post(cluster.node(id), "reload-certificates", &body);
            let ports = reloaded["nodes"][0]["ports"].as_array().unwrap();
            assert!(
                ports.iter().all(|port| port["reload_error"].is_null()),
                "{reloaded}"
            );
            // The nodes work with different files for a while. All three together outlast a session.
            loads.iter_mut().for_each(Load::await_progress);
        }
    };

    (1..=3).for_each(|id| reissue(&security, &security.authority().unwrap(), id));
    reload_all();

    write_public(&security.ca(), &both).unwrap();
    reload_all();
    write_private(&security.ca_key(), &next_ca.key).unwrap();
    (1..=3).for_each(|id| reissue(&security, &next, id));
    security
        .issue_client(Security::ADMIN, Validity::days(100))
        .unwrap();
    reload_all();
    write_public(&security.ca(), &next_ca.cert).unwrap();
    reload_all();

    let ack_logs: Vec<AckLog> = loads.into_iter().map(Load::stop).collect();
    assert_eq!(leader_epochs(&cluster, TOPIC), epochs);
    assert!(counter(cluster.node(1), "chronik_kafka_reauthentications_total") > 0);
    assert_logs_match(&cluster, &ack_logs);
    cluster.stop().unwrap();
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

#[test]
#[ignore = "full: nine restarts"]
fn a_plaintext_cluster_is_secured_by_three_rolling_restarts_under_load() {
    let dir = test_dir();
    let security = Security::open(&dir.path().join("certs"), SecurityLevel::Full).unwrap();
    let mut cluster = tolerant_options(&dir).cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    create_topic(&cluster);
    let mut loads = Load::of_all(&cluster, TOPIC, PARTITIONS);
    let plain = ALL.map(|id| cluster.node(id).kafka_address());
    let secure = ALL.map(|_| Listeners::free().unwrap().kafka);

    for id in ALL {
        security
            .ensure_node(id as u32, "default", &["127.0.0.1"])
            .unwrap();
        let node = cluster.node_mut(id);
        for (key, value) in security.chronik_settings(id as u32) {
            if key.starts_with("tls.") || key == "security.super_users" {
                node.set(key, &value);
            }
        }
        node.set("listener.secure.listen", &secure[id - 1].to_string());
    }
    let first = [
        ("peer.tls", "accept"),
        ("admin.tls", "accept"),
        ("listener.secure.protocol", "sasl_ssl"),
    ];
    roll(&mut cluster, &mut loads, &first);

    // The operator moves to the secure ports.
    let kafka = connector(&security.admin());
    let admin = connector(&Credentials {
        sasl: None,
        ..security.admin()
    });
    for id in ALL {
        let node = cluster.node_mut(id);
        let admin = Endpoint::new(node.admin_address().unwrap(), &admin);
        node.set_endpoints(Endpoint::new(secure[id - 1], &kafka), admin);
    }
    let password = security.password().expose();
    let administrator = json!({ "name": Security::ADMIN, "password": password });
    post(cluster.node(1), "users/set", &administrator);
    let application = create_application_user(&cluster, &security);
    await_plaintext_on(&cluster, &["default", "peer"]);

    roll(&mut cluster, &mut loads, &[("peer.tls", "prefer")]);
    await_plaintext_on(&cluster, &["default"]);

    // The application is anonymous and has no rights, but goes on.
    post(cluster.node(1), "mode", &json!({ "mode": "audit" }));
    loads.iter_mut().for_each(Load::await_progress);
    let mut moved = Load::of_all_with(
        SECURE_LOADS,
        &cluster.bootstrap(),
        &application,
        TOPIC,
        PARTITIONS,
    );
    let mut ack_logs: Vec<AckLog> = loads.into_iter().map(Load::stop).collect();
    await_plaintext_on(&cluster, &[]);
    post(cluster.node(1), "mode", &json!({ "mode": "enforce" }));

    let last = [
        ("peer.tls", "require"),
        ("admin.tls", "require"),
        ("kafka.enabled", "false"),
    ];
    roll(&mut cluster, &mut moved, &last);
    ack_logs.extend(moved.into_iter().map(Load::stop));
    assert_logs_match(&cluster, &ack_logs);

    let (port, cluster_id) = peer_port(cluster.node(1));
    let response = exchange(port, &Credentials::default(), &hello(2));
    assert!(!contains(&response, &cluster_id));
    for id in ALL {
        assert!(TcpStream::connect(plain[id - 1]).is_err());
        assert!(!probe::serves_kafka(secure[id - 1]));
        let admin = cluster.node(id).admin_address().unwrap();
        assert_eq!(probe::http_ok(admin, "/v1/node/status"), None);
    }
    cluster.stop().unwrap();
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

fn roll(cluster: &mut Cluster, loads: &mut [Load], settings: &[(&str, &str)]) {
    for id in ALL {
        let node = cluster.node_mut(id);
        node.stop().unwrap();
        for (key, value) in settings {
            node.set(key, value);
        }
        node.start().unwrap_or_else(|refused| panic!("{refused}"));
        loads.iter_mut().for_each(Load::await_progress);
    }
}

/// Returns the credentials of a user that may only write to the topic, once every node knows it.
fn create_application_user(cluster: &Cluster, security: &Security) -> Credentials {
    let acl = json!({
        "principal": "User:app",
        "resource_type": "topic",
        "resource_name": TOPIC,
        "operation": "write",
        "permission": "allow",
    });
    post(cluster.node(1), "acls/create", &json!({ "acls": [acl] }));
    post(
        cluster.node(1),
        "users/set",
        &json!({ "name": "app", "password": PASSWORD }),
    );

    let credentials = security.user("app", PASSWORD);
    for id in ALL {
        let endpoint = Endpoint::new(cluster.node(id).kafka_address(), &connector(&credentials));
        wait::until("the new user", TIMEOUT, || endpoint.connect(TIMEOUT).ok()).unwrap();
    }
    credentials
}

/// Waits until exactly these ports have plaintext connections, on any node.
fn await_plaintext_on(cluster: &Cluster, expected: &[&str]) {
    wait::until("the plaintext connections", TIMEOUT, || {
        let status = get(cluster.node(1), "/v1/security/status")?;
        let mut found = Vec::new();
        for node in status["nodes"].as_array()? {
            let ports = node["ports"].as_array().filter(|ports| !ports.is_empty())?;
            let in_use = ports
                .iter()
                .filter(|port| port["plaintext_connections"].as_u64() > Some(0));
            found.extend(in_use.filter_map(|port| port["name"].as_str()));
        }
        found.sort_unstable();
        found.dedup();
        (found == expected).then_some(())
    })
    .unwrap();
}

fn post(node: &Node, method: &str, body: &Value) -> Value {
    let admin = node.admin_endpoint().unwrap();
    let url = admin.url(&format!("/v1/security/{method}"));
    let request = admin.http_client(TIMEOUT).unwrap().post(url);
    let request = request.header("content-type", "application/json");
    let response = request.body(body.to_string()).send().unwrap();
    let status = response.status();
    let text = response.text().unwrap();
    assert!(status.is_success(), "{method}: {text}");
    serde_json::from_str(&text).unwrap()
}
