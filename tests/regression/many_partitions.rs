//! Three nodes with many partitions: created, written to, idle, failed over and restarted.
//!
//! `CHRONIK_TEST_PARTITIONS` sets their number, `CHRONIK_TEST_TOPICS` the number of topics that share them,
//! `CHRONIK_TEST_SERVER` the program, and `CHRONIK_TEST_FIGURES` a file for the measured times and sizes, which are never
//! asserted. The nightly step `many-partitions` runs 100,000 partitions, and `many-topics` runs 10,000 topics.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use chronik_client::{requests, topic_name};
use chronik_local::{ChronikOptions, Cluster, Node, probe, wait};
use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use kafka_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};

use crate::support::batches::{batch, values};
use crate::support::wire::Wire;
use crate::support::{choice, server, test_dir, tolerant_options};

const ALL: [usize; 3] = [1, 2, 3];
const DEFAULT_PARTITIONS: usize = 300;
const DEFAULT_TOPICS: usize = 10;
const TOPICS_PER_REQUEST: usize = 100;
const PARTITIONS_PER_REQUEST: usize = 1000;
/// Upper bound for each phase, even on a busy machine.
const BOUND: Duration = Duration::from_mins(10);

const VISITS: &str = "chronik_shard_groups_visited_total";
const SCANS: &str = "chronik_shard_groups_visited_total{cause=\"scan\"}";
const ANNOUNCEMENTS: &str = "chronik_shard_events_total{kind=\"liveness\"}";
/// What a node may count per idle second.
const IDLE_LIMITS: [(&str, &str, f64); 3] = [
    ("groups_visited", VISITS, 12_000.0),
    ("messages_sent", "chronik_peer_messages_sent_total", 5000.0),
    (
        "messages_received",
        "chronik_peer_messages_received_total",
        5000.0,
    ),
];

/// The acknowledged offset of one record in each partition, by topic and partition.
type Offsets = BTreeMap<(usize, i32), i64>;

struct Run {
    cluster: Cluster,
    topics: usize,
    partitions: usize,
    figures: BTreeMap<String, f64>,
}

