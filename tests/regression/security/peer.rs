//! The peer port with mutual TLS: strangers achieve nothing, and misconfigured nodes say what is wrong.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::thread;

use chronik_local::{Cluster, Node, Security, probe, wait};
use chronik_security::certificate::{Authority, Issued, Validity, write_public};
use chronik_security::credentials::Credentials;
use chronik_security::tls::TlsFiles;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::peer::{
    ALL, contains, exchange, get, grpc_call, hello, leader_epochs, new_authority, peer_port,
    reissue,
};
use crate::support::security::{TIMEOUT, connector, secured_broker, secured_options};
use crate::support::{counter, test_dir};

const TOPIC: &str = "orders";
const HANDSHAKE_FAILURES: &str = r#"chronik_tls_handshake_failures_total{listener="peer"}"#;

#[test]
fn only_the_certificate_of_the_claimed_node_gets_a_response() {
    let (broker, security) = secured_broker(|options| options);
    let (port, cluster_id) = peer_port(&broker);
    let learns = |credentials: &Credentials, request: &[u8]| {
        contains(&exchange(port, credentials, request), &cluster_id)
    };
    let ca = security.authority().unwrap();
    let foreign = new_authority().0;
    let issue = |name: &str, ca: &Authority, cluster: &str, validity: Validity| {
        let issued = ca.issue_node(Some(2), cluster, &["127.0.0.1"], validity);
        save(&security, name, &issued.unwrap())
    };
    let valid = Validity::days(1);
    let node_2 = issue("node", &ca, "default", valid);
    assert!(learns(&node_2, &hello(2)) && learns(&node_2, &describe()));
    assert!(!learns(&node_2, &hello(3)));
    await_log(&broker, "refused a connection that claims to be node 3");

    let strangers = [
        (Credentials::default(), "does not speak TLS"),
        (security.anonymous(), "presented no certificate"),
        (security.admin(), "lacks the name node-ID.default.chronik"),
        (issue("other", &ca, "other", valid), "`cluster.name`"),
        (
            issue("expired", &ca, "default", Validity::expired()),
            "expired at",
        ),
        (issue("foreign", &foreign, "default", valid), "unknown CA"),
    ];
    for (credentials, cause) in &strangers {
        assert!(!learns(credentials, &hello(2)), "{cause}");
        await_log(&broker, cause);
    }
    for (credentials, cause) in &strangers {
        assert!(!learns(credentials, &describe()), "{cause}");
    }

    let input = broker.dir().join("hello");
    fs::write(&input, hello(2)).unwrap();
    for (credentials, is_node) in [
        (node_2, true),
        (security.admin(), false),
        (security.anonymous(), false),
    ] {
        let mut openssl = Command::new("openssl");
        openssl.args(["s_client", "-quiet", "-connect", &port.to_string()]);
        let files = credentials.tls.unwrap();
        if let Some((cert, key)) = files.cert.zip(files.key) {
            openssl.arg("-cert").arg(cert).arg("-key").arg(key);
        }
        let output = openssl.stdin(File::open(&input).unwrap()).output().unwrap();
        assert_eq!(contains(&output.stdout, &cluster_id), is_node, "{output:?}");
    }
    broker.finish();
}

#[test]
fn a_misconfigured_node_is_explained_on_both_sides() {
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();

    let ca = security.authority().unwrap();
    let (foreign, foreign_ca) = new_authority();
    let both = dir.path().join("both.crt");
    let bundle = fs::read_to_string(security.ca()).unwrap() + &foreign_ca.cert;
    write_public(&both, &bundle).unwrap();

    let [cert, key] = ["peer.crt", "peer.key"].map(|name| dir.path().join(name));
    for (mode, name, issuer, seen_by_1, seen_by_3) in [
        (
            "off",
            "default",
            &ca,
            "does not speak TLS",
            &["`peer.tls` is off", "requires TLS"][..],
        ),
        (
            "require",
            "other",
            &ca,
            "lacks the name node-3.default",
            &["lacks the name node-1.other"][..],
        ),
        (
            "require",
            "default",
            &foreign,
            "unknown CA",
            &["does not know the CA"][..],
        ),
    ] {
        let node = cluster.node_mut(3);
        node.kill().unwrap();
        if mode != "off" {
            let issued = issuer.issue_node(Some(3), name, &["127.0.0.1"], Validity::days(1));
            issued.unwrap().write(&cert, &key).unwrap();
            for (setting, path) in [("peer.cert", &cert), ("peer.key", &key), ("peer.ca", &both)] {
                node.set(setting, path.to_str().unwrap());
            }
        }

        node.set("peer.tls", mode);
        node.set("cluster.name", name);
        node.spawn().unwrap();
        await_node_3_unreachable(&cluster, seen_by_1);
        await_log(cluster.node(1), seen_by_1);
        for text in seen_by_3 {
            await_log(cluster.node(3), text);
        }
    }

    let failures = r#"chronik_peer_tls_failures_total{peer="3"}"#;
    assert!(counter(cluster.node(1), failures) >= 3);
}

