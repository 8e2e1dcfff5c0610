//! Logins on the Kafka port: every mechanism, what is refused, and how sessions are renewed and end.

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use chronik_client::{ClientError, metadata_request, text};
use chronik_local::foreign::{require, run_within};
use chronik_local::{Node, Security, probe, wait};
use chronik_security::credentials::{Credentials, Sasl};
use chronik_security::jwt::TestSigner;
use chronik_security::tls::Stream;
use chronik_security::{Mechanism, Secret, certificate, oauth, plain, sasl};
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use serde_json::json;

use crate::support::frames::{framed, request};
use crate::support::security::{
    TIMEOUT, connector, fetch_request, is_served, log_in, secured_broker, secured_options,
};
use crate::support::topics::try_create;
use crate::support::wire::Wire;
use crate::support::{Broker, counter, test_dir};

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
const ILLEGAL_SASL_STATE: i16 = 34;
const SASL_AUTHENTICATION_FAILED: i16 = 58;
const WITH_PASSWORD: [Mechanism; 3] = [
    Mechanism::ScramSha256,
    Mechanism::ScramSha512,
    Mechanism::Plain,
];

/// A node that offers all mechanisms, and has the user `alice`, without rights, whose password is `right`.
struct Fixture {
    broker: Broker,
    security: Security,
    signer: TestSigner,
}

impl Fixture {
    fn start(session_max: &str) -> Fixture {
        let dir = test_dir();
        let signer = TestSigner::new("key");
        let (options, security) = secured_options(&dir);
        let jwks = security.dir().join("jwks.json");
        fs::write(&jwks, signer.jwks()).unwrap();

        let options = options
            .with(
                "kafka.mechanisms",
                "SCRAM-SHA-256,SCRAM-SHA-512,PLAIN,OAUTHBEARER",
            )
            .with("kafka.client_auth", "optional")
            .with("sasl.session_max", session_max)
            .with("oauth.jwks", jwks.to_str().unwrap())
            .with("oauth.issuer", "issuer")
            .with("oauth.audience", "chronik");
        let broker = Broker::of(options.start().unwrap(), dir);
        post(
            &broker,
            "/v1/security/users/set",
            r#"{"name":"alice","password":"right"}"#,
        );

        Fixture {
            broker,
            security,
            signer,
        }
    }

    /// Connects without logging in.
    fn connect(&self) -> Wire {
        Wire::from(log_in(self.broker.kafka_address(), &self.security.anonymous()).unwrap())
    }

    fn connect_raw(&self) -> Stream {
        connector(&self.security.anonymous())
            .connect(&self.broker.bootstrap(), TIMEOUT)
            .unwrap()
    }

    /// The error message, after which the connection must be closed.
    fn refusal(&self, mechanism: Mechanism, user: &str, secret: impl Into<Secret>) -> String {
        let mut wire = self.connect();
        let response = authenticate(&mut wire, 2, mechanism, user, secret);
        assert_eq!(response.error_code, SASL_AUTHENTICATION_FAILED);
        assert!(!is_served(&mut wire));
        response.error_message.unwrap().to_string()
    }
}

#[test]
fn every_mechanism_logs_in_with_every_version() {
    let fixture = Fixture::start("0s");
    for version in 0..=2 {
        for mechanism in WITH_PASSWORD {
            let mut wire = fixture.connect();
            assert!(is_served(&mut wire));
            let response = authenticate(&mut wire, version, mechanism, "alice", "right");
            assert_eq!((response.error_code, response.session_lifetime_ms), (0, 0));
            // A session without an end is not renewed, but stays.
            assert_eq!(
                wire.call(1, &handshake(mechanism.name())).error_code,
                ILLEGAL_SASL_STATE
            );
            assert_eq!(
                wire.call(8, &metadata_request(Some(&["t"]))).brokers.len(),
                1
            );
        }
    }
    let mut wire = fixture.connect();
    let response = authenticate(
        &mut wire,
        2,
        Mechanism::OauthBearer,
        "",
        token(&fixture.signer, 600),
    );
    assert!(
        (1..=600_000).contains(&response.session_lifetime_ms),
        "{response:?}"
    );
    assert_eq!(try_create(&mut wire, "t", 1), 0);

    for mechanism in WITH_PASSWORD {
        let mut stream = fixture.connect_raw();
        let name = mechanism.name().as_bytes();
        let body = [&(name.len() as u16).to_be_bytes()[..], name].concat();
        assert_eq!(
            exchange_frames(&mut stream, &request(17, 0, &body))[4..6],
            [0, 0]
        );
        let (mut client, first) = sasl::Client::start(mechanism, "alice", &"right".into()).unwrap();
        let mut message = Some(first);
        while let Some(raw) = message {
            message = client.next(&exchange_frames(&mut stream, &raw)).unwrap();
        }
        assert!(!exchange_frames(&mut stream, &request(3, 0, &[0; 4])).is_empty());
    }
    fixture.broker.finish();
}

