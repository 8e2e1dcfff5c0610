//! A connection's requests are executed in order: each writing API is sent in one write with an API that reads its result.

use std::fmt::Debug;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use bytes::Bytes;
use chronik_client::requests::{self, EARLIEST, LATEST};
use chronik_client::{metadata_request, text, topic_name};
use chronik_local::{Cluster, Node};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};

use crate::support::api_cases::{self, error_codes, message};
use crate::support::batches::{batch_at, now_ms};
use crate::support::frames::framed;
use crate::support::reassignment::{await_settled, reassign_of, reassignment_request};
use crate::support::security::TIMEOUT;
use crate::support::transactional_producer::{LONG_MS, Producer, call_any};
use crate::support::wire::Wire;
use crate::support::{test_dir, tolerant_options};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const OFFSETS_TOPIC: &str = "__consumer_offsets";
const ELECTION_NOT_NEEDED: i16 = 84;
const UNSTABLE_OFFSET_COMMIT: i16 = 88;

/// The APIs that change nothing that a client can read, besides those named Describe or List. Every other API that the
/// node advertises must be sent as a write.
const NOT_WRITING: [ApiKey; 9] = [
    ApiKey::Fetch,
    ApiKey::OffsetFetch,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::Heartbeat,
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    // These two accept only what is already the case.
    ApiKey::AlterReplicaLogDirs,
    ApiKey::UpdateFeatures,
];

#[test]
fn the_next_request_sees_the_result_of_every_writing_api() {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("group.initial_rebalance_delay", "0ms")
        .with("group.offsets_partitions", "1")
        .with("transaction.state_partitions", "1")
        .with("rebalance.auto", "off");
    let mut cluster = options.cluster_with_joiners(1, 1).unwrap();
    cluster.node_mut(1).start().unwrap();
    let mut client = Client {
        address: cluster.node(1).kafka_address(),
        written: Vec::new(),
    };

    write_topics(&mut client);
    write_configs(&mut client);
    write_records(&mut client);
    write_offsets(&mut client);
    write_members(&mut client);
    write_transactions(&mut client, cluster.node(1));
    write_security(&mut client);
    write_placement(&mut client, &mut cluster);

    let advertised = Wire::connect_to(client.address).call(0, &ApiVersionsRequest::default());
    for row in advertised.api_keys {
        let api = ApiKey::try_from(row.api_key).unwrap();
        let name = format!("{api:?}");
        let only_reads =
            name.contains("Describe") || name.starts_with("List") || NOT_WRITING.contains(&api);
        assert!(
            only_reads || client.written.contains(&row.api_key),
            "add {name} to this test"
        );
    }
}

fn write_topics(client: &mut Client) {
    let describe = metadata_request(Some(&[TOPIC]));
    let create = requests::create_topics([requests::new_topic(TOPIC, 1, 1, &[])], TIMEOUT);
    let seen = client.send_both((5, &create), (9, &describe));
    assert_eq!(seen.topics[0].partitions.len(), 1);

    let delete = requests::delete_topics(&[TOPIC], TIMEOUT);
    let seen = client.send_both((5, &delete), (5, &create));
    assert_eq!(seen.topics[0].error_code, 0);

    let topic = message!(create_partitions_request::CreatePartitionsTopic, name: topic_name(TOPIC), count: 2, assignments: None);
    let grow = message!(CreatePartitionsRequest, topics: vec![topic], timeout_ms: 60_000);
    let seen = client.send_both((3, &grow), (9, &describe));
    assert_eq!(seen.topics[0].partitions.len(), 2);

    let describe = metadata_request(Some(&["automatic"]));
    let create = describe.clone().with_allow_auto_topic_creation(true);
    let seen = client.send_both((9, &create), (9, &describe));
    assert_eq!(seen.topics[0].error_code, 0);

    let find = requests::find_group_coordinator(GROUP);
    let seen = client.send_both((3, &find), (9, &metadata_request(Some(&[OFFSETS_TOPIC]))));
    assert_eq!(seen.topics[0].error_code, 0);
}

