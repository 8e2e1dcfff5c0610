//! Who a client is, and the limits that follow from it.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;

use chronik_client::{requests, text};
use chronik_local::{ChronikOptions, Launch, Process, Security, free_port, wait};
use chronik_security::credentials::{Credentials, Sasl};
use chronik_security::jwt::TestSigner;
use chronik_security::{Mechanism, certificate, sasl};
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use rustix::net::{AddressFamily, SocketType};
use serde_json::{Value, json};

use crate::support::batches::batch;
use crate::support::ctl::{self, Ended};
use crate::support::fetch_session::{Session, await_gauge, rows, with_records};
use crate::support::frames::{framed, request};
use crate::support::partitions::try_produce;
use crate::support::security::{TIMEOUT, fetch_request, is_served, log_in, secured_options};
use crate::support::topics::create_topic;
use crate::support::wire::Wire;
use crate::support::{Broker, TestDir, attacks, counter, test_dir};

const TOPIC: &str = "orders";
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const PROXY_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

#[test]
fn a_producer_does_not_escape_its_quota_by_reconnecting() {
    let fixture = Fixture::start(|options| options);
    fixture.change("acl create --allow alice --producer --topic orders");
    fixture.change("quota set --user alice producer_byte_rate=1KiB/s");

    // This is the quota of a quarter of an hour.
    let records = batch(&vec![0; 900_000]);
    let produce = requests::produce(TOPIC, [(0, records.into())], TIMEOUT);
    assert!(fixture.connect("alice", &[]).gets_response(9, &produce));
    assert!(!fixture.connect("alice", &[]).gets_response(9, &produce));
    assert_eq!(fixture.count_closed("producer_quota"), 1);

    let stored = Wire::connect(&fixture.broker).fetch(12, &fetch_request(TOPIC));
    assert_eq!(stored.high_watermark, 1);
    fixture.broker.finish();
}

#[test]
fn a_new_producer_gets_its_turn_while_a_running_one_is_far_over_the_quota() {
    let fixture = Fixture::start(|options| options);
    fixture.change("acl create --allow alice --producer --topic orders");
    fixture.change("quota set --user alice producer_byte_rate=1KiB/s");

    let mut running = fixture.connect("alice", &[]);
    assert_eq!(try_produce(&mut running, TOPIC, 0, "first"), 0);
    let large = batch(&vec![0; 900_000]);
    assert_eq!(running.produce(TOPIC, 0, large.into(), -1).error_code, 0);

    // The new producer is served, and then waits for the whole debt like the other one.
    let produce = requests::produce(TOPIC, [(0, batch(b"new").into())], TIMEOUT);
    let response = fixture.connect("alice", &[]).call(9, &produce);
    assert_eq!(response.responses[0].partition_responses[0].base_offset, 2);
    assert!(response.throttle_time_ms > 60_000);
    fixture.broker.finish();
}

#[test]
fn a_request_without_acks_waits_for_its_turn_however_long_that_takes() {
    let fixture = Fixture::start(|options| options);
    fixture.change("acl create --allow alice --producer --topic orders");
    fixture.change("quota set --user alice producer_byte_rate=1KiB/s");
    let large = requests::produce(TOPIC, [(0, batch(&vec![0; 900_000]).into())], TIMEOUT);
    assert!(fixture.connect("alice", &[]).gets_response(9, &large));

    // A later request that would time out is refused. This one outlasts that refusal, and its own client.
    let unacknowledged =
        requests::produce(TOPIC, [(0, batch(b"kept").into())], TIMEOUT).with_acks(0);
    let _unanswered = fixture.connect("alice", &[]).send(9, &unacknowledged);
    assert!(!fixture.connect("alice", &[]).gets_response(9, &large));
    let mut reader = Wire::connect(&fixture.broker);
    assert_eq!(reader.fetch(12, &fetch_request(TOPIC)).high_watermark, 1);

    fixture.change("quota set --user alice producer_byte_rate=1MiB/s");
    wait::until("the record", TIMEOUT, || {
        (reader.fetch(12, &fetch_request(TOPIC)).high_watermark == 2).then_some(())
    })
    .unwrap();
    fixture.broker.finish();
}

#[test]
fn a_stranger_who_guesses_many_names_does_not_block_other_logins_from_its_address() {
    let fixture = Fixture::start(|options| options.with("limits.failed_logins_per_address", "1"));
    let address = fixture.broker.kafka_address();
    attacks::guess_user_names(address, &fixture.security);

    log_in(address, &fixture.security.admin()).unwrap();
    fixture.broker.finish();
}

