//! Corner cases that Kafka's own clients and tools rely on: odd-looking requests and their required responses.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_client::requests::{self, new_topic};
use chronik_client::topic_name;
use chronik_local::wait;
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::describe_topic_partitions_request::Cursor;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    BrokerId, DeleteRecordsRequest, DescribeTopicPartitionsRequest, ElectLeadersRequest,
    FetchRequest, FindCoordinatorRequest, GroupId, IncrementalAlterConfigsRequest, MetadataRequest,
    OffsetCommitRequest, OffsetFetchRequest,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, NO_PARTITION_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, Record,
    RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use crate::support::Broker;
use crate::support::partitions::try_append;
use crate::support::topics;
use crate::support::wire::Wire;

const POLICY_VIOLATION: i16 = 44;
const TOPIC_RESOURCE: i8 = 2;
const NODE_RESOURCE: i8 = 4;
const DELETE: i8 = 1;
/// Upper bound for any change, even on a busy machine.
const CHANGE_BOUND: Duration = Duration::from_secs(60);

#[test]
fn closing_a_fetch_session_returns_immediately() {
    let broker = Broker::start();
    // The request that a Java consumer sends when it closes, but with a very long maximum wait.
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_session_epoch(-1)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_max_wait_ms(300_000);
    let answer = Wire::connect(&broker).call(11, &request);
    assert_eq!(answer.error_code, 0);
    broker.finish();
}

#[test]
fn list_offsets_by_timestamp_never_returns_a_deleted_record() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create(&mut wire, "times", "delete");
    produce(&mut wire, "times", 0..10);
    assert_eq!(delete_below(&mut wire, "times", 5), 0);

    // Record 2 has this timestamp, and is still in the log's first batch.
    assert_eq!(offset_at(&mut wire, "times", 2_000), 5);
    assert_eq!(offset_at(&mut wire, "times", 7_000), 7);
    const NEWEST: i64 = -3;

    assert_eq!(offset_at(&mut wire, "times", NEWEST), 9);
    broker.finish();
}

#[test]
fn delete_records_is_rejected_on_a_compact_only_topic() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create(&mut wire, "compacted", "compact");
    produce(&mut wire, "compacted", 0..10);
    assert_eq!(delete_below(&mut wire, "compacted", 5), POLICY_VIOLATION);
    broker.finish();
}

#[test]
fn delete_records_has_a_result_for_each_partition() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    let mut request = DeleteRecordsRequest::default().with_timeout_ms(30_000);
    for (topic, trims) in [("one", [(0, 3), (1, 3)]), ("two", [(7, 0), (0, -1)])] {
        create(&mut wire, topic, "delete");
        produce(&mut wire, topic, 0..10);
        let partitions = trims.map(|(index, offset)| {
            DeleteRecordsPartition::default()
                .with_partition_index(index)
                .with_offset(offset)
        });
        let topic = DeleteRecordsTopic::default().with_name(topic_name(topic));
        request
            .topics
            .push(topic.with_partitions(partitions.to_vec()));
    }

    let response = wire.call(2, &request);
    let rows = response.topics.iter().flat_map(|topic| {
        let rows = topic.partitions.iter();
        rows.map(|row| (topic.name.as_str(), row.partition_index, row.low_watermark))
    });
    let mut rows = Vec::from_iter(rows);

    // Apache Kafka's order is that of a hash map.
    rows.sort_unstable();
    assert_eq!(
        rows,
        [
            ("one", 0, 3),
            ("one", 1, -1),
            ("two", 0, 10),
            ("two", 7, -1)
        ]
    );
    broker.finish();
}

#[test]
fn describe_topic_partitions_returns_every_partition_once_whatever_the_page_size() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    for (topic, partitions) in [("b", 3), ("a", 2), ("c", 1)] {
        topics::create(&mut wire, new_topic(topic, partitions, 1, &[]));
    }

    topics::create_topic(&mut wire, "d", &[]);
    for limit in 1..=8 {
        let mut request =
            DescribeTopicPartitionsRequest::default().with_response_partition_limit(limit);
        let mut seen = String::new();
        for _ in 0..7 {
            let page = wire.call(0, &request);
            let before = seen.len();
            for topic in &page.topics {
                for partition in &topic.partitions {
                    seen.push_str(topic.name.as_ref().unwrap().as_str());
                    seen.push_str(&partition.partition_index.to_string());
                }
            }
            assert!(seen.len() - before <= 2 * limit as usize);
            let Some(next) = page.next_cursor else { break };
            let cursor = Cursor::default().with_topic_name(next.topic_name);
            request.cursor = Some(cursor.with_partition_index(next.partition_index));
        }

        assert_eq!(seen, "a0a1b0b1b2c0d0", "pages of {limit}");
    }

    broker.finish();
}

