//! Three nodes: cold starts in every order, with nodes that are late or absent, and the loss of a leader.

use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use chronik_client::requests;
use chronik_local::probe::{self, Metadata};
use chronik_local::{ChronikOptions, Cluster, KafkaOptions, wait};
use kafka_protocol::messages::MetadataRequest;
use serde_json::Value;

use crate::support::batches::{batch_of, values};
use crate::support::partitions::try_append;
use crate::support::topics::try_create;
use crate::support::wire::Wire;
use crate::support::{TestDir, counter, is_kafka_the_target, server, test_dir};

const TOPIC: &str = "three";
const PARTITIONS: usize = 3;
const ALL: [usize; 3] = [1, 2, 3];
/// Upper bound for a leader change, even on a busy machine.
const CHANGE_BOUND: Duration = Duration::from_secs(60);

/// Kafka error codes after which a client looks up the leader again.
const RETRIABLE: [i16; 6] = [3, 5, 6, 7, 14, 19];

#[test]
fn a_cold_start_in_every_order_serves_on_every_node() {
    for order in [
        [1, 2, 3],
        [1, 3, 2],
        [2, 1, 3],
        [2, 3, 1],
        [3, 1, 2],
        [3, 2, 1],
    ] {
        let mut three = ThreeNodes::new();
        three.spawn(&order).expect("processes");
        three.await_listening(&ALL).unwrap();
        three.await_ready(&ALL).unwrap();
        three.create_topic(order[2]);
        for id in ALL {
            three.produce(id, 0, "a record");
        }
        three.await_records(0, &["a record"; ALL.len()]);
        three.await_same_metadata();
        three.finish();
    }
}

/// Topic creation does not wait for an election. After its initial leader, a partition only gets elected leaders.
#[test]
fn the_initial_leader_skips_the_election_only_at_creation() {
    if is_kafka_the_target() {
        return;
    }

    let mut three = ThreeNodes::new();
    three.start().unwrap();
    three.create_topic(1);
    assert_eq!(three.epochs(1), [1; PARTITIONS]);

    for id in ALL {
        three.node_mut(id).kill().unwrap();
    }
    three.spawn(&ALL).unwrap();
    three.await_ready(&ALL).unwrap();

    let epochs = three.epochs(1);
    assert!(epochs.iter().all(|epoch| *epoch > 1), "{epochs:?}");
    three.finish();
}

#[test]
fn a_cluster_restarted_in_another_order_keeps_its_records() {
    let mut three = ThreeNodes::new();
    three.start().unwrap();
    three.create_topic(1);
    three.produce(1, 1, "before");
    for id in ALL {
        three.node_mut(id).kill().unwrap();
    }

    three.spawn(&[3, 1, 2]).unwrap();
    three.await_ready(&ALL).unwrap();
    three.produce(2, 1, "after");
    three.await_records(1, &["before", "after"]);
    three.await_same_metadata();
    three.finish();
}

#[test]
fn two_nodes_serve_and_the_third_can_join_later() {
    let mut three = ThreeNodes::new();
    three.spawn(&[3, 1]).unwrap();
    three.await_ready(&[1, 3]).unwrap();
    three.produce_with_two_replicas(1);
    three.spawn(&[2]).unwrap();
    three.await_ready(&[2]).unwrap();
    three.create_topic(2);
    three.produce(2, 2, "with all");
    three.await_records(2, &["with all"]);
    three.await_same_metadata();
    three.finish();
}

/// Once a node is ready, the operator may stop the next one.
#[test]
fn a_late_node_counts_for_quorum_once_it_is_ready() {
    let mut three = ThreeNodes::new();
    three.spawn(&[1, 2]).unwrap();
    three.await_ready(&[1, 2]).unwrap();
    three.spawn(&[3]).unwrap();
    three.await_ready(&[3]).unwrap();
    three.node_mut(1).kill().unwrap();
    three.create_topic(3);
    three.produce(2, 0, "without the first one");
    three.finish();
}

