//! ACLs and users through the Kafka protocol, and what the audit log says about them. An anonymous client on a plaintext
//! listener is the subject.

use std::fs;

use bytes::Bytes;
use chronik_client::{metadata_request, text, topic_name};
use chronik_local::{ChronikOptions, probe};
use chronik_security::Secret;
use chronik_security::scram::{Hash, SaltedPassword};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, BrokerId, CreateAclsRequest, CreateTopicsRequest,
    DeleteAclsRequest, DeleteTopicsRequest, DescribeAclsRequest,
    DescribeUserScramCredentialsRequest, FetchRequest,
};
use serde_json::Value;

use crate::support::fetch_session::Session;
use crate::support::partitions::try_append;
use crate::support::security::{connector, log_in, secured_broker};
use crate::support::wire::Wire;
use crate::support::{Broker, server, test_dir};

const ANONYMOUS: &str = "User:ANONYMOUS";
const ANY: i8 = 1;
const TOPIC: i8 = 2;
const PREFIXED: i8 = 4;
const ALLOW: i8 = 3;
const READ: i8 = 3;
const CREATE: i8 = 5;
const SHA_256: i8 = 1;

const UNKNOWN_TOPIC: i16 = 3;
const TOPIC_DENIED: i16 = 29;
const CLUSTER_DENIED: i16 = 31;
const UNSUPPORTED_MECHANISM: i16 = 33;
const INVALID_REQUEST: i16 = 42;
const NOT_FOUND: i16 = 91;
const DUPLICATE: i16 = 92;
const UNACCEPTABLE: i16 = 93;

#[test]
fn a_denial_that_would_match_no_client_is_refused() {
    const DENY: i8 = 2;

    let broker = Broker::start_with(&[]);
    let denials = ["Group:*", "Group:guests"].map(|principal| {
        AclCreation::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text("shop-"))
            .with_resource_pattern_type(PREFIXED)
            .with_principal(text(principal))
            .with_host(text("*"))
            .with_operation(READ)
            .with_permission_type(DENY)
    });

    let request = CreateAclsRequest::default().with_creations(denials.into());
    let results = Wire::connect(&broker).call(2, &request).results;
    let errors = Vec::from_iter(results.iter().map(|result| result.error_code));
    assert_eq!(errors, [INVALID_REQUEST, 0]);
    broker.finish();
}

#[test]
fn a_client_can_do_only_what_its_acls_allow() {
    let (broker, _) = secured_broker(|options| options.with_listener("open", "plaintext"));
    for topic in ["shop-orders", "payroll"] {
        let created = probe::create_topic(broker.kafka_endpoint(), topic, 1, 1);
        assert_eq!(created.unwrap(), 0);
    }
    let mut admin = Wire::connect(&broker);
    let mut client = Wire::connect_to(broker.listener("open"));
    let names = ["shop-orders", "shop-missing", "payroll", "missing"];
    assert_eq!(describe_topics(&mut client, &names), [TOPIC_DENIED; 4]);
    assert_eq!(allow(&mut client, &[READ]), [CLUSTER_DENIED]);

    assert_eq!(allow(&mut admin, &[READ]), [0]);
    let allowed = [0, UNKNOWN_TOPIC, TOPIC_DENIED, TOPIC_DENIED];
    assert_eq!(describe_topics(&mut client, &names), allowed);
    assert_eq!(names.map(|name| fetch(&mut client, name, -1)), allowed);
    assert_eq!(fetch(&mut client, "shop-orders", 1), TOPIC_DENIED);
    let invalid_batch = Bytes::from_static(b"authorized before it is validated");
    assert_eq!(
        try_append(&mut client, "shop-orders", 0, invalid_batch),
        TOPIC_DENIED
    );
    let all = metadata_request(None::<&[&str]>).with_include_topic_authorized_operations(true);
    let listed = client.call(12, &all).topics;
    assert_eq!(listed.len(), 1);
    const READ_AND_DESCRIBE: i32 = (1 << 3) | (1 << 8);
    assert_eq!(listed[0].topic_authorized_operations, READ_AND_DESCRIBE);

    let delete = DeleteTopicsRequest::default().with_topic_names(names.map(topic_name).into());
    let results = client.call(5, &delete).responses;
    assert_eq!(
        Vec::from_iter(results.iter().map(|result| result.error_code)),
        [TOPIC_DENIED, UNKNOWN_TOPIC, TOPIC_DENIED, TOPIC_DENIED]
    );
    assert_eq!(results[2].error_message, results[3].error_message);
    assert_eq!(results[2].topic_id, results[3].topic_id);

    assert_eq!(allow(&mut admin, &[CREATE]), [0]);
    let results = client.call(7, &create_request(&["shop-new", "new"])).topics;
    assert_eq!(
        [results[0].error_code, results[1].error_code],
        [0, TOPIC_DENIED]
    );
    assert_eq!(results[0].topic_config_error_code, TOPIC_DENIED);

    let mut session = Session::open(Wire::connect_to(broker.listener("open")), "shop-orders", 1);
    assert!(session.fetch(&[]).is_empty());
    assert_eq!(revoke(&mut admin), 2);
    assert_eq!(fetch(&mut client, "shop-orders", -1), TOPIC_DENIED);
    assert_eq!(session.fetch(&[])[0].error_code, TOPIC_DENIED);
    assert_eq!(allow(&mut admin, &[READ]), [0]);
    assert_eq!(session.fetch(&[])[0].error_code, 0);
    broker.finish();
}