#[test]
fn topics_with_internal_looking_names_are_auto_created() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    let asked = ["__debezium-heartbeat.orders", "__transaction_state"];
    let topic = |topic: &str| MetadataRequestTopic::default().with_name(Some(topic_name(topic)));

    // Each topic is requested many times and appears once in the response.
    let topics = asked.iter().cycle().take(1_000).map(|name| topic(name));
    let request = MetadataRequest::default()
        .with_topics(Some(topics.collect()))
        .with_allow_auto_topic_creation(true);
    let answer = wire.call(9, &request);
    let errors = answer.topics.iter().map(|topic| topic.error_code);
    const UNKNOWN_TOPIC: i16 = 3;

    assert_eq!(errors.collect::<Vec<_>>(), [0, UNKNOWN_TOPIC]);
    broker.finish();
}

#[test]
fn unset_reassignment_throttles_can_be_deleted() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create(&mut wire, "moved", "delete");
    let lifted = |kind, resource: &'static str, configs: &[&'static str]| {
        let config = |config: &&'static str| {
            AlterableConfig::default()
                .with_name(StrBytes::from_static_str(config))
                .with_config_operation(DELETE)
                .with_value(None)
        };
        AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(StrBytes::from_static_str(resource))
            .with_configs(configs.iter().map(config).collect())
    };

    let rates = [
        "leader.replication.throttled.rate",
        "follower.replication.throttled.rate",
    ];
    let replicas = [
        "leader.replication.throttled.replicas",
        "follower.replication.throttled.replicas",
    ];
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![
        lifted(NODE_RESOURCE, "1", &rates),
        lifted(TOPIC_RESOURCE, "moved", &replicas),
    ]);
    let answer = wire.call(1, &request);
    let errors = answer.responses.iter().map(|row| row.error_code);
    assert_eq!(errors.collect::<Vec<_>>(), [0, 0]);
    broker.finish();
}

#[test]
fn elect_leaders_for_all_partitions_reports_only_elections_held() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create(&mut wire, "led", "delete");
    let request = ElectLeadersRequest::default()
        .with_topic_partitions(None)
        .with_timeout_ms(30_000);
    let answer = wire.call(1, &request);
    let results = &answer.replica_election_results;
    assert!(
        results
            .iter()
            .all(|topic| topic.partition_result.is_empty())
    );
    broker.finish();
}

#[test]
fn offset_fetch_sees_a_preceding_commit() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create(&mut wire, "read", "delete");
    let group = GroupId(StrBytes::from_static_str("alone"));
    wait::until("the coordinator", CHANGE_BOUND, || {
        let request = FindCoordinatorRequest::default().with_key(group.0.clone());
        (wire.call(2, &request).error_code == 0).then_some(())
    })
    .unwrap();

    for offset in 1..=100 {
        let partition = OffsetCommitRequestPartition::default()
            .with_committed_offset(offset)
            .with_committed_metadata(Some(StrBytes::new()));
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name("read"))
            .with_partitions(vec![partition]);
        let commit = OffsetCommitRequest::default()
            .with_group_id(group.clone())
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let topic = OffsetFetchRequestTopic::default()
            .with_name(topic_name("read"))
            .with_partition_indexes(vec![0]);
        let fetch = OffsetFetchRequest::default()
            .with_group_id(group.clone())
            .with_topics(Some(vec![topic]));
        let commit = wire.send(7, &commit);
        let fetch = wire.send(7, &fetch);
        let committed = wire.receive(commit);
        assert_eq!(committed.topics[0].partitions[0].error_code, 0);
        let fetched = wire.receive(fetch);
        assert_eq!(fetched.topics[0].partitions[0].committed_offset, offset);
    }

    broker.finish();
}

fn create(wire: &mut Wire, topic: &str, policy: &'static str) {
    let topic = requests::new_topic(topic, 1, 1, &[("cleanup.policy", policy)]);
    wire.create_topic(topic, Duration::from_secs(30));
}

/// Produces one batch in which each record's timestamp is a second after the previous one.
fn produce(wire: &mut Wire, topic: &str, offsets: std::ops::Range<i64>) {
    let record = |offset: i64| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        timestamp_type: TimestampType::Creation,
        offset,
        sequence: NO_SEQUENCE.wrapping_add(offset as i32),
        timestamp: offset * 1_000,
        key: Some(Bytes::from_static(b"key")),
        value: Some(Bytes::from_static(b"value")),
        headers: IndexMap::new(),
    };
    let records: Vec<Record> = offsets.map(record).collect();
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, &records, &options).expect("a batch");
    assert_eq!(try_append(wire, topic, 0, batch.freeze()), 0);
}

fn delete_below(wire: &mut Wire, topic: &str, offset: i64) -> i16 {
    let partition = DeleteRecordsPartition::default().with_offset(offset);
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    wire.call(1, &request).topics[0].partitions[0].error_code
}

fn offset_at(wire: &mut Wire, topic: &str, timestamp: i64) -> i64 {
    let request = requests::list_offsets(topic, [0], timestamp);
    let answer = wire.call(7, &request);
    let found = &answer.topics[0].partitions[0];
    assert_eq!(found.error_code, 0);
    found.offset
}
