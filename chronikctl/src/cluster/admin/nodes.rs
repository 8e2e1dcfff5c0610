//! The nodes from the cluster view of the admin API.

use chronik_admin::client::Client;
use chronik_admin::v1::{ClusterView, ClusterViewRequest, NodeRow};

use crate::cluster::{Cluster, Disk, Node, NodeState, Reading, Sources, Why};
use crate::exit::Failure;

pub(crate) async fn load(sources: &mut Sources<'_>, cluster: &mut Cluster) -> Result<(), Failure> {
    let call = |client: Client| async move {
        let service = client.cluster();
        client
            .with_timeout(service.view(ClusterViewRequest {}))
            .await
    };
    let view = sources.query(call).await?;
    sources.check_cluster(cluster, &view.cluster_id)?;

    apply_view(cluster, view);
    if let Some(client) = sources.admin() {
        cluster.admin.get_or_insert_default().address = client.address().to_owned();
    }
    Ok(())
}

pub(crate) fn apply_view(cluster: &mut Cluster, view: ClusterView) {
    let leader = view
        .metadata_leader
        .as_ref()
        .and_then(|leader| leader.node_id);
    cluster.controller = Reading::measured_or(leader, Why::Unreachable);
    cluster.nodes = view.nodes.iter().map(read_node).collect();
    cluster.admin.get_or_insert_default().view = view;
}

fn read_node(row: &NodeRow) -> Node {
    let status = row.status.as_ref();
    let (state, error) = match status {
        None => (NodeState::Down, row.error.clone()),
        Some(status) if status.ready => (NodeState::Up, None),
        Some(status) => (NodeState::NotReady, Some(status.reasons.join("; "))),
    };
    let disk = status
        .and_then(|status| status.disk.as_ref())
        .map(|disk| Disk {
            path: disk.path.clone(),
            is_offline: false,
            total_bytes: Reading::Measured(disk.total_bytes),
            available_bytes: Reading::Measured(disk.available_bytes),
            reported_percent: Some(disk.used_percent.into()),
        });

    Node {
        id: row.node_id,
        state,
        error,
        address: Some(row.kafka_address.clone()),
        rack: status.and_then(|status| status.rack.clone()),
        maintenance_ms: row.maintenance_ms,
        disks: Reading::measured_or(disk.map(|disk| vec![disk]), Why::Unreachable),
        ..Node::default()
    }
}
