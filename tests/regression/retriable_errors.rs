//! A node that is starting, and a coordinator that may be deposed, give no response that a client takes for final.

use std::net::SocketAddr;
use std::thread;

use chronik_client::{Connection, requests};
use chronik_local::wait;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};

use crate::support::api_cases::{
    self, Case, GROUP, LISTING, TRANSACTIONAL_ID, Target, error_codes,
};
use crate::support::security::TIMEOUT;
use crate::support::topics::create;
use crate::support::transactional_producer::{GROUP_KEY, Producer, TRANSACTION_KEY};
use crate::support::wire::Wire;
use crate::support::{test_dir, tolerant_options};

/// Of the topic, the group and the transactional id in all requests.
const NAME: &str = "orders";
/// Their responses do not depend on the cluster.
const STATELESS: [ApiKey; 3] = [
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
];

#[test]
fn a_node_without_a_catalog_gives_only_retriable_errors() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(3).unwrap();
    cluster.spawn(&[1]).unwrap();
    cluster.await_listening(&[1]).unwrap();

    let mut cases = api_cases::all();
    cases.retain(|case| !STATELESS.contains(&case.api));
    assert_all_retriable(cluster.node(1).kafka_address(), &cases);
}

#[test]
fn a_deposed_group_coordinator_gives_only_retriable_errors() {
    let refused = [
        ApiKey::Heartbeat,
        ApiKey::SyncGroup,
        ApiKey::LeaveGroup,
        ApiKey::DescribeGroups,
        ApiKey::ConsumerGroupDescribe,
        ApiKey::DeleteGroups,
        ApiKey::OffsetDelete,
    ];
    depose_coordinator(GROUP_KEY, GROUP, &refused);
}

#[test]
#[ignore = "full: repeats the test of the group coordinator"]
fn a_deposed_transaction_coordinator_gives_only_retriable_errors() {
    let refused = [
        ApiKey::AddPartitionsToTxn,
        ApiKey::AddOffsetsToTxn,
        ApiKey::EndTxn,
        ApiKey::DescribeTransactions,
    ];
    depose_coordinator(TRANSACTION_KEY, TRANSACTIONAL_ID, &refused);
}

/// `refused` are the APIs whose requests name something that only the coordinator's successor could know.
fn depose_coordinator(key_type: i8, resource_type: i8, refused: &[ApiKey]) {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("group.offsets_partitions", "1")
        .with("transaction.state_partitions", "1");
    let mut cluster = options.cluster(3).unwrap();
    cluster.start().unwrap();

    let nodes = [1, 2, 3].map(|id| cluster.node(id));
    create(
        &mut Wire::connect_to(nodes[0].kafka_address()),
        requests::new_topic(NAME, 1, 3, &[]),
    );
    // Both coordinators have loaded their state once they have served a request.
    let client = Producer::start(&nodes, "other", NAME);
    client.find_coordinator(GROUP_KEY, NAME);
    let offsets = requests::offset_fetch(NAME, NAME, &[0]);
    client
        .call(7, &offsets, |response| response.error_code)
        .unwrap();

    // The coordinator cannot tell frozen peers from peers that have elected another leader.
    let coordinator = client.find_coordinator(key_type, NAME);
    for id in cluster.ids() {
        if id != coordinator {
            cluster.node(id).pause().unwrap();
        }
    }
    let address = cluster.node(coordinator).kafka_address();
    let mut cases = api_cases::all();
    cases.retain(|case| refused.contains(&case.api));
    assert_all_retriable(address, &cases);

    wait::until("the coordinator to step down", TIMEOUT, || {
        let metadata = cluster.metadata(coordinator, None)?;
        let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        partitions
            .all(|partition| partition.leader.is_none())
            .then_some(())
    })
    .unwrap();
    let mut cases = api_cases::all();
    cases.retain(|case| case.rights.iter().any(|right| right.0 == resource_type));
    // A listing has only what the node coordinates, and it may name any coordinator that it knows of.
    cases.retain(|case| case.variant != LISTING && case.api != ApiKey::FindCoordinator);
    assert_all_retriable(address, &cases);
}

/// Sends all requests at once, each in its newest version and on a connection of its own.
fn assert_all_retriable(address: SocketAddr, cases: &[Case]) {
    let apis = Wire::connect_to(address)
        .call(0, &ApiVersionsRequest::default())
        .api_keys;
    let finals: Vec<String> = thread::scope(|scope| {
        let mut calls = Vec::new();
        for case in cases {
            let api = apis.iter().find(|api| api.api_key == case.api as i16);
            let version = api.unwrap().max_version;
            calls.push(scope.spawn(move || find_final_response(address, case, version)));
        }
        calls
            .into_iter()
            .filter_map(|call| call.join().unwrap())
            .collect()
    });
    assert!(finals.is_empty(), "{finals:#?}");
}

/// Describes the response, unless it has only retriable errors or the node closes the connection.
fn find_final_response(address: SocketAddr, case: &Case, version: i16) -> Option<String> {
    let target = Target {
        name: NAME.to_owned(),
        topic_id: uuid::Uuid::from_u128(77),
        version,
    };
    let mut connection = Connection::open(address, "retriable", TIMEOUT).unwrap();
    let response = (case.call)(&mut connection, &target)?;

    let codes = error_codes(&response).into_iter();
    let errors: Vec<ResponseError> = codes.filter_map(ResponseError::try_from_code).collect();
    if !errors.is_empty() && errors.iter().all(|error| error.is_retriable()) {
        return None;
    }
    Some(format!("{:?} {}: {errors:?}", case.api, case.variant))
}
