//! Unmodified third-party clients log in, and may do exactly what their ACLs allow.
//!
//! A driver in `clients/` takes the CA's file and cases of the form `ADDRESS,MECHANISM,USER,SECRET,TOPIC`. The secret is a
//! password, a token or, for the mechanism `SSL`, a file with a key and its certificate. For each case it produces the
//! case's text, then consumes in the group `readers`, expects exactly that text and commits. It prints one line with the
//! two outcomes: `ok`, or the library's name of the error.

use std::fs;
use std::process::Command;

use chronik_local::foreign::venv;
use chronik_local::{ChronikOptions, Launch, Security, probe, wait};
use chronik_security::certificate::Validity;
use chronik_security::scram::{DEFAULT_ITERATIONS, Hash, SaltedPassword};
use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::protocol::StrBytes;
use regression::acls::{self, DESCRIBE, GROUP, READ, TOPIC, WRITE};

use crate::support::security::{TIMEOUT, secured_broker};
use crate::support::wire::Wire;
use crate::support::{Broker, JAVA_CLIENTS, clients_dir, drive, go, java, node, python, test_dir};

const PASSWORD: &str = "alice-secret";
/// The provider's last version for Python 3.11. It does not work with newer versions of Authlib.
const OIDC_PROVIDER: &str =
    "Authlib==1.6.12\nFlask==3.1.3\nhttpx==0.28.1\noidc-provider-mock==0.3.4\n";

#[test]
fn java_and_librdkafka_log_in_with_scram_and_get_their_own_errors() {
    let setup = Setup::start(|options| options);
    let cases = [
        setup.alice("SCRAM-SHA-512", "allowed", Expect::Served),
        setup.alice("SCRAM-SHA-256", "described", Expect::Denied),
        setup.wrong_password("SCRAM-SHA-256"),
    ];
    setup.check(Driver::java(JAVA_CLIENTS[1], 0), &cases);
    setup.check(Driver::confluent(), &cases);
    setup.broker.finish();
}

/// librdkafka before 2.6.1, which distributions still ship, repeats its nonce in the final SCRAM message.
#[test]
fn kcat_logs_in_with_scram() {
    let setup = Setup::start(|options| options);
    let input = setup.broker.dir().join("record");
    fs::write(&input, "hello\n").unwrap();
    let kcat = || {
        let mut kcat = Command::new("kcat");
        kcat.args(["-b", &setup.broker.bootstrap()]);
        for (name, value) in setup.security.user("alice", PASSWORD).kafka_properties() {
            kcat.args(["-X", &format!("{name}={}", value.expose())]);
        }
        kcat
    };

    drive(
        "kcat -P",
        kcat().args(["-P", "-t", "allowed", "-l"]).arg(input),
    );

    let consume = [
        "-G",
        "readers",
        "-o",
        "beginning",
        "-c",
        "1",
        "-q",
        "allowed",
    ];
    assert_records_eq!(drive("kcat -G", kcat().args(consume)), "hello\n");
    setup.broker.finish();
}

