//! The proxy's engine, request by request: each fault, TLS and logins, and hostile bytes from both sides.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_client::{
    ClientError, Connection, LATEST, metadata_request, requests, text, topic_name,
};
use chronik_local::{Security, wait};
use chronik_proxy::{Config, Event, Observation, ProducedBatch, Proxy, RuleId, Stored};
use chronik_records::BatchBuilder;
use chronik_security::certificate;
use chronik_security::credentials::{Credentials, Sasl};
use chronik_security::jwt::TestSigner;
use chronik_security::tls::TlsFiles;
use kafka_protocol::messages::{
    ApiVersionsRequest, ConsumerGroupHeartbeatRequest, GroupId, ProduceRequest, ProduceResponse,
};
use serde_json::json;

use super::harness::Brokers;
use crate::support::batches::now_ms;
use crate::support::frames::{framed, request};
use crate::support::security::{
    TIMEOUT, connector, fetch_request, is_served, log_in, secured_broker, secured_options,
};
use crate::support::wire::Wire;
use crate::support::{Broker, test_dir};

const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const REQUEST_TIMED_OUT: i16 = 7;
const NOT_COORDINATOR: i16 = 16;
const NOT_ENOUGH_REPLICAS: i16 = 19;
const UNKNOWN_MEMBER_ID: i16 = 25;

/// A proxy in the test's own process.
struct Engine {
    observations: Receiver<Observation>,
    proxy: Proxy,
}

impl Engine {
    fn start(bootstrap: String, configure: impl FnOnce(&mut Config)) -> Result<Self, String> {
        let (sender, observations) = sync_channel(10_000);
        let mut config = Config::new(vec![bootstrap], sender);
        configure(&mut config);
        let proxy = Proxy::start(config).map_err(|error| error.to_string())?;
        Ok(Self {
            observations,
            proxy,
        })
    }

    fn bootstrap(&self) -> SocketAddr {
        self.proxy.bootstrap().parse().unwrap()
    }

    /// Connects to the port of broker 1.
    fn open(&self) -> Connection {
        Connection::open(self.proxy.brokers()[&1].parse().unwrap(), "wire", TIMEOUT).unwrap()
    }

    fn connect(&self) -> Wire {
        self.open().into()
    }

