//! Plans the recovery of partitions that have lost their majority, from the reports of the reachable nodes.

use std::collections::BTreeSet;

use chronik_admin::v1::RecoveredPartition;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::plan::recovery::{PartitionPlan, plan_partition};

use crate::admin::errors::blocked;
use crate::admin::health::{LeaderlessLogs, Reports};
use crate::admin::names::{find_partition, raw_ids};
use crate::metadata::View;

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
            "start the nodes that are down; if a majority is lost, use `chronik-server recover plan` (docs/recovery.md)",
        ));
    }
    check_silent_nodes(view, reports)?;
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
    }
}

/// The replicas of a node without a report would be deleted, so that node must be down and not merely slow or starting.
fn check_silent_nodes(view: &View, reports: &Reports<'_>) -> Result<(), AdminError> {
    for (node, report) in reports {
        if let Err(reason) = report
            && !view.unreachable.contains_key(node)
            && !view.catalog.is_lost(*node)
        {
            let message = format!(
                "node {node} did not report its replicas ({reason}), but is not known to be down"
            );
            let hint = "repeat the command in a few seconds";
            return Err(AdminError::new(Code::NotReady, message).hint(hint));
        }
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
