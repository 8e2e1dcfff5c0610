//! Every verb that the Kafka protocol can serve, against Apache Kafka and against Chronik.
//!
//! Each broker gets the same verbs three times: while it is healthy, from a user who may only describe, and with a broker
//! down. Kafka's own tools say what is true.

mod console;
mod placement;
mod reads;
mod referee;
mod writes;

use chronik_local::{Cluster, KafkaOptions};

use self::console::{Broker, Console, DESCRIBER, Situation, USERS_LISTENER};
use super::{ALL, command, run};
use crate::support::transactional_producer::{LONG_MS, Producer, TRANSACTION_KEY};
use crate::support::{TestDir, test_dir, tolerant_options};

#[test]
#[ignore = "full: starts three brokers of Apache Kafka"]
fn every_verb_works_on_the_current_kafka() {
    let dir = test_dir();
    let options = kafka_options(
        &dir,
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    );
    run_every_verb(Broker::Kafka, options.cluster(3).unwrap(), &dir);
}

#[test]
#[ignore = "full: starts three brokers of Apache Kafka 2.8 and ZooKeeper"]
fn every_verb_works_on_the_oldest_kafka() {
    let dir = test_dir();
    let options = kafka_options(&dir, "kafka.security.authorizer.AclAuthorizer");
    let cluster = options.zookeeper_cluster(3).unwrap();
    run_every_verb(Broker::OldestKafka, cluster.brokers, &dir);
}

#[test]
#[ignore = "full: runs Kafka's tools many times"]
fn every_verb_works_on_chronik() {
    let dir = test_dir();
    run_every_verb(Broker::Chronik, chronik_cluster(&dir), &dir);
}

#[test]
#[ignore = "full: runs Kafka's tools many times"]
fn every_verb_works_on_chronik_without_its_admin_port() {
    let dir = test_dir();
    run_every_verb(Broker::ChronikKafkaPort, chronik_cluster(&dir), &dir);
}

#[test]
fn a_bootstrap_address_is_enough_for_one_kafka_node() {
    let dir = test_dir();
    let node = KafkaOptions::new(dir.path()).start().unwrap();
    let ctl = |line: &str| {
        let mut command = command(&dir);
        command.args(["-b", &node.bootstrap(), "--timeout", "1m"]);
        run(command.args(line.split(' ')), &dir)
    };

    for line in [
        "topic create orders --partitions 2 --replicas 1 --yes",
        "wait healthy --within 1m",
        "status",
        "topic describe orders",
        "quota set --user alice producer_byte_rate=1MiB/s --yes",
        "group list",
        "top",
        "txn list",
        "rebalance plan --goal traffic",
        "node list",
    ] {
        let ended = ctl(line);
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
    }

    let screen = ctl("tui --snapshot --size 120x40").stdout;
    assert!(
        screen.contains("Kafka") && screen.contains("orders"),
        "{screen}"
    );
    assert!(!screen.contains("UNREACHABLE"), "{screen}");

    // Without an authorizer the ACLs are unknown, which is not the same as none.
    assert_ne!(ctl("acl list").code, 0);

    let refused = ctl("backup list");
    assert_eq!(refused.code, 2, "{refused:?}");
    assert!(refused.stderr.contains("Chronik"), "{refused:?}");
}

fn kafka_options(dir: &TestDir, authorizer: &str) -> KafkaOptions {
    KafkaOptions::new(dir.path())
        .with_listener(USERS_LISTENER, "SASL_PLAINTEXT")
        .with("sasl.enabled.mechanisms", "SCRAM-SHA-256")
        .with(
            "listener.name.users.scram-sha-256.sasl.jaas.config",
            "org.apache.kafka.common.security.scram.ScramLoginModule required;",
        )
        .with("authorizer.class.name", authorizer)
        .with("super.users", "User:ANONYMOUS")
        .with("offsets.topic.num.partitions", "3")
        .with("transaction.state.log.num.partitions", "3")
}

fn chronik_cluster(dir: &TestDir) -> Cluster {
    let options = tolerant_options(dir)
        .with_listener(USERS_LISTENER, "sasl_plaintext")
        .with("security.insecure", "true")
        .with("security.initial_authorization", "enforce")
        .with("security.super_users", "User:ANONYMOUS")
        .with("topic.raise_replication_factor", "false");
    options.cluster(3).unwrap()
}

fn run_every_verb(broker: Broker, mut cluster: Cluster, dir: &TestDir) {
    cluster.start().unwrap();
    let mut console = Console::new(broker, &cluster, dir);
    create_fixture(&mut console, &cluster);

    for situation in [
        Situation::Healthy,
        Situation::DescribeOnly,
        Situation::BrokerDown,
    ] {
        open_transaction(&cluster);
        if situation == Situation::BrokerDown {
            cluster.node_mut(3).kill().unwrap();
            await_failover(&cluster);
        }

        console.enter(situation);
        reads::run(&mut console);
        writes::run(&mut console);
        placement::run(&mut console);
        console.check_that_every_verb_ran();
    }
    console.finish();
}

/// Creates `orders` with ten records, of which the group `billing` has read four, and the user who may only describe.
fn create_fixture(console: &mut Console<'_>, cluster: &Cluster) {
    console.succeed("wait healthy --within 90s --expect-nodes 3");
    console.succeed("topic create orders payments -p 3 -r 3 --config min.insync.replicas=2 --yes");
    cluster.await_preferred_leaders(&ALL, "orders").unwrap();
    console.succeed("produce orders --partition 0 --file records");
    console.succeed("group seek billing --topic orders --partition 0 --to 4 --yes");

    console.succeed(&format!(
        "user create {DESCRIBER} --password-file password --yes"
    ));
    console.succeed(&format!(
        "acl create --allow {DESCRIBER} --operation describe --topic * --group * --transactional-id * --cluster --yes"
    ));
    console.succeed("quota set --user bulk producer_byte_rate=4KiB/s --yes");
    console.succeed(&format!("context add source -b {}", cluster.bootstrap()));
}

/// Uses the versions of the protocol that Kafka 2.8 has too.
fn open_transaction(cluster: &Cluster) {
    let producer = Producer::new(&ALL.map(|id| cluster.node(id)), "payer", "payments");
    producer.find_coordinator(TRANSACTION_KEY, "payer");
    let pair = producer.init(LONG_MS, None, 4).unwrap();
    assert_eq!(producer.add(pair, "payments", &[0], 3), [0]);
    producer.produce(pair, 0, "open", 8).unwrap();
}

fn await_failover(cluster: &Cluster) {
    for id in [1, 2] {
        let settled =
            chronik_local::wait::until("node 3 to leave every ISR", super::RUN_BOUND, || {
                let metadata = cluster.metadata(id, None)?;
                let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
                if partitions.all(|partition| {
                    partition.in_sync.len() == 2 && !partition.in_sync.contains(&3)
                }) {
                    Some(())
                } else {
                    None
                }
            });
        settled.unwrap();
    }
}
