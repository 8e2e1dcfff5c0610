//! `chronikctl partition recover`: continues partitions that have lost their majority from the best remaining replica.

use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, RecoverRequest, RecoveredPartition, Recovery};
use chronik_admin::{CheckCode, Override};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use crate::args::{Consent, duration, override_flags};
use crate::change::{self, Plan};
use crate::cluster::admin;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Tone, listed, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::AcceptDataLoss]))]
pub(crate) struct Args {
    /// The partitions to recover
    #[arg(value_name = "TOPIC/PARTITION", required_unless_present = "all")]
    partitions: Vec<String>,
    /// Recover every partition that has lost its majority
    #[arg(long, conflicts_with = "partitions")]
    all: bool,
    /// Maximum time to wait for the new leaders
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

/// The outcome of a recovery.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PartitionRecovery {
    partitions: Vec<RecoveredPartition>,
    /// Whether all of them have a leader now.
    verified: bool,
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const STOP_WARNING: &str = "unreachable nodes must be stopped, and start again only without clients or with an empty data directory: until they learn of the recovery, they can acknowledge records that they then delete";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (client, status) = admin::raft_status(session, "meta", true).await?;
    let cluster_id = &status.cluster_id;
    session.check_cluster(cluster_id)?;
    let mut request = RecoverRequest {
        partitions: args.partitions.clone(),
        expect: Some(Expect {
            cluster_id: Some(cluster_id.clone()),
            term: None,
        }),
        dry_run: true,
        ..RecoverRequest::default()
    };
    let planned = send(&client, request.clone()).await?.partitions;
    if planned.is_empty() {
        return Ok(render(cluster_id, planned, true));
    }

    let action = format!("recover {}", plural(planned.len() as u64, "partition"));
    let mut plan = Plan::new(session, cluster_id, action);
    plan.status_command = "chronikctl raft status".to_owned();
    planned
        .iter()
        .for_each(|recovery| plan.change(describe(recovery)));
    plan.change(STOP_WARNING);

    for recovery in planned.iter().filter(|recovery| recovery.damaged) {
        let message = format!(
            "the replica of {} on node {} is damaged, and the others would be deleted; see docs/recovery.md",
            recovery.partition, recovery.node_id
        );
        plan.check(CheckCode::Damaged, false, message);
    }

    let loss = "the acknowledged records that only the missing replicas hold will be lost; unless their data is gone, start the nodes that are down instead";
    plan.check(CheckCode::DataLoss, false, loss);

    request.dry_run = false;
    request.accepted = planned;
    request.request_id.clone_from(&plan.request_id);
    let act = async {
        let recovered = send(&client, request).await?.partitions;
        let verified = await_leaders(session, &recovered, args.within).await?;
        Ok(render(cluster_id, recovered, verified))
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn send(client: &Client, request: RecoverRequest) -> Result<Recovery, Failure> {
    Ok(client.with_timeout(client.raft().recover(request)).await?)
}

/// Returns whether all partitions got a leader in time.
async fn await_leaders(
    session: &Session,
    partitions: &[RecoveredPartition],
    within: Duration,
) -> Result<bool, Failure> {
    let deadline = Instant::now() + within;
    loop {
        let is_done = match admin::raft_status(session, "", false).await {
            Ok((_, status)) => {
                let mut leaderless = status.groups.iter().filter(|group| group.leader.is_none());
                !leaderless.any(|group| {
                    partitions
                        .iter()
                        .any(|recovery| recovery.partition == group.name)
                })
            }
            Err(failure) if failure.error.retryable => false,
            Err(failure) => return Err(failure),
        };
        if is_done || Instant::now() >= deadline {
            return Ok(is_done);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(partition: &RecoveredPartition) -> String {
    let name = &partition.partition;
    let node = partition.node_id;
    let loss = match partition.end_offset {
        Some(end) => {
            format!(
                "continues from node {node}; any records from offset {end} on are lost, unless the bucket has them"
            )
        }
        None => format!(
            "NO REACHABLE REPLICA; all records are lost, unless the bucket has them; it continues on node {node}"
        ),
    };

    match partition.discarded.as_slice() {
        [] => format!("{name}: {loss}"),
        nodes => format!(
            "{name}: {loss}; replicas on other nodes ({}) are set aside",
            listed(nodes)
        ),
    }
}

fn render(cluster_id: &str, partitions: Vec<RecoveredPartition>, verified: bool) -> Report {
    let count = plural(partitions.len() as u64, "partition");
    let headline = match (partitions.is_empty(), verified) {
        (true, _) => (Tone::Good, "no partition has lost its majority".to_owned()),
        (false, true) => (Tone::Good, format!("recovered {count}")),
        (false, false) => (
            Tone::Bad,
            format!("NOT VERIFIED: recovered {count}, but not all have a leader yet"),
        ),
    };

    let recovery = PartitionRecovery {
        partitions,
        verified,
    };
    let mut report = Report::of("PartitionRecovery", cluster_id, &recovery);
    report.headlines.push(headline);

    let lines = recovery.partitions.iter().map(describe);
    report.footers.extend(lines.map(|line| (Tone::Plain, line)));
    if !recovery.partitions.is_empty() {
        report.footers.push((Tone::Plain, STOP_WARNING.to_owned()));
        let next = "`chronikctl doctor` reports committed offsets beyond the new ends";
        report.footers.push((Tone::Plain, next.to_owned()));
    }

    if !verified {
        report.verdict = Verdict::No;
    }
    report
}