#[test]
fn wrong_credentials_get_their_error_before_the_close() {
    let fixture = Fixture::start("0s");
    for mechanism in WITH_PASSWORD {
        let wrong = fixture.refusal(mechanism, "alice", "wrong");
        assert!(wrong.contains(mechanism.name()), "{wrong}");
        assert_eq!(fixture.refusal(mechanism, "unknown", "right"), wrong);
    }

    for token in [
        token(&TestSigner::new("key"), 600),
        token(&fixture.signer, -1),
    ] {
        assert_eq!(
            fixture.refusal(Mechanism::OauthBearer, "", token),
            oauth::ERROR_CHALLENGE
        );
    }

    assert_eq!(closed(&fixture.broker, "unauthenticated"), 8);
    fixture.broker.finish();
}

#[test]
fn nothing_but_a_login_is_served_before_the_login() {
    let fixture = Fixture::start("0s");
    let metadata = metadata_request(Some(&["t"]));
    assert!(!fixture.connect().gets_response(8, &metadata));
    assert!(
        !fixture
            .connect()
            .gets_response(1, &SaslAuthenticateRequest::default())
    );

    let mut wire = fixture.connect();
    let response = wire.call(1, &handshake("GSSAPI"));
    assert_eq!(
        (response.error_code, response.mechanisms.len()),
        (UNSUPPORTED_SASL_MECHANISM, 4)
    );
    assert!(!is_served(&mut wire));

    let [mut first, mut second] = [(); 2].map(|()| fixture.connect());
    for wire in [&mut first, &mut second] {
        assert_eq!(wire.call(1, &handshake("PLAIN")).error_code, 0);
    }
    assert!(!first.gets_response(8, &metadata));
    assert_eq!(
        second.call(1, &handshake("PLAIN")).error_code,
        ILLEGAL_SASL_STATE
    );
    assert!(!is_served(&mut second));

    let mut stream = fixture.connect_raw();
    stream
        .write_all(&((64_u32 << 10) + 1).to_be_bytes())
        .unwrap();
    assert!(!matches!(stream.read(&mut [0]), Ok(1)));
    assert_eq!(closed(&fixture.broker, "malformed"), 1);
    fixture.broker.finish();
}

#[test]
fn a_session_is_renewed_in_order_and_only_by_its_principal_and_mechanism() {
    let fixture = Fixture::start("1h");
    let password = fixture.security.password();
    let log_in = || {
        let mut wire = fixture.connect();
        let response = authenticate(
            &mut wire,
            1,
            Mechanism::Plain,
            Security::ADMIN,
            password.clone(),
        );
        assert_eq!(response.session_lifetime_ms, 3_600_000);
        wire
    };
    let mut wire = log_in();
    assert_eq!(try_create(&mut wire, "t", 1), 0);
    let login = SaslAuthenticateRequest::default()
        .with_auth_bytes(plain::encode(Security::ADMIN, password).unwrap().into());
    let long_poll = wire.send(
        4,
        &fetch_request("t").with_min_bytes(1).with_max_wait_ms(200),
    );
    let renewal = (wire.send(1, &handshake("PLAIN")), wire.send(1, &login));
    let later = wire.send(4, &fetch_request("t"));
    assert_eq!(
        wire.receive(long_poll).responses[0].partitions[0].error_code,
        0
    );
    assert_eq!(wire.receive(renewal.0).error_code, 0);
    assert_eq!(wire.receive(renewal.1).session_lifetime_ms, 3_600_000);
    assert_eq!(wire.receive(later).responses[0].partitions[0].error_code, 0);
    assert_eq!(
        counter(&fixture.broker, "chronik_kafka_reauthentications_total"),
        1
    );

    let response = authenticate(&mut wire, 1, Mechanism::Plain, "alice", "right");
    assert_eq!(response.error_code, SASL_AUTHENTICATION_FAILED);
    assert!(
        response
            .error_message
            .unwrap()
            .contains("Cannot change principals")
    );
    assert!(!is_served(&mut wire));
    assert_eq!(
        log_in().call(1, &handshake("SCRAM-SHA-256")).error_code,
        UNSUPPORTED_SASL_MECHANISM
    );
    fixture.broker.finish();
}

