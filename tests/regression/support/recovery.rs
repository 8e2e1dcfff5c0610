//! Recovers partitions with `chronikctl`, and writes and reads through whichever node leads them.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use chronik_client::{Connection, requests};
use chronik_local::{probe, wait};

use crate::support::batches::{batch, values};
use crate::support::ctl::{CHANGE_BOUND, Ended, Three, run};
use crate::support::server;

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Asserts that a partition holds exactly these records, and accepts more.
pub(crate) fn assert_continues(three: &Three, topic: &str, partition: usize, held: &[String]) {
    produce(three, topic, partition, "next");
    let mut records = read(three, topic, partition);
    assert_records!(
        records.len() >= held.len(),
        "{records:?} lacks some of {held:?}"
    );
    // The producer is not idempotent, and may have retried.
    let added = records.split_off(held.len());
    assert_records_eq!(records, held);
    let is_new = |value: &String| value == "next";
    assert_records!(!added.is_empty() && added.iter().all(is_new), "{added:?}");
}

/// Waits until each of these nodes has exited, refused for the `times`th time.
pub(crate) fn await_refusals(three: &mut Three, nodes: &[usize], times: usize) {
    for id in nodes {
        let node = three.cluster.node_mut(*id);
        let exited = wait::until("an exit", CHANGE_BOUND, || {
            (!node.is_running()).then_some(())
        });
        exited.unwrap();
        node.kill().unwrap();
        let log = fs::read_to_string(node.log()).unwrap();
        let refusals = log.matches("was recovered without it").count();
        assert!(refusals >= times, "{log}");
    }
}

pub(crate) fn await_output(three: &Three, arguments: &[&str], text: &str) {
    let mut last = None;
    let found = wait::until("the diagnosis", CHANGE_BOUND, || {
        let ended = last.insert(three.run(arguments));
        ended.stdout.contains(text).then_some(())
    });
    assert!(found.is_ok(), "{last:?} lacks {text:?}");
}

pub(crate) fn recover(three: &Three, id: usize, verb: &str, plan: &Path) -> Ended {
    let arguments = [verb, plan.to_str().unwrap()];
    recover_in(three, three.cluster.node(id).data_dir(), &arguments)
}

pub(crate) fn apply(three: &Three, id: usize, plan: &Path, lost: &str) -> Ended {
    let plan = plan.to_str().unwrap();
    let arguments = ["apply", plan, "--accept-data-loss", "--lost-nodes", lost];
    recover_in(three, three.cluster.node(id).data_dir(), &arguments)
}

pub(crate) fn recover_in(three: &Three, data_dir: &Path, arguments: &[&str]) -> Ended {
    let mut command = Command::new(server());
    command
        .env_clear()
        .envs(crate::support::coverage_environment());
    command.arg("--node-data-dir").arg(data_dir);
    run(command.arg("recover").args(arguments), &three.dir)
}

pub(crate) fn create(three: &Three, topic: &str, partitions: usize, replicas: usize) {
    let partitions = partitions.to_string();
    let replicas = replicas.to_string();
    let sizes = ["-p", &partitions, "-r", &replicas, "--yes"];
    let created = three.run(&[&["topic", "create", topic][..], &sizes].concat());
    assert_eq!(created.code, 0, "{created:?}");
}

/// The Kafka listeners of the running nodes.
pub(crate) fn addresses(three: &Three) -> Vec<SocketAddr> {
    let nodes = three
        .cluster
        .ids()
        .into_iter()
        .map(|id| three.cluster.node(id));
    let running = nodes.filter(|node| node.pid().is_some());
    running.map(|node| node.kafka_address()).collect()
}

fn connect_to_leader(nodes: &[SocketAddr], topic: &str, partition: usize) -> Option<Connection> {
    let leader = nodes.iter().find_map(|node| {
        let metadata = probe::metadata(*node, Some(&[topic])).ok()?;
        metadata.leader(topic, partition as i32)?.address()
    });
    Connection::open(leader?, "recovery", CALL_TIMEOUT).ok()
}

/// Returns the offset, if all replicas acknowledged the record.
pub(crate) fn try_produce(
    nodes: &[SocketAddr],
    topic: &str,
    partition: usize,
    value: &str,
) -> Option<usize> {
    let request = requests::produce(
        topic,
        [(partition as i32, batch(value.as_bytes()).into())],
        Duration::from_secs(30),
    );
    let mut leader = connect_to_leader(nodes, topic, partition)?;
    let response = leader.call(9, &request, CHANGE_BOUND).ok()?;
    let placed = &response.responses[0].partition_responses[0];
    (placed.error_code == 0).then_some(placed.base_offset as usize)
}

pub(crate) fn produce(three: &Three, topic: &str, partition: usize, value: &str) -> usize {
    let attempt = || try_produce(&addresses(three), topic, partition, value);
    wait::until("an acknowledged record", CHANGE_BOUND, attempt).unwrap()
}

/// Reads a partition from its start to its high watermark.
pub(crate) fn read(three: &Three, topic: &str, partition: usize) -> Vec<String> {
    let mut read = Vec::new();
    let attempt = || {
        let request = requests::fetch(topic, [(partition as i32, read.len() as i64)], 1 << 20)
            .with_max_bytes(1 << 20);
        let mut leader = connect_to_leader(&addresses(three), topic, partition)?;
        let response = leader.call(4, &request, CALL_TIMEOUT).ok()?;
        let found = &response.responses[0].partitions[0];
        read.extend(values(found.records.as_deref().unwrap_or_default()));
        (found.error_code == 0 && found.high_watermark == read.len() as i64).then_some(())
    };
    wait::until("the end of the partition", CHANGE_BOUND, attempt).unwrap();
    read
}
