//! Asks Chronik's admin API again and again whether the cluster is healthy, for as long as a run lasts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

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

    /// Returns the codes of the reasons why the cluster is not healthy, from the first port that tells them.
    pub(crate) fn read_reasons(&self, timeout: Duration) -> Result<Vec<String>, String> {
        let mut problems = Vec::new();
        let mut is_refused = false;
        for port in &self.ports {
            let url = port.url(HEALTH_PATH);
            let Some((status, body)) = self.request_health(port.clone(), timeout) else {
                problems.push(format!("{url} does not respond"));
                continue;
            };
            if let Some(reasons) = parse_health_reasons(&body) {
                return Ok(reasons);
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

    fn request_health(&self, mut port: AdminEndpoint, timeout: Duration) -> Option<(u16, String)> {
        if let Some(user) = &self.user {
            port.connector = user.admin_connector();
        }

        let client = port.http_client(timeout).ok()?;
        let response = client.get(port.url(HEALTH_PATH)).send().ok()?;
        let status = response.status().as_u16();
        Some((status, response.text().ok()?))
    }
}
