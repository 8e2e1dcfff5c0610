//! Checks the targets of reassignments against the cluster as it is now. A saved plan or a rollback may be days old,
//! so the sizes that it was made with are not used.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::CheckCode;
use chronik_admin::v1::Reassignment;
use chronik_analysis::placement::MAX_DISK_PERCENT;

use crate::args;
use crate::change::Plan;
use crate::cluster::placement::fullest_disk;
use crate::cluster::placement::ledger::without;
use crate::cluster::{Cluster, NodeId, Partition};
use crate::diagnosis::general::responds;
use crate::output::{listed, plural};

pub(super) fn check_all(plan: &mut Plan, cluster: &Cluster, moves: &[Reassignment]) {
    // A Kafka broker that is down and has no replicas is not among the nodes at all.
    let unreachable: Vec<NodeId> = find_targets(moves)
        .into_iter()
        .filter(|id| !cluster.node(*id).is_some_and(responds))
        .collect();
    let message = if unreachable.is_empty() {
        "all target nodes are reachable".to_owned()
    } else {
        format!("node {} is unreachable", listed(&unreachable))
    };
    plan.check(
        CheckCode::TargetUnreachable,
        unreachable.is_empty(),
        message,
    );

    check_disks(plan, cluster, moves);
}

/// Returns the nodes that gain replicas.
pub(crate) fn find_targets(moves: &[Reassignment]) -> BTreeSet<NodeId> {
    moves
        .iter()
        .flat_map(|planned| without(&planned.to, &planned.from))
        .collect()
}

fn check_disks(plan: &mut Plan, cluster: &Cluster, moves: &[Reassignment]) {
    let mut incoming_bytes: BTreeMap<NodeId, u64> = BTreeMap::new();
    let mut unknown_sizes = 0;
    for planned in moves {
        let Some(partition) = find_partition(cluster, planned) else {
            continue;
        };
        // An operation that is continued or taken back finds some of its replicas in place.
        for node in without(&planned.to, &partition.replicas) {
            let bytes = incoming_bytes.entry(node).or_default();
            match partition.size_bytes.get() {
                Some(size) => *bytes = bytes.saturating_add(size),
                None => unknown_sizes += 1,
            }
        }
    }

    let mut full = Vec::new();
    let mut unknown_disks = Vec::new();
    for (node, bytes) in incoming_bytes {
        match cluster.node(node).and_then(fullest_disk) {
            Some(disk) if disk.has_room_for(bytes) => {}
            Some(_) => full.push(node),
            None => unknown_disks.push(node),
        }
    }

    if !full.is_empty() {
        let message = format!(
            "node {} would have a disk that is at least {MAX_DISK_PERCENT} % full",
            listed(&full)
        );
        plan.check(CheckCode::DiskTooFull, false, message);
    } else if !unknown_disks.is_empty() {
        plan.change(format!(
            "node {} does not report its disk space: check it yourself",
            listed(&unknown_disks)
        ));
    } else if unknown_sizes > 0 {
        plan.change(format!(
            "the size of {} is unknown: check the disk space yourself",
            plural(unknown_sizes, "new replica")
        ));
    } else {
        plan.check(
            CheckCode::DiskTooFull,
            true,
            "all target nodes have disk space",
        );
    }
}

fn find_partition<'a>(cluster: &'a Cluster, planned: &Reassignment) -> Option<&'a Partition> {
    let (name, index) = args::partition(&planned.group).ok()?;
    cluster.partition(&name, index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Reading::Measured;
    use crate::cluster::{Disk, Node, Topic};

    /// Kafka with three disks of 100 GiB that are half full, and a partition on the first two.
    fn cluster(size_gib: u64) -> Cluster {
        let nodes = (1..=3).map(|id| Node {
            id,
            disks: Measured(vec![Disk {
                total_bytes: Measured(100 << 30),
                available_bytes: Measured(50 << 30),
                ..Disk::default()
            }]),
            ..Node::default()
        });
        let topic = Topic {
            name: "t".to_owned(),
            partitions: vec![Partition {
                replicas: vec![1, 2],
                size_bytes: Measured(size_gib << 30),
                ..Partition::default()
            }],
            ..Topic::default()
        };
        Cluster {
            nodes: nodes.collect(),
            topics: vec![topic],
            ..Cluster::default()
        }
    }

    fn failed_checks(cluster: &Cluster, from: &[NodeId], to: &[NodeId]) -> Vec<&'static str> {
        let planned = Reassignment {
            group: "t/0".to_owned(),
            from: from.to_vec(),
            to: to.to_vec(),
        };
        let mut plan = Plan::default();
        check_all(&mut plan, cluster, &[planned]);
        plan.checks
            .into_iter()
            .filter(|check| !check.passed)
            .map(|check| check.code.name())
            .collect()
    }

    #[test]
    fn disks_are_checked_with_the_present_size_of_the_missing_replicas() {
        assert!(failed_checks(&cluster(34), &[1, 2], &[1, 3]).is_empty());
        assert_eq!(
            failed_checks(&cluster(35), &[1, 2], &[1, 3]),
            ["DISK_TOO_FULL"]
        );
        assert!(failed_checks(&cluster(35), &[1, 3], &[1, 2]).is_empty());
    }

    #[test]
    fn a_broker_that_was_drained_and_stopped_is_no_target() {
        assert_eq!(
            failed_checks(&cluster(1), &[1, 2], &[1, 4]),
            ["TARGET_UNREACHABLE"]
        );
    }
}
