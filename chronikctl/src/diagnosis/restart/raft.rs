//! The replicas as Chronik's admin API describes them: the position of each, according to its leader.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_admin::v1::{ClusterView, RaftGroup, RaftStatus, RaftView};
use chronik_admin::{FindingCode, availability};
use chronik_analysis::availability::{Absences, ReplicaSet, Replication};

use super::list_nodes_in_maintenance;
use crate::cluster::Cluster;
use crate::diagnosis::raft::leader;

/// A node with a stalled disk or a frozen thread counts as down. It may respond, and stays caught up in an idle Raft
/// group, but it cannot acknowledge a write.
pub(super) fn read_absences(cluster: &Cluster, view: &ClusterView) -> Absences {
    let causes = [FindingCode::DiskStalled, FindingCode::ThreadFrozen];
    let mut down = BTreeSet::new();
    for row in &view.nodes {
        let Some(status) = &row.status else {
            down.insert(row.node_id);
            continue;
        };

        if status.disk_stalled || status.disk_full {
            down.insert(row.node_id);
        }
        for peer in &status.peers {
            let cause = peer.cause.as_deref();
            if causes.iter().any(|code| cause == Some(code.name())) {
                down.insert(peer.node_id);
            }
        }
    }

    Absences {
        down,
        in_maintenance: list_nodes_in_maintenance(cluster),
    }
}

pub(super) fn read_replica_set(view: &ClusterView, group: &RaftGroup) -> ReplicaSet {
    let mut set = ReplicaSet {
        replication: Replication::Raft,
        target: group.target_voters.clone(),
        min_insync_replicas: Some(group.min_insync_replicas.unwrap_or(1) as usize),
        ..ReplicaSet::default()
    };

    let Some(leader) = leader(group) else {
        let voters = group.views.iter().flat_map(|replica| &replica.voters);
        set.voters.extend(voters.collect::<BTreeSet<_>>());
        return set;
    };

    set.has_leader = true;
    set.voters.clone_from(&leader.voters);
    set.outgoing.clone_from(&leader.outgoing);
    for replica in &group.views {
        if follows(view, leader, replica) && availability::is_caught_up(leader, replica.node_id) {
            set.caught_up.push(replica.node_id);
        }
        if replica.incomplete {
            set.incomplete.push(replica.node_id);
        }
    }
    set
}

/// Whether a replica would acknowledge the leader's next entry. In an idle Raft group, its position stays current after
/// its node has gone, has been wiped, or has lost its link to the leader.
fn follows(view: &ClusterView, leader: &RaftView, replica: &RaftView) -> bool {
    let leader_row = view.nodes.iter().find(|row| row.node_id == leader.node_id);
    let status = leader_row.and_then(|row| row.status.as_ref());
    let mut peers = status.into_iter().flat_map(|status| &status.peers);
    let is_suspected = peers.any(|peer| peer.node_id == replica.node_id && !peer.alive);

    replica.reachable && replica.role != "absent" && replica.term <= leader.term && !is_suspected
}

/// Returns the time since the term or the leader of any Raft group last changed.
pub(super) fn find_latest_election(status: &RaftStatus) -> Option<Duration> {
    let replicas = status.groups.iter().flat_map(|group| &group.views);
    let since_ms = replicas.filter_map(|replica| replica.since_ms).min()?;
    Some(Duration::from_millis(since_ms))
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{NodeRow, NodeStatus, PeerLiveness, Progress};

    use super::*;

    /// Node 1 has just been elected at index 100, and has every voter in its ISR.
    fn group(matched: [u64; 3]) -> RaftGroup {
        let mut views = [1, 2, 3].map(|node_id| RaftView {
            node_id,
            reachable: true,
            role: "follower".to_owned(),
            voters: vec![1, 2, 3],
            ..RaftView::default()
        });
        let progress = (1..).zip(matched).map(|(node_id, matched)| Progress {
            node_id,
            matched,
            in_sync: true,
            ..Progress::default()
        });
        views[0].role = "leader".to_owned();
        views[0].term_start = Some(100);
        views[0].progress = progress.collect();

        RaftGroup {
            views: views.into(),
            ..RaftGroup::default()
        }
    }

    fn caught_up(group: &RaftGroup) -> Vec<u64> {
        read_replica_set(&ClusterView::default(), group).caught_up
    }

    #[test]
    fn the_isr_of_a_new_leader_is_no_evidence() {
        assert_eq!(caught_up(&group([105, 103, 100])), [1, 2, 3]);
        assert_eq!(caught_up(&group([105, 103, 40])), [1, 2]);
        assert_eq!(caught_up(&group([100, 0, 0])), [1]);
    }

    #[test]
    fn a_current_position_does_not_count_for_a_replica_that_is_gone() {
        let mut idle = group([100; 3]);
        idle.views[1].reachable = false;
        idle.views[2].role = "absent".to_owned();
        assert_eq!(caught_up(&idle), [1]);

        let suspected = PeerLiveness {
            node_id: 3,
            alive: false,
            ..PeerLiveness::default()
        };
        let leader = NodeRow {
            node_id: 1,
            status: Some(NodeStatus {
                peers: vec![suspected],
                ..NodeStatus::default()
            }),
            ..NodeRow::default()
        };
        let view = ClusterView {
            nodes: vec![leader],
            ..ClusterView::default()
        };
        assert_eq!(read_replica_set(&view, &group([100; 3])).caught_up, [1, 2]);
    }
}