fn write_configs(client: &mut Client) {
    let mut describe = api_cases::describe_configs(api_cases::TOPIC, text(TOPIC));
    describe.resources[0].configuration_keys = Some(vec![text("retention.ms")]);

    let config = message!(alter_configs_request::AlterableConfig, name: text("retention.ms"), value: Some(text("7000000")));
    let resource = message!(alter_configs_request::AlterConfigsResource,
        resource_type: api_cases::TOPIC, resource_name: text(TOPIC), configs: vec![config]);
    let replace = message!(AlterConfigsRequest, resources: vec![resource]);
    let seen = client.send_both((2, &replace), (4, &describe));
    assert_eq!(seen.results[0].configs[0].value.as_deref(), Some("7000000"));

    let seen = client.send_both((1, &set_retention("8000000")), (4, &describe));
    assert_eq!(seen.results[0].configs[0].value.as_deref(), Some("8000000"));

    client.send_both(
        (1, &set_retention("9000000")),
        (1, &set_retention("8000000")),
    );
    let seen = Wire::connect_to(client.address).call(4, &describe);
    assert_eq!(seen.results[0].configs[0].value.as_deref(), Some("8000000"));
}

fn set_retention(value: &str) -> IncrementalAlterConfigsRequest {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let config = message!(AlterableConfig, name: text("retention.ms"), value: Some(text(value)));
    let resource = message!(AlterConfigsResource, resource_type: api_cases::TOPIC, resource_name: text(TOPIC), configs: vec![config]);
    message!(IncrementalAlterConfigsRequest, resources: vec![resource])
}

fn write_records(client: &mut Client) {
    let produce = requests::produce(TOPIC, [(0, batch_at(b"value", now_ms()))], TIMEOUT);
    let seen = client.send_both(
        (9, &produce),
        (7, &requests::list_offsets(TOPIC, [0], LATEST)),
    );
    assert_eq!(seen.topics[0].partitions[0].offset, 1);

    let seen = client.send_both(
        (9, &produce),
        (12, &requests::fetch(TOPIC, [(0, 0)], 1 << 20)),
    );
    assert_eq!(seen.responses[0].partitions[0].high_watermark, 2);

    let partition = message!(delete_records_request::DeleteRecordsPartition, offset: 1);
    let topic = message!(delete_records_request::DeleteRecordsTopic, name: topic_name(TOPIC), partitions: vec![partition]);
    let delete = message!(DeleteRecordsRequest, topics: vec![topic], timeout_ms: 60_000);
    let seen = client.send_both(
        (2, &delete),
        (7, &requests::list_offsets(TOPIC, [0], EARLIEST)),
    );
    assert_eq!(seen.topics[0].partitions[0].offset, 1);
}

fn write_offsets(client: &mut Client) {
    let fetch = requests::offset_fetch(GROUP, TOPIC, &[0, 1]);
    call_any(&[client.address], 7, &fetch, |response| response.error_code)
        .expect("a loaded coordinator");

    let commit = requests::offset_commit(GROUP, TOPIC, [(0, 1), (1, 1)]);
    let seen = client.send_both((8, &commit), (7, &fetch));
    assert_eq!(seen.topics[0].partitions[0].committed_offset, 1);

    let topic = message!(offset_delete_request::OffsetDeleteRequestTopic, name: topic_name(TOPIC), partitions: vec![Default::default()]);
    let delete = message!(OffsetDeleteRequest, group_id: GroupId(text(GROUP)), topics: vec![topic]);
    let seen = client.send_both((0, &delete), (7, &fetch));
    assert_eq!(seen.topics[0].partitions[0].committed_offset, -1);

    let delete = message!(DeleteGroupsRequest, groups_names: vec![GroupId(text(GROUP))]);
    let seen = client.send_both((2, &delete), (7, &fetch));
    assert_eq!(seen.topics[0].partitions[1].committed_offset, -1);
}