#[test]
#[ignore = "full: installs an identity provider, and starts several JVMs"]
fn java_and_librdkafka_use_every_mechanism() {
    let dir = test_dir();
    let file = dir.path().join("provider");
    let launch = Launch {
        name: "oidc-provider-mock".into(),
        program: venv::python("oidc-provider", OIDC_PROVIDER).unwrap(),
        args: vec![
            "-B".into(),
            clients_dir().join("python/oidc_provider.py").into(),
            "carol".into(),
            "chronik".into(),
            file.clone().into(),
        ],
        environment: Vec::new(),
        working_dir: dir.path().into(),
        log: dir.path().join("provider.log"),
    };
    let _provider = launch.spawn().unwrap();
    let text = wait::until("the tokens", TIMEOUT, || fs::read_to_string(&file).ok())
        .unwrap_or_else(|late| panic!("{late}:\n{}", launch.log_tail()));
    let lines: Vec<&str> = text.lines().collect();
    let [issuer, jwks, valid, forged, expired] = lines.try_into().unwrap();
    let setup = Setup::start(|options| {
        options
            .with(
                "kafka.mechanisms",
                "SCRAM-SHA-256,SCRAM-SHA-512,PLAIN,OAUTHBEARER",
            )
            .with("oauth.jwks", jwks)
            .with("oauth.issuer", issuer)
            .with("oauth.audience", "chronik")
            .with_listener("mutual", "ssl")
            .with("listener.mutual.client_auth", "required")
    });
    let keystore = setup.broker.dir().join("bob.pem");
    let bob = setup
        .security
        .authority()
        .unwrap()
        .issue_client("bob", Validity::days(1));
    bob.unwrap().write_keystore(&keystore).unwrap();

    let certificate = format!(
        "{},SSL,bob,{}",
        setup.broker.listener("mutual"),
        keystore.display()
    );
    let token = |token: &str| format!("{},OAUTHBEARER,carol,{token}", setup.broker.bootstrap());
    let mut cases = setup.scram_cases();
    cases.extend([
        (format!("{certificate},allowed"), Expect::Served),
        (format!("{certificate},hidden"), Expect::Denied),
        setup.alice("PLAIN", "allowed", Expect::Served),
        setup.wrong_password("PLAIN"),
        (format!("{},allowed", token(valid)), Expect::Served),
        (format!("{},hidden", token(valid)), Expect::Denied),
        (format!("{},allowed", token(forged)), Expect::Refused),
        (format!("{},allowed", token(expired)), Expect::Refused),
    ]);
    for version in JAVA_CLIENTS {
        setup.check(Driver::java(version, 0), &cases);
    }

    setup.check(Driver::confluent(), &cases);
    setup.broker.finish();
}

#[test]
#[ignore = "full: waits for sessions to end"]
fn java_reauthenticates_while_it_produces_and_consumes() {
    let setup = Setup::start(|options| options.with("sasl.session_max", "2s"));
    let cases = [setup.alice("SCRAM-SHA-256", "allowed", Expect::Served)];
    for version in JAVA_CLIENTS {
        setup.check(Driver::java(version, 2), &cases);
    }
    setup.broker.finish();
}

#[test]
#[ignore = "full: the client repeats a failed login until it times out"]
fn kafka_python_logs_in_with_scram() {
    let setup = Setup::start(|options| options);
    let mut cases = setup.scram_cases();
    // Its consumer waits for ever for a topic that it may not describe, with Apache Kafka too.
    cases.retain(|(case, _)| !case.ends_with(",hidden"));

    let driver = Driver {
        name: "kafka-python",
        command: python("secured_kafka_python.py"),
        refused: "SaslAuthenticationFailedError",
        denied: "TopicAuthorizationFailedError",
    };
    setup.check(driver, &cases);
    setup.broker.finish();
}

#[test]
#[ignore = "full: needs Go"]
fn franz_go_logs_in_with_scram() {
    let driver = Driver {
        name: "franz-go",
        command: go("go"),
        refused: "SASL_AUTHENTICATION_FAILED",
        denied: "TOPIC_AUTHORIZATION_FAILED",
    };
    let setup = Setup::start(|options| options);
    setup.check(driver, &setup.scram_cases());
    setup.broker.finish();
}

#[test]
#[ignore = "full: needs Node.js"]
fn kafkajs_logs_in_with_scram() {
    let driver = Driver {
        name: "kafkajs",
        command: node("secured.mjs"),
        refused: "KafkaJSSASLAuthenticationError",
        denied: "TOPIC_AUTHORIZATION_FAILED",
    };
    let setup = Setup::start(|options| options);
    setup.check(driver, &setup.scram_cases());
    setup.broker.finish();
}

#[derive(Clone, Copy)]
enum Expect {
    Served,
    /// An authentication error.
    Refused,
    /// An authorization error.
    Denied,
}

type Case = (String, Expect);

/// A driver, and its library's names of the two errors.
struct Driver {
    name: &'static str,
    command: Command,
    refused: &'static str,
    denied: &'static str,
}

