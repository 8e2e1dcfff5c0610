//! Asks Chronik's admin API again and again whether the cluster is healthy, for as long as a run lasts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::Value;

use super::admin::{AdminEndpoint, HEALTH_PATH, parse_health_reasons};
use crate::kafka::User;

/// Clones share their first refusal. The default has no ports, as with Kafka.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthSource {
    ports: Vec<AdminEndpoint>,
    /// Has the current credentials for a deployed cluster, where a token may be renewed during the run.
    user: Option<User>,
    refusal: Arc<OnceLock<String>>,
}

impl HealthSource {
    pub(super) fn new(ports: Vec<AdminEndpoint>, user: Option<User>) -> HealthSource {
        HealthSource {
            ports,
            user,
            refusal: Arc::default(),
        }
    }

    pub(crate) fn has_ports(&self) -> bool {
        !self.ports.is_empty()
    }

    /// Set once a read has failed because of the credentials, so that the run cannot check what its plan promised.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.refusal.get().map(String::as_str)
    }

    /// Returns the codes of the reasons why the cluster is not healthy.
    pub(crate) fn read_reasons(&self, timeout: Duration) -> Result<Vec<String>, String> {
        self.read(HEALTH_PATH, timeout, parse_health_reasons)
    }

    /// Such a node leaves the cluster healthy, but its operator has been told that it is safe to stop.
    pub(crate) fn find_node_in_maintenance(
        &self,
        timeout: Duration,
    ) -> Result<Option<i64>, String> {
        self.read("/v1/cluster/view", timeout, |body| {
            let view: Value = serde_json::from_str(body).ok()?;
            for node in view["nodes"].as_array()? {
                if !node["maintenance_ms"].is_null() {
                    return node["node_id"].as_i64().map(Some);
                }
            }
            Some(None)
        })
    }

    /// Returns the first response that can be parsed.
    fn read<T>(
        &self,
        path: &str,
        timeout: Duration,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<T, String> {
        let mut problems = Vec::new();
        let mut is_refused = false;
        for port in &self.ports {
            let url = port.url(path);
            let Some((status, body)) = self.send_request(port.clone(), path, timeout) else {
                problems.push(format!("{url} does not respond"));
                continue;
            };
            if let Some(parsed) = parse(&body) {
                return Ok(parsed);
            }
            is_refused |= matches!(status, 401 | 403);
            problems.push(format!("{url} responds with status {status}"));
        }

        let problems = problems.join(", ");
        if is_refused {
            _ = self.refusal.set(format!(
                "the admin API no longer accepts this user ({problems}); see `chronikctl whoami`"
            ));
        }
        Err(problems)
    }

    fn send_request(
        &self,
        mut port: AdminEndpoint,
        path: &str,
        timeout: Duration,
    ) -> Option<(u16, String)> {
        if let Some(user) = &self.user {
            port.connector = user.admin_connector();
        }

        let client = port.http_client(timeout).ok()?;
        let response = client.get(port.url(path)).send().ok()?;
        let status = response.status().as_u16();
        Some((status, response.text().ok()?))
    }
}
