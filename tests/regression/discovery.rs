//! How nodes find each other: a join address, SRV records from a real DNS server, and new addresses.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use chronik_local::{Cluster, Launch, Listeners, Process, free_port, probe, wait};

use crate::support::cluster::finish;
use crate::support::ctl::{self, Ended};
use crate::support::idempotent_load::{AckLog, Load};
use crate::support::{TestDir, counter, test_dir, tolerant_options};

const SERVICE: &str = "_peer._tcp.chronik.test";
const DNS_FAILURES: &str = "chronik_discovery_dns_failures_total";
const PARTITIONS: i32 = 3;
const THREE: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(60);

type Settings = Vec<(&'static str, String)>;

#[test]
fn nodes_form_a_cluster_as_their_records_appear_and_outlive_the_dns_server() {
    let dir = test_dir();
    let at = free_listeners(4);
    let mut dns = Dnsmasq::start(&dir, &[]);
    let mut cluster = nodes(&dir, &at, |_| dns_settings(dns.port));
    cluster.spawn(&THREE).unwrap();
    await_reason(&cluster, &THREE, "it has no SRV records");
    let log = std::fs::read_to_string(cluster.node(1).log()).unwrap();
    let is_warning = |line: &str| line.contains("WARN") && line.contains("no SRV records");
    assert!(!log.lines().any(is_warning), "{log}");
    for count in [1, 2] {
        dns.serve(&at[..count]);
        await_reason(&cluster, &THREE, &format!("{count} of the {count} in DNS"));
    }
    dns.serve(&at[..3]);
    cluster.await_ready(&THREE).unwrap();
    let load = start_load(&cluster, "orders");

    dns.serve(&at);
    cluster.node_mut(4).start().unwrap();
    await_brokers(&cluster, &[1, 2, 3, 4]);

    drop(dns);
    cluster.node_mut(2).kill().unwrap();
    cluster.node_mut(2).start().unwrap();
    let has_failed = || (counter(cluster.node(2), DNS_FAILURES) > 0).then_some(());
    wait::until("a failed lookup", BOUND, has_failed).unwrap();
    assert_records(&dir, &cluster, "orders", &load.stop());
    finish(cluster, &[]);
}

#[test]
#[ignore = "full: six nodes"]
fn two_disjoint_answers_form_no_second_cluster() {
    let dir = test_dir();
    let at = free_listeners(6);
    let mut first = Dnsmasq::start(&dir, &at[..2]);
    let mut second = Dnsmasq::start(&dir, &at[3..]);
    let mut cluster = nodes(&dir, &at, |id| {
        dns_settings(if id <= 3 { first.port } else { second.port })
    });
    let all = cluster.ids();
    cluster.spawn(&all).unwrap();
    await_reason(&cluster, &THREE, "2 of the 2 in DNS");
    await_reason(&cluster, &[4, 5, 6], "0 of the 3 in DNS");

    first.serve(&at[..3]);
    cluster.await_ready(&THREE).unwrap();
    // A client that bootstraps from a node without a cluster stays with that node until it joins.
    let members = nodes(&dir, &at[..3], |_| Vec::new());
    let load = start_load(&members, "orders");
    await_reason(&cluster, &[4, 5, 6], "0 of the 3 in DNS");

    second.serve(&at);
    cluster.await_ready(&all).unwrap();
    await_brokers(&cluster, &all);
    assert_records(&dir, &cluster, "orders", &load.stop());
    finish(cluster, &[]);
}

#[test]
#[ignore = "full: slow"]
fn nodes_that_return_on_other_addresses_find_each_other_through_dns() {
    let dir = test_dir();
    let mut at = free_listeners(3);
    let mut dns = Dnsmasq::start(&dir, &at);
    let mut cluster = nodes(&dir, &at, |_| dns_settings(dns.port));
    cluster.start().unwrap();
    let load = start_load(&cluster, "orders");
    drop(cluster);

    for listeners in &mut at {
        listeners.peer.set_port(free_port().unwrap());
    }
    let mut settings = dns_settings(dns.port);
    settings.retain(|(key, _)| *key != "cluster.dns_refresh");
    settings.push(("cluster.dns_refresh", "1h".to_owned()));
    let mut cluster = nodes(&dir, &at, |_| settings.clone());
    cluster.spawn(&THREE).unwrap();
    await_reason(&cluster, &THREE, "no leader");
    dns.serve(&at);
    cluster.await_ready(&THREE).unwrap();
    assert_records(&dir, &cluster, "orders", &load.stop());
    finish(cluster, &[]);
}

/// These are the settings of the Helm chart with one replica, which every pod has after `kubectl scale`.
#[test]
fn of_nodes_that_expect_a_cluster_of_one_only_the_first_founds_it() {
    let dir = test_dir();
    let at = free_listeners(3);
    let mut dns = Dnsmasq::start(&dir, &at[..1]);
    let mut settings = dns_settings(dns.port);
    settings.push(("cluster.expected_nodes", "1".to_owned()));
    let mut cluster = nodes(&dir, &at, |_| settings.clone());
    cluster.node_mut(1).start().unwrap();

    dns.serve(&at);
    cluster.spawn(&[2, 3]).unwrap();
    cluster.await_ready(&THREE).unwrap();
    await_brokers(&cluster, &THREE);
    finish(cluster, &[]);
}

#[test]
fn a_malformed_answer_is_reported_and_forms_no_cluster() {
    let dir = test_dir();
    let at = free_listeners(1);
    let server = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    server.set_nonblocking(true).unwrap();

    let port = server.local_addr().unwrap().port();
    let mut cluster = nodes(&dir, &at, |_| dns_settings(port));
    cluster.spawn(&[1]).unwrap();
    let mut responses = 0;
    wait::until("the report of the malformed answer", BOUND, || {
        let mut query = [0; 512];
        if let Ok((length, client)) = server.recv_from(&mut query) {
            // A response that claims 65,535 records, and has a name that points to itself.
            let mut response = query[..length].to_vec();
            response[2] |= 0x80;
            response[6..8].fill(0xff);
            response.extend([0xc0, u8::try_from(length).unwrap()]);
            server.send_to(&response, client).unwrap();
            responses += 1;
        }
        let is_reported = is_waiting(&cluster, 1, "no valid response from the DNS server");
        (responses > 1 && is_reported).then_some(())
    })
    .unwrap();
    finish(cluster, &[]);
}

#[test]
#[ignore = "full: waits for DNS timeouts"]
fn without_a_dns_server_the_static_peers_form_the_cluster() {
    let dir = test_dir();
    let at = free_listeners(3);
    let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let mut settings = dns_settings(silent.local_addr().unwrap().port());
    settings.retain(|(key, _)| *key != "cluster.peers");
    let mut cluster = nodes(&dir, &at, |_| settings.clone());
    cluster.start().unwrap();
    await_brokers(&cluster, &THREE);
    finish(cluster, &[]);
}

#[test]
fn a_node_with_a_join_address_joins_and_never_forms_a_cluster() {
    let dir = test_dir();
    let at = free_listeners(3);
    let mut cluster = nodes(&dir, &at, |id| match id {
        1 => vec![no_peers()],
        _ => join_settings(&at[id - 2]),
    });
    cluster.spawn(&[2, 3]).unwrap();
    await_reason(&cluster, &[2, 3], "it only joins an existing one");
    cluster.spawn(&[1]).unwrap();
    cluster.await_ready(&THREE).unwrap();
    await_brokers(&cluster, &THREE);
    let load = start_load(&cluster, "orders");

    let line = format!("join = [\"{}\", \"{}\"]", at[1].peer, at[2].peer);
    let findings = wait::until("the finding with the line to add", BOUND, || {
        let findings = chronikctl(&dir, &cluster, 2, &["doctor"]).stdout;
        findings.contains(&line).then_some(findings)
    })
    .unwrap();
    assert!(findings.contains("NO_JOIN_ADDRESS: node 1 "), "{findings}");
    assert_eq!(findings.matches("NO_JOIN_ADDRESS").count(), 1, "{findings}");
    assert!(!findings.contains("CONFIGS_DIFFER"), "{findings}");
    assert_records(&dir, &cluster, "orders", &load.stop());
    finish(cluster, &[]);

    let mut cluster = nodes(&dir, &at, |_| join_settings(&at[1]));
    cluster.node_mut(1).wipe().unwrap();
    cluster.spawn(&[1]).unwrap();
    await_reason(&cluster, &[1], "it only joins an existing one");
    finish(cluster, &[]);
}

#[test]
fn a_listed_node_with_a_join_address_does_not_count_towards_a_new_cluster() {
    let dir = test_dir();
    let at = free_listeners(3);
    let mut cluster = nodes(&dir, &at, |id| match id {
        1 => vec![("cluster.join", at[2].peer.to_string())],
        _ => Vec::new(),
    });
    cluster.spawn(&[1, 2]).unwrap();
    let reason = "node 1 refuses: the node has `cluster.join` or uses DNS, so it does not count";
    await_reason(&cluster, &[2], reason);
    finish(cluster, &[]);
}

#[test]
#[ignore = "full: slow"]
fn a_node_that_was_down_finds_a_metadata_leader_that_joined_meanwhile() {
    let dir = test_dir();
    let at = free_listeners(4);
    let peers = THREE.map(|id| format!("{id}@{}", at[id - 1].peer));
    let mut cluster = nodes(&dir, &at, |id| match id {
        4 => join_settings(&at[0]),
        _ => vec![("cluster.peers", peers.join(","))],
    });
    cluster.spawn(&THREE).unwrap();
    cluster.await_ready(&THREE).unwrap();

    let load = start_load(&cluster, "orders");
    cluster.node_mut(3).stop().unwrap();
    cluster.node_mut(4).start().unwrap();
    let promote = "raft member add meta 4 --yes --checks warn";
    let transfer = "raft step-down meta --to-node 4 --yes";
    wait::until("node 4 to lead the metadata log", BOUND, || {
        for command in [promote, transfer] {
            let ended = chronikctl(&dir, &cluster, 4, &Vec::from_iter(command.split(' ')));
            println!("{ended:?}");
        }
        (cluster.metadata(2, None)?.controller == Some(4)).then_some(())
    })
    .unwrap();
    cluster.node_mut(3).start().unwrap();
    await_brokers(&cluster, &[1, 2, 3, 4]);
    assert_records(&dir, &cluster, "orders", &load.stop());
    finish(cluster, &[]);
}

#[test]
fn all_nodes_restart_on_new_addresses_and_never_dial_the_old_ones() {
    let dir = test_dir();
    let old = free_listeners(3);
    let mut new = free_listeners(3);
    // The producer must find the cluster again; the test of a copy changes these too.
    for (new, old) in new.iter_mut().zip(&old) {
        new.kafka = old.kafka;
    }
    let mut cluster = nodes(&dir, &old, |_| Vec::new());
    cluster.start().unwrap();
    let across = start_load(&cluster, "across");
    finish(cluster, &[]);

    // These stand for the original of a copy, to which a forgotten `cluster.join` points too.
    let original = old.iter().map(|at| TcpListener::bind(at.peer).unwrap());
    let original: Vec<TcpListener> = original.collect();
    let mut cluster = nodes(&dir, &new, |_| {
        vec![("cluster.join", old[2].peer.to_string())]
    });
    cluster.spawn(&[1, 2]).unwrap();
    cluster.await_ready(&[1, 2]).unwrap();
    // The catalog now has two new addresses and an old one, and no longer shows that the cluster was moved.
    cluster.node_mut(1).stop().unwrap();
    cluster.node_mut(1).start().unwrap();
    cluster.node_mut(3).start().unwrap();
    let after = start_load(&cluster, "after").stop();
    assert_records(&dir, &cluster, "across", &across.stop());
    assert_records(&dir, &cluster, "after", &after);
    finish(cluster, &[]);
    for listener in original {
        listener.set_nonblocking(true).unwrap();
        let dialed = listener.accept().map_err(|error| error.kind());
        assert_eq!(dialed.err(), Some(ErrorKind::WouldBlock));
    }
}

#[test]
#[ignore = "full: six nodes"]
fn a_copy_on_new_addresses_does_not_reach_its_running_original() {
    let dir = test_dir();
    let old = free_listeners(3);
    let mut original = nodes(&dir, &old, |_| Vec::new());
    original.start().unwrap();
    let before = start_load(&original, "before").stop();
    original.stop().unwrap();

    let copy_dir = test_dir();
    let new = free_listeners(3);
    let mut copy = nodes(&copy_dir, &new, |_| {
        vec![("cluster.join", old[0].peer.to_string())]
    });
    for id in THREE {
        let paths = [original.node(id).data_dir(), copy.node(id).data_dir()];
        let copied = ctl::run(Command::new("cp").arg("-aT").args(paths), &dir);
        assert_eq!(copied.code, 0, "{}", copied.stderr);
    }
    original.start().unwrap();
    let on_original = start_load(&original, "original");
    copy.start().unwrap();
    await_addresses(&copy, &new);
    let on_copy = start_load(&copy, "copy").stop();

    for (cluster, at, topic, acks, absent) in [
        (&original, &old, "original", on_original.stop(), "copy"),
        (&copy, &new, "copy", on_copy, "original"),
    ] {
        await_addresses(cluster, at);
        assert_records(&dir, cluster, "before", &before);
        assert_records(&dir, cluster, topic, &acks);
        for id in THREE {
            let topics = cluster.metadata(id, None).unwrap().topics;
            assert!(topics.iter().all(|one| one.name != absent), "{topics:?}");
        }
    }
    finish(copy, &[]);
    finish(original, &[]);
}

/// A DNS server that listens on loopback only and forwards nothing. Dropping it kills it.
struct Dnsmasq {
    port: u16,
    launch: Launch,
    process: Option<Process>,
}

impl Dnsmasq {
    fn start(dir: &TestDir, nodes: &[Listeners]) -> Dnsmasq {
        let port = free_port().unwrap();
        // Debian's directory for it is not in every user's PATH.
        let debian = Path::new("/usr/sbin/dnsmasq");
        let program = Some(debian).filter(|path| path.exists());
        let launch = Launch {
            name: "dnsmasq".to_owned(),
            program: program.unwrap_or(Path::new("dnsmasq")).to_owned(),
            args: Vec::new(),
            environment: Vec::new(),
            working_dir: dir.path().to_owned(),
            log: dir.path().join(format!("dnsmasq-{port}.log")),
        };

        let mut server = Dnsmasq {
            port,
            launch,
            process: None,
        };
        server.serve(nodes);
        server
    }

    /// Restarts the server with a record for each of these nodes: it reads SRV records only at its start.
    fn serve(&mut self, nodes: &[Listeners]) {
        const ISOLATED: &str = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ \
                                --bind-interfaces --listen-address=127.0.0.1";

        self.process = None;
        let mut args: Vec<String> = ISOLATED.split(' ').map(str::to_owned).collect();
        args.push(format!("--port={}", self.port));
        for (at, id) in nodes.iter().zip(1..) {
            let host = format!("node-{id}.chronik.test");
            args.push(format!("--host-record={host},{}", at.peer.ip()));
            args.push(format!("--srv-host={SERVICE},{host},{}", at.peer.port()));
        }

        self.launch.args = args.into_iter().map(Into::into).collect();
        self.process = Some(self.launch.spawn().expect("dnsmasq-base is installed"));
        let connect = || TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok();
        wait::until("dnsmasq to listen", BOUND, connect)
            .unwrap_or_else(|late| panic!("{late}: {}", self.launch.log_tail()));
    }
}

fn free_listeners(nodes: usize) -> Vec<Listeners> {
    (0..nodes).map(|_| Listeners::free().unwrap()).collect()
}

/// Nodes that list each other in `cluster.peers`, unless their settings say otherwise.
fn nodes(dir: &TestDir, at: &[Listeners], settings_of: impl Fn(usize) -> Settings) -> Cluster {
    let cluster = tolerant_options(dir).cluster_with_settings(at, settings_of);
    cluster.unwrap()
}

fn no_peers() -> (&'static str, String) {
    ("cluster.peers", String::new())
}

fn join_settings(member: &Listeners) -> Settings {
    vec![no_peers(), ("cluster.join", member.peer.to_string())]
}

fn dns_settings(port: u16) -> Settings {
    vec![
        no_peers(),
        ("cluster.discovery", "dns".to_owned()),
        ("cluster.dns_service", SERVICE.to_owned()),
        ("cluster.dns_server", format!("127.0.0.1:{port}")),
        ("cluster.dns_refresh", "200ms".to_owned()),
        ("cluster.expected_nodes", "3".to_owned()),
    ]
}

fn is_waiting(cluster: &Cluster, node: usize, reason: &str) -> bool {
    let readiness = cluster.node(node).readiness();
    readiness.is_some_and(|(is_ready, text)| !is_ready && text.contains(reason))
}

fn await_reason(cluster: &Cluster, nodes: &[usize], reason: &str) {
    for node in nodes {
        let is_met = || is_waiting(cluster, *node, reason).then_some(());
        wait::until("a reason to wait", BOUND, is_met).unwrap_or_else(|late| {
            let readiness = cluster.node(*node).readiness();
            panic!("{late}, \"{reason}\", on node {node}: {readiness:?}")
        });
    }
}

/// Waits until each of these nodes knows all of them.
fn await_brokers(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        let known = cluster.await_metadata(*node, "all brokers", |metadata| {
            metadata.brokers.len() == nodes.len()
        });
        known.unwrap();
    }
}