    fn connect_raw(&self) -> TcpStream {
        let stream = TcpStream::connect(self.bootstrap()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    fn inject(&self, rule: &str) -> RuleId {
        self.proxy.add_rule(rule.parse().unwrap()).unwrap()
    }

    fn next_event(&self) -> Event {
        self.observations.recv_timeout(TIMEOUT).unwrap().event
    }

    fn next_batch(&self, topic: &str) -> ProducedBatch {
        loop {
            if let Event::Produce(batch) = self.next_event()
                && batch.topic == topic
            {
                return batch;
            }
        }
    }

    fn expect_join(&self, group: &str) {
        let expected = Event::Joining {
            group: group.to_owned(),
        };
        while self.next_event() != expected {}
    }

    fn expect_problem(&self, expected: &str) {
        loop {
            if let Event::Problem { message } = self.next_event() {
                assert!(message.contains(expected), "{message}");
                return;
            }
        }
    }
}

#[test]
fn each_fault_does_what_it_says_on_chronik() {
    check_faults(&Brokers::chronik(1));
}

#[test]
#[ignore = "full: needs Apache Kafka"]
fn each_fault_does_what_it_says_on_kafka() {
    check_faults(&Brokers::kafka(1));
}

fn check_faults(brokers: &Brokers) {
    let engine = Engine::start(brokers.cluster.bootstrap(), |_| {}).unwrap();
    for topic in ["refused", "spared", "hidden", "idempotent", "slow", "down"] {
        brokers.create_topic(topic, 1);
        wait::until("the leader", TIMEOUT, || {
            (end_offset(&engine, topic) == 0).then_some(())
        })
        .unwrap();
    }

    check_refusals(&engine);
    check_hidden_writes(&engine);
    check_idempotent_producer(&engine);
    check_slow_responses(&engine);
    check_outages(&engine);
    check_classic_group(&engine);
    check_consumer_group(&engine);
}

fn check_refusals(engine: &Engine) {
    let mut wire = engine.connect();
    engine.inject("error code=NOT_ENOUGH_REPLICAS topic=refused count=2");
    let mut both = produce("refused");
    both.topic_data.extend(produce("spared").topic_data);
    let response = wire.call(9, &both);
    assert_eq!(error_of(&response, "refused"), NOT_ENOUGH_REPLICAS);
    assert_eq!(error_of(&response, "spared"), 0);
    assert_eq!(engine.next_batch("refused").stored, Stored::No);
    assert_eq!(engine.next_batch("spared").stored, Stored::At(0));

    // The invented response waits behind a long poll, and `acks=0` gets none.
    let long_poll = wire.send(
        11,
        &fetch_request("refused")
            .with_min_bytes(1)
            .with_max_wait_ms(100),
    );
    wire.send(9, &produce("spared").with_acks(0));
    let refused = wire.send(9, &produce("refused"));
    wire.receive(long_poll);
    assert_eq!(
        error_of(&wire.receive(refused), "refused"),
        NOT_ENOUGH_REPLICAS
    );

    // The records that an error has replaced come with the next fetch of the session.
    engine.inject("error code=NOT_LEADER_OR_FOLLOWER api=fetch count=1");
    let failed = wire.call(11, &fetch_request("spared").with_session_epoch(0));
    assert_eq!(
        failed.responses[0].partitions[0].error_code,
        NOT_LEADER_OR_FOLLOWER
    );
    let incremental = fetch_request("")
        .with_topics(Vec::new())
        .with_session_id(failed.session_id)
        .with_session_epoch(1);
    assert!(!wire.fetch(11, &incremental).records.unwrap().is_empty());

    engine.inject("error code=LEADER_NOT_AVAILABLE topic=spared count=2");
    assert_eq!(end_offset(engine, "spared"), -1);
    let metadata = wire.call(9, &metadata_request(Some(&["spared"])));
    assert_eq!(metadata.topics[0].partitions[0].leader_id.0, -1);

    engine.inject("error code=NOT_LEADER_OR_FOLLOWER api=produce count=1");
    wire.send(9, &produce("refused").with_acks(0));
    assert!(!is_served(&mut wire));
    assert_eq!(end_offset(engine, "refused"), 0);
}

fn check_hidden_writes(engine: &Engine) {
    // A write that the broker refuses is answered, and does not use up the count.
    let rule = engine.inject("lose_response count=1");
    assert!(engine.connect().gets_response(9, &produce("missing")));
    assert_eq!(engine.proxy.injected(rule), 0);
    let mut wire = engine.connect();
    wire.send(9, &produce("hidden"));
    assert!(!wire.gets_response(9, &produce("hidden")));
    assert_eq!(engine.proxy.injected(rule), 1);
    let lost = engine.next_batch("hidden");
    assert_eq!((lost.stored, lost.error), (Stored::At(0), None));
    assert_eq!(engine.next_batch("hidden").stored, Stored::No);

    engine.inject("error code=REQUEST_TIMED_OUT count=1");
    let mut wire = engine.connect();
    assert_eq!(
        error_of(&wire.call(9, &produce("hidden")), "hidden"),
        REQUEST_TIMED_OUT
    );
    let retry = engine.next_batch("hidden");
    assert_eq!(
        (retry.stored, retry.error),
        (Stored::At(1), Some(REQUEST_TIMED_OUT))
    );
    assert_eq!(retry.records[0].content, lost.records[0].content);

    engine.inject("duplicate count=1");
    assert_eq!(error_of(&wire.call(9, &produce("hidden")), "hidden"), 0);
    assert_eq!(engine.next_batch("hidden").duplicate, Some(Stored::At(3)));
    assert_records_eq!(end_offset(engine, "hidden"), 4);
}

fn check_idempotent_producer(engine: &Engine) {
    let (id, epoch) = wait::until("a producer id", TIMEOUT, || {
        chronik_client::init_producer_id(&mut engine.open(), TIMEOUT)
            .unwrap()
            .ok()
    })
    .unwrap();
    let batches = [0, 1, 2]
        .map(|sequence| produce_with("idempotent", BatchBuilder::idempotent(id, epoch, sequence)));
    let mut wire = engine.connect();

    for (rule, expected) in [
        (
            "error code=NOT_ENOUGH_REPLICAS count=1",
            NOT_ENOUGH_REPLICAS,
        ),
        ("duplicate count=3", 0),
    ] {
        engine.inject(rule);
        for in_flight in batches.each_ref().map(|batch| wire.send(9, batch)) {
            assert_eq!(error_of(&wire.receive(in_flight), "idempotent"), expected);
        }
    }
    assert_records_eq!(end_offset(engine, "idempotent"), 3);
}

/// Asserts only lower bounds of time, which hold on any machine.
fn check_slow_responses(engine: &Engine) {
    let mut wire = engine.connect();
    engine.inject("throttle time=200ms count=1");
    engine.inject("delay time=200ms count=1");
    let started = Instant::now();
    assert_eq!(wire.call(11, &fetch_request("slow")).throttle_time_ms, 200);
    assert_eq!(wire.call(11, &fetch_request("slow")).throttle_time_ms, 0);
    assert!(started.elapsed() >= Duration::from_millis(400));

    // The client gives up, with more requests behind the delayed one than the proxy reads ahead.
    engine.inject("delay time=1h api=produce count=1");
    wire.send(9, &produce("slow"));
    for _ in 0..100 {
        wire.send(0, &ApiVersionsRequest::default());
    }
    wait::until("the record", TIMEOUT, || {
        (end_offset(engine, "slow") == 1).then_some(())
    })
    .unwrap();
    drop(wire);
    let batch = engine.next_batch("slow");
    assert_eq!((batch.stored, batch.error), (Stored::At(0), None));
}

fn check_outages(engine: &Engine) {
    engine.inject("disconnect topic=down count=1");
    assert!(!engine.connect().gets_response(9, &produce("down")));
    assert_eq!(engine.next_batch("down").stored, Stored::No);

    let mut idle = engine.connect();
    assert!(is_served(&mut idle));
    let rule = engine.inject("disconnect broker=1");
    assert!(!is_served(&mut idle));
    assert!(!is_served(&mut engine.connect()));
    assert!(is_served(&mut Wire::connect_to(engine.bootstrap())));
    engine.proxy.remove_rule(rule);

    for rule in ["blackhole topic=down", "blackhole broker=1"] {
        let rule = engine.inject(rule);
        let mut connection = engine.open();
        let in_flight = connection
            .send(9, &produce("down"), Instant::now() + TIMEOUT)
            .unwrap();
        assert_eq!(engine.next_batch("down").stored, Stored::No);
        let silence = connection.receive(in_flight, Instant::now() + Duration::from_millis(100));
        assert!(matches!(silence, Err(ClientError::Timeout)));
        engine.proxy.remove_rule(rule);
    }
    assert_eq!(end_offset(engine, "down"), 0);
}

fn check_classic_group(engine: &Engine) {
    let connection = &mut engine.open();
    let (generation, member) = join_classic_group(connection);
    engine.expect_join("classic");
    let member = (generation, member.as_str());
    engine.inject("error code=NOT_COORDINATOR group=classic count=1");
    engine.inject("error code=REQUEST_TIMED_OUT group=classic count=1");
    engine.inject("rebalance redeliver group=classic count=1");

    for (offset, error, stored) in [
        (1, NOT_COORDINATOR, -1),
        (2, REQUEST_TIMED_OUT, 2),
        (3, UNKNOWN_MEMBER_ID, 2),
    ] {
        let result = chronik_client::commit_offsets(
            connection,
            "classic",
            member,
            "hidden",
            &[(0, offset)],
            TIMEOUT,
        );
        assert_eq!(result.unwrap(), error);
        let committed = engine
            .connect()
            .call(5, &requests::offset_fetch("classic", "hidden", &[0]));
        assert_eq!(committed.topics[0].partitions[0].committed_offset, stored);
    }

    let (next_generation, member) = join_classic_group(connection);
    assert!(next_generation > generation);
    engine.inject("rebalance count=1");
    let result =
        chronik_client::heartbeat(connection, "classic", (next_generation, &member), TIMEOUT);
    assert_eq!(result.unwrap(), UNKNOWN_MEMBER_ID);
}

/// Returns the generation and the member id.
fn join_classic_group(connection: &mut Connection) -> (i32, String) {
    let mut member = String::new();
    let generation = wait::until("the group", TIMEOUT, || {
        connection
            .call(2, &requests::find_group_coordinator("classic"), TIMEOUT)
            .unwrap();
        let joined =
            chronik_client::join_group(connection, "classic", &member, "hidden", TIMEOUT, TIMEOUT)
                .unwrap();
        member = joined.member;
        (joined.error == 0).then_some(joined.generation)
    })
    .unwrap();

    let assignments = [(
        member.clone(),
        chronik_client::encode_assignment("hidden", &[0]),
    )];
    chronik_client::sync_group(
        connection,
        "classic",
        (generation, &member),
        &assignments,
        TIMEOUT,
    )
    .unwrap()
    .unwrap();
    (generation, member)
}

fn check_consumer_group(engine: &Engine) {
    let mut wire = engine.connect();
    let heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("modern")))
        .with_member_id(text("member"));
    let join = heartbeat
        .clone()
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name("hidden")]))
        .with_topic_partitions(Some(Vec::new()));

    for redeliver in [false, true] {
        let rule = engine.inject(&format!("rebalance redeliver={redeliver} count=1"));
        let epoch = wait::until("the group", TIMEOUT, || {
            let joined = wire.call(1, &join);
            (joined.error_code == 0).then_some(joined.member_epoch)
        })
        .unwrap();
        engine.expect_join("modern");

        let error = if redeliver {
            let commit = requests::offset_commit("modern", "hidden", [(0, 1)])
                .with_member_id(text("member"))
                .with_generation_id_or_member_epoch(epoch);
            wire.call(9, &commit).topics[0].partitions[0].error_code
        } else {
            wire.call(1, &heartbeat.clone().with_member_epoch(epoch))
                .error_code
        };
        assert_eq!(error, UNKNOWN_MEMBER_ID);
        assert_eq!(engine.proxy.injected(rule), 1);
    }
}

