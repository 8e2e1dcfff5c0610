//! The Security service of a fake cluster. In the degraded one, node 2 has refused its new TLS files.

use chronik_admin::v1::*;

use super::admin::{AdminRequest, Outcome, mutate, respond, unknown};
use super::cluster::{FakeCluster, NODES};
use super::environment::CLUSTER;

/// The start of the year 2100.
const EXPIRY_MS: u64 = 4_102_444_800_000;

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    match name {
        "Security.Status" => respond(status(cluster)),
        "Security.ReloadCertificates" => {
            let request: ReloadCertificatesRequest = request.read();
            let (dry_run, mut nodes) = (request.dry_run, status(cluster).nodes);
            nodes.retain(|node| request.node_id.is_none_or(|id| id == node.node_id));
            mutate(cluster, name, (request.expect, dry_run), || {
                respond(CertificatesReloaded { nodes, dry_run })
            })
        }
        other => Err(unknown(other)),
    }
}

fn status(cluster: &FakeCluster) -> SecurityStatus {
    SecurityStatus {
        cluster_id: CLUSTER.to_owned(),
        queried_node: 1,
        authorization_mode: "enforce".to_owned(),
        feature_enabled: true,
        nodes: NODES.map(|id| node(cluster, id)).into(),
        ..SecurityStatus::default()
    }
}

fn node(cluster: &FakeCluster, node_id: u64) -> NodeSecurity {
    let reachable = cluster.is_reachable(node_id);
    let is_refused = cluster.is_degraded() && node_id == 2;
    let port = |(kind, name, mode, number): (&str, &str, &str, u16)| PortSecurity {
        kind: kind.to_owned(),
        name: name.to_owned(),
        address: format!("0.0.0.0:{number}"),
        mode: mode.to_owned(),
        secured: true,
        certificate_subject: Some(format!("CN=node-{node_id}.default.chronik")),
        certificate_expires_at_ms: Some(EXPIRY_MS),
        reload_error: is_refused
            .then(|| "node-2.key: the key does not belong to the certificate".to_owned()),
        ..PortSecurity::default()
    };
    let ports = [
        ("kafka", "default", "sasl_ssl", 9092),
        ("peer", "peer", "require", 9192),
        ("admin", "admin", "require", 9292),
    ];
    NodeSecurity {
        node_id,
        reachable,
        error: (!reachable).then(|| "it is not connected".to_owned()),
        ports: ports.into_iter().filter(|_| reachable).map(port).collect(),
        ..NodeSecurity::default()
    }
}
