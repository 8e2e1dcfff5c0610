//! Migration from Apache Kafka with MirrorMaker 2 in its default settings.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use chronik_client::requests::new_topic;
use chronik_local::{Cluster, KafkaOptions, wait};

use crate::support::batches::{batch_around, now_ms, record};
use crate::support::connect::Worker;
use crate::support::partitions::{fetch_records, try_append};
use crate::support::topics::{alter_configs, create, describe_configs};
use crate::support::wire::Wire;
use crate::support::{ctl, is_kafka_the_target, test_dir, tolerant_options};

const SOURCE: &str = "accounts";
const COPY: &str = "kafka.accounts";
const PARTITIONS: usize = 6;
const RECORDS_PER_ROUND: i64 = 20;
const CONFIGS: [(&str, &str); 5] = [
    ("cleanup.policy", "compact"),
    ("compression.type", "lz4"),
    ("compression.lz4.level", "12"),
    ("retention.ms", "-1"),
    ("max.message.bytes", "104857600"),
];
/// Four JVMs start on a busy two-core machine.
const BOUND: Duration = Duration::from_secs(300);

#[test]
#[ignore = "full: third-party application"]
fn mirror_maker_copies_a_compacted_lz4_topic_with_its_configs_and_the_copy_survives_a_node() {
    if is_kafka_the_target() {
        return;
    }
    let kafka_dir = test_dir();
    let dir = test_dir();
    // MirrorMaker's defaults ask for three replicas of its internal topics on the source, too.
    let mut kafka = KafkaOptions::new(kafka_dir.path()).cluster(3).unwrap();
    kafka.start().unwrap();
    let mut chronik = tolerant_options(&dir).cluster(3).unwrap();
    chronik.start().unwrap();
    create(
        &mut connect(&kafka, 1),
        new_topic(SOURCE, PARTITIONS as i32, 1, &CONFIGS),
    );
    produce_round(&kafka, 0);

    let properties = dir.path().join("mm2.properties");
    let settings = format!(
        "clusters = kafka, chronik\n\
         kafka.bootstrap.servers = {}\n\
         chronik.bootstrap.servers = {}\n\
         kafka->chronik.enabled = true\n\
         refresh.topics.interval.seconds = 2\n\
         sync.topic.configs.interval.seconds = 1\n",
        kafka.bootstrap(),
        chronik.bootstrap()
    );
    fs::write(&properties, settings).unwrap();
    let mirror_maker = Worker::start_mirror_maker(&properties, dir.path());
    await_copy(&chronik, 1, &mirror_maker);
    let copied = describe_configs(&mut connect(&chronik, 1), COPY);
    for (key, value) in CONFIGS {
        assert_eq!(copied[key], value, "{key}");
    }
    let original = describe_configs(&mut connect(&kafka, 1), SOURCE);
    assert!(copied.keys().eq(original.keys()), "{original:?}");

    let changes = [
        ("min.compaction.lag.ms", Some("60000")),
        ("compression.lz4.level", None),
    ];
    assert_eq!(alter_configs(&mut connect(&kafka, 1), SOURCE, &changes), 0);
    wait::until("the config change to arrive", BOUND, || {
        let configs = describe_configs(&mut connect(&chronik, 1), COPY);
        (configs["min.compaction.lag.ms"] == "60000" && configs["compression.lz4.level"] == "9")
            .then_some(())
    })
    .unwrap_or_else(|late| panic!("{late}\n{}", mirror_maker.log()));

    ctl::add_source(&dir, &kafka.bootstrap());
    let mut verify = ctl::command(&dir);
    verify.args(["migrate", "verify", "old", "--prefix", "kafka."]);
    verify.args(["--server", &chronik.bootstrap(), "--timeout", "30s"]);
    let verified = ctl::run(&mut verify, &dir);
    assert_eq!(verified.code, 0, "{verified:?}");

    chronik.node_mut(3).kill().unwrap();
    produce_round(&kafka, 1);
    await_copy(&chronik, 2, &mirror_maker);
    drop(mirror_maker);
    assert_eq!(
        chronik.unexpected_errors(&[]).unwrap(),
        Vec::<String>::new()
    );
}

fn connect(cluster: &Cluster, id: usize) -> Wire {
    Wire::connect_to(cluster.node(id).kafka_address())
}

fn keys(partition: usize, round: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..RECORDS_PER_ROUND).map(move |number| format!("{partition}-{round}-{number}").into_bytes())
}

/// Produces one batch per partition, which Kafka compresses as the topic's config specifies.
fn produce_round(kafka: &Cluster, round: usize) {
    for partition in 0..PARTITIONS {
        let records = (0..).zip(keys(partition, round));
        let records: Vec<u8> = records
            .flat_map(|(offset, key)| record(offset, 0, Some(&key)))
            .collect();
        let now = now_ms().cast_signed();
        let batch = batch_around(0, RECORDS_PER_ROUND as i32, (now, now), &records);

        wait::until("Kafka to accept a batch", BOUND, || {
            let leader = kafka.await_leader(1, SOURCE, partition, &[1, 2, 3]).ok()?;
            (try_append(
                &mut connect(kafka, leader),
                SOURCE,
                partition,
                batch.clone().into(),
            ) == 0)
                .then_some(())
        })
        .unwrap();
    }
}

/// Waits until every partition of the copy has the keys of this many rounds. MirrorMaker may repeat records.
fn await_copy(chronik: &Cluster, rounds: usize, mirror_maker: &Worker) {
    for partition in 0..PARTITIONS {
        let expected: BTreeSet<Vec<u8>> = (0..rounds)
            .flat_map(|round| keys(partition, round))
            .collect();
        let mut has_read = false;
        wait::until("all records in the copy", BOUND, || {
            let metadata = chronik.metadata(1, Some(&[COPY]))?;
            let leader = metadata.partitions(COPY).get(partition)?.leader? as usize;
            chronik.node(leader).pid()?;
            let records = fetch_records(&mut connect(chronik, leader), COPY, partition, 0)?;
            has_read = true;
            let found: BTreeSet<Vec<u8>> = records
                .into_iter()
                .map(|record| record.key.unwrap().to_vec())
                .collect();
            (found == expected).then_some(())
        })
        .unwrap_or_else(|late| {
            assert_records!(!has_read, "{late}\n{}", mirror_maker.log());
            panic!("{late}\n{}", mirror_maker.log())
        });
    }
}
