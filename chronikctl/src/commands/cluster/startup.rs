//! Waits for the nodes of a local cluster to become ready, and says why one has not.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_context::{Login, Port};
use chronik_local::probe::{self, Endpoint};
use chronik_local::{Launch, LocalError, process_exists};
use chronik_security::credentials::Connector;
use serde_json::Value;
use tokio::time::sleep;

use super::local::{ClusterArgs, LocalCluster, LocalNode};
use crate::exit::Failure;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_SHOWN_LINES: usize = 5;
const MAX_READ_BYTES: u64 = 1 << 20;

/// A node that this command has started.
pub(super) struct StartedNode {
    node_id: usize,
    pub(super) pid: u32,
    /// The log before this offset is from earlier runs.
    log_offset: u64,
}

impl StartedNode {
    pub(super) fn spawn(node_id: usize, launch: &Launch) -> Result<StartedNode, LocalError> {
        let log_offset = fs::metadata(&launch.log).map_or(0, |log| log.len());
        let pid = launch.spawn_detached()?;
        Ok(StartedNode {
            node_id,
            pid,
            log_offset,
        })
    }
}

/// Waits until all nodes are ready, and returns the id of their cluster.
pub(super) async fn await_ready(
    cluster: &LocalCluster,
    started: &[StartedNode],
    target: &ClusterArgs,
    deadline: Instant,
) -> Result<String, Failure> {
    // The probes need no login.
    let connector = Login::new(cluster.access())
        .connector(Port::Admin)?
        .without_login();

    for node in &cluster.nodes {
        while !is_ready(node, &connector).await {
            // This node may be waiting for another one that has exited.
            let exited = cluster
                .nodes
                .iter()
                .find(|node| !node.pid.is_some_and(process_exists));
            if let Some(exited) = exited {
                return Err(describe_failure(
                    exited,
                    "exited during startup",
                    started,
                    target,
                ));
            }
            if Instant::now() >= deadline {
                let event = "did not become ready in the time that --within allows";
                return Err(describe_failure(node, event, started, target));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    cluster.read_id()
}

async fn is_ready(node: &LocalNode, connector: &Connector) -> bool {
    if node.read_cluster_id().is_none() {
        return false;
    }

    // The probes block, and the blocking HTTP client must not run inside an async task.
    let kafka = Endpoint::new(node.kafka, connector);
    let admin = Endpoint::new(node.admin, connector);
    let probes = tokio::task::spawn_blocking(move || {
        probe::serves_kafka(kafka) && probe::http_ok(admin, "/readyz").is_some()
    });
    probes.await.unwrap_or(false)
}

fn describe_failure(
    node: &LocalNode,
    event: &str,
    started: &[StartedNode],
    target: &ClusterArgs,
) -> Failure {
    let node_id = node.node_id;
    let mut lines = vec![format!("node {node_id} {event}")];
    if let Some(start) = started.iter().find(|start| start.node_id == node_id) {
        let log = read_log(node, start.log_offset).unwrap_or_default();
        lines.extend(list_problems(&log));
    }

    Failure::new(Code::Internal, lines.join("\n  "))
        .hint(target.command(&format!("logs {node_id}")))
}

fn read_log(node: &LocalNode, offset: u64) -> io::Result<String> {
    let mut file = File::open(&node.log)?;
    file.seek(SeekFrom::Start(offset))?;

    let mut bytes = Vec::new();
    file.take(MAX_READ_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the first errors in a log, or its first warnings if it has no errors.
fn list_problems(log: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let mut warnings = Vec::new();
    for line in log.lines() {
        // A configuration error, a panic and a missing library are reported as plain text.
        let Ok(event) = serde_json::from_str::<Value>(line) else {
            errors.push(line.to_owned());
            continue;
        };

        let parts: Vec<&str> = ["message", "error"]
            .into_iter()
            .filter_map(|key| event[key].as_str())
            .collect();
        match event["level"].as_str() {
            Some("ERROR") => errors.push(parts.join(": ")),
            Some("WARN") => warnings.push(parts.join(": ")),
            _ => {}
        }
    }

    let mut problems = if errors.is_empty() { warnings } else { errors };
    problems.dedup();
    problems.truncate(MAX_SHOWN_LINES);
    problems
}