#[test]
fn many_partitions_idle_cheaply_fail_over_and_restart() {
    let dir = test_dir();
    let partitions =
        choice("CHRONIK_TEST_PARTITIONS").map(|count| count.parse().expect("a number"));
    let topics = choice("CHRONIK_TEST_TOPICS").map(|count| count.parse().expect("a number"));
    let options = match partitions {
        Some(_) => {
            crate::support::allow_time(Duration::from_hours(1));
            let program = choice("CHRONIK_TEST_SERVER").map_or_else(server, PathBuf::from);
            ChronikOptions::with_server_defaults(program, dir.path())
        }
        None => tolerant_options(&dir),
    };
    let mut run = Run {
        cluster: options.cluster(ALL.len()).unwrap(),
        topics: topics.unwrap_or(DEFAULT_TOPICS),
        partitions: partitions.unwrap_or(DEFAULT_PARTITIONS),
        figures: BTreeMap::new(),
    };
    assert!(
        run.partitions.is_multiple_of(run.topics),
        "CHRONIK_TEST_PARTITIONS must be a multiple of the number of topics"
    );
    run.cluster.start().unwrap();
    run.time("creation_s", Run::create_topics);
    let first = run.time("first_write_s", |run| run.write_to_all("first"));
    run.measure_idle();
    run.time("health_s", Run::await_health);

    run.cluster.node_mut(1).kill().unwrap();
    run.time("failover_s", Run::await_leaders);
    let second = run.write_to_all("second");
    run.time("node_restart_s", |run| run.restart(&[1]));

    for id in ALL {
        run.cluster.node_mut(id).kill().unwrap();
    }
    run.time("cluster_restart_s", |run| {
        run.restart(&ALL);
        run.await_leaders();
    });
    run.read_from_all("first", &first);
    run.read_from_all("second", &second);
    assert_eq!(run.cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

impl Run {
    fn record(&mut self, name: String, value: f64) {
        println!("{} partitions: {name} = {value:.1}", self.partitions);
        self.figures.insert(name, value);
        if let Some(path) = choice("CHRONIK_TEST_FIGURES") {
            std::fs::write(path, serde_json::to_string(&self.figures).unwrap()).unwrap();
        }
    }

    fn time<T>(&mut self, name: &str, phase: impl FnOnce(&mut Run) -> T) -> T {
        let started = Instant::now();
        let result = phase(self);
        self.record(name.to_owned(), started.elapsed().as_secs_f64());
        result
    }

    fn partitions_per_topic(&self) -> usize {
        self.partitions / self.topics
    }

    /// Splits the topics into batches that share a request. A large topic is a batch of its own.
    fn topic_batches(&self) -> Vec<Vec<usize>> {
        let size =
            (PARTITIONS_PER_REQUEST / self.partitions_per_topic()).clamp(1, TOPICS_PER_REQUEST);
        let topics: Vec<usize> = (0..self.topics).collect();
        topics.chunks(size).map(<[usize]>::to_vec).collect()
    }

    fn create_topics(&mut self) {
        let partitions = self.partitions_per_topic() as i32;
        let mut wire = Wire::connect_to(self.cluster.node(1).kafka_address());
        for topics in self.topic_batches() {
            let topics = topics
                .iter()
                .map(|topic| requests::new_topic(&name_of(*topic), partitions, 3, &[]));
            let request = requests::create_topics(topics, Duration::from_secs(50));
            for result in wire.call(5, &request).topics {
                assert_eq!(result.error_code, 0, "{result:?}");
            }
        }

        self.await_leaders();
    }

    fn await_leaders(&mut self) {
        self.for_all_partitions("leaders", |_, _, partitions| partitions.to_vec());
    }

    /// The health needs every node's report of all its replicas.
    fn await_health(&mut self) {
        let admin = self.cluster.node(2).admin_endpoint();
        let admin = admin.expect("an admin listener");
        let client = admin.http_client(BOUND).unwrap();
        let is_healthy = || {
            let response = client.get(admin.url("/v1/cluster/health")).send().ok()?;
            let health: serde_json::Value = serde_json::from_str(&response.text().ok()?).ok()?;
            (health["healthy"] == true).then_some(())
        };
        wait::until("health", BOUND, is_healthy).unwrap();
    }

    fn restart(&mut self, ids: &[usize]) {
        self.cluster.spawn(ids).unwrap();
        for id in ids {
            let readiness = || self.cluster.node(*id).readiness();
            wait::until("readiness", BOUND, || {
                readiness().filter(|(ready, _)| *ready)
            })
            .unwrap();
        }
    }

    /// Passes each partition to its leader, as node 2 knows it, until `call` returns the partition as done.
    fn for_all_partitions(
        &self,
        condition: &'static str,
        mut call: impl FnMut(&mut Wire, usize, &[i32]) -> Vec<i32>,
    ) {
        for topics in self.topic_batches() {
            let names: Vec<String> = topics.iter().copied().map(name_of).collect();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            let mut done: BTreeSet<(usize, i32)> = BTreeSet::new();

            let attempt = || {
                let metadata = self.cluster.metadata(2, Some(names.as_slice()))?;
                for id in ALL {
                    let node = self.cluster.node(id);
                    if node.pid().is_none() {
                        continue;
                    }

                    let mut wire = Wire::connect_to(node.kafka_address());
                    for &topic in &topics {
                        let left: Vec<i32> = metadata
                            .partitions(&name_of(topic))
                            .iter()
                            .filter(|partition| partition.leader == Some(id as i32))
                            .map(|partition| partition.index)
                            .filter(|index| !done.contains(&(topic, *index)))
                            .collect();
                        for chunk in left.chunks(PARTITIONS_PER_REQUEST) {
                            let indexes = call(&mut wire, topic, chunk);
                            done.extend(indexes.into_iter().map(|index| (topic, index)));
                        }
                    }
                }
                (done.len() == topics.len() * self.partitions_per_topic()).then_some(())
            };
            wait::until(condition, BOUND, attempt).unwrap();
        }
    }

    fn write_to_all(&self, value: &str) -> Offsets {
        let mut offsets = Offsets::new();
        self.for_all_partitions("acknowledgements", |wire, topic, partitions| {
            let data = partitions.iter().map(|index| {
                PartitionProduceData::default()
                    .with_index(*index)
                    .with_records(Some(batch(value.as_bytes()).into()))
            });
            let data = TopicProduceData::default()
                .with_name(topic_name(&name_of(topic)))
                .with_partition_data(data.collect());
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(30_000)
                .with_topic_data(vec![data]);
            let mut done = Vec::new();

            for placed in &wire.call(9, &request).responses[0].partition_responses {
                if placed.error_code == 0 {
                    offsets.insert((topic, placed.index), placed.base_offset);
                    done.push(placed.index);
                }
            }
            done
        });
        offsets
    }

    fn read_from_all(&self, value: &str, offsets: &Offsets) {
        self.for_all_partitions("the acknowledged records", |wire, topic, partitions| {
            let wanted = partitions.iter().map(|index| {
                FetchPartition::default()
                    .with_partition(*index)
                    .with_fetch_offset(offsets[&(topic, *index)])
                    .with_partition_max_bytes(1 << 10)
            });

            let wanted = FetchTopic::default()
                .with_topic(topic_name(&name_of(topic)))
                .with_partitions(wanted.collect());
            let request = FetchRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_max_bytes(8 << 20)
                .with_min_bytes(0)
                .with_topics(vec![wanted]);
            let mut done = Vec::new();

            for found in &wire.call(4, &request).responses[0].partitions {
                let records = found.records.as_deref().unwrap_or_default();
                if let Some(first) = values(records).first() {
                    assert_records_eq!(first, value, "{topic}/{}", found.partition_index);
                    done.push(found.partition_index);
                }
            }

            done
        });
    }

    /// After a peer has connected, its next periodic announcement makes a node look once at all groups that it leads.
    /// That belongs to the start and not to the idle state. Of any three announcements, each peer has sent one.
    fn await_announcements(&self) {
        let count = |id: usize| sum(&scrape(self.cluster.node(id)), ANNOUNCEMENTS);
        for (id, before) in ALL.into_iter().zip(ALL.map(count)) {
            let has_heard_both = || (count(id) >= before + 3.0).then_some(());
            wait::until("the announcements of the peers", BOUND, has_heard_both).unwrap();
        }
    }

    /// The window covers one rotation of the slow clock.
    fn measure_idle(&mut self) {
        self.await_announcements();

        let awake = |id: &usize| sum(&scrape(self.cluster.node(*id)), "chronik_raft_awake_groups");
        let few = (self.partitions / 10) as f64;
        let is_idle = || ALL.iter().all(|id| awake(id) <= few).then_some(());
        wait::until("hibernation", BOUND, is_idle).unwrap();

        let observe = |cluster: &Cluster| {
            ALL.map(|id| {
                let node = cluster.node(id);
                (scrape(node), node.sample().unwrap(), Instant::now())
            })
        };
        let before = observe(&self.cluster);
        std::thread::sleep(Duration::from_secs((self.partitions as u64 / 3000).max(2)));

        let after = observe(&self.cluster);
        for (id, (before, after)) in ALL.into_iter().zip(before.iter().zip(&after)) {
            let seconds = (after.2 - before.2).as_secs_f64();
            let rate = |series| (sum(&after.0, series) - sum(&before.0, series)) / seconds;
            let cpu = (after.1.cpu_seconds - before.1.cpu_seconds) / seconds;
            self.record(format!("node_{id}_idle_cpu_percent"), cpu * 100.0);
            let resident = (after.1.resident_bytes >> 20) as f64;
            self.record(format!("node_{id}_idle_resident_mib"), resident);
            for (name, series, limit) in IDLE_LIMITS {
                let rate = rate(series);
                self.record(format!("node_{id}_idle_{name}_per_s"), rate);
                assert!(rate > 0.0 && rate < limit, "node {id}: {rate} {name}");
            }
            assert_eq!(rate(SCANS), 0.0, "node {id} iterates over all its groups");
        }
    }
}

fn name_of(topic: usize) -> String {
    format!("many-{topic}")
}

fn scrape(node: &Node) -> String {
    let admin = node.admin_endpoint().expect("an admin listener");
    probe::http_ok(admin, "/metrics").expect("metrics")
}

/// Adds the values of all series that begin with `prefix`.
fn sum(page: &str, prefix: &str) -> f64 {
    let lines = page.lines().filter(|line| line.starts_with(prefix));
    let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.sum()
}
