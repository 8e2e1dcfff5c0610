//! Plans the recovery of partitions that have lost their majority, from the reports of the reachable nodes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use chronik_admin::v1::RecoveredPartition;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::plan::recovery::{PartitionPlan, plan_partition};

use crate::admin::errors::blocked;
use crate::admin::health::{LeaderlessLogs, Reports, find_node_that_reaches};
use crate::admin::names::{find_partition, raw_ids};
use crate::metadata::View;

/// Longer than a quick restart.
const MIN_DOWNTIME: Duration = Duration::from_secs(5);

/// Plans the recovery of the named partitions, each of which must need it; without names, of all that need it.
pub(super) fn plan(
    view: &View,
    reports: &Reports<'_>,
    names: &[String],
) -> Result<Vec<PartitionPlan>, AdminError> {
    let catalog = &view.catalog;
    let mut named = BTreeSet::new();
    for name in names {
        named.insert(find_partition(catalog, name)?.2.group);
    }

    let logs = LeaderlessLogs::of(reports);
    if logs.get(GroupUid::META).is_some() {
        let message = "the metadata log has no leader, so no partition can be recovered online";
        return Err(AdminError::new(Code::NoLeader, message).hint(
            "start the nodes that are down; if a majority is lost, use `chronik-server recover plan` (docs/runbooks/lost-majority.md)",
        ));
    }

    check_missing_nodes_are_down(view, reports, Instant::now())?;
    let available = available_nodes(catalog, reports);
    let mut plans = Vec::new();
    for topic in catalog.topics.values() {
        for (number, partition) in topic.partitions.iter().enumerate() {
            let group = partition.group;
            if !named.is_empty() && !named.contains(&group) {
                continue;
            }

            let epoch = view.groups.get(&group).map(|status| status.leader().epoch);
            let seen_term = epoch.and_then(|epoch| u64::try_from(epoch).ok());
            let seen_term = seen_term.unwrap_or(0);
            let plan = logs.get(group).and_then(|logs| {
                plan_partition(
                    catalog,
                    (topic, number),
                    logs.to_vec(),
                    &available,
                    seen_term,
                )
            });

            match plan {
                Some(plan) => plans.push(plan),
                None if named.is_empty() => {}
                None => {
                    let name = format!("{}/{number}", topic.name);
                    let message =
                        format!("{name} has a leader or can elect one, so it needs no recovery");
                    let hint = format!("chronikctl explain partition {name}");
                    return Err(blocked("HAS_MAJORITY", message).hint(hint));
                }
            }
        }
    }

    Ok(plans)
}

pub(super) fn to_proto(plan: &PartitionPlan) -> RecoveredPartition {
    RecoveredPartition {
        partition: plan.name.clone(),
        node_id: plan.recovery.replica.node().0,
        end_offset: plan.recovery.keeps_log.then_some(plan.end_offset),
        discarded: raw_ids(&plan.discarded),
        damaged: plan.is_damaged,
    }
}

/// The replicas of a node without a report would be deleted, so that node must be down: not slow, restarting, or cut off
/// from this node alone.
fn check_missing_nodes_are_down(
    view: &View,
    reports: &Reports<'_>,
    now: Instant,
) -> Result<(), AdminError> {
    for (node, report) in reports {
        let Err(reason) = report else { continue };
        let since = view.unreachable.get(node);
        let is_down = since.is_some_and(|since| now.duration_since(*since) >= MIN_DOWNTIME);
        let hint = match find_node_that_reaches(reports, *node) {
            _ if view.catalog.is_lost(*node) => continue,
            Some(other) => {
                format!("node {other} still reaches it; check the network, and repeat the command")
            }
            None if is_down => continue,
            None => "repeat the command in a few seconds".to_owned(),
        };
        let message = format!(
            "node {node} did not report its replicas ({reason}), but is not known to be down"
        );
        return Err(AdminError::new(Code::NotReady, message).hint(hint));
    }
    Ok(())
}

/// The nodes that respond in their current incarnation.
fn available_nodes(catalog: &Catalog, reports: &Reports<'_>) -> Vec<NodeId> {
    let statuses = reports.values().flatten();
    let statuses = statuses.filter_map(|report| report.status.as_ref());
    let current = statuses.filter(|status| {
        let node = NodeId(status.node_id);
        catalog.nodes.contains_key(&node) && status.incarnation == catalog.incarnation(node)
    });
    current.map(|status| NodeId(status.node_id)).collect()
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{NodeReport, NodeStatus, PeerLiveness};

    use super::*;

    #[test]
    fn a_node_is_down_only_after_a_while_and_if_no_other_node_reaches_it() {
        let mut view = View::default();
        let since = Instant::now();
        view.unreachable.insert(NodeId(3), since);
        let is_down = |alive, downtime| {
            let peer = PeerLiveness {
                node_id: 3,
                alive,
                ..PeerLiveness::default()
            };
            let report = NodeReport {
                status: Some(NodeStatus {
                    peers: vec![peer],
                    ..NodeStatus::default()
                }),
                ..NodeReport::default()
            };
            let reports = Reports::from([(NodeId(1), Ok(&report)), (NodeId(3), Err("no route"))]);
            check_missing_nodes_are_down(&view, &reports, since + downtime).is_ok()
        };
        assert!(is_down(false, MIN_DOWNTIME));
        assert!(!is_down(true, MIN_DOWNTIME));
        assert!(!is_down(false, MIN_DOWNTIME / 2));
    }
}
