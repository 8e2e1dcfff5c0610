//! Findings about brokers and their log directories.

use chronik_admin::FindingCode;

use crate::cluster::{Cluster, Disk, Node, NodeId, NodeState};
use crate::diagnosis::{DISK_FULL_PERCENT, DISK_WARNING_PERCENT, Finding, MAX_EXAMPLES, Subject};
use crate::output::{bytes, nodes_are};

/// Returns the findings about the selected nodes, the outages first.
pub(super) fn check_nodes(cluster: &Cluster, is_selected: impl Fn(&Node) -> bool) -> Vec<Finding> {
    let nodes: Vec<&Node> = cluster
        .nodes
        .iter()
        .filter(|node| is_selected(node))
        .collect();

    let mut findings = Vec::new();
    if let Some(down) = report_state(
        &nodes,
        NodeState::Down,
        FindingCode::NodeUnreachable,
        "down",
    ) {
        findings.push(down.advise("check the broker's process and its log; if it was removed for good, reassign its replicas"));
    }
    findings.extend(report_state(
        &nodes,
        NodeState::UnreachableFromHere,
        FindingCode::UnreachableFromHere,
        "unreachable from here, but still listed as alive",
    ));

    for node in nodes {
        for disk in node.disks.known().into_iter().flatten() {
            findings.extend(check_disk(node.id, disk));
        }
    }
    findings
}

fn report_state(
    nodes: &[&Node],
    state: NodeState,
    code: FindingCode,
    description: &str,
) -> Option<Finding> {
    let nodes: Vec<_> = nodes.iter().filter(|node| node.state == state).collect();
    let first = nodes.first()?.id;

    let ids = nodes.iter().map(|node| node.id);
    let evidence = nodes.iter().take(MAX_EXAMPLES).map(|node| {
        let error = node.error.as_deref().unwrap_or("no response");
        format!("node {}: {error}", node.id)
    });
    let finding = Finding::new(code, format!("{} {description}", nodes_are(ids.clone())))
        .about(Subject::Node(first))
        .affecting(ids)
        .with(evidence)
        .next(format!("chronikctl explain node {first}"));
    Some(finding)
}

fn check_disk(node: NodeId, disk: &Disk) -> Option<Finding> {
    let finding = if disk.is_offline {
        let message = format!(
            "node {node} has taken its log directory {} offline",
            disk.path
        );
        Finding::new(FindingCode::LogDirOffline, message)
    } else {
        check_disk_usage(node, disk)?
    };

    let finding = finding.about(Subject::Node(node)).affecting([node].iter());
    Some(finding.next(format!("chronikctl node describe {node}")))
}

fn check_disk_usage(node: NodeId, disk: &Disk) -> Option<Finding> {
    let used = disk.used_percent()?;
    let code = if used > u64::from(DISK_FULL_PERCENT) {
        FindingCode::DiskFull
    } else if used > u64::from(DISK_WARNING_PERCENT) {
        FindingCode::DiskUsageHigh
    } else {
        return None;
    };

    let free = bytes(disk.available_bytes.get()?);
    let finding = Finding::new(code, format!("node {node}: disk is {used} % full"))
        .with([format!("{free} free in {}", disk.path)])
        .advise(FindingCode::DiskUsageHigh.advice());
    Some(finding)
}
