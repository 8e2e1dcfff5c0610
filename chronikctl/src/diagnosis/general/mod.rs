//! The rules that need only the Kafka protocol, and so apply to any broker.

mod nodes;
mod partitions;
mod quorum;
mod risks;
mod status;

use chronik_admin::FindingCode;
use chronik_admin::v1::{Health, Reason};

use super::Finding;
use super::maintenance::report_mark;
use crate::cluster::{Cluster, History, Node, NodeId, NodeState};

pub(crate) use partitions::{PartitionState, find_partition, partition_states, topic_of};
pub(crate) use quorum::{check_quorum, find_controller};
pub(crate) use status::replication_status;

pub(super) fn findings(cluster: &Cluster, history: &History) -> Vec<Finding> {
    let mut findings = nodes::check_nodes(cluster, |_| true);

    // What the nodes that are down explain entirely is a consequence of that, and no finding of its own.
    let (explained, unexplained): (Vec<_>, Vec<_>) =
        degraded_partitions(cluster).partition(|state| state.lacks_only_down_nodes(cluster));
    let mut symptoms = partitions::report_problems(cluster, &explained);
    if quorum::lacks_only_down_nodes(cluster) {
        symptoms.extend(check_quorum(cluster));
    } else {
        findings.extend(check_quorum(cluster));
    }

    let outage = findings
        .iter_mut()
        .find(|finding| finding.kind() == FindingCode::NodeUnreachable);
    match outage {
        Some(outage) => outage
            .consequences
            .extend(symptoms.into_iter().map(Into::into)),
        None => findings.extend(symptoms),
    }

    findings.extend(partitions::report_problems(cluster, &unexplained));
    findings.extend(partitions::report_reassignments(partition_states(cluster)));
    findings.extend(partitions::check_elections(cluster, history));
    findings.extend(risks::find_risks(cluster));
    findings.extend(
        cluster
            .nodes
            .iter()
            .filter_map(|node| report_mark(node.id, node.maintenance_ms)),
    );
    findings
}

pub(super) fn health(cluster: &Cluster) -> Health {
    let degraded = Vec::from_iter(degraded_partitions(cluster));
    let mut problems = nodes::check_nodes(cluster, |_| true);
    problems.extend(check_quorum(cluster));
    problems.extend(partitions::report_problems(cluster, &degraded));

    let mut risks = risks::find_risks(cluster);
    risks.extend(problems.extract_if(.., |finding| finding.kind() == FindingCode::DiskUsageHigh));

    Health {
        healthy: problems.is_empty(),
        cluster_id: cluster.id.clone(),
        nodes_expected: cluster.nodes.len() as u32,
        nodes_reachable: cluster.nodes.iter().filter(|node| responds(node)).count() as u32,
        groups: cluster.partitions().count() as u64,
        reasons: problems.iter().map(Reason::from).collect(),
        warnings: risks.iter().map(Reason::from).collect(),
        quorum_lost: quorum::has_no_leader(cluster),
        ..Health::default()
    }
}

/// Returns the findings about a node, and about the replicas that it has failed to keep in sync.
pub(crate) fn explain_node(cluster: &Cluster, id: NodeId) -> Vec<Finding> {
    let mut findings = nodes::check_nodes(cluster, |node| node.id == id);
    for finding in &mut findings {
        // It would be this very command.
        finding.next.clear();
    }
    findings.extend(report_mark(
        id,
        cluster.node(id).and_then(|node| node.maintenance_ms),
    ));
    if quorum::lagging_voters(cluster).any(|voter| voter.id == id) {
        findings.extend(check_quorum(cluster));
    }

    let affected = degraded_partitions(cluster).filter(|state| state.missing.contains(&id));
    findings.extend(partitions::report_problems(
        cluster,
        &Vec::from_iter(affected),
    ));
    findings
}

/// Returns the findings about a partition, and about the nodes that have its replicas.
pub(crate) fn explain_partition(cluster: &Cluster, state: PartitionState<'_>) -> Vec<Finding> {
    let mut findings = partitions::report_problems(cluster, std::slice::from_ref(&state));
    if let Some(node) = state.missing.first() {
        for finding in &mut findings {
            finding.next = format!("chronikctl explain node {node}");
        }
    }

    if quorum::has_no_leader(cluster) {
        findings.extend(check_quorum(cluster));
    }
    findings.extend(nodes::check_nodes(cluster, |node| {
        state.partition.replicas.contains(&node.id)
    }));
    findings.extend(partitions::report_reassignments([state].into_iter()));
    findings
}

pub(crate) fn responds(node: &Node) -> bool {
    matches!(node.state, NodeState::Up | NodeState::NotReady)
}

fn is_down(cluster: &Cluster, id: NodeId) -> bool {
    cluster
        .node(id)
        .is_some_and(|node| node.state == NodeState::Down)
}

fn degraded_partitions(cluster: &Cluster) -> impl Iterator<Item = PartitionState<'_>> {
    partition_states(cluster).filter(|state| !state.problems.is_empty())
}
