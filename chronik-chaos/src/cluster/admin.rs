//! Queries to a Chronik node's admin port. `None` means that the node did not respond.

use chronik_local::probe;
use serde_json::{Value, json};

pub(super) const HEALTH_PATH: &str = "/v1/cluster/health";

/// An admin port, with the super user's certificate if the run is secured.
pub(crate) type AdminEndpoint = probe::Endpoint;

/// The certificate that one port uses after a reload.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PortCertificate {
    pub(crate) name: String,
    pub(crate) expires_at_s: u64,
    /// Why the port kept its previous files.
    pub(crate) refusal: Option<String>,
}

pub(crate) fn is_ready(admin: &AdminEndpoint) -> bool {
    probe::http_ok(admin, "/readyz").is_some()
}

/// The codes of the reasons why the cluster is not healthy; empty if it is.
pub(crate) fn health_reasons(admin: &AdminEndpoint) -> Option<Vec<String>> {
    parse_health_reasons(&probe::http_ok(admin, HEALTH_PATH)?)
}

pub(super) fn parse_health_reasons(body: &str) -> Option<Vec<String>> {
    let health: Value = serde_json::from_str(body).ok()?;
    if health["healthy"].as_bool()? {
        return Some(Vec::new());
    }
    let reasons = health["reasons"].as_array()?.iter();
    reasons
        .map(|reason| reason["code"].as_str().map(str::to_owned))
        .collect()
}

pub(crate) fn read_cluster_id(admin: &AdminEndpoint) -> Option<String> {
    let body = probe::http_ok(admin, "/v1/node/status")?;
    let status: Value = serde_json::from_str(&body).ok()?;
    status["cluster_id"].as_str().map(str::to_owned)
}

/// The cluster's feature level.
pub(crate) fn read_feature_level(admin: &AdminEndpoint) -> Option<u64> {
    let body = probe::http_ok(admin, "/v1/upgrade/status")?;
    let status: Value = serde_json::from_str(&body).ok()?;
    status["level"].as_u64()
}

pub(crate) fn read_metric(admin: &AdminEndpoint, series: &str) -> Option<u64> {
    let page = probe::http_ok(admin, "/metrics")?;
    let mut lines = page.lines();
    lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// The labels of the partitions that this node leads with an ISR of fewer than `replicas`.
pub(crate) fn under_replicated(admin: &AdminEndpoint, replicas: usize) -> Option<Vec<String>> {
    Some(short_isrs(&probe::http_ok(admin, "/metrics")?, replicas))
}

/// Starts a scrub of all the node's files.
pub(crate) fn request_scrub(admin: &AdminEndpoint, node: u32) -> Option<()> {
    let request = json!({ "node_id": node }).to_string();
    let (_, body) = probe::http_post(admin, "/v1/storage/scrub", &request).ok()?;
    let status: Value = serde_json::from_str(&body).ok()?;
    status["nodes"][0]["scrub"]["requested"]
        .is_object()
        .then_some(())
}

/// Whether that scrub has found no damage, and the node knows of none; `None` while it runs.
pub(crate) fn is_scrub_clean(admin: &AdminEndpoint, node: u32) -> Option<bool> {
    let body = probe::http_ok(admin, &format!("/v1/storage/status?node_id={node}"))?;
    let status: Value = serde_json::from_str(&body).ok()?;
    let storage = &status["nodes"][0];
    let pass = &storage["scrub"]["requested"];
    let damaged = integer(&pass["damaged_files"])? + integer(&storage["damaged_ranges"])?;
    (pass["state"] == "complete").then_some(damaged == 0)
}

/// Makes the node read its TLS files again.
pub(crate) fn reload_certificates(
    admin: &AdminEndpoint,
    node: u32,
) -> Option<Vec<PortCertificate>> {
    let request = json!({ "node_id": node }).to_string();
    let (_, body) = probe::http_post(admin, "/v1/security/reload-certificates", &request).ok()?;
    parse_ports(&body)
}

/// An error, and a node that is not reachable, have no ports.
fn parse_ports(body: &str) -> Option<Vec<PortCertificate>> {
    let reloaded: Value = serde_json::from_str(body).ok()?;
    let ports = reloaded["nodes"][0]["ports"].as_array()?.iter();
    let ports = ports.filter_map(|port| {
        Some(PortCertificate {
            name: port["name"].as_str()?.to_owned(),
            expires_at_s: integer(&port["certificate_expires_at_ms"])?.unsigned_abs() / 1_000,
            refusal: port["reload_error"].as_str().map(str::to_owned),
        })
    });
    let ports: Vec<PortCertificate> = ports.collect();
    (!ports.is_empty()).then_some(ports)
}

/// The node's wall clock.
pub(crate) fn read_time_ms(admin: &AdminEndpoint) -> Option<i64> {
    let body = probe::http_ok(admin, "/v1/node/status")?;
    integer(&serde_json::from_str::<Value>(&body).ok()?["now_ms"])
}

/// Large integers are strings in JSON.
pub(crate) fn integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

const UNDER_REPLICATED_GAUGES: [&str; 2] = [
    "chronik_under_replicated_partitions",
    "chronik_metadata_under_replicated",
];

fn short_isrs(page: &str, replicas: usize) -> Vec<String> {
    // A healthy partition has a series too, and its topic may have fewer replicas than ours.
    let lacks_replicas = page.lines().any(|line| {
        let Some((name, value)) = line.split_once(' ') else {
            return false;
        };
        UNDER_REPLICATED_GAUGES.contains(&name) && value.parse() != Ok(0.0)
    });
    if !lacks_replicas {
        return Vec::new();
    }

    let short = page.lines().filter_map(|line| {
        let (labels, size) = line
            .strip_prefix("chronik_raft_isr_size")?
            .rsplit_once(' ')?;
        let isr_size: usize = size.parse().ok()?;
        if isr_size >= replicas {
            return None;
        }
        Some(labels.to_owned())
    });
    short.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_with_certificates_counts_as_a_reload() {
        let port =
            json!({ "name": "peer", "certificate_expires_at_ms": "7000", "reload_error": null });
        let body = json!({ "nodes": [{ "ports": [port, { "name": "plain" }] }] });
        let expected = PortCertificate {
            name: "peer".into(),
            expires_at_s: 7,
            refusal: None,
        };
        assert_eq!(parse_ports(&body.to_string()), Some(vec![expected]));
        assert_eq!(parse_ports(r#"{"nodes":[{"ports":[]}]}"#), None);
        assert_eq!(parse_ports(r#"{"code":"NOT_READY"}"#), None);
    }

    #[test]
    fn a_full_isr_is_not_short() {
        let page = "chronik_under_replicated_partitions 1\n# TYPE chronik_raft_isr_size gauge\nchronik_raft_isr_size{topic=\"a\"} 3\nchronik_raft_isr_size{topic=\"b\"} 2\n";
        assert_eq!(short_isrs(page, 3), ["{topic=\"b\"}"]);
    }
}