fn write_members(client: &mut Client) {
    let group = GroupId(text("classic"));
    let describe = message!(DescribeGroupsRequest, groups: vec![group.clone()]);
    let protocol = message!(join_group_request::JoinGroupRequestProtocol, name: text("p"));
    let join = message!(JoinGroupRequest, group_id: group.clone(), session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000, protocol_type: text("t"), protocols: vec![protocol]);
    let seen = client.send_both((3, &join), (5, &describe));
    assert_eq!(&*seen.groups[0].group_state, "CompletingRebalance");

    let member = seen.groups[0].members[0].member_id.clone();
    let sync = message!(SyncGroupRequest, group_id: group.clone(), member_id: member.clone(), generation_id: 1);
    let seen = client.send_both((3, &sync), (5, &describe));
    assert_eq!(&*seen.groups[0].group_state, "Stable");

    let leave = message!(LeaveGroupRequest, group_id: group, member_id: member);
    let seen = client.send_both((2, &leave), (5, &describe));
    assert!(seen.groups[0].members.is_empty());

    let group = GroupId(text("modern"));
    let join = message!(ConsumerGroupHeartbeatRequest, group_id: group.clone(), member_id: text("m"),
        rebalance_timeout_ms: 60_000, subscribed_topic_names: Some(vec![topic_name(TOPIC)]), topic_partitions: Some(Vec::new()));
    let describe = message!(ConsumerGroupDescribeRequest, group_ids: vec![group]);
    let seen = client.send_both((1, &join), (0, &describe));
    assert_eq!(seen.groups[0].members.len(), 1);
}

fn write_transactions(client: &mut Client, node: &Node) {
    let mut hanging = Producer::start(&[node], "hanging", TOPIC);
    hanging.send("value");
    let topic = message!(write_txn_markers_request::WritableTxnMarkerTopic, name: topic_name(TOPIC), partition_indexes: vec![0]);
    let marker = message!(write_txn_markers_request::WritableTxnMarker,
        producer_id: ProducerId(hanging.pair.0), producer_epoch: hanging.pair.1, topics: vec![topic]);
    let abort = message!(WriteTxnMarkersRequest, markers: vec![marker]);
    let describe =
        message!(DescribeTransactionsRequest, transactional_ids: vec![hanging.name.clone()]);
    let seen = client.send_both((1, &abort), (0, &describe));
    assert!(
        seen.transaction_states[0]
            .transaction_state
            .ends_with("Abort"),
        "{seen:?}"
    );

    let id = TransactionalId(text("payments"));
    let describe = message!(DescribeTransactionsRequest, transactional_ids: vec![id.clone()]);
    let init = message!(InitProducerIdRequest, transactional_id: Some(id.clone()), transaction_timeout_ms: LONG_MS);
    let seen = client.send_both((4, &init), (0, &describe));
    assert_eq!(&*seen.transaction_states[0].transaction_state, "Empty");

    let producer = seen.transaction_states[0].producer_id;
    let topic = message!(add_partitions_to_txn_request::AddPartitionsToTxnTopic, name: topic_name(TOPIC), partitions: vec![0]);
    let add = message!(AddPartitionsToTxnRequest, v3_and_below_transactional_id: id.clone(),
        v3_and_below_producer_id: producer, v3_and_below_topics: vec![topic]);
    let seen = client.send_both((3, &add), (0, &describe));
    assert_eq!(seen.transaction_states[0].topics.len(), 1);

    let add = message!(AddOffsetsToTxnRequest, transactional_id: id.clone(), producer_id: producer, group_id: GroupId(text(GROUP)));
    let seen = client.send_both((3, &add), (0, &describe));
    assert_eq!(seen.transaction_states[0].topics.len(), 2);

    let topic = message!(txn_offset_commit_request::TxnOffsetCommitRequestTopic, name: topic_name(TOPIC), partitions: vec![Default::default()]);
    let commit = message!(TxnOffsetCommitRequest, transactional_id: id.clone(), producer_id: producer,
        group_id: GroupId(text(GROUP)), topics: vec![topic]);
    let fetch = requests::offset_fetch(GROUP, TOPIC, &[0]).with_require_stable(true);
    let seen = client.send_both((3, &commit), (7, &fetch));
    assert_eq!(
        seen.topics[0].partitions[0].error_code,
        UNSTABLE_OFFSET_COMMIT
    );

    let end = message!(EndTxnRequest, transactional_id: id, producer_id: producer, committed: true);
    let seen = client.send_both((3, &end), (0, &describe));
    assert!(
        seen.transaction_states[0]
            .transaction_state
            .ends_with("Commit"),
        "{seen:?}"
    );
}

