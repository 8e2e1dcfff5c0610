//! Collects the contents of a support bundle. It uses an allowlist, so an oversight cannot leak data.

use std::time::Duration;

use chronik_admin::MANY_PARTITIONS;
use chronik_admin::client::Client;
use chronik_admin::v1::{ClusterView, EventsRequest, NodeRow};
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use super::direct;
use crate::clock;
use crate::cluster::admin;
use crate::exit::Failure;
use crate::output::{Steps, Warning};
use crate::session::Session;

/// The data collected from a cluster at one time.
pub(crate) struct Collected {
    pub(crate) view: ClusterView,
    /// By name, with an error message for each file that could not be collected.
    pub(crate) files: Vec<(String, Result<Vec<u8>, String>)>,
    pub(crate) warnings: Vec<Warning>,
    pub(crate) taken_at: String,
}

/// What a bundle never contains.
pub(crate) const EXCLUDED: [&str; 5] = [
    "records",
    "passwords, tokens and keys",
    "metadata and assignments of consumer groups",
    "the configuration files and the environment of the nodes",
    "log files (only a summary: the latest message of each kind of warning and error)",
];

/// Retained events arrive immediately; waiting longer would only wait for new ones.
const EVENTS_IDLE_TIMEOUT: Duration = Duration::from_millis(300);
/// Default for how far back to collect.
const DEFAULT_SINCE: Duration = Duration::from_secs(24 * 60 * 60);

/// Name of the events file.
const EVENTS: &str = "events.jsonl";

const DIRECT_STATUSES: &str = "direct-statuses.json";
const LATER_STATUS: &str = "raft-status-later.json";

/// Returns the file name and route of each cluster-wide request. The status of one Raft group is over a kilobyte of
/// JSON, so that of a large cluster lists only those with a problem.
fn cluster_routes(since_ms: u64, is_large: bool) -> Vec<(&'static str, String)> {
    let status = if is_large {
        "/v1/raft/status"
    } else {
        "/v1/raft/status?all=true"
    };
    let routes = [
        ("cluster-view.json", "/v1/cluster/view"),
        ("cluster-health.json", "/v1/cluster/health"),
        ("raft-status.json", status),
        ("topics.json", "/v1/topics?internal=true"),
        ("groups-lag.json", "/v1/groups/lag"),
        ("transactions.json", "/v1/transactions"),
        ("operations.json", "/v1/placement/operations"),
        ("clocks.json", "/v1/node/clock"),
        ("config-diff.json", "/v1/configs/diff?all=true"),
        ("security-status.json", "/v1/security/status"),
    ];

    let mut routes: Vec<(&str, String)> = routes
        .map(|(name, route)| (name, route.to_owned()))
        .to_vec();
    let history = format!("/v1/raft/history?within_ms={since_ms}");
    routes.push(("raft-history.json", history));

    // The last request, which shows what changed since the first status.
    if !is_large {
        routes.push((LATER_STATUS, status.to_owned()));
    }
    routes
}