impl Driver {
    fn java(version: &str, reauthentications: u32) -> Self {
        let mut command = java(version, "Secured");
        command.arg(reauthentications.to_string());
        Self {
            name: "Java",
            command,
            refused: "SaslAuthenticationException",
            denied: "TopicAuthorizationException",
        }
    }

    fn confluent() -> Self {
        Self {
            name: "confluent-kafka",
            command: python("secured_confluent.py"),
            refused: "_AUTHENTICATION",
            denied: "TOPIC_AUTHORIZATION_FAILED",
        }
    }
}

/// A node where alice (password), bob (certificate) and carol (token) may use the topic `allowed` and the group
/// `readers`. Metadata refuses the topic `hidden`; for alice, only Produce and Fetch refuse `described`.
struct Setup {
    broker: Broker,
    security: Security,
}

impl Setup {
    fn start(configure: impl FnOnce(ChronikOptions) -> ChronikOptions) -> Self {
        // Some clients repeat a failed login, which must not delay the next case.
        let (broker, security) = secured_broker(|options| {
            configure(options.with("limits.failed_logins_per_address", "0"))
        });
        for topic in ["allowed", "described", "hidden"] {
            assert_eq!(
                probe::create_topic(broker.kafka_endpoint(), topic, 1, 1).unwrap(),
                0
            );
        }

        let mut wire = Wire::connect(&broker);
        for (mechanism, hash) in [(1, Hash::Sha256), (2, Hash::Sha512)] {
            let salted = SaltedPassword::new(hash, &PASSWORD.into(), DEFAULT_ITERATIONS).unwrap();
            let upsertion = ScramCredentialUpsertion::default()
                .with_name(StrBytes::from_static_str("alice"))
                .with_mechanism(mechanism)
                .with_iterations(DEFAULT_ITERATIONS.try_into().unwrap())
                .with_salt(salted.salt.to_vec().into())
                .with_salted_password(salted.bytes.to_vec().into());
            let request =
                AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
            assert_eq!(wire.call(0, &request).results[0].error_code, 0);
        }

        let mut grants = vec![("User:alice", DESCRIBE, TOPIC, "described")];
        for user in ["User:alice", "User:CN=bob", "User:carol"] {
            grants.extend([
                (user, WRITE, TOPIC, "allowed"),
                (user, READ, TOPIC, "allowed"),
                (user, READ, GROUP, "readers"),
            ]);
        }

        acls::replace(&[&broker], &grants).unwrap();
        Self { broker, security }
    }

    fn alice(&self, mechanism: &str, topic: &str, expect: Expect) -> Case {
        let address = self.broker.bootstrap();
        (
            format!("{address},{mechanism},alice,{PASSWORD},{topic}"),
            expect,
        )
    }

    fn wrong_password(&self, mechanism: &str) -> Case {
        let address = self.broker.bootstrap();
        (
            format!("{address},{mechanism},alice,wrong,allowed"),
            Expect::Refused,
        )
    }

    fn scram_cases(&self) -> Vec<Case> {
        vec![
            self.alice("SCRAM-SHA-256", "allowed", Expect::Served),
            self.alice("SCRAM-SHA-512", "allowed", Expect::Served),
            self.alice("SCRAM-SHA-256", "described", Expect::Denied),
            self.alice("SCRAM-SHA-256", "hidden", Expect::Denied),
            self.wrong_password("SCRAM-SHA-512"),
        ]
    }

    fn check(&self, mut driver: Driver, cases: &[Case]) {
        driver.command.arg(self.security.ca());
        driver.command.args(cases.iter().map(|(case, _)| case));
        let output = drive(driver.name, &mut driver.command);
        assert_eq!(output.lines().count(), cases.len());

        for ((case, expect), line) in cases.iter().zip(output.lines()) {
            let outcome = match expect {
                Expect::Served => "ok",
                Expect::Refused => driver.refused,
                Expect::Denied => driver.denied,
            };
            assert_eq!(line, format!("{outcome} {outcome}"), "{case}");
        }
    }
}
