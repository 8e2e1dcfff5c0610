//! Asks nodes for their status directly, instead of through the one node that a command has queried.
//!
//! That node knows only its own cluster, and only the members that it can reach. From the operator's machine one can also
//! see a node that is cut off from its peers, and addresses that lead to different clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::FindingCode;
use chronik_admin::client::{Client, Timeouts};
use chronik_admin::v1::{Health, NodeStatus, NodeStatusRequest, Reason};
use chronik_context::Port;
use futures_util::future::join_all;

use crate::session::Session;

/// The status of each node that responded, by the admin address at which it did.
pub(crate) type Statuses = BTreeMap<String, NodeStatus>;

/// A node that is down must not delay a command for long.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks all these addresses at once, and leaves out those that do not respond.
pub(crate) async fn query_statuses<'a>(
    session: &Session,
    addresses: impl IntoIterator<Item = &'a String>,
) -> Statuses {
    let addresses = BTreeSet::from_iter(addresses);
    let queries = addresses
        .into_iter()
        .map(|address| query_status(session, address));
    join_all(Vec::from_iter(queries))
        .await
        .into_iter()
        .flatten()
        .collect()
}

async fn query_status(session: &Session, address: &str) -> Option<(String, NodeStatus)> {
    let given = session.settings.timeouts;
    let timeouts = Timeouts {
        connect: given.connect.min(PROBE_TIMEOUT),
        call: given.call.min(PROBE_TIMEOUT),
    };
    let connector = session.settings.login.connector(Port::Admin).ok()?;
    let client = Client::connect_with(address, timeouts, &connector)
        .await
        .ok()?;

    let mut node = client.node();
    let status = client.with_timeout(node.status(NodeStatusRequest {})).await;
    Some((address.to_owned(), status.ok()?))
}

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
