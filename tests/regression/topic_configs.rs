//! Topics are created and altered with the configs and replication factors that Kafka users have.

use std::fs;
use std::process::Command;

use chronik_client::requests::new_topic;
use chronik_client::topic_name;
use chronik_local::{Cluster, probe};
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, CreatePartitionsRequest, MetadataRequest};

use crate::support::batches::batch;
use crate::support::partitions::try_append;
use crate::support::reassignment::{reassign_of, reassignment_request};
use crate::support::topics::{alter_configs, create, create_topic, describe_configs};
use crate::support::wire::Wire;
use crate::support::{Broker, chronikctl, is_kafka_the_target, test_dir, tolerant_options};

const MESSAGE_TOO_LARGE: i16 = 10;
const INVALID_REPLICATION_FACTOR: i16 = 38;
const INVALID_REPLICA_ASSIGNMENT: i16 = 39;

/// Every topic config of Kafka 4.3.
const CONFIGS: [(&str, &str); 33] = [
    ("cleanup.policy", "compact,delete"),
    ("compression.gzip.level", "6"),
    ("compression.lz4.level", "17"),
    ("compression.type", "lz4"),
    ("compression.zstd.level", "-7"),
    ("delete.retention.ms", "100"),
    ("file.delete.delay.ms", "0"),
    ("flush.messages", "9223372036854775807"),
    ("flush.ms", "9223372036854775807"),
    ("follower.replication.throttled.replicas", "*"),
    ("index.interval.bytes", "8192"),
    ("leader.replication.throttled.replicas", "0:1,1:1"),
    ("local.retention.bytes", "1073741824"),
    ("local.retention.ms", "3600000"),
    ("max.compaction.lag.ms", "86400000"),
    ("max.message.bytes", "2147483647"),
    ("message.timestamp.after.max.ms", "60000"),
    ("message.timestamp.before.max.ms", "86400000"),
    ("message.timestamp.type", "LogAppendTime"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("min.compaction.lag.ms", "60000"),
    ("min.insync.replicas", "2"),
    ("preallocate", "false"),
    ("remote.log.copy.disable", "true"),
    ("remote.log.delete.on.disable", "true"),
    ("remote.storage.enable", "false"),
    ("retention.bytes", "-2"),
    ("retention.ms", "-1"),
    ("segment.bytes", "104857600"),
    ("segment.index.bytes", "1048576"),
    ("segment.jitter.ms", "1000"),
    ("segment.ms", "600000"),
    ("unclean.leader.election.enable", "true"),
];

#[test]
fn all_topic_configs_of_kafka_can_be_set_and_deleted() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "real", &CONFIGS);
    let expected = CONFIGS.map(|(key, value)| (key.to_owned(), value.to_owned()));
    assert_eq!(describe_configs(&mut wire, "real"), expected.into());

    for (key, value) in [
        ("cleanup.policy", ""),
        ("compression.type", "uncompressed"),
        ("compression.type", "zstd"),
        ("preallocate", "TRUE"),
        ("remote.storage.enable", "False"),
    ] {
        assert_eq!(
            alter_configs(&mut wire, "real", &[(key, Some(value))]),
            0,
            "{key}={value}"
        );
    }

    if !is_kafka_the_target() {
        let tiered = [
            ("remote.log.copy.disable", Some("false")),
            ("remote.storage.enable", Some("true")),
        ];
        assert_eq!(alter_configs(&mut wire, "real", &tiered), 0);
        let unconfirmed = [
            ("remote.log.delete.on.disable", None),
            ("remote.storage.enable", None),
        ];
        const INVALID_CONFIG: i16 = 40;
        assert_eq!(
            alter_configs(&mut wire, "real", &unconfirmed),
            INVALID_CONFIG
        );
        assert_eq!(alter_configs(&mut wire, "real", &unconfirmed[1..]), 0);
    }

    let mut deletions = CONFIGS.map(|(key, _)| (key, None)).to_vec();
    // MirrorMaker sends this one for a source of Kafka 3.
    deletions.push(("message.format.version", None));
    assert_eq!(alter_configs(&mut wire, "real", &deletions), 0);

    create_topic(&mut wire, "plain", &[]);
    assert_eq!(
        describe_configs(&mut wire, "real"),
        describe_configs(&mut wire, "plain")
    );
    if !is_kafka_the_target() {
        let log = fs::read_to_string(broker.log()).unwrap();
        assert!(log.contains("unclean.leader.election.enable=true has no effect"));
    }
    broker.finish();
}

