//! `chronikctl storage scrub`: starts or cancels a scrub, and waits for it and for the repairs that it causes.

use std::time::{Duration, Instant};

use chronik_admin::AdminError;
use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, NodeStorage, ScrubPass, ScrubRequest, StorageStatus};
use tokio::time::sleep;

use super::status;
use crate::args::{Consent, duration};
use crate::change::{self, Plan};
use crate::exit::{Failure, Verdict};
use crate::output::{PROGRESS_DELAY, Progress, Report, Tone, bytes, nodes_are, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only this node
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    /// Only the WAL and the cold files of this topic, on the nodes that have it
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Only this partition of the topic
    #[arg(long, value_name = "NUMBER", requires = "topic")]
    partition: Option<u32>,
    /// Wait for the scrub and its repairs, for at most this long; exits 10 if damage remains
    #[arg(long, value_name = "TIME", value_parser = duration)]
    within: Option<Duration>,
    /// Cancel the running scrubs, scheduled ones included
    #[arg(long, conflicts_with_all = ["topic", "partition", "within"])]
    cancel: bool,
    #[command(flatten)]
    consent: Consent,
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut request = ScrubRequest {
        node_id: args.node,
        cancel: args.cancel,
        dry_run: true,
        ..ScrubRequest::default()
    };
    if args.partition.is_some() {
        request.group = name_scope(args).unwrap_or_default();
    } else {
        request.topic = name_scope(args).unwrap_or_default();
    }

    let dry_run = |client: Client| {
        let request = request.clone();
        async move { submit(&client, request).await }
    };
    let (client, planned) = session.query(dry_run).await?;
    session.check_cluster(&planned.cluster_id)?;

    let plan = plan(session, args, &planned);
    request.dry_run = false;
    request.request_id.clone_from(&plan.request_id);
    request.expect = Some(Expect {
        cluster_id: Some(planned.cluster_id),
        term: None,
    });

    let act = async {
        let begun = submit(&client, request).await?;
        match args.within {
            Some(within) => Ok(judge(&begun, &watch(session, &begun, within).await?)),
            None => Ok(confirm(&begun, args.cancel)),
        }
    };
    change::execute(session, &args.consent, plan, act).await
}

/// The topic, or `TOPIC/PARTITION`.
fn name_scope(args: &Args) -> Option<String> {
    let topic = args.topic.as_ref()?;
    Some(match args.partition {
        Some(partition) => format!("{topic}/{partition}"),
        None => topic.clone(),
    })
}

fn plan(session: &Session, args: &Args, planned: &StorageStatus) -> Plan {
    let (action, change) = match (args.cancel, name_scope(args)) {
        (true, _) => (
            "cancel the scrub".to_owned(),
            "scrubs no more until its next scheduled pass".to_owned(),
        ),
        (false, Some(scope)) => (
            format!("scrub {scope}"),
            format!("reads its WAL and the cold files of {scope} at scrub.throttle"),
        ),
        (false, None) => (
            "scrub all files".to_owned(),
            "reads its WAL and all cold files at scrub.throttle".to_owned(),
        ),
    };
    let mut plan = Plan::new(session, &planned.cluster_id, action);
    plan.status_command = "chronikctl storage status".to_owned();

    for node in &planned.nodes {
        plan.change(if node.reachable {
            format!("node {} {change}", node.node_id)
        } else {
            format!("node {} is unreachable and is skipped", node.node_id)
        });
    }

    plan
}

async fn submit(client: &Client, request: ScrubRequest) -> Result<StorageStatus, AdminError> {
    let scrub = async |to: &Client| to.with_timeout(to.storage().scrub(request.clone())).await;
    client.send_to_leader(scrub).await
}

