//! Plans that weigh bytes and traffic, and maintenance, on Chronik and on Apache Kafka; and operations on Kafka.

use std::fs;
use std::process::{Child, Command, Stdio};

use chronik_client::metadata_request;
use chronik_local::{Cluster, KafkaOptions, wait};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use serde_json::{Value, json};

use super::{ALL, Ended, RUN_BOUND, command, run};
use crate::support::bench_load::{Load, count};
use crate::support::wire::Wire;
use crate::support::{TestDir, test_dir, tolerant_options};

const NO: i32 = 10;
const BLOCKED: i32 = 11;
const STALE: i32 = 12;

/// Three brokers, which the tool knows only by the Kafka address of the first.
struct Brokers {
    cluster: Cluster,
    dir: TestDir,
}

/// A run of the tool that is killed when this is dropped.
struct Background(Child);

#[test]
fn a_plan_weighs_bytes_and_traffic_on_chronik() {
    balance_traffic(&Brokers::chronik());
}

#[test]
fn maintenance_moves_only_leadership_on_chronik() {
    let mut brokers = Brokers::chronik();
    brokers.create_topic("orders", "-p 6 -r 3");
    maintain_node_3(&mut brokers);

    let events = brokers.succeed("events --since 10m --for 1s").stdout;
    assert!(
        events.contains("MAINTENANCE_STARTED") && events.contains("MAINTENANCE_ENDED"),
        "{events}"
    );
}

#[test]
fn a_node_in_maintenance_hands_off_the_metadata_log_and_leads_what_no_other_can() {
    let brokers = Brokers::chronik();
    brokers.create_topic("single", "-p 3 -r 1");
    let leader = wait::until("a metadata leader", RUN_BOUND, || {
        brokers.data("status")["metadata_leader"]["node_id"].as_u64()
    })
    .unwrap();

    let started = brokers.expect(
        &format!("node maintenance start {leader} --yes --within 2s"),
        NO,
    );
    assert!(started.stdout.contains("NOT ready to stop"), "{started:?}");
    brokers.await_that("only its single replica to lead", || {
        brokers.data("node list")["nodes"][leader as usize - 1]["status"]["leaders"] == 1
    });
    assert!(brokers.leaders("single").contains(&(leader as i32)));
    brokers.succeed("wait healthy --within 1m");
    brokers.expect(
        &format!("raft step-down meta --to-node {leader} --yes"),
        BLOCKED,
    );

    brokers.create_topic("later", "-p 6 -r 3");
    assert!(!brokers.leaders("later").contains(&(leader as i32)));

    let refused = brokers.expect("topic set-replication-factor single -r 3 --yes", BLOCKED);
    assert!(refused.stderr.contains("MAINTENANCE"), "{refused:?}");
}

#[test]
#[ignore = "full: starts three brokers of Apache Kafka"]
fn traffic_and_maintenance_work_on_kafka() {
    let mut brokers = Brokers::kafka();
    balance_traffic(&brokers);
    maintain_node_3(&mut brokers);

    let ledgers = brokers.dir.path().join(".local/state/chronik/placement");
    for entry in fs::read_dir(ledgers).unwrap() {
        fs::write(entry.unwrap().path(), "damaged").unwrap();
    }
    let listed = brokers.succeed("node list");
    assert!(listed.stderr.contains("unknown which nodes"), "{listed:?}");
}

