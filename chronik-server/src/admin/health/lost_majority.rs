//! Recognises Raft groups whose reachable replicas cannot elect a leader.

use std::collections::BTreeMap;

use chronik_admin::FindingCode;
use chronik_admin::v1::{LogEnd, PendingVoters, RaftGroup, RaftView};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::plan::recovery::{ReplicaLog, has_majority};
use chronik_core::raft::Members;

use super::{Reports, is_metadata};

/// The reachable replicas of each Raft group that has any; none if one of them knows a leader.
pub(in crate::admin) struct LeaderlessLogs(BTreeMap<GroupUid, Option<Vec<ReplicaLog>>>);

impl LeaderlessLogs {
    pub(in crate::admin) fn of(reports: &Reports<'_>) -> LeaderlessLogs {
        let mut groups = BTreeMap::new();
        let reports = reports.values().flatten();
        for replica in reports.flat_map(|report| &report.replicas) {
            let logs = groups.entry(GroupUid(replica.group_id));
            let logs = logs.or_insert(Some(Vec::new()));
            match (logs.as_mut(), &replica.log_end) {
                (Some(logs), Some(end)) => logs.push(log_from_proto(end, replica.view.as_ref())),
                _ => *logs = None,
            }
        }

        LeaderlessLogs(groups)
    }

    /// The reachable replicas of a Raft group, unless one of them knows a leader.
    pub(in crate::admin) fn get(&self, group: GroupUid) -> Option<&[ReplicaLog]> {
        self.0.get(&group).map_or(Some(&[]), Option::as_deref)
    }
}

/// Adds the problem `MAJORITY_LOST` to the groups that have it. While the metadata log has no leader, only that can
/// have it: its recovery comes first, and includes the partitions.
pub(super) fn mark_lost_majorities(groups: &mut [RaftGroup], reports: &Reports<'_>) {
    if groups.iter().all(|group| group.leader.is_some()) {
        return;
    }

    let logs = LeaderlessLogs::of(reports);
    let has_metadata_leader = groups
        .iter()
        .any(|group| is_metadata(group) && group.leader.is_some());

    // The replicas of a live node that did not report may have a leader.
    let is_report_missing = reports
        .iter()
        .any(|(node, report)| report.is_err() && find_node_that_reaches(reports, *node).is_some());
    for group in groups.iter_mut().filter(|group| group.leader.is_none()) {
        let Some(logs) = logs.get(GroupUid(group.group_id)) else {
            continue;
        };
        let is_recoverable = if is_metadata(group) {
            logs.iter().any(|log| log.last_index > 1)
        } else {
            has_metadata_leader && !is_report_missing
        };
        if is_recoverable && !has_majority(logs) {
            group
                .problems
                .push(FindingCode::MajorityLost.name().to_owned());
        }
    }
}

/// Returns a node whose failure detector says that `node` is alive.
pub(in crate::admin) fn find_node_that_reaches(
    reports: &Reports<'_>,
    node: NodeId,
) -> Option<NodeId> {
    reports.iter().find_map(|(other, report)| {
        let mut peers = report.ok()?.status.as_ref()?.peers.iter();
        if peers.any(|peer| peer.node_id == node.0 && peer.alive) {
            Some(*other)
        } else {
            None
        }
    })
}

fn log_from_proto(end: &LogEnd, view: Option<&RaftView>) -> ReplicaLog {
    ReplicaLog {
        replica: ReplicaId(end.replica_id),
        term: end.term,
        last_term: end.last_term,
        last_index: end.last_index,
        end_offset: end.end_offset,
        members: Members {
            voters: end.voters.clone(),
            voters_outgoing: end.outgoing.clone(),
            ..Members::default()
        },
        pending_voters: end
            .pending
            .iter()
            .map(|change| change.voters.clone())
            .collect(),
        is_damaged: view.is_some_and(|view| view.damage.is_some()),
        is_outdated: false,
        is_incomplete: view.is_some_and(|view| view.backfill_bytes > 0),
    }
}

pub(in crate::admin) fn log_end_to_proto(log: &ReplicaLog) -> LogEnd {
    let pending = log.pending_voters.iter().cloned();
    LogEnd {
        replica_id: log.replica.0,
        term: log.term,
        last_term: log.last_term,
        last_index: log.last_index,
        end_offset: log.end_offset,
        voters: log.members.voters.clone(),
        outgoing: log.members.voters_outgoing.clone(),
        pending: pending.map(|voters| PendingVoters { voters }).collect(),
    }
}
