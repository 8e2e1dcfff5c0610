//! Snapshots of a fake cluster: each reachable node has one of its whole state.

use chronik_admin::v1::{
    SnapshotCheck, SnapshotChunk, SnapshotContent, SnapshotCreateRequest, SnapshotDeleteRequest,
    SnapshotDeleted, SnapshotDownloadRequest, SnapshotFile, SnapshotGroup, SnapshotInspectRequest,
    SnapshotList, SnapshotListRequest, SnapshotNode, SnapshotVerification, SnapshotVerifyRequest,
};
use chronik_admin::{AdminError, Code};

use super::admin::{AdminRequest, Outcome, find, mutate, respond, unknown};
use super::cluster::{FakeCluster, NODES};
use super::environment::CLUSTER;

/// Their start time, far enough in the future that their reported age does not change.
const ID: u64 = 4_102_444_800_000;
/// The file's contents and checksum.
const BYTES: &[u8] = b"made up";
const SHA256: &str = "48168fa99cb7e014e77dbf4af79fc5b2a50caac8e820883ea7326f88bc713ac9";

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    match name {
        "Snapshots.List" => respond(list(cluster, request.read())),
        "Snapshots.Inspect" => inspect(request.read()),
        "Snapshots.Verify" => verify(request.read()),
        "Snapshots.Download" => download(request.read()),
        "Snapshots.Create" => create(cluster, request.read()),
        "Snapshots.Delete" => delete(cluster, request.read()),
        other => Err(unknown(other)),
    }
}

fn file() -> SnapshotFile {
    SnapshotFile {
        snapshot_id: ID,
        state: "complete".to_owned(),
        cause: "time".to_owned(),
        bytes: BYTES.len() as u64,
        sha256: SHA256.to_owned(),
        groups: 5,
        groups_total: 5,
        index: 30,
        term: 5,
        ..SnapshotFile::default()
    }
}

fn node(cluster: &FakeCluster, node_id: u64, snapshots: Vec<SnapshotFile>) -> SnapshotNode {
    if cluster.is_reachable(node_id) {
        SnapshotNode {
            node_id,
            reachable: true,
            error: None,
            snapshots,
        }
    } else {
        SnapshotNode {
            node_id,
            error: Some("it is not connected".to_owned()),
            ..SnapshotNode::default()
        }
    }
}

fn listed(nodes: Vec<SnapshotNode>) -> SnapshotList {
    SnapshotList {
        cluster_id: CLUSTER.to_owned(),
        queried_node: 1,
        nodes,
        ..SnapshotList::default()
    }
}

fn list(cluster: &FakeCluster, request: SnapshotListRequest) -> SnapshotList {
    let nodes = NODES
        .into_iter()
        .filter(|node| request.node_id.is_none_or(|wanted| wanted == *node));
    let is_there = !cluster.has_changed("Snapshots.Delete");
    let files = || is_there.then(file).into_iter().collect();
    listed(nodes.map(|id| node(cluster, id, files())).collect())
}

/// There is only one on each node.
fn known(snapshot_id: u64) -> Result<SnapshotFile, AdminError> {
    let message = || format!("there is no snapshot {snapshot_id}");
    let found = (snapshot_id == ID).then(file);
    found.ok_or_else(|| AdminError::new(Code::NotFound, message()).hint("chronikctl snapshot list"))
}

fn inspect(request: SnapshotInspectRequest) -> Outcome {
    let file = known(request.snapshot_id)?;
    let group = SnapshotGroup {
        group_id: 1024,
        name: "orders/0".to_owned(),
        index: 100,
        term: 7,
        start_offset: 40,
        end_offset: 100,
        producers: 1,
        consumer_groups: 0,
        bytes: 120,
    };

    respond(SnapshotContent {
        file: Some(file),
        cluster_id: CLUSTER.to_owned(),
        node_id: request.node_id,
        incarnation: 1,
        version: "0.1.0".to_owned(),
        catalog_version: 30,
        topics: 3,
        partitions: 4,
        consumer_groups: 1,
        groups: vec![group],
    })
}

fn verify(request: SnapshotVerifyRequest) -> Outcome {
    let file = known(request.snapshot_id)?;
    let check = |name: &str, message: &str| SnapshotCheck {
        name: name.to_owned(),
        passed: true,
        message: message.to_owned(),
    };

    respond(SnapshotVerification {
        node_id: request.node_id,
        snapshot_id: request.snapshot_id,
        valid: true,
        checks: vec![
            check("FORMAT", "version 1"),
            check("CHECKSUMS", "all blocks match"),
            check("CONTENT", "5 Raft groups"),
        ],
        bytes: file.bytes,
        sha256: file.sha256,
    })
}

fn download(request: SnapshotDownloadRequest) -> Outcome {
    known(request.snapshot_id)?;
    respond(SnapshotChunk {
        offset: 0,
        data: BYTES.to_vec(),
    })
}

fn create(cluster: &FakeCluster, request: SnapshotCreateRequest) -> Outcome {
    let group = match request.group.as_str() {
        "" => None,
        name => Some(find(cluster, name)?),
    };
    let nodes_to_snapshot = match (request.node_id, &group) {
        (Some(node), _) => vec![node],
        (None, Some(group)) => group.leader.into_iter().collect(),
        (None, None) => NODES.to_vec(),
    };
    if let Some(node) = nodes_to_snapshot.iter().find(|node| !NODES.contains(*node)) {
        let message = format!("there is no node {node}");
        return Err(AdminError::new(Code::NotFound, message).hint("chronikctl node list"));
    }

    let made = SnapshotFile {
        group: group.map(|group| group.name),
        cause: "operator".to_owned(),
        ..file()
    };
    let made = if request.dry_run { vec![] } else { vec![made] };
    let precondition = (request.expect, request.dry_run);

    mutate(cluster, "Snapshots.Create", precondition, || {
        let nodes = nodes_to_snapshot.iter();
        let nodes = nodes.map(|id| node(cluster, *id, made.clone()));
        respond(listed(nodes.collect()))
    })
}

fn delete(cluster: &FakeCluster, request: SnapshotDeleteRequest) -> Outcome {
    let file = known(request.snapshot_id)?;
    let precondition = (request.expect, request.dry_run);
    mutate(cluster, "Snapshots.Delete", precondition, || {
        respond(SnapshotDeleted {
            node_id: request.node_id,
            snapshot_id: request.snapshot_id,
            freed_bytes: file.bytes,
            dry_run: request.dry_run,
        })
    })
}
