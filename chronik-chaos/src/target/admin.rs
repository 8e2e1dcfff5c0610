//! Queries to a Chronik node's admin port. `None` means that the node did not respond.

use std::net::SocketAddr;

use chronik_local::probe;
use serde_json::Value;

pub(crate) fn is_ready(admin: SocketAddr) -> bool {
    probe::http_ok(admin, "/readyz").is_some()
}

/// The codes of the reasons why the cluster is not healthy; empty if it is.
pub(crate) fn health_reasons(admin: SocketAddr) -> Option<Vec<String>> {
    let body = probe::http_ok(admin, "/v1/cluster/health")?;
    let health: Value = serde_json::from_str(&body).ok()?;
    if health["healthy"].as_bool()? {
        return Some(Vec::new());
    }
    let reasons = health["reasons"].as_array()?.iter();
    reasons
        .map(|reason| reason["code"].as_str().map(str::to_owned))
        .collect()
}

pub(crate) fn read_metric(admin: SocketAddr, series: &str) -> Option<u64> {
    let page = probe::http_ok(admin, "/metrics")?;
    let mut lines = page.lines();
    lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// The labels of the partitions that this node leads with an ISR of fewer than `replicas`.
pub(crate) fn under_replicated(admin: SocketAddr, replicas: usize) -> Option<Vec<String>> {
    Some(short_isrs(&probe::http_ok(admin, "/metrics")?, replicas))
}

fn short_isrs(page: &str, replicas: usize) -> Vec<String> {
    let short = page.lines().filter_map(|line| {
        let (labels, size) = line
            .strip_prefix("chronik_raft_isr_size")?
            .rsplit_once(' ')?;
        (size.parse::<usize>().ok()? < replicas).then(|| labels.to_owned())
    });
    short.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_isr_is_not_short() {
        let page = "# TYPE chronik_raft_isr_size gauge\nchronik_raft_isr_size{topic=\"a\"} 3\nchronik_raft_isr_size{topic=\"b\"} 2\n";
        assert_eq!(short_isrs(page, 3), ["{topic=\"b\"}"]);
    }
}