#[test]
fn a_token_cannot_claim_the_subject_of_a_certificate() {
    let fixture = Fixture::start(|options| options);
    let token = fixture.sign_token("CN=admin", &[]);
    let on_admin_port = fixture.run_with_token(&token, "whoami");
    assert_eq!(on_admin_port.json()["error"]["code"], "UNAUTHENTICATED");
    assert!(log_in(fixture.broker.kafka_address(), &fixture.credentials(token)).is_err());

    assert_eq!(
        fixture.run_as_admin("whoami").data()["principal"],
        "User:CN=admin"
    );
    fixture.broker.finish();
}

#[test]
fn the_subject_of_a_certificate_cannot_be_given_a_password() {
    let fixture = Fixture::start(|options| options);
    let created = fixture.run_as_admin("user create CN=admin --password-file admin.password --yes");
    assert!(
        created.code != 0 && created.stdout.contains("subject"),
        "{created:?}"
    );
    fixture.broker.finish();
}

#[test]
fn a_waiting_fetch_gets_no_record_that_is_written_after_its_acl_was_revoked() {
    let fixture = Fixture::start(|options| options);
    fixture.change("acl create --allow alice --allow bob --operation read --topic orders");

    let mut session = Session::open(fixture.connect("alice", &[]), TOPIC, 1);
    let session_fetch = session.start_waiting(&fixture.broker);
    let long_poll = fetch_request(TOPIC)
        .with_min_bytes(1)
        .with_max_wait_ms(120_000);
    let mut alice = fixture.connect("alice", &[]);
    let full_fetch = alice.send(12, &long_poll);
    let mut bob = fixture.connect("bob", &[]);
    let allowed_fetch = bob.send(12, &long_poll);
    await_gauge(&fixture.broker, "chronik_fetch_waiting", 3);

    fixture.change("acl delete --allow alice --operation read --topic orders");
    assert_eq!(
        try_produce(&mut Wire::connect(&fixture.broker), TOPIC, 0, "secret"),
        0
    );

    for partitions in [
        session.receive(session_fetch),
        rows(alice.receive(full_fetch)),
    ] {
        assert!(with_records(&partitions).is_empty());
        assert_eq!(partitions[0].error_code, TOPIC_AUTHORIZATION_FAILED);
    }
    assert_eq!(with_records(&rows(bob.receive(allowed_fetch))), [0]);
    fixture.broker.finish();
}

#[test]
fn the_acls_of_a_group_apply_while_the_token_names_it() {
    let fixture = Fixture::start(|options| options.with("oauth.groups_claim", "groups"));
    fixture.change(
        "acl create --allow Group:shop --deny Group:guests --operation read --topic orders",
    );

    let mut alice = fixture.connect("alice", &["staff", "shop"]);
    assert!(may_read(&mut alice));
    assert!(!may_read(&mut fixture.connect("bob", &["shop", "guests"])));
    assert!(!may_read(&mut fixture.connect("shop", &["admin"])));
    assert!(!may_read(&mut fixture.connect("Group:shop", &[])));

    let token = fixture.sign_token("alice", &["shop"]);
    assert_eq!(
        fixture.run_with_token(&token, "whoami").data()["groups"],
        json!(["Group:shop"])
    );
    let own = fixture.run_with_token(&token, "can-i read topic:orders");
    assert_eq!(own.data()["acl"]["principal"], "Group:shop");
    assert_eq!(
        fixture
            .run_as_admin("can-i read topic:orders --principal Group:shop")
            .code,
        0
    );

    reauthenticate(&mut alice, fixture.sign_token("alice", &["staff"]));
    assert!(!may_read(&mut alice));
    fixture.broker.finish();
}

#[test]
fn a_user_gets_no_more_connections_than_its_limit() {
    let fixture = Fixture::start(|options| options);
    let mut first = fixture.connect("alice", &[]);
    assert!(is_served(&mut first));
    fixture.change("quota set --default user max_connections=2");

    let mut second = fixture.connect("alice", &[]);
    assert!(is_served(&mut second));
    assert!(!is_served(&mut fixture.connect("alice", &[])));
    assert_eq!(fixture.count_closed("max_connections"), 1);
    assert!(is_served(&mut fixture.connect("bob", &[])));
    assert!(is_served(&mut first));

    drop(first);
    await_gauge(&fixture.broker, "chronik_kafka_connections", 1);
    assert!(is_served(&mut fixture.connect("alice", &[])));
    fixture.broker.finish();
}