#[test]
fn one_node_of_three_reports_no_quorum() {
    if is_kafka_the_target() {
        return;
    }

    let mut three = ThreeNodes::new();
    three.spawn(&[2]).unwrap();
    three.await_listening(&[2]).unwrap();
    let waits_for_others = |text: &str| text.contains('1') && text.contains('3');
    wait::until("a reason", CHANGE_BOUND, || {
        let (is_ready, text) = three.node(2).readiness()?;
        assert!(!is_ready, "one of three is no majority: {text}");
        waits_for_others(&text).then_some(())
    })
    .unwrap();

    let mut wire = Wire::connect_to(three.node(2).kafka_address());
    let create = requests::create_topics([requests::new_topic("refused", 1, 1, &[])], CHANGE_BOUND);
    assert!(!wire.gets_response(5, &create));

    // A client must not stay with a node that has no cluster.
    let mut wire = Wire::connect_to(three.node(2).kafka_address());
    wait::until("a closed connection", CHANGE_BOUND, || {
        (!wire.gets_response(9, &MetadataRequest::default())).then_some(())
    })
    .unwrap();

    // Another node makes a majority.
    three.spawn(&[1]).unwrap();
    three.await_ready(&[1, 2]).unwrap();
    three.produce_with_two_replicas(2);

    // A node that restarts alone still knows which peers are unreachable.
    for node in [1, 2] {
        three.node_mut(node).kill().unwrap();
    }

    three.spawn(&[2]).unwrap();
    wait::until("the names of both others", CHANGE_BOUND, || {
        let (is_ready, text) = three.node(2).readiness()?;
        (!is_ready && text.contains("nodes 1 and 3 are unreachable")).then_some(())
    })
    .unwrap();
    three.finish();
}

/// Other nodes may be leaders by now. librdkafka queries the node that it used last, and would stay with this one.
#[test]
fn a_node_without_quorum_disconnects_clients_that_repeat_metadata_requests() {
    if is_kafka_the_target() {
        return;
    }

    let mut three = ThreeNodes::new();
    three.start().unwrap();
    three.create_topic(1);
    let mut client = Wire::connect_to(three.node(1).kafka_address());
    for id in [2, 3] {
        three.node_mut(id).kill().unwrap();
    }

    let everything = MetadataRequest::default().with_topics(None);
    wait::until("the end of the connection", CHANGE_BOUND, || {
        (!client.gets_response(9, &everything)).then_some(())
    })
    .unwrap();

    let reported = three.await_metadata(1, "no leaders", |metadata| !metadata.all_have_leaders());
    reported.expect("a new connection gets a response");
    three.finish();
}

#[test]
fn the_loss_of_a_leader_loses_no_record() {
    let mut three = ThreeNodes::new();
    three.start().unwrap();
    three.create_topic(1);
    for number in 0..10 {
        three.produce(1, 0, &number.to_string());
    }

    let leader = three.await_leader(1, TOPIC, 0, &ALL).unwrap();
    three.node_mut(leader).kill().unwrap();
    let rest: Vec<usize> = ALL.into_iter().filter(|id| *id != leader).collect();
    three.await_leader(rest[0], TOPIC, 0, &rest).unwrap();
    three.produce(rest[1], 0, "after the loss");
    three.await_records(
        0,
        &[
            "0",
            "1",
            "2",
            "3",
            "4",
            "5",
            "6",
            "7",
            "8",
            "9",
            "after the loss",
        ],
    );
    three.node_mut(leader).start().unwrap();
    three.await_same_metadata();
    three.finish();
}

/// A frozen leader would keep its connections open without responding, and clients would wait until their own timeouts.
#[test]
fn a_frozen_leader_leaves_the_metadata_and_its_clients_are_disconnected() {
    if is_kafka_the_target() {
        return;
    }

    let mut three = ThreeNodes::new();
    three.start().unwrap();
    three.create_topic(1);
    three.produce(1, 0, "before");

    let leader = three.await_leader(1, TOPIC, 0, &ALL).unwrap();
    three.node(leader).pause().unwrap();
    let mut client = TcpStream::connect(three.node(leader).kafka_address()).unwrap();
    client.set_read_timeout(Some(CHANGE_BOUND)).unwrap();
    assert_eq!(client.read(&mut [0]).expect("the end of the stream"), 0);

    let rest: Vec<usize> = ALL.into_iter().filter(|id| *id != leader).collect();
    three.await_leader(rest[0], TOPIC, 0, &rest).unwrap();
    for id in &rest {
        three
            .await_metadata(*id, "no frozen node", |metadata| {
                metadata.brokers.len() == rest.len()
            })
            .unwrap();
    }

    three.produce(rest[1], 0, "without it");
    three.node(leader).resume().unwrap();
    // At first, the node still names itself as the leader, and its watchdog may still close a connection.
    three.await_same_metadata();
    three.await_records(0, &["before", "without it"]);
    three.produce(leader, 0, "with it");
    three.finish();
}