/// A tool that copies the described configs into Kafka must not make it fsync every record.
#[test]
fn the_flush_configs_have_the_defaults_of_kafka() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "plain", &[]);

    let configs = describe_configs(&mut wire, "plain");
    assert_eq!(configs["flush.messages"], i64::MAX.to_string());
    assert_eq!(configs["flush.ms"], i64::MAX.to_string());
    broker.finish();
}

#[test]
fn max_message_bytes_above_the_limit_acts_as_the_limit() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "large", &[("max.message.bytes", "104857600")]);
    assert_eq!(
        try_append(&mut wire, "large", 0, batch(&vec![0; 3 << 20]).into()),
        0
    );

    let too_large = batch(&vec![0; 64 << 20]).into();
    assert_eq!(
        try_append(&mut wire, "large", 0, too_large),
        MESSAGE_TOO_LARGE
    );
    broker.finish();
}

#[test]
fn two_replicas_become_three_unless_they_are_assigned() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("cluster.default_replication_factor", "2");
    let mut cluster = options.cluster(3).unwrap();
    cluster.start().unwrap();
    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    let replicas = |topic: &str| {
        cluster
            .metadata(1, Some(&[topic]))
            .unwrap()
            .partitions(topic)[0]
            .replicas
            .len()
    };
    let ctl = |arguments: &[&str]| run_chronikctl(&cluster, dir.path(), arguments);

    let requested = create(&mut wire, new_topic("requested", 6, 2, &[]));
    assert_eq!(
        (requested.replication_factor, replicas("requested")),
        (3, 3)
    );
    assert!(
        requested
            .error_message
            .unwrap()
            .contains("raised from 2 to 3")
    );
    let log = fs::read_to_string(cluster.node(1).log()).unwrap();
    assert!(log.contains("raised from 2 to 3"));

    // A tool whose manifest says 2 takes the third replica for drift, and assigns two nodes to new partitions.
    let response = wire.call(0, &reassignment_request("requested", &[0], &[1, 2]));
    let refusal = &response.responses[0].partitions[0];
    assert_eq!(refusal.error_code, INVALID_REPLICATION_FACTOR);
    assert!(
        refusal
            .error_message
            .as_deref()
            .unwrap()
            .contains("factor to 3")
    );
    assert_eq!(replicas("requested"), 3);

    let two = CreatePartitionsAssignment::default().with_broker_ids(vec![BrokerId(1), BrokerId(2)]);
    let grown = CreatePartitionsTopic::default()
        .with_name(topic_name("requested"))
        .with_count(7)
        .with_assignments(Some(vec![two]));
    let response = wire.call(
        3,
        &CreatePartitionsRequest::default().with_topics(vec![grown]),
    );
    assert_eq!(response.results[0].error_code, INVALID_REPLICA_ASSIGNMENT);

    let auto = MetadataRequestTopic::default().with_name(Some(topic_name("auto")));
    let request = MetadataRequest::default().with_topics(Some(vec![auto]));
    wire.call(9, &request.with_allow_auto_topic_creation(true));
    assert_eq!(replicas("auto"), 3);

    let admin = cluster.node(1).admin_address().unwrap();
    let body = r#"{"name":"by-admin-api","replication_factor":2}"#;
    let (status, body) = probe::http_post(admin, "/v1/topics/create", body).unwrap();
    assert_eq!(status, 200, "{body}");
    assert_eq!(replicas("by-admin-api"), 3);

    let output = ctl(&["topic", "create", "by-tool", "-r", "2", "--yes"]);
    assert!(output.contains("raised from 2 to 3"), "{output}");
    assert!(!ctl(&["doctor"]).contains("TWO_REPLICAS"));

    let nodes =
        CreatableReplicaAssignment::default().with_broker_ids(vec![BrokerId(1), BrokerId(2)]);
    let assigned = create(
        &mut wire,
        new_topic("assigned", -1, -1, &[]).with_assignments(vec![nodes]),
    );
    assert_eq!(
        (assigned.replication_factor, assigned.error_message),
        (2, None)
    );
    let findings = ctl(&["doctor"]);
    assert!(
        findings.contains("WARNING TWO_REPLICAS: 1 partition"),
        "{findings}"
    );
    assert!(
        findings.contains("assigned/0: on nodes 1 and 2"),
        "{findings}"
    );

    // A partition that has two replicas can still be reassigned.
    reassign_of(&cluster, "assigned", 1, &[0], &[2, 1]);
    cluster.stop().unwrap();
}

