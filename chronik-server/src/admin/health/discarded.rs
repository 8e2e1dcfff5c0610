//! Reports the records that nodes have set aside after a recovery, until an operator has deleted their files.

use chronik_admin::FindingCode;
use chronik_admin::v1::{NodeRow, Reason};

use super::EXAMPLES;
use crate::admin::names::{node_list, plural};

pub(in crate::admin) fn find_discarded_replicas(nodes: &[NodeRow]) -> Option<Reason> {
    let mut holders = Vec::new();
    let mut files = Vec::new();
    for status in nodes.iter().filter_map(|node| node.status.as_ref()) {
        let node = status.node_id;
        if !status.discarded_files.is_empty() {
            holders.push(node);
        }
        files.extend(
            status
                .discarded_files
                .iter()
                .map(|file| format!("node {node}: {file}")),
        );
    }
    if files.is_empty() {
        return None;
    }

    Some(Reason {
        code: FindingCode::ReplicasDiscarded.name().to_owned(),
        count: files.len() as u64,
        message: format!(
            "a recovery has discarded {} on {}; the files in `discarded/` may hold acknowledged records that the partitions lack",
            plural(files.len(), "replica"),
            node_list(holders.iter())
        ),
        hint: "export each file with `chronik-server wal dump FILE` if you need its records, then delete it (docs/recovery.md)".to_owned(),
        items: files.into_iter().take(EXAMPLES).collect(),
    })
}