/// Returns the requests that are sent directly to each node.
fn node_routes(since_ms: u64) -> [(&'static str, String); 6] {
    let digest = format!("/v1/node/log-digest?within_ms={since_ms}");
    [
        ("status.json", "/v1/node/status".to_owned()),
        ("config.json", "/v1/node/config".to_owned()),
        ("system.json", "/v1/node/system".to_owned()),
        ("log-digest.json", digest),
        ("metrics.txt", "/metrics".to_owned()),
        ("readiness.json", "/readyz".to_owned()),
    ]
}

/// Collects everything on the allowlist. For nodes that do not respond, the error is recorded instead.
pub(crate) async fn collect(
    session: &Session,
    since: Option<Duration>,
) -> Result<Collected, Failure> {
    let (client, view) = admin::view(session).await?;
    let taken_at = clock::now();
    let since = since.unwrap_or(DEFAULT_SINCE).as_millis();
    let since_ms = u64::try_from(since).unwrap_or(u64::MAX);
    let steps = Steps::default();
    let is_large = view.partitions > MANY_PARTITIONS;
    let cluster_routes = cluster_routes(since_ms, is_large);

    // Three more steps: the events, and two that ask nodes directly from this machine.
    let count = cluster_routes.len() + 3 + view.nodes.len() * node_routes(since_ms).len();
    let work = async {
        let mut files = Vec::new();
        for (name, route) in cluster_routes {
            let content = steps.step(name, fetch(&client, &route)).await;
            files.push((name.to_owned(), content));
        }

        if is_large {
            let reason = format!(
                "above {MANY_PARTITIONS} partitions, only Raft groups with a problem are collected, and only once"
            );
            files.push((LATER_STATUS.to_owned(), Err(reason)));
        }

        let events = steps.step(EVENTS, collect_events(session, since_ms)).await;
        files.push((EVENTS.to_owned(), events));
        let nodes = view.nodes.iter();
        let nodes = nodes.map(|row| collect_node(session, &steps, row, since_ms));
        files.extend(join_all(nodes).await.into_iter().flatten());
        let statuses = steps
            .step(DIRECT_STATUSES, collect_direct_statuses(session, &view))
            .await;
        files.push((DIRECT_STATUSES.to_owned(), statuses));

        let probe = direct::probe_unreachable_nodes(session, client.address(), &view);
        (files, steps.step("direct node probes", probe).await)
    };
    let (files, warnings) = steps.with_progress(count, work).await;

    Ok(Collected {
        view,
        files,
        warnings,
        taken_at,
    })
}

/// Returns the status at each address of the context, and at those of the nodes that the queried node cannot reach.
async fn collect_direct_statuses(session: &Session, view: &ClusterView) -> Result<Vec<u8>, String> {
    let mut addresses = session.admin_addresses().await;
    addresses.extend(
        view.nodes
            .iter()
            .filter_map(|row| row.last_admin_address.clone()),
    );

    let statuses = direct::query_statuses(session, &addresses).await;
    serde_json::to_vec(&statuses).map_err(|error| error.to_string())
}

/// Collects the files of one node's folder.
async fn collect_node(
    session: &Session,
    steps: &Steps,
    node: &NodeRow,
    since_ms: u64,
) -> Vec<(String, Result<Vec<u8>, String>)> {
    let client = match &node.status {
        None => Err("the node is unreachable".to_owned()),
        Some(status) => {
            let client = session.connect(&status.admin_address).await;
            client.map_err(|failure| failure.error.message)
        }
    };

    let mut files = Vec::new();
    for (name, route) in node_routes(since_ms) {
        let name = format!("node-{}/{name}", node.node_id);
        let work = async {
            let client = client.as_ref().map_err(String::clone)?;
            fetch(client, &route).await
        };
        let content = steps.step(&name, work).await;
        files.push((name, content));
    }

    files
}

async fn fetch(client: &Client, route: &str) -> Result<Vec<u8>, String> {
    let response = client.http("GET", route, String::new()).await;
    let (status, body) = response.map_err(|error| error.message)?;
    // A node that is not ready responds with 503, which is still a useful response.
    match status {
        200 | 503 => Ok(body.to_vec()),
        other => Err(format!(
            "{other}: {}",
            String::from_utf8_lossy(&body).trim()
        )),
    }
}

/// Returns the events that the responding node has retained.
async fn collect_events(session: &Session, since_ms: u64) -> Result<Vec<u8>, String> {
    let request = EventsRequest {
        within_ms: since_ms,
        after_ms: 0,
    };
    let stream = admin::open_events(session, request).await;
    let mut stream = stream.map_err(|failure| failure.error.message)?;
    let mut lines = String::new();
    while let Ok(Some(Ok(event))) = timeout(EVENTS_IDLE_TIMEOUT, stream.next()).await {
        lines.push_str(&format!("{}\n", json!(event)));
    }

    Ok(lines.into_bytes())
}