#[test]
fn a_request_after_the_end_of_the_session_closes_the_connection() {
    let fixture = Fixture::start("1s");
    let mut wire = fixture.connect();
    assert_eq!(
        authenticate(&mut wire, 1, Mechanism::Plain, "alice", "right").session_lifetime_ms,
        1000
    );

    wait::until("the close", TIMEOUT, || {
        (!is_served(&mut wire)).then_some(())
    })
    .unwrap();
    assert_eq!(closed(&fixture.broker, "session_expired"), 1);
    fixture.broker.finish();
}

#[test]
fn the_login_decides_over_the_certificate_until_its_user_is_deleted() {
    let Fixture {
        broker, security, ..
    } = Fixture::start("0s");
    let sasl = Some(Sasl::scram("alice", "right".into()));
    let with_certificate_of_admin = Credentials {
        sasl,
        ..security.admin()
    };
    let mut alice = Wire::from(log_in(broker.kafka_address(), &with_certificate_of_admin).unwrap());
    let mut admin = Wire::connect(&broker);
    assert_eq!(try_create(&mut alice, "t", 1), TOPIC_AUTHORIZATION_FAILED);

    post(&broker, "/v1/security/users/delete", r#"{"name":"alice"}"#);
    // The connection is silent meanwhile.
    wait::until("the close", TIMEOUT, || {
        (closed(&broker, "revoked") == 1).then_some(())
    })
    .unwrap();
    assert!(!is_served(&mut alice) && is_served(&mut admin));
    broker.finish();
}

#[test]
fn a_node_without_its_catalog_closes_instead_of_refusing() {
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let mut cluster = options.cluster(3).unwrap();
    cluster.spawn(&[1]).unwrap();
    cluster.await_listening(&[1]).unwrap();
    let result = log_in(cluster.node(1).kafka_address(), &security.admin());
    assert!(matches!(result, Err(ClientError::NotSent(_))), "{result:?}");
}

/// Debian's kcat has librdkafka 2.0.2, which repeats its nonce in the final message.
#[test]
fn kcat_produces_and_consumes_over_sasl_ssl() {
    require("kcat", "apt-get install kcat").unwrap();
    let (broker, security) = secured_broker(|options| options);
    assert_eq!(
        probe::create_topic(broker.kafka_endpoint(), "t", 1, 1).unwrap(),
        0
    );

    let kcat = |arguments: &[&str]| {
        let mut command = Command::new("kcat");
        for (key, value) in security.admin().kafka_properties() {
            command.args(["-X", &format!("{key}={}", value.expose())]);
        }
        command
            .args(["-b", &broker.bootstrap(), "-t", "t"])
            .args(arguments);
        run_within("kcat", &mut command, TIMEOUT).unwrap()
    };

    let file = broker.dir().join("record");
    fs::write(&file, "secured").unwrap();
    kcat(&["-P", file.to_str().unwrap()]);
    assert_records_eq!(kcat(&["-C", "-e", "-q", "-o", "beginning"]), "secured\n");
    broker.finish();
}

fn handshake(mechanism: &str) -> SaslHandshakeRequest {
    SaslHandshakeRequest::default().with_mechanism(text(mechanism))
}

/// Returns the last response of a login with this version of SaslAuthenticate.
fn authenticate(
    wire: &mut Wire,
    version: i16,
    mechanism: Mechanism,
    user: &str,
    secret: impl Into<Secret>,
) -> SaslAuthenticateResponse {
    assert_eq!(wire.call(1, &handshake(mechanism.name())).error_code, 0);
    let (mut client, mut message) = sasl::Client::start(mechanism, user, &secret.into()).unwrap();
    loop {
        let response = wire.call(
            version,
            &SaslAuthenticateRequest::default().with_auth_bytes(message.into()),
        );
        if response.error_code != 0 {
            return response;
        }
        match client.next(&response.auth_bytes).unwrap() {
            Some(next) => message = next,
            None => return response,
        }
    }
}

fn exchange_frames(stream: &mut Stream, frame: &[u8]) -> Vec<u8> {
    stream.write_all(&framed(frame)).unwrap();
    stream.flush().unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut reply = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut reply).unwrap();
    reply
}

/// A token of the administrator.
fn token(signer: &TestSigner, lifetime_s: i64) -> String {
    let exp = certificate::now().cast_signed() + lifetime_s;
    signer.sign(&json!({"iss": "issuer", "aud": "chronik", "sub": Security::ADMIN, "exp": exp}))
}

fn post(node: &Node, path: &str, json: &str) {
    let (status, body) = probe::http_post(node.admin_endpoint().unwrap(), path, json).unwrap();
    assert_eq!(status, 200, "{body}");
}

fn closed(node: &Node, reason: &str) -> u64 {
    counter(
        node,
        &format!("chronik_kafka_connections_closed_total{{reason=\"{reason}\"}}"),
    )
}