#[test]
fn an_anonymous_super_user_bypasses_acls_but_has_no_admin_role() {
    let (mut broker, security) =
        secured_broker(|options| options.with_listener("open", "plaintext"));
    broker.set("security.super_users", "User:admin;User:ANONYMOUS");
    broker.kill_and_restart();

    let mut client = Wire::connect_to(broker.listener("open"));
    assert_eq!(allow(&mut client, &[READ]), [0]);

    let without_login = log_in(broker.kafka_address(), &security.anonymous()).unwrap();
    assert!(!Wire::from(without_login).gets_response(7, &create_request(&["t"])));

    let admin = probe::Endpoint::new(
        broker.admin_address().unwrap(),
        &connector(&security.anonymous()),
    );
    let (status, body) = probe::http_post(&admin, "/v1/topics/create", r#"{"name":"t"}"#).unwrap();
    assert_eq!(status, 401, "{body}");
    broker.finish();
}

#[test]
fn acls_are_managed_and_changes_are_audited_without_enforcement() {
    let dir = test_dir();
    let logs = test_dir();
    let file = logs.path().join("audit.log");
    let options =
        ChronikOptions::new(server(), dir.path()).with("audit.file", file.to_str().unwrap());
    let broker = Broker::of(options.start().unwrap(), dir);
    let mut wire = Wire::connect(&broker);
    // This waits for a leader, so the catalog has caught up afterwards.
    assert_eq!(
        wire.call(7, &create_request(&["t"])).topics[0].error_code,
        0
    );
    assert_eq!(
        allow(&mut wire, &[READ, ANY, CREATE]),
        [0, INVALID_REQUEST, 0]
    );
    let describe = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let resources = wire.call(1, &describe).resources;
    assert_eq!((resources.len(), resources[0].acls.len()), (1, 2));
    assert_eq!(revoke(&mut wire), 2);
    assert!(wire.call(3, &describe).resources.is_empty());
    broker.finish();

    let summary = |line: &str| {
        let event: Value = serde_json::from_str(line).unwrap();
        assert_eq!(event["principal"], ANONYMOUS);
        let fields = ["action", "resource", "outcome"];
        fields.map(|field| event[field].as_str().unwrap()).join(" ")
    };
    assert_eq!(
        Vec::from_iter(fs::read_to_string(file).unwrap().lines().map(summary)),
        [
            "CreateTopics topic:t succeeded",
            "CreateAcls topic:shop- succeeded",
            "CreateAcls topic:shop- succeeded",
            "DeleteAcls (any):(any) succeeded",
            "DeleteAcls topic:shop- succeeded",
            "DeleteAcls topic:shop- succeeded",
        ]
    );
}

#[test]
fn users_are_created_described_and_deleted() {
    let (broker, security) = secured_broker(|options| options);
    let mut admin = Wire::connect(&broker);
    let password = Secret::from("correct horse");
    let salted = SaltedPassword::new(Hash::Sha256, &password, 4096).unwrap();
    let upsertion = |name: &str| {
        ScramCredentialUpsertion::default()
            .with_name(text(name))
            .with_mechanism(SHA_256)
            .with_iterations(4096)
            .with_salt(Bytes::copy_from_slice(&salted.salt))
            .with_salted_password(Bytes::copy_from_slice(&salted.bytes))
    };
    let create = AlterUserScramCredentialsRequest::default().with_upsertions(vec![
        upsertion("alice"),
        upsertion("bob").with_iterations(1),
        upsertion("carol").with_mechanism(9),
        upsertion("dave"),
        upsertion("dave").with_iterations(1),
    ]);
    let alter = |wire: &mut Wire, request: &AlterUserScramCredentialsRequest| {
        let results = wire.call(0, request).results;
        Vec::from_iter(results.iter().map(|result| result.error_code))
    };
    assert_eq!(
        alter(&mut admin, &create),
        [0, UNACCEPTABLE, UNSUPPORTED_MECHANISM, DUPLICATE]
    );
    let describe = DescribeUserScramCredentialsRequest::default().with_users(None);
    let users = admin.call(0, &describe).results;
    assert_eq!(
        Vec::from_iter(users.iter().map(|one| &*one.user)),
        ["admin", "alice"]
    );
    assert_eq!(users[1].credential_infos[0].iterations, 4096);

    let credentials = security.user("alice", password.clone());
    let mut alice = Wire::from(log_in(broker.kafka_address(), &credentials).unwrap());
    assert_eq!(alice.call(0, &describe).error_code, CLUSTER_DENIED);
    assert_eq!(alter(&mut alice, &create), [CLUSTER_DENIED; 4]);

    let deletion = ScramCredentialDeletion::default()
        .with_name(text("alice"))
        .with_mechanism(SHA_256);
    let delete = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    assert_eq!(alter(&mut admin, &delete), [0]);
    assert_eq!(alter(&mut admin, &delete), [NOT_FOUND]);
    broker.finish();
}

/// Allows the anonymous client these operations on the topics that begin with `shop-`.
fn allow(wire: &mut Wire, operations: &[i8]) -> Vec<i16> {
    let creation = |operation: &i8| {
        AclCreation::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text("shop-"))
            .with_resource_pattern_type(PREFIXED)
            .with_principal(text(ANONYMOUS))
            .with_host(text("*"))
            .with_operation(*operation)
            .with_permission_type(ALLOW)
    };
    let request =
        CreateAclsRequest::default().with_creations(operations.iter().map(creation).collect());
    let results = wire.call(3, &request).results;
    results.iter().map(|result| result.error_code).collect()
}

/// Deletes the ACLs of the anonymous client, and returns how many there were.
fn revoke(wire: &mut Wire) -> usize {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(Some(text(ANONYMOUS)))
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    wire.call(3, &request).filter_results[0].matching_acls.len()
}

fn describe_topics(wire: &mut Wire, names: &[&str]) -> Vec<i16> {
    let topics = wire.call(12, &metadata_request(Some(names))).topics;
    topics.iter().map(|topic| topic.error_code).collect()
}

fn create_request(names: &[&str]) -> CreateTopicsRequest {
    let topic = |name: &&str| {
        CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(1)
            .with_replication_factor(1)
    };
    CreateTopicsRequest::default()
        .with_topics(names.iter().map(topic).collect())
        .with_timeout_ms(60_000)
}

fn fetch(wire: &mut Wire, topic: &str, replica_id: i32) -> i16 {
    let topic = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![FetchPartition::default()]);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(replica_id))
        .with_topics(vec![topic]);
    wire.call(11, &request).responses[0].partitions[0].error_code
}
