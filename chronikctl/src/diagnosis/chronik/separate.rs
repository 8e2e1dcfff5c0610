//! Detects admin addresses that lead to separate clusters.

use std::collections::BTreeMap;

use chronik_admin::FindingCode;
use chronik_admin::v1::{Health, NodeStatus, Reason};

use crate::cluster::admin::direct::Statuses;

/// Finds addresses that lead to different clusters. That happens if hosts are started without `cluster.peers`: each
/// forms a cluster of its own, and calls it healthy.
pub(crate) fn find_separate_clusters(statuses: &Statuses, health: &Health) -> Option<Reason> {
    // Nodes that were configured as one cluster notice it themselves, and know which of them has the original data.
    let is_reported = health.reasons.iter().any(|reason| {
        let code = FindingCode::from_name(&reason.code);
        code == FindingCode::OtherCluster || code == FindingCode::OnlyCopy
    });
    if is_reported {
        return None;
    }

    let mut clusters: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (address, status) in statuses {
        if !status.cluster_id.is_empty() {
            clusters
                .entry(name_cluster(status))
                .or_default()
                .push(address);
        }
    }
    if clusters.len() < 2 {
        return None;
    }

    let items = clusters
        .iter()
        .map(|(cluster, addresses)| format!("{} in {cluster}", addresses.join(" and ")));
    Some(Reason {
        code: FindingCode::SeparateClusters.name().to_owned(),
        count: clusters.len() as u64,
        message: format!(
            "the admin addresses lead to {} separate clusters, which replicate nothing to each other",
            clusters.len()
        ),
        hint: FindingCode::SeparateClusters.advice().to_owned(),
        items: items.collect(),
    })
}

fn name_cluster(status: &NodeStatus) -> String {
    // Hosts that share a configuration give their clusters the same id.
    format!(
        "cluster {} (history {})",
        status.cluster_id, status.history_id
    )
}
