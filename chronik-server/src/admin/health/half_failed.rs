//! Names the cause where a node runs but cannot do its work, which would otherwise look like a network problem.

use std::collections::BTreeSet;

use chronik_admin::FindingCode;
use chronik_admin::v1::{NodeRow, Reason};

use crate::admin::names::node_list;

/// The causes for which one node can suspect another.
const CAUSES: [FindingCode; 4] = [
    FindingCode::ThreadFrozen,
    FindingCode::DiskStalled,
    FindingCode::LargePacketsLost,
    FindingCode::NameNotResolved,
];

/// Returns one reason for each affected node and cause. Its only item is that node.
pub(super) fn find_half_failed(nodes: &[NodeRow]) -> Vec<Reason> {
    let mut reasons = Vec::new();
    for row in nodes {
        for code in CAUSES {
            let Some(message) = describe_cause(code, row, nodes) else {
                continue;
            };
            reasons.push(Reason {
                code: code.name().to_owned(),
                count: 1,
                message,
                hint: code.advice().to_owned(),
                items: vec![row.node_id.to_string()],
            });
        }
    }

    reasons
}

fn describe_cause(code: FindingCode, row: &NodeRow, nodes: &[NodeRow]) -> Option<String> {
    let node = row.node_id;
    let reporters = find_reporters(code, node, nodes);
    let is_affected = match &row.status {
        // The other nodes cannot tell a stalled disk from a full one.
        Some(status) if code == FindingCode::DiskStalled => status.disk_stalled,
        _ => !reporters.is_empty(),
    };
    if !is_affected {
        return None;
    }

    Some(match code {
        FindingCode::ThreadFrozen => {
            format!("node {node} is running, but one of its threads makes no progress")
        }
        FindingCode::DiskStalled => {
            format!("node {node} is running, but its disk does not complete writes")
        }
        FindingCode::LargePacketsLost => format!(
            "large packets are lost between node {node} and {}, while small ones get through",
            node_list(reporters)
        ),
        _ => format!(
            "{} cannot resolve the peer address of node {node}",
            node_list(reporters)
        ),
    })
}

/// Returns the nodes that suspect `node` for this cause.
fn find_reporters(code: FindingCode, node: u64, nodes: &[NodeRow]) -> BTreeSet<u64> {
    let mut reporters = BTreeSet::new();
    for status in nodes.iter().filter_map(|row| row.status.as_ref()) {
        let peer = status.peers.iter().find(|peer| peer.node_id == node);
        if peer.is_some_and(|peer| peer.cause.as_deref() == Some(code.name())) {
            reporters.insert(status.node_id);
        }
    }
    reporters
}