#[test]
fn the_proxy_lends_its_login_only_on_loopback_or_relays_that_of_the_client() {
    let (broker, security) = secured_broker(|options| {
        options
            .with("kafka.client_auth", "optional")
            .with("kafka.mechanisms", "SCRAM-SHA-256,PLAIN")
    });
    let admin = security.user(Security::ADMIN, security.password().clone());
    let start = |credentials: &Credentials, configure: &dyn Fn(&mut Config)| {
        let connector = connector(credentials);
        Engine::start(broker.bootstrap(), |config| {
            config.connector = Arc::new(move || Ok(connector.clone()));
            configure(config);
        })
    };

    let lending = start(&admin, &|_| {}).unwrap();
    lending
        .connect()
        .create_topic(requests::new_topic("t", 1, 1, &[]), TIMEOUT);
    let without_tls = Credentials {
        tls: None,
        ..admin.clone()
    };
    assert!(log_in(lending.bootstrap(), &without_tls).is_err());
    lending.expect_problem("--sasl passthrough");
    assert!(log_in(lending.bootstrap(), &admin).is_err());
    lending.expect_problem("--tls-cert");

    for (credentials, sasl_passthrough, expected) in [
        (admin.clone(), false, "would act with your login"),
        (security.admin(), true, "would act with your login"),
        (admin.clone(), true, "unencrypted"),
        (security.anonymous(), false, "--advertise"),
    ] {
        let refused = start(&credentials, &|config| {
            config.listen = "0.0.0.0:0".parse().unwrap();
            config.sasl_passthrough = sasl_passthrough;
        });
        assert!(refused.err().unwrap().contains(expected), "{expected}");
    }
    let refused = start(&admin, &|config| {
        config.cluster_id = Some("other".to_owned())
    });
    assert!(refused.err().unwrap().contains("not to other"));

    let [cert, key] = security.node_paths(1).map(Some);
    let files = TlsFiles {
        cert,
        key,
        ..TlsFiles::default()
    };
    let relaying = start(&admin, &|config| {
        config.sasl_passthrough = true;
        config.tls = Some(files.clone());
        config.advertise = Some("127.0.0.1".to_owned());
    })
    .unwrap();
    let metadata = metadata_request(Some(&["t"]));
    let mut wire = Wire::from(log_in(relaying.bootstrap(), &admin).unwrap());
    let advertised = wire.call(9, &metadata).brokers.remove(0);
    assert_eq!(
        format!("{}:{}", advertised.host, advertised.port),
        relaying.proxy.brokers()[&1]
    );
    let mut anonymous = Wire::from(log_in(relaying.bootstrap(), &security.anonymous()).unwrap());
    assert!(!anonymous.gets_response(9, &metadata));
    relaying.expect_problem("must log in itself");
    let wrong = log_in(
        relaying.bootstrap(),
        &security.user(Security::ADMIN, "wrong"),
    );
    assert!(matches!(wrong, Err(ClientError::Authentication(_))));

    // The old handshake is followed by a bare token. Only after it can the proxy learn that the cluster is the wrong one.
    let misdirected = start(&admin, &|config| {
        config.sasl_passthrough = true;
        config.cluster_id = Some("other".to_owned());
    })
    .unwrap();
    let mut raw = misdirected.connect_raw();
    let token = format!("\0admin\0{}", security.password().expose());
    for frame in [request(17, 0, b"\0\x05PLAIN"), token.into_bytes()] {
        raw.write_all(&framed(&frame)).unwrap();
        read_frame(&mut raw);
    }
    raw.write_all(&framed(&request(3, 0, &[0; 4]))).unwrap();
    misdirected.expect_problem("not to other");
    assert_eq!(raw.read(&mut [0]).unwrap(), 0);
}

