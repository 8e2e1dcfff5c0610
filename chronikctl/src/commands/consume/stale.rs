//! `chronikctl consume --node N --stale`: which partitions one node can serve, and where its replicas end.

use chronik_admin::Code;

use crate::cluster::kafka::lookup::Offsets;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::note;

/// Returns those of the wanted partitions that the node hosts, and warns about the others.
pub(super) fn select_replicas(
    kafka: &Kafka,
    topic: &str,
    node: i32,
    wanted: &[i32],
    hosted: &[i32],
) -> Result<Vec<i32>, Failure> {
    let (readable, missing): (Vec<i32>, Vec<i32>) = wanted
        .iter()
        .copied()
        .partition(|partition| hosted.contains(partition));
    if readable.is_empty() {
        let message = format!("node {node} has no replica of these partitions of {topic}");
        return Err(Failure::new(Code::NotFound, message)
            .hint(format!("chronikctl topic describe {topic}")));
    }
    if kafka.address(node).is_none() {
        let message = format!(
            "the broker at {} does not list node {node} as alive",
            kafka.connected_address()
        );
        return Err(Failure::new(Code::Unreachable, message)
            .hint("if the node is running, give its own address with -b"));
    }

    for partition in missing {
        note(&format!(
            "warning: node {node} has no replica of {topic}/{partition}: skipping its records"
        ));
    }
    Ok(readable)
}

pub(super) fn report_ends(topic: &str, node: i32, ends: &Offsets) {
    for (partition, end) in ends {
        note(&format!(
            "{topic}/{partition} ends at offset {end} on node {node}"
        ));
    }
    note(&format!(
        "warning: this is only what node {node} knows to be committed; later records may have been acknowledged and consumed, especially if the node has restarted"
    ));
}
