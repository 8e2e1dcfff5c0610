//! Nodes that run but cannot do their work: they lose their leaderships and their readiness, and the tools say why.

use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use chronik_client::requests;
use chronik_local::{ChronikOptions, Listeners, Node, Security, SecurityLevel, probe, wait};
use kafka_protocol::messages::MetadataRequest;
use serde_json::Value;

use crate::support::batches::batch;
use crate::support::ctl::{ALL, CHANGE_BOUND, Three, await_finding, create_on};
use crate::support::libc_faults::{self, LibcFault};
use crate::support::links::Links;
use crate::support::partitions::try_produce;
use crate::support::wire::Wire;
use crate::support::{TestDir, server, test_dir};

/// The node whose packets are lost.
const FILTERED: usize = 3;
const TOPIC: &str = "orders";
/// What fits into a packet on a network with the usual MTU.
const PACKET_BYTES: usize = 1400;

#[test]
#[ignore = "full: waits for several timeouts"]
fn a_node_that_loses_large_packets_stops_leading_and_is_named() {
    let (three, links) = start_filtered();

    links.limit_packets(FILTERED, PACKET_BYTES);
    await_write_without_node_3(&three);
    await_not_ready(three.cluster.node(FILTERED), "unreachable");
    let findings = await_finding(&three, &[1], "LARGE_PACKETS_LOST");
    assert!(message_of(&findings, "LARGE_PACKETS_LOST").contains("node 3"));
    assert_eq!(liveness(three.cluster.node(FILTERED)), Some(200));

    links.heal();
    await_recovery(three);
}

#[test]
fn a_tls_handshake_that_loses_large_packets_is_named() {
    let dir = test_dir();
    let security = Security::open(&dir.path().join("certs"), SecurityLevel::Full).unwrap();
    let (mut cluster, links) = Links::cluster(&options(&dir).secured(&security), 3);
    // Our own certificates are small.
    links.limit_packets(FILTERED, 100);
    cluster.spawn(&[1, FILTERED]).unwrap();

    let warned = wait::until("the warning", CHANGE_BOUND, || {
        let log = std::fs::read_to_string(cluster.node(1).log()).ok()?;
        log.contains("LARGE_PACKETS_LOST").then_some(())
    });
    warned.unwrap();

    // The probes of node 1 must not look like a peer with wrong TLS settings.
    let log = std::fs::read_to_string(cluster.node(FILTERED).log()).unwrap();
    assert!(!log.contains("TLS_HANDSHAKE_FAILED"), "{log}");
}

#[test]
#[ignore = "full: waits for several timeouts"]
fn an_isolated_node_is_alive_but_not_ready() {
    let (three, links) = start_filtered();
    // `doctor` asks the isolated node directly, at the admin address that node 1 has learned from it.
    three.run_on(&[1], &["health"]);

    links.limit_packets(FILTERED, 0);
    await_write_without_node_3(&three);
    await_not_ready(
        three.cluster.node(FILTERED),
        "nodes 1 and 2 are unreachable",
    );
    assert_eq!(liveness(three.cluster.node(FILTERED)), Some(200));
    let findings = await_finding(&three, &[1], "NODE_UNREACHABLE");
    let text = Value::from(findings).to_string();
    assert!(text.contains("the network has cut it off"), "{text}");

    links.heal();
    await_recovery(three);
}

#[test]
fn without_a_quorum_a_node_is_not_ready_but_serves_clients_and_doctor() {
    let mut three = start_with_libc_faults();
    create_on(&three, "local", &[1]);
    three
        .cluster
        .await_preferred_leaders(&ALL, "local")
        .unwrap();
    three.cluster.node_mut(2).kill().unwrap();
    three.cluster.node_mut(3).kill().unwrap();

    let survivor = three.cluster.node(1);
    await_not_ready(survivor, "metadata quorum");
    assert_eq!(liveness(survivor), Some(200));
    let mut wire = Wire::connect_to(survivor.kafka_address());
    assert_eq!(try_produce(&mut wire, "local", 0, "still served"), 0);
    await_finding(&three, &[1], "NODE_UNREACHABLE");
}