#[test]
#[ignore = "full: waits for a token to expire"]
fn a_connection_outlives_the_token_that_it_logged_in_with() {
    const LIFETIME_S: u64 = 20;
    let dir = test_dir();
    let signer = TestSigner::new("key");
    let (options, security) = secured_options(&dir);
    let jwks = security.dir().join("jwks.json");
    fs::write(&jwks, signer.jwks()).unwrap();
    let options = options
        .with("kafka.mechanisms", "SCRAM-SHA-256,OAUTHBEARER")
        .with("kafka.client_auth", "optional")
        .with("oauth.jwks", jwks.to_str().unwrap())
        .with("oauth.issuer", "issuer")
        .with("oauth.audience", "chronik");
    let broker = Broker::of(options.start().unwrap(), dir);

    let issued = Arc::new(AtomicUsize::new(0));
    let engine = Engine::start(broker.bootstrap(), |config| {
        let issued = issued.clone();
        config.connector = Arc::new(move || {
            issued.fetch_add(1, Ordering::Relaxed);
            let expiry = certificate::now() + LIFETIME_S;
            let token = signer.sign(
                &json!({"iss": "issuer", "aud": "chronik", "sub": Security::ADMIN, "exp": expiry}),
            );
            Ok(connector(&Credentials {
                sasl: Some(Sasl::Token(token.into())),
                ..security.anonymous()
            }))
        });
    })
    .unwrap();

    let mut wire = engine.connect();
    assert!(is_served(&mut wire));
    let issued_at_first = issued.load(Ordering::Relaxed);
    let expiry = certificate::now() + LIFETIME_S;
    wait::until("the first token to expire", TIMEOUT, || {
        assert!(is_served(&mut wire));
        (certificate::now() > expiry + 1).then_some(())
    })
    .unwrap();
    assert!(issued.load(Ordering::Relaxed) > issued_at_first);
}

