//! `chronikctl backup restore`: restores a backup, or some of its topics, into the running cluster.
//!
//! The cluster does the work. This command only starts and watches it, so it can be interrupted and repeated.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use chronik_admin::v1::{Expect, RestoreStartRequest, RestoreStatus, TopicRestoreStatus};
use chronik_admin::{AdminError, CheckCode, Code, Override};
use tokio::time::{sleep, timeout};

use super::restore_status::{self, COPYING, DOWNLOADING, PLANNED, RESTORED, STUCK};
use crate::args::{Consent, duration, override_flags};
use crate::change::{self, Plan, Target, Value, propagation};
use crate::exit::{Failure, Verdict};
use crate::output::{Progress, Report, Tone, bytes, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct Args {
    /// Where the backups are: URL/CLUSTERID/HISTORYID, as `backup create` and `backup list` print it
    address: String,
    /// The backup to restore; by default the newest with the topics
    #[arg(long, value_name = "ID")]
    backup: Option<u64>,
    /// Restore only this topic with its consumer offsets, beside the cluster's other topics; may be repeated
    #[arg(long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Give the one topic another name; such a copy gets no consumer offsets
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    new_name: Option<String>,
    /// Give up the records of objects that are missing or damaged in the backup, and of the partitions that it lacks
    #[arg(long)]
    skip_damaged: bool,
    /// Exit as soon as the restore has started
    #[arg(long)]
    no_wait: bool,
    /// Maximum time to wait; the restore continues afterwards
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The node reads the description of every partition from the bucket before it responds.
const START_TIMEOUT: Duration = Duration::from_secs(55);
/// Maximum number of topics, and of notes, in the plan.
const NAMED: usize = 20;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut request = RestoreStartRequest {
        dry_run: true,
        address: args.address.clone(),
        backup_id: args.backup,
        topics: args.topic.clone(),
        new_name: args.new_name.clone(),
        skip_damaged: args.skip_damaged,
        ..RestoreStartRequest::default()
    };
    let planned = send_start(session, &request).await?;
    let plan = build_plan(session, args, &planned);

    request.dry_run = false;
    request.backup_id = planned.backup_id;
    request.request_id.clone_from(&plan.request_id);
    request.expect = Some(Expect {
        cluster_id: Some(planned.cluster_id.clone()),
        term: None,
    });

    let act = async {
        // The second request names its backup, so only the plan has the warnings about that choice.
        let mut started = send_start(session, &request).await?;
        started.warnings.clone_from(&planned.warnings);
        if args.no_wait {
            let mut report = restore_status::render(&started);
            let line = "the restore has started; see `chronikctl backup restore-status`";
            report.headlines.push((Tone::Strong, line.to_owned()));
            return propagation::await_catalog_version(session, started.catalog_version, report)
                .await;
        }

        let status = await_topics(session, &started, args.within).await?;
        let report = render_result(&started, &status);
        propagation::await_catalog_version(session, status.catalog_version, report).await
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn send_start(
    session: &Session,
    request: &RestoreStartRequest,
) -> Result<RestoreStatus, Failure> {
    let (client, _) = restore_status::fetch(session).await?;
    let restores = client.restores();
    let Ok(response) = timeout(START_TIMEOUT, restores.start(request.clone())).await else {
        let message = format!(
            "{} has not responded; the bucket may be unreachable",
            client.address()
        );
        return Err(Failure::new(Code::Deadline, message).hint("chronikctl storage check"));
    };
    Ok(response.map_err(AdminError::from)?.into_inner())
}

fn build_plan(session: &Session, args: &Args, planned: &RestoreStatus) -> Plan {
    let action = format!(
        "restore {} ({}) from backup {} at {}",
        plural(planned.topics.len() as u64, "topic"),
        bytes(sum(planned, |topic| topic.bytes)),
        planned.backup_id.unwrap_or_default(),
        args.address
    );
    let mut plan = Plan::new(session, &planned.cluster_id, action);
    plan.status_command = "chronikctl backup restore-status".to_owned();

    for topic in planned.topics.iter().take(NAMED) {
        if topic.phase == DOWNLOADING {
            plan.change(describe_unchanged(topic));
            continue;
        }

        let verb = if topic.phase == PLANNED {
            "create"
        } else {
            "go on restoring"
        };
        let contents = if topic.topic == topic.source_topic {
            "records, configs and consumer offsets"
        } else {
            "records and configs"
        };
        plan.change(format!(
            "{verb} topic {} with the {contents} of {}: {}, {}",
            topic.topic,
            topic.source_topic,
            plural(topic.partitions, "partition"),
            bytes(topic.bytes)
        ));
    }
    for topic in planned.topics.iter().filter(|topic| topic.phase == PLANNED) {
        let target = Target::Topic {
            topic: topic.topic.clone(),
        };
        plan.record(target, Value::Absent, topic.partitions);
    }
    if planned.topics.len() > NAMED {
        plan.change(format!("and {} more topics", planned.topics.len() - NAMED));
    }

    let mut differences: Vec<&str> = planned.warnings.iter().map(String::as_str).collect();
    for note in &planned.notes {
        match CheckCode::DiskSpace.strip_from(note) {
            Some(message) => plan.check(CheckCode::DiskSpace, false, message),
            None => differences.push(note.as_str()),
        }
    }
    for difference in differences.iter().take(NAMED) {
        plan.change(*difference);
    }
    if differences.len() > NAMED {
        plan.change(format!(
            "and {} more such differences",
            differences.len() - NAMED
        ));
    }

    if args.skip_damaged {
        plan.change("the records of missing or damaged objects are given up");
    }
    plan.change("retention of these topics is paused until `chronikctl backup resume-retention`");
    plan
}

/// A repeated command only waits for such a topic. It does not bring back the records that were deleted since.
fn describe_unchanged(topic: &TopicRestoreStatus) -> String {
    format!(
        "topic {} was restored earlier and stays as it is; to get the backup's records again, use --as",
        topic.topic
    )
}

/// Waits until the topics are restored, or can get no further. Returns their latest status.
async fn await_topics(
    session: &Session,
    started: &RestoreStatus,
    within: Duration,
) -> Result<RestoreStatus, Failure> {
    let names: BTreeSet<&String> = started.topics.iter().map(|topic| &topic.topic).collect();
    let started_at = Instant::now();
    let mut latest = started.clone();
    let mut progress = Progress::new();

    while !latest.topics.iter().all(is_settled) && started_at.elapsed() < within {
        progress.show(&describe_progress(&latest));
        sleep(POLL_INTERVAL).await;
        let status = match restore_status::fetch(session).await {
            Ok((_, status)) => status,
            Err(failure) if failure.error.retryable => continue,
            Err(failure) => return Err(failure),
        };

        // Another node may have responded, which does not know the topics yet.
        if status.catalog_version >= latest.catalog_version {
            latest.catalog_version = status.catalog_version;
            latest.unreachable_nodes = status.unreachable_nodes;
            latest.topics = status.topics;
            latest.topics.retain(|topic| names.contains(&topic.topic));
        }
    }

    progress.end();
    Ok(latest)
}

fn is_settled(topic: &TopicRestoreStatus) -> bool {
    let is_stuck = topic.damaged_partitions > 0
        && topic.restored_partitions + topic.damaged_partitions == topic.partitions;
    topic.phase == RESTORED || topic.phase == STUCK || is_stuck
}

fn describe_progress(status: &RestoreStatus) -> String {
    let line = if status.topics.iter().any(|topic| topic.phase == COPYING) {
        format!(
            "{} of {} copied, {} of {}",
            sum(status, |topic| topic.restored_partitions),
            plural(sum(status, |topic| topic.partitions), "partition"),
            bytes(sum(status, |topic| topic.copied_bytes)),
            bytes(sum(status, |topic| topic.bytes))
        )
    } else {
        let left = bytes(sum(status, |topic| topic.backfill_bytes));
        format!("clients can use the topics; the replicas have {left} left to download")
    };

    match status
        .topics
        .iter()
        .find_map(|topic| topic.problems.first())
    {
        Some(problem) => format!("{line}; {problem}"),
        None => line,
    }
}

fn render_result(started: &RestoreStatus, status: &RestoreStatus) -> Report {
    let mut report = restore_status::render(status);
    let unchanged: Vec<&TopicRestoreStatus> = started
        .topics
        .iter()
        .filter(|topic| topic.phase == DOWNLOADING)
        .collect();
    for topic in unchanged.iter().take(NAMED) {
        report.footers.push((Tone::Warn, describe_unchanged(topic)));
    }

    let problem = if status.topics.iter().any(|topic| topic.phase == STUCK) {
        "the backup no longer exists; delete the topics that are stuck, and restore another backup"
    } else if sum(status, |topic| topic.damaged_partitions) > 0 {
        "the backup is damaged; put its objects back, or delete the topic and restore another backup, or repeat this command with --skip-damaged"
    } else if status.topics.iter().any(|topic| topic.phase != RESTORED) {
        "the cluster goes on with the restore; repeat this command to wait for it"
    } else if status.topics.len() < started.topics.len() {
        "a topic was deleted, or its retention was resumed, while this command waited; see `chronikctl topic list`"
    } else {
        let count = started.topics.len() - unchanged.len();
        let mut line = format!("restored {}", plural(count as u64, "topic"));
        if !unchanged.is_empty() {
            line = format!("{line} now, and {} earlier", unchanged.len());
        }
        report.headlines.push((Tone::Good, line));
        return report;
    };

    report.verdict = Verdict::No;
    report
        .headlines
        .push((Tone::Bad, format!("NOT COMPLETE: {problem}")));
    report
}

fn sum(status: &RestoreStatus, field: impl Fn(&TopicRestoreStatus) -> u64) -> u64 {
    status.topics.iter().map(field).fold(0, u64::saturating_add)
}
