//! State that clients create stays bounded: producers expire, compaction keeps up, and partitions have a cap.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_client::requests;
use chronik_local::{ChronikOptions, probe, wait};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{CreatePartitionsRequest, MetadataRequest, TopicName};
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use crate::support::batches::batch_of;
use crate::support::cluster::finish;
use crate::support::partitions::{append, try_append};
use crate::support::transactional_producer::Producer;
use crate::support::wire::Wire;
use crate::support::{Broker, counter, server, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(45);
const POLICY_VIOLATION: i16 = 44;

#[test]
fn an_idle_producer_expires_on_every_replica() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir)
        .with("retention.check_interval", "100ms")
        .with("retention.producer_id_expiration", "3s")
        .cluster(3)
        .unwrap();
    cluster.start().unwrap();
    assert_eq!(
        probe::create_topic(cluster.node(1).kafka_address(), "t", 1, 3).unwrap(),
        0
    );
    let leader = cluster.await_leader(1, "t", 0, &[1, 2, 3]).unwrap();
    let mut wire = Wire::connect_to(cluster.node(leader).kafka_address());
    let batch = Bytes::from(batch_of(77, b"once"));
    assert_eq!(append(&mut wire, "t", 0, batch.clone(), -1), (0, 0));
    let admin = cluster.node(leader).admin_address().unwrap();
    wait::until("the producer to expire", BOUND, || {
        let producers = probe::http_ok(admin, "/v1/topics/producers?group=t/0")?;
        (!producers.contains("producer_id")).then_some(())
    })
    .unwrap();

    cluster.node_mut(leader).stop().unwrap();
    let others: Vec<usize> = (1..=3).filter(|id| *id != leader).collect();
    let next = cluster.await_leader(others[0], "t", 0, &others).unwrap();
    cluster.await_leader(next, "t", 0, &[next]).unwrap();
    // As in Kafka, the returning producer is new: its old batch is no duplicate any more.
    let mut wire = Wire::connect_to(cluster.node(next).kafka_address());
    assert_eq!(append(&mut wire, "t", 0, batch, -1), (0, 1));
    cluster.node_mut(leader).start().unwrap();
    finish(cluster, &[]);
}

/// As Flink does for every checkpoint. No producer stays idle for 15 minutes, so only the ends of the transactions make room.
#[test]
#[ignore = "full: a producer stays for a minute after its transaction"]
fn a_job_with_a_new_producer_for_every_transaction_outlasts_the_limit_on_every_replica() {
    const LIMIT: usize = 32;

    let dir = test_dir();
    let options = tolerant_options(&dir).with("limits.producers", &LIMIT.to_string());
    let mut cluster = options.cluster(3).unwrap();
    cluster.start().unwrap();
    assert_eq!(
        probe::create_topic(cluster.node(1).kafka_address(), "t", 1, 3).unwrap(),
        0
    );
    let nodes = [1, 2, 3].map(|id| cluster.node(id));
    let run_transaction = |number: usize| {
        let mut producer = Producer::start(&nodes, &format!("job-{number}"), "t");
        producer.send("value");
        producer.commit();
    };

    (0..LIMIT * 7 / 8).for_each(run_transaction);
    for node in nodes {
        wait::until("room on every replica", 4 * BOUND, || {
            let page = probe::http_ok(node.admin_endpoint()?, "/metrics")?;
            let series = "chronik_pool_usage_ratio{pool=\"producers\"} ";
            let ratio: f64 = page
                .lines()
                .find_map(|line| line.strip_prefix(series))?
                .parse()
                .ok()?;
            let evictions =
                nodes.map(|node| counter(node, "chronik_pool_evictions_total{pool=\"producers\"}"));
            (evictions != [0; 3] && ratio < 0.7).then_some(())
        })
        .unwrap();
    }
    (LIMIT..LIMIT + 6).for_each(run_transaction);
    finish(cluster, &[]);
}