/// Polls until no node scrubs or repairs. A node that restarts continues its pass, so it is waited for.
async fn watch(
    session: &Session,
    begun: &StorageStatus,
    within: Duration,
) -> Result<StorageStatus, Failure> {
    let started = Instant::now();
    let mut progress = Progress::new();
    let mut newest = begun.clone();
    while newest.nodes.iter().any(is_busy) && started.elapsed() < within {
        sleep(POLL_INTERVAL).await;
        let mut responded = match status::fetch(session, None).await {
            Ok((_, now)) => now.nodes,
            Err(failure) if failure.error.retryable => Vec::new(),
            Err(failure) => return Err(failure),
        };
        responded.retain(|node| node.reachable);

        let mut silent = Vec::new();
        for node in newest.nodes.iter_mut().filter(|node| node.reachable) {
            match responded.iter().find(|now| now.node_id == node.node_id) {
                Some(now) => node.clone_from(now),
                None => silent.push(node.node_id),
            }
        }

        if started.elapsed() >= PROGRESS_DELAY {
            progress.show(&if silent.is_empty() {
                summarize(&newest)
            } else {
                format!("{}; {} unreachable", summarize(&newest), nodes_are(silent))
            });
        }
    }

    progress.end();
    Ok(newest)
}

fn requested_pass(node: &NodeStorage) -> Option<&ScrubPass> {
    node.scrub.as_ref()?.requested.as_ref()
}

fn is_busy(node: &NodeStorage) -> bool {
    let mut ranges = node.damage.iter().filter_map(|found| found.range.as_ref());
    requested_pass(node).is_some_and(|pass| pass.state == "running")
        || ranges.any(|range| range.state == "repairing")
}

/// `1.2 GiB of 3.0 GiB verified, damage found in 1 file`.
fn summarize(status: &StorageStatus) -> String {
    let sum = |of: fn(&ScrubPass) -> u64| -> u64 {
        let passes = status.nodes.iter().filter_map(requested_pass);
        passes.map(of).sum()
    };
    format!(
        "{} of {} verified, damage found in {}",
        bytes(sum(|pass| pass.done_bytes)),
        bytes(sum(|pass| pass.total_bytes)),
        plural(sum(|pass| pass.damaged_files), "file")
    )
}

/// Reports a request that is not waited for; known damage does not make it fail.
fn confirm(status: &StorageStatus, is_cancel: bool) -> Report {
    let reached = status.nodes.iter().filter(|node| node.reachable).count();
    let action = if is_cancel { "cancelled" } else { "started" };
    let (tone, verdict) = if reached == status.nodes.len() {
        (Tone::Good, Verdict::Yes)
    } else {
        (Tone::Bad, Verdict::SomeFailed)
    };
    let all = plural(status.nodes.len() as u64, "node");
    let mut report = status::render(status);
    let headline = format!("scrub {action} on {reached} of {all}");
    report.headlines.insert(0, (tone, headline));
    report.verdict = verdict;
    report
}

/// A pass counts only if it is the one that was started: another request may have replaced it.
fn judge(begun: &StorageStatus, ended: &StorageStatus) -> Report {
    let is_complete = |(begun, ended): (&NodeStorage, &NodeStorage)| {
        let (Some(begun), Some(ended)) = (requested_pass(begun), requested_pass(ended)) else {
            return false;
        };
        ended.started_at_ms == begun.started_at_ms && ended.state == "complete"
    };

    let mut report = status::render(ended);
    let (tone, outcome) = if begun.nodes.iter().zip(&ended.nodes).all(is_complete) {
        (Tone::Good, "scrub complete")
    } else if ended.nodes.iter().any(is_busy) {
        report.verdict = Verdict::No;
        (Tone::Warn, "the scrub continues in the background")
    } else {
        report.verdict = Verdict::SomeFailed;
        (
            Tone::Bad,
            "NOT COMPLETE: cancelled, or a node is unreachable",
        )
    };
    let headline = format!("{outcome}: {}", summarize(ended));
    report.headlines.insert(0, (tone, headline));
    report
}
