//! The command line of a Chronik node in a run.

use std::path::Path;

use chronik_local::{ChronikOptions, Launch, Listeners, LocalError, Security};

use super::Addresses;
use crate::scenario::ClusterSpec;

pub(super) fn launch(
    server: &Path,
    dir: &Path,
    number: u32,
    addresses: &[Addresses],
    cluster: &ClusterSpec,
    security: Option<&Security>,
) -> Result<Launch, LocalError> {
    let mut options = ChronikOptions::new(server, dir)
        .with("node.id", &number.to_string())
        .with("topic.auto_create", "false")
        .with("group.initial_rebalance_delay", "0ms")
        // Small segments, so that they roll, are reused and fill a small disk within one scenario.
        .with("wal.segment_size", "8MiB")
        .with("wal.preallocated_segments", "1")
        .with("log.format", "json");

    options = match security {
        Some(security) => options.secured(security),
        // The hosts of a simulated network are not on loopback.
        None => options.with("security.insecure", "true"),
    };

    if addresses.len() > 1 && cluster.formation.is_none() {
        let peers = addresses
            .iter()
            .zip(1..)
            .map(|(node, id)| format!("{id}@{}", node.peer));
        options = options
            .with("cluster.peers", &peers.collect::<Vec<_>>().join(","))
            .with(
                "cluster.default_replication_factor",
                &cluster.rf.to_string(),
            )
            .with("topic.raise_replication_factor", "false")
            .with("cluster.min_insync_replicas", &cluster.min_isr.to_string());
    }

    for (key, value) in &cluster.settings {
        options = options.with(key, value);
    }
    let own = addresses[number as usize - 1];
    options.launch(Listeners {
        kafka: own.kafka,
        peer: own.peer,
        admin: own.admin,
    })
}
