//! Lists partitions with their problems, in the form in which Chronik's admin API lists its Raft groups.

use chronik_admin::FindingCode;
use chronik_admin::v1::{RaftGroup, RaftStatus};

use super::{PartitionState, check_quorum, find_controller, find_partition, partition_states};
use crate::cluster::{Cluster, NodeId, NodeState};
use crate::diagnosis::META;
use crate::exit::Failure;

/// Returns the status of one partition or of `meta`, or of all that have a problem if the name is empty.
pub(crate) fn replication_status(cluster: &Cluster, name: &str) -> Result<RaftStatus, Failure> {
    let mut groups = match name {
        "" => {
            let mut all = vec![describe_metadata_log(cluster, cluster.controller.get())];
            all.extend(partition_states(cluster).map(|state| describe_partition(cluster, &state)));
            all
        }
        META => vec![describe_metadata_log(cluster, find_controller(cluster)?)],
        _ => vec![describe_partition(cluster, &find_partition(cluster, name)?)],
    };

    let total_groups = groups.len() as u64;
    let healthy_groups = groups
        .iter()
        .filter(|group| group.problems.is_empty())
        .count() as u64;
    if name.is_empty() {
        groups.retain(|group| !group.problems.is_empty());
    }
    Ok(RaftStatus {
        cluster_id: cluster.id.clone(),
        total_groups,
        healthy_groups,
        groups,
        ..RaftStatus::default()
    })
}

fn describe_metadata_log(cluster: &Cluster, leader: Option<NodeId>) -> RaftGroup {
    RaftGroup {
        name: META.to_owned(),
        leader,
        problems: Vec::from_iter(check_quorum(cluster).map(|finding| finding.code)),
        ..RaftGroup::default()
    }
}

/// A broker that was killed keeps its place in the metadata until its session expires. A script that waits for the
/// failover must not go on in that time, so a broker that does not respond counts neither as leader nor as in sync.
fn describe_partition(cluster: &Cluster, state: &PartitionState<'_>) -> RaftGroup {
    let mut problems = state.problems.clone();
    if state
        .partition
        .in_sync
        .iter()
        .any(|id| is_silent(cluster, *id))
    {
        problems.push(FindingCode::UnreachableFromHere);
    }

    RaftGroup {
        name: state.to_string(),
        leader: state.partition.leader.filter(|id| !is_silent(cluster, *id)),
        problems: problems.iter().map(|code| code.name().to_owned()).collect(),
        ..RaftGroup::default()
    }
}

fn is_silent(cluster: &Cluster, id: NodeId) -> bool {
    cluster
        .node(id)
        .is_some_and(|node| node.state == NodeState::UnreachableFromHere)
}
