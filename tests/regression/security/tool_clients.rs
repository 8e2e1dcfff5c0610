//! The Kafka and admin clients of our tools against a secured node, and against a secured Apache Kafka.

use chronik_admin::v1::NodeStatusRequest;
use chronik_admin::{AdminError, Code};
use chronik_client::ClientError;
use chronik_local::{KafkaOptions, Node, Security, SecurityLevel, probe};
use chronik_security::credentials::Credentials;
use chronik_security::tls::EXPECTS_TLS;

use crate::support::security::{TIMEOUT, admin_client, log_in, secured_broker};
use crate::support::test_dir;
use crate::support::wire::Wire;

fn check_kafka_logins(node: &Node, security: &Security) {
    assert_eq!(
        probe::create_topic(node.kafka_endpoint(), "t", 1, 1).unwrap(),
        0
    );

    let address = node.kafka_address();
    let mut admin = Wire::from(log_in(address, &security.admin()).unwrap());
    let metadata = admin.call(8, &chronik_client::metadata_request(Some(&["t"])));
    assert_eq!(metadata.brokers.len(), 1);

    let wrong = log_in(address, &security.user(Security::ADMIN, "wrong"));
    assert!(
        matches!(wrong, Err(ClientError::Authentication(_))),
        "{wrong:?}"
    );

    let mut plaintext = log_in(address, &Credentials::default()).unwrap();
    let refused = chronik_client::metadata(&mut plaintext, None, TIMEOUT);
    assert!(matches!(refused, Err(ClientError::Tls(_))), "{refused:?}");
}

#[test]
fn the_clients_log_in_and_explain_refusals() {
    let (broker, security) = secured_broker(|options| options.with_listener("open", "plaintext"));
    check_kafka_logins(&broker, &security);
    assert!(probe::serves_kafka(broker.listener("open")));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let status = |credentials: Credentials| -> Result<u64, AdminError> {
        runtime.block_on(async {
            let client = admin_client(&broker, &credentials).await?;
            let status = client
                .with_timeout(client.node().status(NodeStatusRequest {}))
                .await?;
            Ok(status.node_id)
        })
    };

    let password = security.password().clone();
    assert_eq!(status(security.user(Security::ADMIN, password)), Ok(1));
    assert_eq!(
        status(security.anonymous()).unwrap_err().code,
        Code::Unauthenticated
    );

    let plaintext = status(Credentials::default()).unwrap_err();
    assert!(plaintext.message.contains(EXPECTS_TLS), "{plaintext}");
    assert!(probe::http_ok(broker.admin_endpoint().unwrap(), "/metrics").is_some());
    broker.finish();
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn the_kafka_client_logs_in_to_apache_kafka() {
    let dir = test_dir();
    let security = Security::open(&dir.path().join("certs"), SecurityLevel::Full).unwrap();
    let node = KafkaOptions::new(dir.path())
        .secured(&security)
        .start()
        .unwrap();
    check_kafka_logins(&node, &security);
}
