//! Starts snapshots of nodes or of one Raft group, and waits until all are complete.

use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, SnapshotCreateRequest, SnapshotFile, SnapshotList, SnapshotNode};
use tokio::time::sleep;

use crate::args::{Consent, duration};
use crate::change::{self, Plan};
use crate::clock;
use crate::cluster::snapshots;
use crate::exit::{Failure, Verdict};
use crate::output::{Progress, Report, Tone, bytes, plural};
use crate::session::Session;
use crate::views;

/// Waiting and confirmation options.
#[derive(Debug, clap::Args)]
pub(crate) struct WaitOptions {
    /// Do not wait: `snapshot list` shows the progress
    #[arg(long)]
    no_wait: bool,
    /// Maximum time to wait for completion
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Creates a snapshot on the given node, or else on the Raft group's leader, or else on every node.
pub(crate) async fn create(
    session: &Session,
    node: Option<u64>,
    group: Option<&str>,
    max_wait: &WaitOptions,
) -> Result<Report, Failure> {
    let mut request = SnapshotCreateRequest {
        node_id: node,
        group: group.unwrap_or_default().to_owned(),
        dry_run: true,
        ..SnapshotCreateRequest::default()
    };

    let planned = |client: Client| {
        let request = request.clone();
        async move { submit(&client, request).await }
    };
    let (client, planned_nodes) = session.query(planned).await?;
    let cluster_id = planned_nodes.cluster_id.clone();
    session.check_cluster(&cluster_id)?;

    let of = group.map_or_else(
        || "the state of each node".to_owned(),
        |group| format!("Raft group {group}"),
    );
    let mut plan = Plan::new(session, &cluster_id, format!("create a snapshot of {of}"));
    plan.status_command = "chronikctl snapshot list".to_owned();
    plan.changes
        .extend(planned_nodes.nodes.iter().map(describe_node_action));
    plan.change("records are not included: a restored node replicates them from the other nodes");
    request.dry_run = false;
    request.request_id.clone_from(&plan.request_id);
    request.expect = Some(Expect {
        cluster_id: Some(cluster_id),
        term: None,
    });
    let act = act(session, &client, request, max_wait);
    change::execute(session, &max_wait.consent, plan, act).await
}

fn describe_node_action(node: &SnapshotNode) -> String {
    let id = node.node_id;
    if node.reachable {
        format!(
            "node {id} writes a snapshot, and deletes its oldest one if over the retention limit"
        )
    } else {
        format!("node {id} is unreachable and is skipped")
    }
}

async fn submit(
    client: &Client,
    request: SnapshotCreateRequest,
) -> Result<SnapshotList, chronik_admin::AdminError> {
    let create = async |to: &Client| {
        to.with_timeout(to.snapshots().create(request.clone()))
            .await
    };
    client.send_to_leader(create).await
}

async fn act(
    session: &Session,
    client: &Client,
    request: SnapshotCreateRequest,
    max_wait: &WaitOptions,
) -> Result<Report, Failure> {
    let begun = submit(client, request).await?;
    let outcome = if max_wait.no_wait {
        begun
    } else {
        watch(session, begun, max_wait.within).await?
    };
    let mut report = views::snapshots::render(&outcome, clock::wall_ms());
    report.headlines.push(headline(&outcome));

    if !max_wait.no_wait && !is_successful(&outcome) {
        report.verdict = if is_in_progress(&outcome) {
            Verdict::No
        } else {
            Verdict::SomeFailed
        };
    }

    Ok(report)
}

/// Polls until no snapshot is still being created.
async fn watch(
    session: &Session,
    mut newest: SnapshotList,
    within: Duration,
) -> Result<SnapshotList, Failure> {
    let begun = Instant::now();
    let mut progress = Progress::new();

    let mut cause = None;
    while is_in_progress(&newest) && begun.elapsed() < within {
        let (done, total) = groups(&newest);
        progress.show_count(done, total, "Raft group", cause.as_deref());
        sleep(POLL_INTERVAL).await;
        cause = match snapshots::fetch(session, None).await {
            Ok((_, now)) => {
                update(&mut newest, &now);
                stall_cause(&newest, &now)
            }
            Err(failure) if failure.error.retryable => Some(failure.error.message),
            Err(failure) => return Err(failure),
        };
    }
    progress.end();
    Ok(newest)
}

/// Updates the state of the started snapshots. A node that is unreachable now is polled again.
fn update(newest: &mut SnapshotList, now: &SnapshotList) {
    for node in &mut newest.nodes {
        let present = now.nodes.iter().find(|row| row.node_id == node.node_id);
        let Some(present) = present.filter(|present| present.reachable) else {
            continue;
        };
        for file in &mut node.snapshots {
            let found = present.snapshots.iter();
            let mut found = found.filter(|found| found.snapshot_id == file.snapshot_id);
            match found.next() {
                Some(found) => file.clone_from(found),
                None => {
                    "failed".clone_into(&mut file.state);
                    file.error = Some("the snapshot no longer exists".to_owned());
                }
            }
        }
    }
}

fn files(list: &SnapshotList) -> impl Iterator<Item = &SnapshotFile> {
    list.nodes.iter().flat_map(|node| &node.snapshots)
}

/// Returns the number of Raft groups written and the expected total. A node that has not counted its groups yet is
/// assumed to have as many as the others.
fn groups(list: &SnapshotList) -> (u64, u64) {
    let most = files(list).map(|file| file.groups_total).max();
    let total = |file: &SnapshotFile| match file.groups_total {
        0 => most.unwrap_or(0),
        total => total,
    };
    let done = files(list).map(|file| file.groups).sum();
    (done, files(list).map(total).sum())
}

fn is_in_progress(list: &SnapshotList) -> bool {
    files(list).any(|file| file.state == "creating")
}

fn is_successful(list: &SnapshotList) -> bool {
    list.nodes.iter().all(|node| node.reachable) && files(list).all(|file| file.state == "complete")
}

/// Describes the node that is holding up completion, and why it is not writing.
fn stall_cause(newest: &SnapshotList, now: &SnapshotList) -> Option<String> {
    let late = newest
        .nodes
        .iter()
        .find(|node| node.snapshots.iter().any(|item| item.state == "creating"))?
        .node_id;
    let row = now.nodes.iter().find(|row| row.node_id == late);
    let hint = format!("chronikctl explain node {late}");
    Some(match row.filter(|row| row.reachable) {
        Some(_) => format!("node {late} is reachable but makes no progress: {hint}"),
        None => format!("node {late} is unreachable: {hint}"),
    })
}

fn headline(list: &SnapshotList) -> (Tone, String) {
    let complete: Vec<&SnapshotFile> = files(list)
        .filter(|file| file.state == "complete")
        .collect();
    let size: u64 = complete.iter().map(|file| file.bytes).sum();
    let wanted = list.nodes.len() as u64;
    let count = complete.len() as u64;
    match (is_in_progress(list), is_successful(list)) {
        (true, _) => (
            Tone::Warn,
            "in progress in the background; see chronikctl snapshot list".to_owned(),
        ),
        (false, true) => (
            Tone::Good,
            format!(
                "{} created, {} in total",
                plural(count, "snapshot"),
                bytes(size)
            ),
        ),
        (false, false) => (
            Tone::Bad,
            format!(
                "NOT COMPLETE: {count} of {} created",
                plural(wanted, "snapshot")
            ),
        ),
    }
}