#[test]
fn compaction_starts_the_next_pass_when_one_ends() {
    // One pass per check would take 80 seconds.
    const PARTITIONS: usize = 16;

    let dir = test_dir();
    let options = ChronikOptions::new(server(), dir.path())
        .with("wal.segment_size", "8MiB")
        .with("wal.preallocated_segments", "1")
        .with("compaction.check_interval", "5s");
    let broker = Broker::of(options.start().unwrap(), dir);
    let topic = format!(
        r#"{{"name":"t","partitions":{PARTITIONS},"configs":{{"cleanup.policy":"compact","segment.bytes":"300000"}}}}"#
    );
    let created = probe::http_post(broker.admin_address().unwrap(), "/v1/topics/create", &topic);
    assert_eq!(created.unwrap().0, 200);

    let mut wire = Wire::connect(&broker);
    let batch = keyed_batch(200_000);
    for partition in (0..PARTITIONS).cycle().take(6 * PARTITIONS) {
        assert_eq!(try_append(&mut wire, "t", partition, batch.clone()), 0);
    }

    wait::until("a pass over each partition", BOUND, || {
        (counter(&broker, "chronik_compaction_passes_total") >= PARTITIONS as u64).then_some(())
    })
    .unwrap();
    broker.finish();
}

#[test]
fn the_partition_cap_holds_for_every_way_to_create_partitions() {
    let dir = test_dir();
    // 11 on node 1, 12 on node 2, 13 on node 3.
    let mut cluster = tolerant_options(&dir)
        .with_numbered("cluster.max_partitions", "1")
        .cluster(3)
        .unwrap();
    cluster.start().unwrap();
    let create = |node: usize, topic, partitions| {
        probe::create_topic(cluster.node(node).kafka_address(), topic, partitions, 3).unwrap()
    };
    assert_eq!(create(1, "a", 10), 0);
    assert_eq!(create(1, "b", 2), POLICY_VIOLATION);

    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    let more = CreatePartitionsTopic::default()
        .with_name(TopicName("a".into()))
        .with_count(12)
        .with_assignments(None);
    let more = CreatePartitionsRequest::default()
        .with_topics(vec![more])
        .with_timeout_ms(30_000);
    let refused = &wire.call(2, &more).results[0];
    assert_eq!(refused.error_code, POLICY_VIOLATION);
    assert!(
        refused
            .error_message
            .as_ref()
            .unwrap()
            .contains("`cluster.max_partitions` = 11")
    );

    let automatic = MetadataRequestTopic::default().with_name(Some(TopicName("auto".into())));
    let metadata = MetadataRequest::default()
        .with_topics(Some(vec![automatic]))
        .with_allow_auto_topic_creation(true);
    assert_eq!(
        wire.call(4, &metadata).topics[0].error_code,
        POLICY_VIOLATION
    );

    for (path, body) in [
        ("/v1/topics/create", r#"{"name":"c","partitions":2}"#),
        ("/v1/topics/add-partitions", r#"{"name":"a","total":12}"#),
    ] {
        let (status, error) =
            probe::http_post(cluster.node(1).admin_address().unwrap(), path, body).unwrap();
        assert!(
            status == 412 && error.contains("TOO_MANY_PARTITIONS"),
            "{error}"
        );
    }

    // Node 1 applies what node 3 allowed, and still creates the offsets topic.
    assert_eq!(create(3, "d", 3), 0);
    wire.call(1, &requests::find_group_coordinator("billing"));
    cluster
        .await_metadata(1, "both topics", |metadata| {
            metadata.partitions("d").len() == 3
                && !metadata.partitions("__consumer_offsets").is_empty()
        })
        .unwrap();
    finish(cluster, &[]);
}

fn keyed_batch(value_bytes: usize) -> Bytes {
    let record = Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: 1,
        key: Some(Bytes::from_static(b"key")),
        value: Some(vec![b'x'; value_bytes].into()),
        headers: Default::default(),
    };

    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, [&record], &options).unwrap();
    batch.freeze()
}
