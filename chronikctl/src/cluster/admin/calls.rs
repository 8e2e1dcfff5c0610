//! Single calls to the admin API that many commands need.

use std::cell::RefCell;
use std::collections::BTreeMap;

use chronik_admin::client::{Client, Events};
use chronik_admin::v1::{
    ClusterView, ClusterViewRequest, EventsRequest, NodeRow, NodeSamples, NodeSamplesRequest,
    NodeStatus, NodeStatusRequest, RaftStatus, RaftStatusRequest,
};
use chronik_admin::{AdminError, Code};

use crate::cluster::access;
use crate::exit::Failure;
use crate::session::Session;

pub(crate) async fn view(session: &Session) -> Result<(Client, ClusterView), Failure> {
    let view = |client: Client| async move {
        let cluster = client.cluster();
        client
            .with_timeout(cluster.view(ClusterViewRequest {}))
            .await
    };
    let (client, view) = session.query(view).await?;
    session.check_cluster(&view.cluster_id)?;
    Ok((client, view))
}

/// Returns a member's row, whether or not it is reachable.
pub(crate) fn find_node(view: &ClusterView, node: u64) -> Result<&NodeRow, Failure> {
    let row = view.nodes.iter().find(|row| row.node_id == node);
    row.ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no node {node}"))
            .hint("chronikctl node list")
    })
}

/// Fetches all nodes' views of the Raft groups, and returns the client of the node that aggregated them.
pub(crate) async fn raft_status(
    session: &Session,
    group: &str,
    all: bool,
) -> Result<(Client, RaftStatus), Failure> {
    let request = RaftStatusRequest {
        group: group.to_owned(),
        all,
    };
    let status = |client: Client| {
        let request = request.clone();
        async move {
            let raft = client.raft();
            client.with_timeout(raft.status(request)).await
        }
    };
    session.query(status).await
}

/// Opens an event stream from a node that has retained the requested period, or else from the one that covers most of
/// it: a node loses its event history when it restarts.
pub(crate) async fn open_events(
    session: &Session,
    request: EventsRequest,
) -> Result<Events, Failure> {
    let partial = &RefCell::new(Vec::new());
    let call = |client: Client| async move {
        let own = NodeStatusRequest::default();
        let status = client.with_timeout(client.node().status(own)).await?;
        if status.uptime_ms >= wanted_ms(&status, request) {
            return Ok(status);
        }
        let message = format!(
            "node {} started after the beginning of the requested period",
            status.node_id
        );
        partial.borrow_mut().push((client, status));
        Err(AdminError::new(Code::NotReady, message))
    };
    let complete = session.query(call).await;
    let longest = partial.take().into_iter();
    let longest = longest.max_by_key(|(_, status): &(Client, NodeStatus)| status.uptime_ms);
    let (client, status) = complete.or_else(|failure| longest.ok_or(failure))?;
    session.check_cluster(&status.cluster_id)?;
    Ok(client
        .with_timeout(client.cluster().events(request))
        .await?)
}

/// Returns how far back the requested events go, by the node's own clock.
fn wanted_ms(status: &NodeStatus, request: EventsRequest) -> u64 {
    match request.after_ms {
        0 => request.within_ms,
        after_ms => status.now_ms.saturating_sub(after_ms),
    }
}

/// Returns a message for each node that runs on its previous TLS files, because it has refused those on its disk.
pub(crate) async fn fetch_refused_files(
    session: &Session,
) -> Result<BTreeMap<u64, String>, Failure> {
    let nodes = match access::status(session).await {
        Ok((_, status)) => status.nodes,
        // A version without this method has no TLS either.
        Err(failure) if matches!(failure.error.code, Code::InvalidArgument | Code::NotFound) => {
            Vec::new()
        }
        Err(failure) => return Err(failure),
    };

    let refused = nodes.into_iter().filter_map(|node| {
        let id = node.node_id;
        let error = node.ports.into_iter().find_map(|port| port.reload_error)?;
        Some((
            id,
            format!("node {id} would not start again with its TLS files: {error}"),
        ))
    });
    Ok(refused.collect())
}

/// Returns the counters that a node has sampled during the last `within_ms`, followed by its current ones.
pub(crate) async fn node_samples(
    session: &Session,
    node: u64,
    within_ms: u64,
) -> Result<NodeSamples, Failure> {
    let request = NodeSamplesRequest {
        node_id: Some(node),
        within_ms,
    };
    let call =
        |client: Client| async move { client.with_timeout(client.node().samples(request)).await };
    let (_, samples) = session.query(call).await?;
    Ok(samples)
}
