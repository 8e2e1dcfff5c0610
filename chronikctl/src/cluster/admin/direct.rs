//! Asks nodes for their status directly, instead of through the one node that a command has queried.
//!
//! That node knows only its own cluster, and only the members that it can reach. From the operator's machine one can also
//! see a node that is cut off from its peers, and addresses that lead to different clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::client::{Client, Timeouts};
use chronik_admin::v1::{ClusterView, NodeRow, NodeStatus, NodeStatusRequest};
use chronik_context::Port;
use futures_util::future::join_all;

use crate::output::Warning;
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

    let node = client.node();
    let status = client.with_timeout(node.status(NodeStatusRequest {})).await;
    Some((address.to_owned(), status.ok()?))
}

/// Directly probes the nodes that the queried node cannot reach: if they respond, the network between them is
/// partitioned, or they belong to another cluster.
pub(crate) async fn probe_unreachable_nodes(
    session: &Session,
    queried_address: &str,
    view: &ClusterView,
) -> Vec<Warning> {
    let unreachable: Vec<&NodeRow> = view.nodes.iter().filter(|row| !row.reachable).collect();
    let mut warnings: Vec<Warning> = unreachable
        .iter()
        .map(|row| Warning {
            code: "NODE_UNREACHABLE".to_owned(),
            message: format!(
                "node {} is unreachable from node {}: {}",
                row.node_id,
                view.queried_node,
                row.error.as_deref().unwrap_or_default()
            ),
        })
        .collect();

    if unreachable.is_empty() {
        return warnings;
    }

    let addresses = session.settings.context.admin.iter();
    let others = addresses.filter(|address| *address != queried_address);
    for status in query_statuses(session, others).await.into_values() {
        if unreachable.iter().any(|row| row.node_id == status.node_id) {
            warnings.push(explain_response(view, &status));
        }
    }

    warnings
}

/// Says why a node responds to this machine although the queried node cannot reach it.
fn explain_response(view: &ClusterView, status: &NodeStatus) -> Warning {
    let node = status.node_id;
    let queried = view.queried_node;
    let theirs = &status.cluster_id;
    let ours = &view.cluster_id;
    let is_same_cluster = theirs == ours && status.history_id == view.history_id;
    if theirs.is_empty() || ours.is_empty() || is_same_cluster {
        Warning {
            code: "NETWORK_PARTITION".to_owned(),
            message: format!(
                "node {node} is unreachable from node {queried} but reachable from this machine: check the network between them"
            ),
        }
    } else {
        Warning {
            code: "OTHER_CLUSTER".to_owned(),
            message: format!(
                "node {node} responds, but it belongs to cluster {theirs} (history {}) and node {queried} to cluster {ours} (history {}): check the admin addresses and each node's `node.data_dir`, and delete no data",
                status.history_id, view.history_id
            ),
        }
    }
}