/// Waits until each node sends clients to these addresses alone.
fn await_addresses(cluster: &Cluster, at: &[Listeners]) {
    for node in cluster.ids() {
        let known = cluster.await_metadata(node, "the addresses", |metadata| {
            let is_listed = |port| at.iter().any(|at| i32::from(at.kafka.port()) == port);
            metadata.brokers.iter().all(|broker| is_listed(broker.port))
        });
        known.unwrap();
    }
}

/// Creates a topic on the first three nodes, and starts an idempotent producer of librdkafka on it.
fn start_load(cluster: &Cluster, topic: &str) -> Load {
    await_brokers(cluster, &THREE);
    let created = probe::create_topic(cluster.node(1).kafka_address(), topic, PARTITIONS, 3);
    assert_eq!(created.unwrap(), 0);
    let mut load = Load::start("librdkafka", cluster, topic, PARTITIONS);
    load.await_first_ack();
    load
}

/// Reads the topic with kcat: it must hold exactly the acknowledged records, in order and at the acknowledged offsets.
fn assert_records(dir: &TestDir, cluster: &Cluster, topic: &str, log: &AckLog) {
    let mut kcat = Command::new("kcat");
    kcat.args(["-C", "-e", "-q", "-b", &cluster.bootstrap(), "-t", topic]);
    let read = ctl::run(kcat.args(["-f", "%p %o %s\n"]), dir);
    assert_eq!(read.code, 0, "{}", read.stderr);

    for partition in 0..PARTITIONS {
        let prefix = format!("{partition} ");
        let records = read.stdout.lines();
        let records = records.filter_map(|line| line.strip_prefix(&prefix));
        let expected = (0..log.sent / u64::try_from(PARTITIONS).unwrap()).map(|number| {
            let offset = log.acks[&(partition, number)];
            format!("{offset} {} {partition} {number}", log.name)
        });
        assert_records_eq!(Vec::from_iter(records), Vec::from_iter(expected));
    }
}

fn chronikctl(dir: &TestDir, cluster: &Cluster, node: usize, arguments: &[&str]) -> Ended {
    let admin = cluster.node(node).admin_address().unwrap().to_string();
    let mut command = ctl::command(dir);
    command.args(["--admin", &admin, "--server", &cluster.bootstrap()]);
    ctl::run(command.args(arguments), dir)
}