#[test]
fn a_rolling_restart_loses_no_record() {
    let mut three = ThreeNodes::new();
    three.start().unwrap();
    three.create_topic(1);
    for id in ALL {
        let other = id % ALL.len() + 1;
        three.node_mut(id).stop().unwrap();
        three.produce(other, 0, &format!("without {id}"));
        three.node_mut(id).start().unwrap();
    }

    three.await_records(0, &["without 1", "without 2", "without 3"]);
    three.await_same_metadata();
    three.finish();
}

/// A client that loses all its connections at once, as in a quick rolling restart, bootstraps again, which is slow.
#[test]
fn graceful_shutdown_reports_the_new_leaders_before_disconnecting() {
    if is_kafka_the_target() {
        return;
    }

    let mut three = ThreeNodes::new();
    three.start().unwrap();
    three.create_topic(1);
    let leader = three.await_leader(1, TOPIC, 0, &ALL).unwrap();
    let mut client = Wire::connect_to(three.node(leader).kafka_address());
    three.node(leader).request_stop().unwrap();

    let everything = MetadataRequest::default().with_topics(None);
    wait::until(
        "a new leader in the metadata on the same connection",
        CHANGE_BOUND,
        || {
            let reported = client.call(9, &everything).topics;
            let partitions = reported.iter().flat_map(|topic| &topic.partitions);
            let leaders: Vec<i32> = partitions.map(|known| known.leader_id.0).collect();
            let others = ALL.map(|id| i32::try_from(id).unwrap());
            leaders
                .iter()
                .all(|reported| others.contains(reported) && *reported != others[leader - 1])
                .then_some(())
        },
    )
    .unwrap();
    three.node_mut(leader).await_stopped().unwrap();
    three.finish();
}

#[test]
fn a_wiped_node_recovers_all_its_replicas() {
    if is_kafka_the_target() {
        // Kafka's data directory would have to be formatted again.
        return;
    }

    let mut three = ThreeNodes::new();
    three.start().unwrap();
    three.create_topic(3);
    three.produce(1, 0, "before");

    // A node that missed bootstrap starts as a learner. Without it, two of three copies would be lost with the disk.
    three.await_settled();
    three.node_mut(2).kill().unwrap();
    three.node_mut(2).wipe().unwrap();
    three.node_mut(2).start().unwrap();

    // Check every node: the ISR that leaders broadcast may predate the wiped node's new incarnation.
    ALL.into_iter().for_each(|id| three.await_in_sync(id));

    // With the wiped node as half of the majority, its log must be complete.
    three.node_mut(3).kill().unwrap();
    three.produce(1, 0, "after");
    three.await_records(0, &["before", "after"]);
    three.node_mut(3).start().unwrap();
    three.await_same_metadata();
    three.finish();
}

#[test]
fn nodes_sized_for_different_machines_replicate_and_throttle_a_wiped_one() {
    if is_kafka_the_target() {
        return;
    }
    let mut three = ThreeNodes::new();
    for (id, cores) in [(1, "16"), (2, "8"), (3, "1")] {
        three.node_mut(id).set("threads.cores", cores);
    }
    three.start().unwrap();
    three.create_topic(1);
    (0..PARTITIONS).for_each(|partition| three.produce(1, partition, "before"));
    let tasks = std::fs::read_dir(format!("/proc/{}/task", three.node(1).pid().unwrap()));
    let name = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("comm")).ok();
    let names: Vec<String> = tasks.unwrap().flatten().filter_map(name).collect();
    let count = |wanted| names.iter().filter(|name| name.trim() == wanted).count();
    assert_eq!(count("chronik-worker"), 8, "{names:?}");
    assert!(count("replication") >= 4, "{names:?}");
    // Without this thread, an idle node would keep the memory that it has freed.
    if cfg!(feature = "jemalloc") {
        assert!(count("jemalloc_bg_thd") >= 1, "{names:?}");
    }

    three.await_settled();
    // Only reads from the disk are throttled, and a restart empties the cache.
    for id in [1, 3] {
        three.node_mut(id).stop().unwrap();
        three.node_mut(id).start().unwrap();
        three.await_settled();
    }
    three.node_mut(2).kill().unwrap();
    three.node_mut(2).wipe().unwrap();
    three.node_mut(2).start().unwrap();
    let throttled = |id| counter(three.node(id), "chronik_raft_throttled_read_bytes_total");
    ALL.into_iter().for_each(|id| three.await_in_sync(id));
    assert!(throttled(1) + throttled(3) > 0);
    three.node_mut(3).kill().unwrap();
    for partition in 0..PARTITIONS {
        three.produce(1, partition, "after");
        three.await_records(partition, &["before", "after"]);
    }
    three.node_mut(3).start().unwrap();
    three.finish();
}