#[test]
fn behind_haproxy_acls_see_the_address_of_a_tls_client() {
    let fixture = Fixture::start(|options| options.with("kafka.trusted_proxies", "127.0.0.2/31"));
    fixture.change("acl create --allow alice --host 127.0.0.1 --operation read --topic orders");
    fixture.change("acl create --allow bob --host 127.0.0.2 --operation read --topic orders");
    let haproxy = Haproxy::start(&fixture.broker);

    for (user, is_allowed) in [("alice", true), ("bob", false)] {
        let credentials = fixture.credentials(fixture.sign_token(user, &[]));
        let mut wire = Wire::from(log_in(haproxy.address, &credentials).unwrap());
        assert_eq!(may_read(&mut wire), is_allowed, "{user}");
    }
    assert_eq!(fixture.count_closed("proxy_header"), 0);
    fixture.broker.finish();
}

#[test]
fn behind_haproxy_each_client_has_its_own_limit_of_connections() {
    let broker = Broker::start_with(&[
        ("kafka.trusted_proxies", "127.0.0.2"),
        ("limits.connections_per_address", "8"),
    ]);
    let haproxy = Haproxy::start(&broker);

    let mut open = Vec::new();
    for client in [Ipv4Addr::new(127, 0, 0, 10), Ipv4Addr::new(127, 0, 0, 11)] {
        for number in 1..=9 {
            let mut stream = connect_from(client, haproxy.address);
            assert_eq!(
                is_served_after(&[], &mut stream),
                number <= 8,
                "{client}, {number}"
            );
            open.push(stream);
        }
    }

    drop(open);
    broker.finish();
}

#[test]
fn a_proxy_header_is_required_from_trusted_proxies_and_refused_from_other_hosts() {
    // From 10.0.0.1:1 to 10.0.0.2:2.
    const HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\x01\x0a\0\0\x02\0\x01\0\x02";
    const VERSION_1: &[u8] = b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n";

    let broker = Broker::start_with(&[("kafka.trusted_proxies", "127.0.0.2")]);
    let _silent = connect_from(PROXY_ADDRESS, broker.kafka_address());
    for (source, header, is_accepted) in [
        (PROXY_ADDRESS, HEADER, true),
        (PROXY_ADDRESS, VERSION_1, false),
        (PROXY_ADDRESS, &[], false),
        (Ipv4Addr::LOCALHOST, HEADER, false),
        (Ipv4Addr::LOCALHOST, &[], true),
    ] {
        let mut stream = connect_from(source, broker.kafka_address());
        assert_eq!(
            is_served_after(header, &mut stream),
            is_accepted,
            "{source}: {header:?}"
        );
    }

    await_gauge(
        &broker,
        "chronik_kafka_connections_closed_total{reason=\"proxy_header\"}",
        2,
    );
    broker.finish();
}

/// A secured node that has the topic and accepts JWTs.
struct Fixture {
    broker: Broker,
    security: Security,
    signer: TestSigner,
    home: TestDir,
}

impl Fixture {
    fn start(configure: impl FnOnce(ChronikOptions) -> ChronikOptions) -> Fixture {
        let dir = test_dir();
        let (options, security) = secured_options(&dir);
        let signer = TestSigner::new("key");
        let jwks = security.dir().join("jwks.json");
        fs::write(&jwks, signer.jwks()).unwrap();

        let options = options
            .with("kafka.mechanisms", "SCRAM-SHA-256,OAUTHBEARER")
            .with("oauth.jwks", jwks.to_str().unwrap())
            .with("oauth.issuer", "issuer")
            .with("oauth.audience", "chronik");
        let broker = Broker::of(configure(options).start().unwrap(), dir);
        create_topic(&mut Wire::connect(&broker), TOPIC, &[]);

        Fixture {
            broker,
            security,
            signer,
            home: test_dir(),
        }
    }

    fn sign_token(&self, user: &str, groups: &[&str]) -> String {
        let exp = certificate::now() + 3600;
        let claims =
            json!({"iss": "issuer", "aud": "chronik", "sub": user, "groups": groups, "exp": exp});
        self.signer.sign(&claims)
    }

    fn credentials(&self, token: String) -> Credentials {
        Credentials {
            sasl: Some(Sasl::Token(token.into())),
            ..self.security.anonymous()
        }
    }

