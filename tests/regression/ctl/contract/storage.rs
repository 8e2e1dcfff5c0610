//! The storage of a fake cluster. In the degraded one, node 1 waits for a copy of a range, and node 2 has lost one.

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};

use super::admin::{AdminRequest, Outcome, mutate, respond, unknown};
use super::cluster::{DEAD, FIXED_TIME_MS, FakeCluster, NODES};
use super::environment::CLUSTER;

const GIB: u64 = 1 << 30;
const DAY_MS: u64 = 86_400_000;

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    match name {
        "Storage.Status" => {
            let request: StorageStatusRequest = request.read();
            respond(status(cluster, request.node_id)?)
        }
        "Storage.Scrub" => start_scrub(cluster, request.read()),
        "Storage.Skip" => skip(cluster, request.read()),
        "Storage.Check" => respond(check(cluster)),
        other => Err(unknown(other)),
    }
}

/// In the degraded cluster, node 2 has wrong credentials.
fn check(cluster: &FakeCluster) -> StorageCheck {
    let step = |name: &str, error: Option<&str>| BucketStep {
        name: name.to_owned(),
        passed: error.is_none(),
        error: error.map(str::to_owned),
        elapsed_ms: 20,
    };

    let node = |node_id: u64| {
        let is_down = cluster.is_degraded() && node_id == DEAD;
        let steps = ["put", "get", "list", "shared", "delete"].map(|name| step(name, None));
        NodeBucketCheck {
            node_id,
            url: (!is_down).then(|| "s3://logs/prod".to_owned()),
            error: is_down.then(|| "not connected".to_owned()),
            steps: match (is_down, cluster.is_degraded() && node_id == 2) {
                (true, _) => Vec::new(),
                (_, true) => vec![step("put", Some("access is denied (403 Forbidden)"))],
                _ => steps.to_vec(),
            },
        }
    };

    StorageCheck {
        cluster_id: CLUSTER.to_owned(),
        passed: !cluster.is_degraded(),
        nodes: NODES.into_iter().map(node).collect(),
    }
}

fn start_scrub(cluster: &FakeCluster, request: ScrubRequest) -> Outcome {
    let precondition = (request.expect, request.dry_run);
    mutate(cluster, "Storage.Scrub", precondition, || {
        let mut status = status(cluster, request.node_id)?;
        let scope = Some(request.topic + &request.group).filter(|scope| !scope.is_empty());
        let begun = ScrubPass {
            state: "running".to_owned(),
            scope,
            done_bytes: 0,
            damaged_files: 0,
            ended_at_ms: None,
            ..finished_pass()
        };
        for scrub in status.nodes.iter_mut().flat_map(|node| &mut node.scrub) {
            scrub.requested = (!request.cancel).then(|| begun.clone());
            scrub.scheduled.take_if(|_| request.cancel);
        }
        respond(status)
    })
}

/// A requested pass has ended by the time that the status is asked for.
fn finished_pass() -> ScrubPass {
    ScrubPass {
        state: "complete".to_owned(),
        scope: None,
        started_at_ms: FIXED_TIME_MS + 5 * DAY_MS,
        ended_at_ms: Some(FIXED_TIME_MS + 6 * DAY_MS),
        done_bytes: 400 * GIB,
        total_bytes: 400 * GIB,
        damaged_files: 1,
    }
}

fn skip(cluster: &FakeCluster, request: SkipRequest) -> Outcome {
    let skipped = Skipped {
        group: super::admin::find(cluster, &request.group)?.name,
        offsets: vec![OffsetRange {
            first: 50,
            last: 59,
        }],
        nodes: vec![1, 2],
        waiting_for: request.force.then_some(DEAD).into_iter().collect(),
        dry_run: request.dry_run,
    };
    let guard = (request.expect, request.dry_run);
    mutate(cluster, "Storage.Skip", guard, || respond(skipped))
}

fn status(cluster: &FakeCluster, only: Option<u64>) -> Result<StorageStatus, AdminError> {
    if let Some(id) = only.filter(|id| !NODES.contains(id)) {
        let error = AdminError::new(Code::NotFound, format!("there is no node {id}"));
        return Err(error.hint("chronikctl node list"));
    }

    let nodes = NODES
        .into_iter()
        .filter(|id| only.is_none_or(|only| only == *id));
    Ok(StorageStatus {
        cluster_id: CLUSTER.to_owned(),
        nodes: nodes.map(|id| node(cluster, id)).collect(),
    })
}

fn node(cluster: &FakeCluster, node_id: u64) -> NodeStorage {
    if !cluster.is_reachable(node_id) {
        return NodeStorage {
            node_id,
            error: Some("not connected".to_owned()),
            ..NodeStorage::default()
        };
    }

    let healthy = NodeStorage {
        node_id,
        reachable: true,
        wal_bytes: 63 * GIB,
        wal_keep_bytes: 64 * GIB,
        wal_dead_bytes: 5 * GIB,
        wal_index_bytes: GIB / 32,
        wal_index_budget_bytes: GIB / 2,
        oldest_deletion_age_ms: Some(3 * DAY_MS),
        erase_within_ms: 21 * DAY_MS,
        bucket_url: Some("s3://logs/prod".to_owned()),
        cold_bytes: 337 * GIB,
        cold_files: 5400,
        compaction_backlog: node_id - 1,
        scrub: Some(scrub(cluster, node_id)),
        ..NodeStorage::default()
    };

    if !cluster.is_degraded() {
        return healthy;
    }

    let is_lost = node_id == 2;
    let damage = ReplicaDamage {
        group: if is_lost { "orders/0" } else { "audit/0" }.to_owned(),
        range: Some(DamagedRange {
            state: if is_lost { "lost" } else { "waiting" }.to_owned(),
            file: "/var/lib/chronik/wal/0000000007.seg".to_owned(),
            position: 81_952,
            reason: "a record does not match its checksum".to_owned(),
            first_offset: Some(if is_lost { 50 } else { 3 }),
            last_offset: Some(if is_lost { 59 } else { 4 }),
            waiting_for: (!is_lost).then_some(DEAD).into_iter().collect(),
            ..DamagedRange::default()
        }),
    };

    NodeStorage {
        wal_bytes: 66 * GIB,
        move_backlog_bytes: 2 * GIB,
        pinned_segments: 16,
        oldest_deletion_age_ms: Some(22 * DAY_MS),
        set_aside_directories: vec!["/var/lib/chronik/damaged-1764331200000".to_owned()],
        pinned_by: Some(damage.group.clone()),
        damaged_ranges: 1,
        damage: vec![damage],
        ..healthy
    }
}

/// Node 1 is a quarter into its scheduled pass.
fn scrub(cluster: &FakeCluster, node_id: u64) -> ScrubStatus {
    let requested = cluster.has_changed("Storage.Scrub").then(finished_pass);
    let scheduled = ScrubPass {
        state: "running".to_owned(),
        started_at_ms: FIXED_TIME_MS + 4 * DAY_MS,
        done_bytes: 100 * GIB,
        total_bytes: 400 * GIB,
        ..ScrubPass::default()
    };

    ScrubStatus {
        completed_at_ms: requested
            .as_ref()
            .map_or(Some(FIXED_TIME_MS), |pass| pass.ended_at_ms),
        next_at_ms: FIXED_TIME_MS + 11 * DAY_MS,
        scheduled: (node_id == 1 && requested.is_none()).then_some(scheduled),
        requested,
    }
}