#[test]
fn topics_with_fewer_replicas_are_created_on_any_node_and_served_by_their_replicas() {
    let mut three = ThreeNodes::new();
    three.start().unwrap();
    for (asked, replicas) in [(1, 1), (2, 2), (3, 3)] {
        let topic = format!("replicas-{replicas}");
        let mut wire = Wire::connect_to(three.node(asked).kafka_address());
        assert_eq!(try_create(&mut wire, &topic, replicas), 0);
        three.await_leader(asked, &topic, 0, &ALL).unwrap();
        for id in ALL {
            three.produce_to(id, &topic, 0, "a record");
            let metadata = three.metadata(id, Some(&[&topic])).unwrap();
            let found = &metadata.partitions(&topic)[0];
            assert_eq!(found.replicas.len(), replicas);
        }
    }

    three.finish();
}

/// Three nodes in a folder of their own, killed when the test ends.
struct ThreeNodes {
    cluster: Cluster,
    _dir: TestDir,
}

impl ThreeNodes {
    /// Does not start the nodes.
    fn new() -> Self {
        let dir = test_dir();
        let cluster = if is_kafka_the_target() {
            KafkaOptions::new(dir.path()).cluster(ALL.len())
        } else {
            ChronikOptions::new(server(), dir.path())
                .with("group.initial_rebalance_delay", "0ms")
                .with("topic.raise_replication_factor", "false")
                .cluster(ALL.len())
        };

        Self {
            cluster: cluster.unwrap_or_else(|refused| panic!("{refused}")),
            _dir: dir,
        }
    }

    /// Creates the topic with three replicas through this node.
    fn create_topic(&self, id: usize) {
        let mut wire = Wire::connect_to(self.node(id).kafka_address());
        assert_eq!(try_create(&mut wire, TOPIC, ALL.len()), 0);
        self.await_all_leaders(id);
    }

