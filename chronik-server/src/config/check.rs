//! Cross-key validation: each rule reports what is wrong with a combination of values and how to fix it.

mod discovery;
mod listeners;
mod peers;
mod security;

use super::layers::{Layers, Problem};
use super::{Config, REPLICATION_FACTOR, Size};

/// Every rule that the configuration breaks.
pub(super) fn problems(config: &Config, layers: &Layers) -> Vec<Problem> {
    let violations = [
        in_sync_replicas(config),
        metadata_replicas(config),
        election_timeout(config),
        failure_timeout(config),
        remote_failure_timeout(config),
        request_memory(config),
        segment_alignment(config),
        segment_size(config),
        backup_bucket(config),
    ];
    violations
        .into_iter()
        .flatten()
        .chain(peers::violations(config))
        .chain(discovery::violations(config))
        .map(|(path, message)| (path.to_owned(), message))
        .chain(listeners::violations(config))
        .chain(security::violations(config))
        .map(|(path, message)| Problem {
            origin: layers.origin_of(&path),
            message,
        })
        .collect()
}

/// Returns warnings for settings that are valid but probably unintended.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let factor = config.cluster.replication_factor();
    let was_chosen = config.cluster.default_replication_factor.is_some();
    let even = if was_chosen && factor.is_multiple_of(2) {
        Some(format!(
            "`cluster.default_replication_factor` = {factor} survives no more failures than {} would",
            factor - 1
        ))
    } else {
        None
    };

    let minimum = config.cluster.in_sync_minimum();
    let no_tolerance = if factor > 2 && minimum == factor {
        Some(format!(
            "`cluster.min_insync_replicas` = {minimum} is every replica: \
             while one node is down, produce requests with acks=all are rejected"
        ))
    } else {
        None
    };

    even.into_iter()
        .chain(no_tolerance)
        .chain(too_few_nodes(config))
        .chain(peers::warning(config))
        .chain(security::warnings(config))
        .collect()
}

/// The offending key and the error message.
type Violation<Key = &'static str> = (Key, String);

/// Direct writes and frames start and end on multiples of this.
const BLOCK_BYTES: u64 = 4096;

/// Only a warning: the cluster may have grown beyond the configured nodes.
fn too_few_nodes(config: &Config) -> Option<String> {
    let factor = config.cluster.replication_factor();
    let nodes = config.cluster.nodes();
    if usize::from(factor) > nodes && !config.cluster.uses_seeds() {
        Some(format!(
            "`cluster.default_replication_factor` = {factor} exceeds the configured nodes ({nodes}): \
             topics cannot be created with it until the cluster has {factor}"
        ))
    } else {
        None
    }
}

fn in_sync_replicas(config: &Config) -> Option<Violation> {
    let minimum = config.cluster.in_sync_minimum();
    let factor = config
        .cluster
        .default_replication_factor
        .unwrap_or(REPLICATION_FACTOR);

    if minimum <= factor {
        return None;
    }

    let message = format!(
        "`cluster.min_insync_replicas` = {minimum} exceeds `cluster.default_replication_factor` = {factor}: \
             no record could ever be acknowledged; write at most {factor}"
    );
    Some(("cluster.min_insync_replicas", message))
}

fn metadata_replicas(config: &Config) -> Option<Violation> {
    let replicas = config.cluster.metadata_replicas;
    if !replicas.is_multiple_of(2) {
        return None;
    }

    let message = format!(
        "`cluster.metadata_replicas` = {replicas} survives no more failures than 3 would; write 3 or 5"
    );
    Some(("cluster.metadata_replicas", message))
}

fn election_timeout(config: &Config) -> Option<Violation> {
    let raft = &config.raft;
    let least = raft.heartbeat_ticks.saturating_mul(4);
    if raft.election_ticks >= least {
        return None;
    }

    let message = format!(
        "`raft.election_ticks` = {} is less than four times `raft.heartbeat_ticks` = {}: \
             one late heartbeat would trigger an election; write at least {least}",
        raft.election_ticks, raft.heartbeat_ticks
    );
    Some(("raft.election_ticks", message))
}

fn failure_timeout(config: &Config) -> Option<Violation> {
    let peer = &config.peer;
    let least = peer.heartbeat_interval * 3;
    if peer.failure_timeout >= least {
        return None;
    }

    let message = format!(
        "`peer.failure_timeout` = {:?} is less than three times `peer.heartbeat_interval` = {:?}: \
             one late heartbeat would trigger a failover; write at least {}ms",
        peer.failure_timeout,
        peer.heartbeat_interval,
        least.as_millis()
    );
    Some(("peer.failure_timeout", message))
}

fn backup_bucket(config: &Config) -> Option<Violation> {
    if config.backup.every.is_none() || config.object_store.url.is_some() {
        return None;
    }
    let message = "`backup.every` needs a bucket; set `object_store.url`";
    Some(("backup.every", message.to_owned()))
}

fn remote_failure_timeout(config: &Config) -> Option<Violation> {
    let remote = config.peer.remote_failure_timeout?;
    let local = config.peer.failure_timeout;
    let election = config.raft.tick * config.raft.election_ticks;
    let problem = if remote < local {
        format!("is less than `peer.failure_timeout` = {local:?}: raise it, or leave it empty")
    } else if remote > election {
        format!(
            "exceeds the election timeout of {election:?}, after which followers elect another leader anyway: \
             raise `raft.election_ticks` to at least {}",
            remote.as_micros().div_ceil(config.raft.tick.as_micros())
        )
    } else {
        return None;
    };
    let message = format!("`peer.remote_failure_timeout` = {remote:?} {problem}");
    Some(("peer.remote_failure_timeout", message))
}

fn request_memory(config: &Config) -> Option<Violation> {
    let limits = &config.limits;
    if limits.queued_request_bytes >= limits.max_request_bytes {
        return None;
    }

    let message = format!(
        "`limits.queued_request_bytes` = {} cannot hold one request of `limits.max_request_bytes` = {}",
        limits.queued_request_bytes, limits.max_request_bytes
    );
    Some(("limits.queued_request_bytes", message))
}

fn segment_alignment(config: &Config) -> Option<Violation> {
    let aligned = |size: Size| size.bytes().is_multiple_of(BLOCK_BYTES);
    let (path, size) = [
        ("wal.segment_size", config.wal.segment_size),
        ("wal.frame_max", Some(config.wal.frame_max)),
    ]
    .into_iter()
    .filter_map(|(path, size)| Some((path, size?)))
    .find(|(_, size)| !aligned(*size))?;
    let rounded = Size(size.bytes().next_multiple_of(BLOCK_BYTES));
    Some((
        path,
        format!("`{path}` = {size} is not a multiple of 4KiB; write {rounded}"),
    ))
}

fn segment_size(config: &Config) -> Option<Violation> {
    let wal = &config.wal;
    // A size that is derived from the disk holds two of the largest frames.
    let segment_size = wal.segment_size?;
    if segment_size.bytes() >= 2 * wal.frame_max.bytes() {
        return None;
    }

    let message = format!(
        "`wal.segment_size` = {} must hold at least two frames of `wal.frame_max` = {}",
        segment_size, wal.frame_max
    );
    Some(("wal.segment_size", message))
}