#[test]
fn hostile_requests_cost_only_their_own_connection() {
    let brokers = Brokers::chronik(1);
    let engine = Engine::start(brokers.cluster.bootstrap(), |_| {}).unwrap();

    // Together, these announce several times the proxy's memory budget.
    let mut stalled = [(); 16].map(|()| engine.connect_raw());
    for stream in &mut stalled {
        stream.write_all(&(100_u32 << 20).to_be_bytes()).unwrap();
    }

    let many_topics = [&500_000_i32.to_be_bytes()[..], &vec![0; 1_000_000]].concat();
    for (bytes, expected) in [
        (
            b"GET / HTTP/1.1\r\n\r\n".to_vec(),
            "not of the Kafka protocol",
        ),
        (
            framed(&request(3, 1, &i32::MAX.to_be_bytes())),
            "invalid request",
        ),
        (framed(&request(3, 1, &many_topics)), "fields"),
        (framed(&request(3, 99, &[])), "of metadata, not 99"),
    ] {
        let mut stream = engine.connect_raw();
        stream.write_all(&bytes).unwrap();
        engine.expect_problem(expected);
        assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
    }

    // A client from the future is told UNSUPPORTED_VERSION, and the versions of ApiVersions to try.
    let mut stream = engine.connect_raw();
    stream.write_all(&framed(&request(18, 99, &[]))).unwrap();
    assert_eq!(read_frame(&mut stream)[4..12], [0, 35, 0, 0, 0, 1, 0, 18]);
    assert!(is_served(&mut engine.connect()));
}