    /// Returns the leader epoch of each partition, according to this node.
    fn epochs(&self, id: usize) -> Vec<i32> {
        let everything = MetadataRequest::default().with_topics(None);
        let mut wire = Wire::connect_to(self.node(id).kafka_address());
        let topics = wire.call(9, &everything).topics;
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.leader_epoch).collect()
    }

    /// Creates a topic that two nodes can host, and produces a record to it.
    fn produce_with_two_replicas(&self, id: usize) {
        const SMALL: &str = "small";
        let mut wire = Wire::connect_to(self.node(id).kafka_address());
        let error = try_create(&mut wire, SMALL, 2);
        assert_eq!(error, 0);
        self.await_leader(id, SMALL, 0, &ALL).unwrap();
        self.produce_to(id, SMALL, 0, "with two");
    }

    fn produce(&self, id: usize, partition: usize, value: &str) {
        self.produce_to(id, TOPIC, partition, value);
    }

    /// Finds the leader through this node and retries the produce until it is acknowledged, as clients do. A
    /// non-retriable error fails the test.
    fn produce_to(&self, id: usize, topic: &str, partition: usize, value: &str) {
        /// Producer ids in a range that is never assigned.
        static PRODUCERS: AtomicU64 = AtomicU64::new(1 << 48);

        // A leader that steps down may reject a batch that is already in its log.
        let producer = PRODUCERS.fetch_add(1, Ordering::Relaxed);
        let batch = Bytes::from(batch_of(producer, value.as_bytes()));
        wait::until("an acknowledged record", CHANGE_BOUND, || {
            let leader = self.leader_address(id, topic, partition)?;
            let mut wire = Wire::connect_to(leader);
            match try_append(&mut wire, topic, partition, batch.clone()) {
                0 => Some(()),
                error if RETRIABLE.contains(&error) => None,
                error => panic!("the record was rejected with {error}"),
            }
        })
        .unwrap();
    }

    /// Waits until the leader returns exactly these records. Right after a leader change, a client may be sent to the
    /// previous leader, which returns what it has; acknowledged records must appear on the new one.
    fn await_records(&self, partition: usize, expected: &[&str]) {
        let mut last_seen = None;
        let outcome = wait::until("exactly the acknowledged records", CHANGE_BOUND, || {
            let leader = ALL
                .into_iter()
                .find_map(|id| self.leader_address(id, TOPIC, partition))?;
            let records = try_read(&mut Wire::connect_to(leader), partition).ok()?;
            let is_expected = records == expected;
            last_seen = Some(records);
            is_expected.then_some(())
        });

        let Some(last_seen) = last_seen else {
            panic!("expected {expected:?}, but no read has succeeded");
        };
        assert_records!(
            outcome.is_ok(),
            "expected {expected:?}, last seen {last_seen:?}"
        );
    }

    /// Waits until every node reports the same brokers, topics and leaders.
    fn await_same_metadata(&self) {
        wait::until("nodes that agree", CHANGE_BOUND, || {
            let views: Option<Vec<Metadata>> = ALL
                .into_iter()
                .map(|id| self.metadata(id, Some(&[TOPIC])))
                .collect();
            let views = views?;
            let is_whole = views[0].brokers.len() == ALL.len() && views[0].all_have_leaders();
            let is_same = views.iter().all(|view| {
                let sorted = |metadata: &Metadata| {
                    let mut brokers = metadata.brokers.clone();
                    brokers.sort_by_key(|broker| broker.id);
                    brokers
                };
                let leaders = |metadata: &Metadata| {
                    let partitions = metadata.partitions(TOPIC).iter();
                    let mut leaders: Vec<_> = partitions
                        .map(|known| (known.index, known.leader))
                        .collect();
                    leaders.sort();
                    leaders
                };
                sorted(view) == sorted(&views[0]) && leaders(view) == leaders(&views[0])
            });
            (is_whole && is_same).then_some(())
        })
        .unwrap();
    }

    /// Shuts down gracefully and fails on unexpected error log lines.
    fn finish(mut self) {
        if is_kafka_the_target() {
            // A combined broker and controller waits for minutes for a quorum that is shutting down too.
            return;
        }

        self.cluster
            .stop()
            .unwrap_or_else(|refused| panic!("{refused}"));
        let offences = self.cluster.unexpected_errors(&[]).unwrap();
        assert!(
            offences.is_empty(),
            "the nodes logged:\n{}",
            offences.join("\n")
        );
    }

    fn await_all_leaders(&self, id: usize) {
        self.await_metadata(id, "leaders of all partitions", |metadata| {
            let partitions = metadata.partitions(TOPIC);
            partitions.len() == PARTITIONS && partitions.iter().all(|known| known.leader.is_some())
        })
        .unwrap();
    }

    /// Waits until this node reports all replicas of the topic in the ISR.
    fn await_in_sync(&self, id: usize) {
        self.await_metadata(id, "all replicas in sync", |metadata| {
            let partitions = metadata.partitions(TOPIC);
            let mut partitions = partitions.iter();
            partitions.all(|known| known.in_sync.len() == ALL.len())
        })
        .unwrap();
    }

    /// Waits until all members of all Raft groups are voters, and every node knows it.
    fn await_settled(&self) {
        let admin = self.node(1).admin_address().expect("an admin listener");
        wait::until("settled groups", CHANGE_BOUND, || {
            let status: Value =
                serde_json::from_str(&probe::http_ok(admin, "/v1/raft/status")?).ok()?;
            let views = status["groups"].as_array()?.iter();
            let mut views = views.flat_map(|group| group["views"].as_array().into_iter().flatten());
            let is_empty = |list: &Value| list.as_array().is_none_or(Vec::is_empty);
            views
                .all(|view| is_empty(&view["learners"]) && is_empty(&view["outgoing"]))
                .then_some(())
        })
        .unwrap();
    }

    /// None while there is no leader, or while the leader is not running.
    fn leader_address(&self, id: usize, topic: &str, partition: usize) -> Option<SocketAddr> {
        let metadata = self.metadata(id, Some(&[topic]))?;
        let partitions = metadata.partitions(topic);
        let known = partitions
            .iter()
            .find(|known| known.index == i32::try_from(partition).unwrap())?;
        let leader = usize::try_from(known.leader?).unwrap();
        self.node(leader).pid()?;
        Some(self.node(leader).kafka_address())
    }
}

impl std::ops::Deref for ThreeNodes {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl std::ops::DerefMut for ThreeNodes {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

/// Returns the values of one partition, or the Kafka error code.
fn try_read(wire: &mut Wire, partition: usize) -> Result<Vec<String>, i16> {
    let request = requests::fetch(TOPIC, [(i32::try_from(partition).unwrap(), 0)], 1 << 20)
        .with_max_bytes(1 << 20);
    let found = wire.fetch(4, &request);
    match found.error_code {
        0 => Ok(values(found.records.as_deref().unwrap_or_default())),
        error => Err(error),
    }
}