#[test]
#[ignore = "full: starts three brokers of Apache Kafka"]
fn kafka_moves_data_under_load_although_the_tool_is_killed() {
    let brokers = Brokers::kafka();
    brokers.create_topic("moving", "-p 42 -r 2");
    let arguments = "--topic moving --write-to-existing moving --partitions 42 --rate 200 --warmup 1s --duration 120s --idempotent --verify full";
    let mut load = Load::start(brokers.dir.path(), &brokers.cluster.bootstrap(), arguments);
    brokers.succeed("config set --node 1 leader.replication.throttled.rate=777000000 --yes");
    brokers.succeed("config set --topic moving follower.replication.throttled.replicas=0:9 --yes");
    let earlier_throttles = brokers.throttles();
    assert_eq!(earlier_throttles.len(), 2);
    let original = brokers.replicas("moving");
    load.await_rows(25);

    brokers.succeed("rebalance plan --goal drain --node 3 --save plan.json");
    // The brokers report the disk of this machine, which may fail the check DISK_TOO_FULL.
    let slowly = "rebalance apply plan.json --throttle 1KiB/s --checks warn --yes";
    let dry = brokers.succeed(&format!("{slowly} --dry-run"));
    assert!(
        dry.stderr.contains("below the inflow") && dry.stdout.contains("new topics"),
        "{dry:?}"
    );

    // A cancellation needs nothing from the command that was killed.
    brokers.kill_in_mid_wave(slowly);
    brokers.succeed("rebalance cancel 1 --yes");
    assert_eq!(brokers.replicas("moving"), original);
    assert_eq!(brokers.throttles(), earlier_throttles);

    brokers.kill_in_mid_wave(slowly);
    brokers.expect("node maintenance start 2 --yes", BLOCKED);
    let stranger = test_dir();
    let refused = run(
        brokers.command(slowly).env("HOME", stranger.path()),
        &brokers.dir,
    );
    assert_eq!(refused.code, STALE, "{refused:?}");

    // A pause lets the first wave end, and leaves no throttle.
    let mut resumed =
        brokers.spawn("rebalance apply plan.json --throttle 2KiB/s --checks warn --yes");
    brokers.await_that("the new throttle", || {
        brokers
            .throttles()
            .iter()
            .any(|setting| setting.ends_with("=2048"))
    });
    brokers.succeed("rebalance pause 3 --yes");
    brokers.succeed("rebalance throttle 20MiB/s --yes");
    let status = wait::until("the wave to end", RUN_BOUND, || {
        resumed.0.try_wait().unwrap()
    });
    assert_eq!(status.unwrap().code(), Some(NO));
    brokers.expect("rebalance verify plan.json", NO);
    assert_eq!(brokers.throttles(), earlier_throttles);

    brokers.succeed("rebalance apply plan.json --checks warn --yes");
    brokers.succeed("rebalance verify plan.json");
    assert!(
        brokers
            .replicas("moving")
            .iter()
            .all(|replicas| !replicas.contains(&3))
    );
    assert_eq!(brokers.throttles(), earlier_throttles);

    brokers.succeed("rebalance rollback 3 --checks warn --yes");
    brokers.expect("rebalance rollback 3 --checks warn --yes", BLOCKED);
    assert_eq!(brokers.replicas("moving"), original);
    assert_eq!(brokers.throttles(), earlier_throttles);

    let result = load.end_with(0);
    for trouble in ["lost", "duplicated", "reordered", "corrupt"] {
        assert_records_eq!(
            count(&result, &format!("/integrity/{trouble}")),
            0,
            "{}",
            load.log()
        );
    }
}

/// Writes only to the partitions that node 1 leads, and has a plan spread them.
fn balance_traffic(brokers: &Brokers) {
    brokers.create_topic("orders", "-p 9 -r 3");
    let record = format!("key:{}\n", "x".repeat(1_000));
    fs::write(brokers.dir.path().join("records"), record.repeat(1_000)).unwrap();
    let leaders = brokers.leaders("orders");
    let busy: Vec<usize> = (0..leaders.len())
        .filter(|index| leaders[*index] == 1)
        .collect();
    for index in &busy {
        brokers.succeed(&format!(
            "produce orders --partition {index} --file records"
        ));
    }

    let plan = brokers.data("rebalance plan");
    assert!(
        plan["nodes"][0]["bytes_before"].as_u64() >= Some(3_000_000),
        "{plan}"
    );

    let plan = brokers.data("rebalance plan --goal traffic --since 10m --save plan.json");
    assert_eq!(plan["copies"], 0, "{plan}");
    assert_eq!(plan["nodes"][1]["traffic_before"], 0, "{plan}");
    for node in plan["nodes"].as_array().unwrap() {
        assert!(
            (1_600..1_900).contains(&node["traffic_after"].as_u64().unwrap()),
            "{plan}"
        );
    }

    brokers.succeed("rebalance apply plan.json --dry-run");
    brokers.succeed("rebalance apply plan.json --yes");
    brokers.succeed("leaders balance --yes");
    let leaders = brokers.leaders("orders");
    let mut busy_leaders: Vec<i32> = busy.iter().map(|index| leaders[*index]).collect();
    busy_leaders.sort_unstable();
    assert_eq!(busy_leaders, [1, 2, 3]);

    // The size of a compacted topic's records comes from a sample.
    brokers.create_topic("state", "-p 1 -r 3 --config cleanup.policy=compact");
    fs::write(brokers.dir.path().join("records"), record.repeat(3_000)).unwrap();
    brokers.succeed("produce state --key-separator : --file records");
    let plan = brokers.data("rebalance plan --goal traffic --since 10m");
    assert!(
        (4_800..5_700).contains(&plan["too_hot"]["state/0"].as_u64().unwrap_or(0)),
        "{plan}"
    );
}

/// Takes node 3 through a restart. The topic `orders` has to exist.
fn maintain_node_3(brokers: &mut Brokers) {
    let start = ["node", "maintenance", "start", "3"].join(" ");
    let stop = ["node", "maintenance", "stop", "3", "--yes"].join(" ");
    let status = "node list";
    let original = brokers.replicas("orders");

    brokers.expect("node maintenance start 9 --yes", 1);
    brokers.expect(&start, 4);
    brokers.succeed(&format!("{start} --dry-run"));
    assert_eq!(
        brokers.data(status)["nodes"][2]["maintenance_ms"],
        json!(null)
    );

    brokers.succeed(&format!("{start} --yes"));
    assert!(!brokers.leaders("orders").contains(&3));
    brokers.expect("node maintenance start 2 --yes", BLOCKED);
    brokers.expect("node restart-check 2", BLOCKED);
    let stranger = test_dir();
    let refused = run(
        brokers
            .command("node maintenance start 2 --yes")
            .env("HOME", stranger.path()),
        &brokers.dir,
    );
    assert_eq!(refused.code, BLOCKED, "{refused:?}");
    for line in ["doctor", "node list"] {
        let shown = brokers.run(line);
        assert!(shown.stdout.contains("MAINTENANCE"), "{shown:?}");
    }

    brokers.cluster.node_mut(3).stop().unwrap();
    brokers.expect(&format!("{stop} --within 0s"), NO);
    brokers.cluster.node_mut(3).start().unwrap();
    brokers.await_that("node 3 to be in sync", || {
        brokers.data("partition list --only under-replicated")["partitions"] == json!([])
    });
    brokers.succeed("leaders balance --yes");
    assert!(!brokers.leaders("orders").contains(&3));

    brokers.succeed(&stop);
    assert!(brokers.leaders("orders").contains(&3));
    assert_eq!(brokers.replicas("orders"), original);
    brokers
        .cluster
        .await_preferred_leaders(&ALL, "orders")
        .unwrap();
    assert!(!brokers.run("doctor").stdout.contains("MAINTENANCE"));
}