/// The chart's bootstrap address also leads to nodes that are not ready.
#[test]
fn a_node_that_waits_to_join_sends_clients_back_to_the_bootstrap_address() {
    let dir = test_dir();
    let absent = Listeners::free().unwrap().peer;
    let listeners = Listeners::free().unwrap();
    let options = options(&dir).with("cluster.join", &absent.to_string());
    let _process = options.launch(listeners).unwrap().spawn().unwrap();
    wait::until("the listener", CHANGE_BOUND, || {
        probe::serves_kafka(listeners.kafka).then_some(())
    })
    .unwrap();

    let mut wire = Wire::connect_to(listeners.kafka);
    assert!(!wire.gets_response(9, &MetadataRequest::default()));
}

#[test]
#[ignore = "full: waits for several timeouts"]
fn a_frozen_shard_fails_both_probes_and_releases_its_clients() {
    let three = start_with_libc_faults();
    let node = three.cluster.node(3);
    let mut client = TcpStream::connect(node.kafka_address()).unwrap();
    client.set_read_timeout(Some(CHANGE_BOUND)).unwrap();

    let frozen = LibcFault::inject(node, "frozen-shard-0");
    assert_eq!(client.read(&mut [0]).expect("the end of the stream"), 0);
    assert_eq!(liveness(node), Some(503));
    await_not_ready(node, "`shard-0` makes no progress");
    await_write_without_node_3(&three);
    // The tool moves on from the frozen node to one that can respond.
    let findings = await_finding(&three, &[3, 1], "THREAD_FROZEN");
    assert!(message_of(&findings, "THREAD_FROZEN").contains("node 3"));
    assert_eq!(liveness(three.cluster.node(1)), Some(200));

    drop(frozen);
    await_recovery(three);
}

#[test]
fn a_hung_disk_is_not_shown_as_a_network_problem() {
    let three = start_with_libc_faults();
    let node = three.cluster.node(3);

    let hung = LibcFault::inject(node, "hung-disk");
    // Every node writes the new topic to its metadata log.
    let topic = requests::new_topic("more", 1, 3, &[]);
    let mut wire = Wire::connect_to(three.cluster.node(1).kafka_address());
    wire.create_topic(topic, Duration::from_secs(30));
    await_write_without_node_3(&three);

    let findings = await_finding(&three, &[1], "DISK_STALLED");
    assert!(message_of(&findings, "DISK_STALLED").contains("node 3"));
    let text = Value::from(findings).to_string();
    assert!(!text.contains("cannot reach node 3"), "{text}");
    assert_eq!(liveness(node), Some(200));
    drop(hung);
}

#[test]
fn a_node_is_not_safe_to_stop_while_the_disk_of_another_hangs() {
    assert_refused_while_a_disk_hangs(&["node", "restart-check", "2"]);
}

#[test]
fn a_voter_is_not_decommissioned_while_the_disk_of_another_hangs() {
    assert_refused_while_a_disk_hangs(&["node", "decommission", "2", "--dry-run"]);
}

fn assert_refused_while_a_disk_hangs(command: &[&str]) {
    let dir = test_dir();
    let mut cluster = options(&dir).cluster(3).unwrap();
    libc_faults::preload(&mut cluster, &dir);
    let three = Three::of(cluster, dir);
    create_on(&three, TOPIC, &[3]);
    three.cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();

    // Only the partition is written to, so node 3 stays in sync in the metadata log.
    let _hung = LibcFault::inject(three.cluster.node(3), "hung-disk");
    let mut wire = Wire::connect_to(three.cluster.node(3).kafka_address());
    let request = requests::produce(TOPIC, [(0, batch(b"never synced").into())], CHANGE_BOUND);
    let _in_flight = wire.send(9, &request);
    await_finding(&three, &[1], "DISK_STALLED");

    // The node with the hung disk must count itself too.
    for asked in [1, 3] {
        let refused = wait::until("the refusal", CHANGE_BOUND, || {
            let ended = three.run_on(&[asked], command);
            (ended.code != 0 && format!("{ended:?}").contains("WOULD_LOSE_QUORUM")).then_some(())
        });
        assert!(refused.is_ok(), "{:?}", three.run_on(&[asked], command));
    }
}

