//! `chronikctl storage skip`: turns records that are damaged on every replica into a gap.

use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, OffsetRange, SkipRequest, Skipped};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use crate::args::{Consent, duration};
use crate::change::{self, Plan};
use crate::cluster::admin;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Tone, listed};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The partition that has lost records
    #[arg(value_name = "TOPIC/PARTITION")]
    partition: String,
    /// Skip them although a replica that does not respond may have a copy
    #[arg(long)]
    force: bool,
    /// Maximum time to wait until no replica is damaged
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

/// The outcome of a skip.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SkippedRecords {
    partition: String,
    offsets: Vec<OffsetRange>,
    /// Whether the gap is on the disk of every reachable replica, and none is damaged any more.
    verified: bool,
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (client, status) = admin::raft_status(session, "meta", true).await?;
    let cluster_id = &status.cluster_id;
    session.check_cluster(cluster_id)?;
    let mut request = SkipRequest {
        group: args.partition.clone(),
        force: args.force,
        expect: Some(Expect {
            cluster_id: Some(cluster_id.clone()),
            term: None,
        }),
        dry_run: true,
        ..SkipRequest::default()
    };
    let planned = send(&client, request.clone()).await?;
    let subject = describe(&planned);
    let mut plan = Plan::new(session, cluster_id, format!("skip {subject}"));
    plan.status_command = "chronikctl storage status".to_owned();
    plan.change(format!(
        "the damaged replicas (nodes {}) take what the others have, and the rest becomes a gap for good",
        listed(&planned.nodes)
    ));

    if !planned.waiting_for.is_empty() {
        plan.change(format!(
            "other replicas (nodes {}) may have these records, and would serve them if they came back",
            listed(&planned.waiting_for)
        ));
    }

    request.dry_run = false;
    request.accepted = planned.offsets;
    request.request_id.clone_from(&plan.request_id);
    let act = async {
        let skipped = send(&client, request).await?;
        let outcome = SkippedRecords {
            verified: await_intact(session, &skipped.group, args.within).await?,
            partition: skipped.group,
            offsets: skipped.offsets,
        };
        let mut report = Report::of("SkippedRecords", cluster_id, &outcome);
        if outcome.verified {
            report
                .headlines
                .push((Tone::Good, format!("skipped {subject}")));
        } else {
            let headline = format!(
                "NOT VERIFIED: accepted the loss of {subject}, but a replica is still damaged; see `chronikctl storage status`"
            );
            report.headlines.push((Tone::Bad, headline));
            report.verdict = Verdict::No;
        }

        Ok(report)
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn send(client: &Client, request: SkipRequest) -> Result<Skipped, Failure> {
    Ok(client.with_timeout(client.storage().skip(request)).await?)
}

/// Returns whether the damage ended in time.
async fn await_intact(session: &Session, name: &str, within: Duration) -> Result<bool, Failure> {
    let deadline = Instant::now() + within;
    loop {
        let is_intact = match admin::raft_status(session, name, true).await {
            Ok((_, status)) => {
                let mut views = status.groups.iter().flat_map(|group| &group.views);
                views.all(|view| view.damage.is_none())
            }
            Err(failure) if failure.error.retryable => false,
            Err(failure) => return Err(failure),
        };
        if is_intact || Instant::now() >= deadline {
            return Ok(is_intact);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// "offsets 4 to 7 of orders/0".
fn describe(skipped: &Skipped) -> String {
    let offsets = skipped.offsets.iter();
    let ranges: Vec<String> = offsets
        .map(|range| format!("{} to {}", range.first, range.last))
        .collect();
    if ranges.is_empty() {
        format!("the damage of {}, without losing a record", skipped.group)
    } else {
        format!("offsets {} of {}", ranges.join(", "), skipped.group)
    }
}