    fn connect(&self, user: &str, groups: &[&str]) -> Wire {
        let credentials = self.credentials(self.sign_token(user, groups));
        Wire::from(log_in(self.broker.kafka_address(), &credentials).unwrap())
    }

    /// Runs a command of `chronikctl` that must succeed.
    fn change(&self, line: &str) -> Value {
        self.run_as_admin(&format!("{line} --yes")).data()
    }

    fn run_as_admin(&self, line: &str) -> Ended {
        self.run_ctl(&format!(
            "{line} --tls-cert client-admin.crt --tls-key client-admin.key"
        ))
    }

    fn run_with_token(&self, token: &str, line: &str) -> Ended {
        fs::write(self.security.dir().join("token"), token).unwrap();
        self.run_ctl(&format!("{line} --token-from file:token"))
    }

    fn run_ctl(&self, line: &str) -> Ended {
        let admin = self.broker.admin_address().unwrap().to_string();
        let mut command = ctl::command(&self.home);
        command
            .current_dir(self.security.dir())
            .args([
                "--admin",
                &admin,
                "--tls-ca",
                "ca.crt",
                "--timeout",
                "60s",
                "-o",
                "json",
            ])
            .args(line.split(' '));
        ctl::run(&mut command, &self.home)
    }

    fn count_closed(&self, reason: &str) -> u64 {
        let series = format!("chronik_kafka_connections_closed_total{{reason=\"{reason}\"}}");
        counter(&self.broker, &series)
    }
}

/// HAProxy in front of a node's Kafka port, to which it connects from [`PROXY_ADDRESS`].
struct Haproxy {
    address: SocketAddr,
    _process: Process,
}

impl Haproxy {
    fn start(broker: &Broker) -> Haproxy {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port().unwrap()));
        let node = broker.kafka_address();
        let config = format!(
            "global
               maxconn 100
             listen kafka
               mode tcp
               timeout connect 1m
               timeout client 10m
               timeout server 10m
               bind {address}
               server node {node} source {PROXY_ADDRESS} send-proxy-v2 proxy-v2-options crc32c\n"
        );
        fs::write(broker.dir().join("haproxy.cfg"), config).unwrap();

        // On Debian, only root has this directory on its search path.
        let debian = Path::new("/usr/sbin/haproxy");
        let program = if debian.exists() {
            debian
        } else {
            Path::new("haproxy")
        };
        let launch = Launch {
            name: "haproxy".to_owned(),
            program: program.to_owned(),
            args: vec!["-db".into(), "-f".into(), "haproxy.cfg".into()],
            environment: Vec::new(),
            working_dir: broker.dir().to_owned(),
            log: broker.dir().join("haproxy.log"),
        };
        let process = launch.spawn().expect("haproxy is installed");
        wait::until("HAProxy to listen", TIMEOUT, || {
            TcpStream::connect(address).ok()
        })
        .unwrap_or_else(|late| panic!("{late}: {}", launch.log_tail()));

        Haproxy {
            address,
            _process: process,
        }
    }
}

fn may_read(wire: &mut Wire) -> bool {
    let error = wire.fetch(12, &fetch_request(TOPIC)).error_code;
    assert!(matches!(error, 0 | TOPIC_AUTHORIZATION_FAILED), "{error}");
    error == 0
}

fn reauthenticate(wire: &mut Wire, token: String) {
    let mechanism = Mechanism::OauthBearer;
    let handshake = SaslHandshakeRequest::default().with_mechanism(text(mechanism.name()));
    assert_eq!(wire.call(1, &handshake).error_code, 0);

    let (_, message) = sasl::Client::start(mechanism, "", &token.into()).unwrap();
    let login = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    assert_eq!(wire.call(1, &login).error_code, 0);
}

fn connect_from(source: Ipv4Addr, target: SocketAddr) -> TcpStream {
    let socket = rustix::net::socket_with(
        AddressFamily::INET,
        SocketType::STREAM,
        rustix::net::SocketFlags::CLOEXEC,
        None,
    )
    .unwrap();
    rustix::net::bind(&socket, &SocketAddr::from((source, 0))).unwrap();
    rustix::net::connect(&socket, &target).unwrap();

    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Whether a Metadata request that follows these bytes gets a response.
fn is_served_after(header: &[u8], stream: &mut TcpStream) -> bool {
    let bytes = [header, &framed(&request(3, 0, &[0; 4]))].concat();
    stream.write_all(&bytes).is_ok() && stream.read_exact(&mut [0; 4]).is_ok()
}