#[test]
fn a_reload_closes_only_connections_whose_certificate_is_no_longer_trusted() {
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let mut cluster = options.cluster(ALL.len()).unwrap();
    let first = fs::read_to_string(security.ca()).unwrap();
    let (second, second_ca) = new_authority();
    write_public(&security.ca(), &(first.clone() + &second_ca.cert)).unwrap();
    reissue(&security, &second, 3);
    cluster.start().unwrap();
    let node = cluster.node(1);
    let hang_up = || {
        let pid = Pid::from_raw(node.pid().unwrap().cast_signed()).unwrap();
        kill_process(pid, Signal::HUP).unwrap();
    };
    let disconnects = |peer: usize| counter(node, &disconnects_from(peer));
    let before = [2, 3].map(disconnects);

    reissue(&security, &security.authority().unwrap(), 1);
    hang_up();
    await_log(node, "TLS files reloaded");
    create_topic(&cluster);
    assert_eq!([2, 3].map(disconnects), before);

    write_public(&security.ca(), &first).unwrap();
    hang_up();
    await_log(node, "closing a peer's connection after the reload");
    await_node_3_unreachable(&cluster, "unknown CA");
    assert_eq!(disconnects(2), before[0]);
}

#[test]
fn a_flood_of_handshakes_causes_no_election() {
    const THREADS: u64 = 4;
    const HANDSHAKES: u64 = 100;
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    create_topic(&cluster);
    let state = || {
        let disconnects = [2, 3].map(|id| counter(cluster.node(id), &disconnects_from(1)));
        (disconnects, leader_epochs(&cluster, TOPIC))
    };
    let before = state();

    let (port, _) = peer_port(cluster.node(1));
    // More than the port has places for.
    let stall = |_| {
        let mut tcp = TcpStream::connect(port).unwrap();
        _ = tcp.write_all(&[0x16, 3, 1]);
        tcp
    };
    let _stalled: Vec<TcpStream> = (0..300).map(stall).collect();
    let stranger = connector(&security.anonymous());
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                for _ in 0..HANDSHAKES {
                    let mut stream = stranger.connect(&port.to_string(), TIMEOUT).unwrap();
                    assert!(stream.read_exact(&mut [0]).is_err());
                }
            });
        }
    });
    wait::until("all handshakes to be counted", TIMEOUT, || {
        (counter(cluster.node(1), HANDSHAKE_FAILURES) >= THREADS * HANDSHAKES).then_some(())
    })
    .unwrap();
    assert_eq!(state(), before);
    let log = fs::read_to_string(cluster.node(1).log()).unwrap();
    assert!(log.matches("TLS handshake failed").count() < HANDSHAKES as usize);
    cluster.stop().unwrap();
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

fn describe() -> Vec<u8> {
    grpc_call("Describe", &[5, 0, 0, 0, 0, 0, 0, 0, 0, 0])
}

fn save(security: &Security, name: &str, issued: &Issued) -> Credentials {
    let path = security.dir().join(format!("{name}.pem"));
    issued.write_keystore(&path).unwrap();
    let tls = Some(TlsFiles {
        cert: Some(path.clone()),
        key: Some(path),
        ca: Some(security.ca()),
        ..TlsFiles::default()
    });
    Credentials { tls, sasl: None }
}

fn create_topic(cluster: &Cluster) {
    let created = probe::create_topic(cluster.node(1).kafka_endpoint(), TOPIC, 3, 3);
    assert_eq!(created.unwrap(), 0);
}

fn disconnects_from(peer: usize) -> String {
    format!("chronik_peer_disconnects_total{{peer=\"{peer}\"}}")
}

fn await_node_3_unreachable(cluster: &Cluster, cause: &'static str) {
    wait::until(cause, TIMEOUT, || {
        let view = get(cluster.node(1), "/v1/cluster/view")?;
        view["nodes"][2]["error"]
            .as_str()?
            .contains(cause)
            .then_some(())
    })
    .unwrap();
}

fn await_log(node: &Node, text: &'static str) {
    wait::until(text, TIMEOUT, || {
        contains(&fs::read(node.log()).ok()?, text).then_some(())
    })
    .unwrap();
}
