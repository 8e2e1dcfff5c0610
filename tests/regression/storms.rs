//! Mass events with thousands of partitions: what they cost by the nodes' own counters, and that an overload ends.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_local::cgroup::{Cgroup, Controller};
use chronik_local::{ChronikOptions, Cluster, Node, probe, wait};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use kafka_protocol::messages::{MetadataRequest, TopicName};
use kafka_protocol::protocol::StrBytes;

use crate::support::partitions::try_produce;
use crate::support::topics::try_create;
use crate::support::wire::Wire;
use crate::support::{server, test_dir};

const ALL: [usize; 3] = [1, 2, 3];
const TOPIC_PARTITIONS: usize = 1000;
/// Allows for an unoptimized build on a busy machine.
const BOUND: Duration = Duration::from_secs(600);
const OVERLOAD: Duration = Duration::from_secs(60);
/// Longer than `peer.failure_timeout`.
const FREEZE: Duration = Duration::from_secs(10);
/// Longer than the backoff of a campaign, and than the election timeout of a group that is awake.
const QUIET: Duration = Duration::from_secs(20);

#[test]
#[ignore = "full: 10,000 partitions"]
fn creation_and_hand_over_cost_what_they_change() {
    let small = measure_visits(1000);
    let large = measure_visits(10_000);
    println!(
        "groups visited per created topic and per leader handed over: {small:?}, then {large:?}"
    );
    // The allowance is for heartbeats in the meantime. A scan would add thousands.
    assert!(large.0 <= small.0 + 30 && large.1 <= small.1 + 30);
}

#[test]
#[ignore = "full: 20,000 partitions, and a minute of overload"]
fn elections_end_after_an_overload() {
    let dir = test_dir();
    let mut cluster = start(&ChronikOptions::new(server(), dir.path()), 20_000);
    let campaigns = |cluster: &Cluster| -> Option<u64> {
        ALL.into_iter()
            .map(|id| sum(cluster.node(id), "chronik_raft_campaigns_total"))
            .sum()
    };
    let before = wait::until("metrics", BOUND, || campaigns(&cluster)).unwrap();
    overload(&cluster);

    let mut last = (before, Instant::now());
    wait::until("the end of the elections", BOUND, || {
        let count = campaigns(&cluster)?;
        if count != last.0 {
            last = (count, Instant::now());
        }
        (last.1.elapsed() >= QUIET && leaders(&cluster, 1).iter().all(|id| *id > 0)).then_some(())
    })
    .unwrap();
    println!("the overload cost {} campaigns", last.0 - before);
    assert!(last.0 > before);

    wait::until("a write to the last partition", BOUND, || {
        let writes = |id: &usize| {
            let mut wire = Wire::connect_to(cluster.node(*id).kafka_address());
            try_produce(&mut wire, "t19", TOPIC_PARTITIONS - 1, "after") == 0
        };
        ALL.iter().any(writes).then_some(())
    })
    .unwrap();
    cluster.stop().unwrap();
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

/// Returns the groups that node 1 visits for a new topic, and for each leader that it hands over when it stops.
fn measure_visits(partitions: usize) -> (u64, u64) {
    let dir = test_dir();
    // Rare ticks, so that most samples contain none.
    let options = ChronikOptions::new(server(), dir.path())
        .with("raft.tick", "2s")
        .with("peer.failure_timeout", "10s");
    let mut cluster = start(&options, partitions);
    let visits = || {
        let read = || sum(cluster.node(1), "chronik_shard_groups_visited_total");
        wait::until("metrics", BOUND, read).unwrap()
    };
    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    let create = |number: usize| {
        let before = visits();
        assert_eq!(
            try_create(&mut wire, &format!("new.{number}"), ALL.len()),
            0
        );
        visits() - before
    };
    let per_topic = (0..30).map(create).min().unwrap();

    let led = leaders(&cluster, 1)
        .into_iter()
        .filter(|id| *id == 1)
        .count();
    cluster.node_mut(1).stop().unwrap();
    let log = fs::read_to_string(cluster.node(1).log()).unwrap();
    let line = log
        .lines()
        .rfind(|line| line.contains("leadership transfers have ended"));
    let (_, rest) = line.unwrap().split_once("groups_visited").unwrap();
    let mut numbers = rest.split(|it: char| !it.is_ascii_digit());
    let handing_over: u64 = numbers.find_map(|it| it.parse().ok()).unwrap();
    assert!(!leaders(&cluster, 2).contains(&1));
    cluster.stop().unwrap();
    (per_topic, handing_over / led as u64)
}

/// Starts three nodes with the topics `t0`, `t1` and so on, and waits until every partition has a leader.
fn start(options: &ChronikOptions, partitions: usize) -> Cluster {
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    for number in 0..partitions / TOPIC_PARTITIONS {
        let topic = CreatableTopic::default()
            .with_name(TopicName(StrBytes::from_string(format!("t{number}"))))
            .with_num_partitions(i32::try_from(TOPIC_PARTITIONS).unwrap())
            .with_replication_factor(3);
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(50_000);
        assert_eq!(wire.call(5, &request).topics[0].error_code, 0);
    }

    wait::until("all leaders", BOUND, || {
        ALL.into_iter()
            .all(|id| leaders(&cluster, id).iter().filter(|id| **id > 0).count() == partitions)
            .then_some(())
    })
    .unwrap();
    cluster
}

/// Returns the leader of each partition according to a node, or -1.
fn leaders(cluster: &Cluster, id: usize) -> Vec<i32> {
    let mut wire = Wire::connect_to(cluster.node(id).kafka_address());
    let topics = wire
        .call(9, &MetadataRequest::default().with_topics(None))
        .topics;
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.leader_id.0).collect()
}

/// Returns the sum of a counter over its labels; none if the node is too busy to respond.
fn sum(node: &Node, name: &str) -> Option<u64> {
    let page = probe::http_ok(node.admin_endpoint()?, "/metrics")?;
    let lines = page.lines().filter(|line| line.starts_with(name));
    lines
        .map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

/// Leaves each node a tenth of a core: by a cgroup, or else by letting it run for a tenth of the time. That is enough
/// for an idle cluster, so one node is also frozen for a while: its leaders must be replaced, and then return.
fn overload(cluster: &Cluster) {
    let limits: Option<Vec<CpuLimit>> = ALL
        .into_iter()
        .map(|id| CpuLimit::apply(cluster.node(id)))
        .collect();
    println!("limited by a cgroup: {}", limits.is_some());
    cluster.node(3).pause().unwrap();
    sleep(FREEZE);
    cluster.node(3).resume().unwrap();
    if limits.is_some() {
        return sleep(OVERLOAD);
    }

    let started = Instant::now();
    let nodes = ALL.map(|id| cluster.node(id));
    while started.elapsed() < OVERLOAD {
        nodes.iter().for_each(|node| node.pause().unwrap());
        sleep(Duration::from_millis(450));
        nodes.iter().for_each(|node| node.resume().unwrap());
        sleep(Duration::from_millis(50));
    }
}

/// Lifted when it is dropped.
struct CpuLimit(Cgroup);

impl CpuLimit {
    fn apply(node: &Node) -> Option<CpuLimit> {
        let pid = node.pid()?;
        let limit = CpuLimit(Cgroup::plan(Controller::Cpu, &format!("overload-{pid}"))?);
        limit.0.create().ok()?;
        limit.0.limit_cpu(10.0).ok()?;
        limit.0.add_process(pid).ok()?;
        Some(limit)
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        // It fails only if the cgroup could not be created.
        let _ = self.0.release();
    }
}