#[test]
fn a_drained_node_does_not_count_for_a_third_replica() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(3).unwrap();
    cluster.start().unwrap();
    let output = run_chronikctl(&cluster, dir.path(), &["node", "drain", "3", "--yes"]);
    assert!(output.contains("node 3 is drained"), "{output}");

    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    let created = create(&mut wire, new_topic("two", 1, 2, &[]));
    assert_eq!(
        (created.replication_factor, created.error_message),
        (2, None)
    );
    cluster.stop().unwrap();
}

#[test]
fn a_default_of_the_cluster_applies_to_topics_that_do_not_set_the_key() {
    if is_kafka_the_target() {
        return;
    }
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(1).unwrap();
    cluster.start().unwrap();
    let connect = |cluster: &Cluster| Wire::connect_to(cluster.node(1).kafka_address());
    let append = |wire: &mut Wire, topic| try_append(wire, topic, 0, batch(&[0; 2000]).into());
    let set = |cluster: &Cluster, change: &[&str]| {
        let arguments = [&["config", "set", "--cluster", "--yes"], change].concat();
        run_chronikctl(cluster, dir.path(), &arguments)
    };
    let mut wire = connect(&cluster);
    create_topic(&mut wire, "plain", &[]);
    create_topic(&mut wire, "own", &[("max.message.bytes", "5000")]);

    let output = set(&cluster, &["message.max.bytes=1KiB"]);
    assert!(
        output.contains("cluster") && !output.contains("error"),
        "{output}"
    );
    assert_eq!(append(&mut wire, "plain"), MESSAGE_TOO_LARGE);
    assert_eq!(append(&mut wire, "own"), 0);

    cluster.node_mut(1).kill().unwrap();
    cluster.start().unwrap();
    let mut wire = connect(&cluster);
    create_topic(&mut wire, "later", &[]);
    assert_eq!(
        describe_configs(&mut wire, "later")["max.message.bytes"],
        "1024"
    );
    set(&cluster, &["--reset", "message.max.bytes"]);
    assert_eq!(append(&mut wire, "later"), 0);
    cluster.stop().unwrap();
}

/// Standard output and standard error of the tool, which talks to node 1.
fn run_chronikctl(cluster: &Cluster, home: &std::path::Path, arguments: &[&str]) -> String {
    let node = cluster.node(1);
    let output = Command::new(chronikctl())
        .env_clear()
        .envs(crate::support::coverage_environment())
        .env("HOME", home)
        .args(["--admin", &node.admin_address().unwrap().to_string()])
        .args(["--server", &node.bootstrap()])
        .args(arguments)
        .output()
        .unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}