impl Brokers {
    fn chronik() -> Brokers {
        let dir = test_dir();
        let cluster = tolerant_options(&dir).cluster(3).unwrap();
        Brokers::start(cluster, dir)
    }

    fn kafka() -> Brokers {
        let dir = test_dir();
        // Kafka throttles between fetches, so a replica must need more than one. Its own balancing is made eager.
        let cluster = KafkaOptions::new(dir.path())
            .with("replica.fetch.max.bytes", "8192")
            .with("leader.imbalance.check.interval.seconds", "1")
            .cluster(3)
            .unwrap();
        Brokers::start(cluster, dir)
    }

    fn start(mut cluster: Cluster, dir: TestDir) -> Brokers {
        cluster.start().unwrap();
        let brokers = Brokers { cluster, dir };
        brokers.succeed("wait healthy --within 90s --expect-nodes 3");
        brokers
    }

    fn create_topic(&self, name: &str, flags: &str) {
        self.succeed(&format!("topic create {name} {flags} --yes"));
        self.cluster.await_preferred_leaders(&ALL, name).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command(&self.dir);
        command.current_dir(self.dir.path());
        command.args([
            "-b",
            &self.cluster.node(1).bootstrap(),
            "--timeout",
            "1m",
            "--connect-timeout",
            "30s",
        ]);
        command.args(line.split(' '));
        command
    }

    fn run(&self, line: &str) -> Ended {
        let ended = run(&mut self.command(line), &self.dir);
        if !line.ends_with("-o json") {
            println!("$ {line}\n{}{}", ended.stderr, ended.stdout);
        }
        ended
    }

    fn expect(&self, line: &str, code: i32) -> Ended {
        let ended = self.run(line);
        assert_eq!(ended.code, code, "{line}: {ended:?}");
        ended
    }

    fn succeed(&self, line: &str) -> Ended {
        self.expect(line, 0)
    }

    fn data(&self, line: &str) -> Value {
        self.run(&format!("{line} -o json")).data()
    }

    fn spawn(&self, line: &str) -> Background {
        Background(self.command(line).stdout(Stdio::null()).spawn().unwrap())
    }

    fn kill_in_mid_wave(&self, line: &str) {
        let running = self.spawn(line);
        self.await_that("a wave", || {
            self.replicas("moving")
                .iter()
                .any(|replicas| replicas.len() == 3)
        });
        drop(running);
        assert_eq!(
            self.throttles().len(),
            8,
            "two on each broker, and two on the topic"
        );
    }

    fn await_that(&self, what: &'static str, holds: impl Fn() -> bool) {
        wait::until(what, RUN_BOUND, || if holds() { Some(()) } else { None }).unwrap();
    }

    /// Returns the throttle settings of all brokers and of the topic `moving`.
    fn throttles(&self) -> Vec<String> {
        let mut found = Vec::new();
        for resource in ["--node 1", "--node 2", "--node 3", "--topic moving"] {
            for setting in self.data(&format!("config get {resource}"))["settings"]
                .as_array()
                .unwrap()
            {
                let name = setting["name"].as_str().unwrap();
                if name.contains("replication.throttled") && setting["source"] != "default" {
                    found.push(format!(
                        "{resource} {name}={}",
                        setting["value"].as_str().unwrap()
                    ));
                }
            }
        }
        found
    }

    fn leaders(&self, topic: &str) -> Vec<i32> {
        self.partitions(topic)
            .iter()
            .map(|partition| partition.leader_id.0)
            .collect()
    }

    fn replicas(&self, topic: &str) -> Vec<Vec<i32>> {
        self.partitions(topic)
            .iter()
            .map(|partition| partition.replica_nodes.iter().map(|node| node.0).collect())
            .collect()
    }

    fn partitions(&self, topic: &str) -> Vec<MetadataResponsePartition> {
        let request = metadata_request(Some(&[topic.to_owned()][..]));
        let mut metadata = Wire::connect_to(self.cluster.node(1).kafka_address()).call(9, &request);
        let mut partitions = metadata.topics.remove(0).partitions;
        partitions.sort_by_key(|partition| partition.partition_index);
        partitions
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