fn write_security(client: &mut Client) {
    const ANY: i8 = 1;
    let acl = api_cases::acl("alice", (api_cases::TOPIC, api_cases::READ), TOPIC, true);
    let create = message!(CreateAclsRequest, creations: vec![acl]);
    let seen = client.send_both((3, &create), (3, &api_cases::all_acls()));
    assert_eq!(seen.resources.len(), 1);

    let filter = message!(delete_acls_request::DeleteAclsFilter, resource_type_filter: ANY, resource_name_filter: None,
        principal_filter: None, host_filter: None, operation: ANY, permission_type: ANY);
    let delete = message!(DeleteAclsRequest, filters: vec![filter]);
    let seen = client.send_both((3, &delete), (3, &api_cases::all_acls()));
    assert!(seen.resources.is_empty());

    let user = api_cases::scram_user("alice", &[1; 16], &[2; 32]);
    let create = message!(AlterUserScramCredentialsRequest, upsertions: vec![user]);
    let describe = message!(DescribeUserScramCredentialsRequest, users: None);
    let seen = client.send_both((0, &create), (0, &describe));
    assert_eq!(seen.results.len(), 1);

    let entity = message!(alter_client_quotas_request::EntityData, entity_type: text("user"), entity_name: Some(text("alice")));
    let change = message!(alter_client_quotas_request::OpData, key: text("producer_byte_rate"), value: 1024.0);
    let entry =
        message!(alter_client_quotas_request::EntryData, entity: vec![entity], ops: vec![change]);
    let alter = message!(AlterClientQuotasRequest, entries: vec![entry]);
    let seen = client.send_both((1, &alter), (1, &DescribeClientQuotasRequest::default()));
    assert_eq!(seen.entries.unwrap().len(), 1);
}

fn write_placement(client: &mut Client, cluster: &mut Cluster) {
    cluster.node_mut(2).start().unwrap();
    cluster
        .await_metadata(1, "two brokers", |metadata| metadata.brokers.len() == 2)
        .unwrap();
    let describe = metadata_request(Some(&[TOPIC]));
    let seen = client.send_both(
        (0, &reassignment_request(TOPIC, &[0], &[1, 2])),
        (9, &describe),
    );
    assert_eq!(seen.topics[0].partitions[0].replica_nodes.len(), 2);

    await_settled(cluster, 1);
    reassign_of(cluster, TOPIC, 1, &[0], &[2, 1]);
    let topic = message!(elect_leaders_request::TopicPartitions, topic: topic_name(TOPIC), partitions: vec![0]);
    let elect = message!(ElectLeadersRequest, topic_partitions: Some(vec![topic]));
    let seen = client.send_both((2, &elect), (9, &describe));
    assert_eq!(seen.topics[0].partitions[0].leader_id, BrokerId(2));

    let seen = client.send_both(
        (5, &requests::delete_topics(&[TOPIC], TIMEOUT)),
        (9, &describe),
    );
    assert!(seen.topics[0].partitions.is_empty());

    let unregister = message!(UnregisterBrokerRequest, broker_id: BrokerId(2));
    let seen = client.send_both((0, &unregister), (0, &DescribeClusterRequest::default()));
    assert_eq!(seen.brokers.len(), 1);
}

struct Client {
    address: SocketAddr,
    /// The keys of the APIs that were sent first in a pair.
    written: Vec<i16>,
}

impl Client {
    /// Sends two requests, each with its version, in one write. The first must succeed. Returns the second's response.
    fn send_both<W: Request, R: Request>(
        &mut self,
        (write_version, write): (i16, &W),
        (read_version, read): (i16, &R),
    ) -> R::Response
    where
        W::Response: Debug,
    {
        self.written.push(W::KEY);
        let mut stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let frames = [encode(write_version, write), encode(read_version, read)];
        stream.write_all(&frames.concat()).unwrap();

        let response = format!("{:#?}", receive::<W>(&mut stream, write_version));
        let mut errors = error_codes(&response);
        // Leadership also returns to the preferred replica by itself.
        errors.remove(&ELECTION_NOT_NEEDED);
        assert!(errors.is_empty(), "{response}");
        receive::<R>(&mut stream, read_version)
    }
}

fn encode<R: Request>(version: i16, request: &R) -> Vec<u8> {
    let header = message!(RequestHeader, request_api_key: R::KEY, request_api_version: version);
    let mut frame: Vec<u8> = Vec::new();
    header
        .encode(&mut frame, R::header_version(version))
        .unwrap();
    request.encode(&mut frame, version).unwrap();
    framed(&frame)
}

fn receive<R: Request>(stream: &mut TcpStream, version: i16) -> R::Response {
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame).unwrap();

    let mut frame = Bytes::from(frame);
    ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
    R::Response::decode(&mut frame, version).unwrap()
}