#[test]
fn nodes_connect_although_every_lookup_outlasts_the_connect_timeout() {
    let mut three = named_nodes();
    let _slow = ALL.map(|id| LibcFault::inject(three.cluster.node(id), "slow-resolver"));
    three.cluster.start().unwrap();

    three.cluster.node_mut(3).kill().unwrap();
    three.cluster.node_mut(3).start().unwrap();
}

#[test]
fn the_last_good_address_is_dialed_while_no_name_resolves() {
    let mut three = named_nodes();
    three.cluster.start().unwrap();

    let _dead = [1, 2].map(|id| LibcFault::inject(three.cluster.node(id), "dead-resolver"));
    three.cluster.node_mut(3).kill().unwrap();
    three.cluster.node_mut(3).start().unwrap();

    // A new process has no earlier address.
    three.cluster.node_mut(1).kill().unwrap();
    three.cluster.spawn(&[1]).unwrap();
    three.cluster.await_listening(&[1]).unwrap();
    await_finding(&three, &[1], "NAME_NOT_RESOLVED");
}

fn options(dir: &TestDir) -> ChronikOptions {
    ChronikOptions::new(server(), dir.path())
}

/// Returns three nodes that know each other by a host name. None is started.
fn named_nodes() -> Three {
    let dir = test_dir();
    let listeners = [(); 3].map(|()| Listeners::free().unwrap());
    let peers = ALL.map(|id| format!("{id}@localhost:{}", listeners[id - 1].peer.port()));
    let settings = |_| vec![("cluster.peers", peers.join(","))];
    let mut cluster = options(&dir)
        .cluster_with_settings(&listeners, settings)
        .unwrap();
    libc_faults::preload(&mut cluster, &dir);
    Three { cluster, dir }
}

fn start_filtered() -> (Three, Links) {
    let dir = test_dir();
    let (cluster, links) = Links::cluster(&options(&dir), 3);
    let three = Three::of(cluster, dir);
    create_topic_led_by_node_3(&three);
    (three, links)
}

fn start_with_libc_faults() -> Three {
    let dir = test_dir();
    let mut cluster = options(&dir).cluster(3).unwrap();
    libc_faults::preload(&mut cluster, &dir);
    let three = Three::of(cluster, dir);
    create_topic_led_by_node_3(&three);
    three
}

fn create_topic_led_by_node_3(three: &Three) {
    create_on(three, TOPIC, &[3, 1, 2]);
    three.cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
}

/// Waits until another node leads the topic and commits a record that needs several packets.
fn await_write_without_node_3(three: &Three) {
    let value = "x".repeat(10 * PACKET_BYTES);
    let written = wait::until("a write to another leader", CHANGE_BOUND, || {
        let leader = three.cluster.await_leader(1, TOPIC, 0, &[1, 2]).unwrap();
        let mut wire = Wire::connect_to(three.cluster.node(leader).kafka_address());
        (try_produce(&mut wire, TOPIC, 0, &value) == 0).then_some(())
    });
    written.unwrap();
}

fn await_not_ready(node: &Node, reason: &str) {
    let found = wait::until("the reason in /readyz", CHANGE_BOUND, || {
        let (is_ready, text) = node.readiness()?;
        (!is_ready && text.contains(reason)).then_some(())
    });
    assert!(found.is_ok(), "{:?} lacks {reason:?}", node.readiness());
}

fn await_recovery(mut three: Three) {
    three.cluster.await_ready(&ALL).unwrap();
    assert_eq!(liveness(three.cluster.node(3)), Some(200));
    let health = three.run(&["wait", "healthy", "--within=1m", "--ignore", "DISK_FULL"]);
    assert_eq!(health.code, 0, "{health:?}");
    three.finish();
}

/// Returns the status of `/healthz`.
fn liveness(node: &Node) -> Option<u16> {
    let (status, _) = probe::http(node.admin_endpoint()?, "/healthz").ok()?;
    Some(status)
}

fn message_of<'a>(findings: &'a [Value], code: &str) -> &'a str {
    let finding = findings.iter().find(|finding| finding["code"] == code);
    finding.unwrap()["message"].as_str().unwrap()
}
