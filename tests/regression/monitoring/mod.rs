//! Checks `deploy/prometheus` and `deploy/grafana` with the real Prometheus and Alertmanager.

mod drills;
mod files;
mod healthy;
mod stack;

use std::fs;

use xtask::workspace_dir;

const RULES: &str = "deploy/prometheus/recording-rules.yml";
const ALERTS: &str = "deploy/prometheus/alerts.yml";

/// Reads a file of the checkout.
fn read(path: &str) -> String {
    fs::read_to_string(workspace_dir().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}
