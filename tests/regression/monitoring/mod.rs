//! Checks `deploy/prometheus` and `deploy/grafana` with the real Prometheus and Alertmanager.

mod canary;
mod dashboards;
mod drills;
mod files;
mod healthy;
mod stack;

use std::fs;

use serde_json::Value;
use xtask::workspace_dir;

const RULES: &str = "deploy/prometheus/recording-rules.yml";
const ALERTS: &str = "deploy/prometheus/alerts.yml";
const CANARY_ALERTS: &str = "deploy/prometheus/canary-alerts.yml";

/// Reads a file of the checkout.
fn read(path: &str) -> String {
    fs::read_to_string(workspace_dir().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn load_dashboards() -> Vec<Value> {
    let files = fs::read_dir(workspace_dir().join("deploy/grafana/dashboards")).unwrap();
    files
        .map(|file| serde_json::from_slice(&fs::read(file.unwrap().path()).unwrap()).unwrap())
        .collect()
}

fn find_panel(title: &str) -> Value {
    let dashboards = load_dashboards();
    let mut panels = dashboards
        .iter()
        .flat_map(|dashboard| dashboard["panels"].as_array().unwrap());
    panels
        .find(|panel| panel["title"] == title)
        .expect(title)
        .clone()
}