#[test]
fn hostile_responses_never_reach_the_client() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let answer_with = |bytes: &[u8]| {
        let (mut stream, _) = listener.accept().unwrap();
        read_frame(&mut stream);
        stream.write_all(bytes).unwrap();
    };
    let starting =
        thread::spawn(|| Engine::start(address, |config| config.sasl_passthrough = true));
    answer_with(&framed(b"\0\0\0\x01\0\0\0\0\0\0"));
    let engine = starting.join().unwrap().unwrap();

    for (bytes, expected) in [
        (vec![0xff; 4], "not of the Kafka protocol"),
        (framed(b"\0\0\0\x09\0\0\0\0\0\0"), "correlation id"),
        (
            framed(b"\0\0\0\x07\0\0\x7f\xff\xff\xff"),
            "invalid response",
        ),
    ] {
        let mut client = engine.connect_raw();
        client.write_all(&framed(&request(18, 0, &[]))).unwrap();
        answer_with(&bytes);
        engine.expect_problem(expected);
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
    }
}

fn produce(topic: &str) -> ProduceRequest {
    produce_with(topic, BatchBuilder::default())
}

fn produce_with(topic: &str, mut batch: BatchBuilder) -> ProduceRequest {
    batch.push(now_ms().cast_signed(), None, Some(b"value".as_slice()), &[]);
    requests::produce(topic, [(0, Bytes::from(batch.build()))], TIMEOUT)
}

fn error_of(response: &ProduceResponse, topic: &str) -> i16 {
    let entry = response
        .responses
        .iter()
        .find(|entry| entry.name.as_str() == topic);
    entry.unwrap().partition_responses[0].error_code
}

/// Returns -1 after an error.
fn end_offset(engine: &Engine, topic: &str) -> i64 {
    let response = engine
        .connect()
        .call(5, &requests::list_offsets(topic, [0], LATEST));
    response.topics[0].partitions[0].offset
}

fn read_frame(stream: &mut TcpStream) -> Vec<u8> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame).unwrap();
    frame
}
